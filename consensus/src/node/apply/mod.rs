pub(crate) mod checkpoints;
pub(crate) mod key_index;
pub(crate) mod queue;
