pub(crate) mod early_keys;
pub(crate) mod overload;
pub(crate) mod pipeline;
pub(crate) mod publisher;
pub(crate) mod resolves;
pub(crate) mod stalls;
