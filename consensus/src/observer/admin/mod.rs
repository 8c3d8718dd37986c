pub(super) mod accept_time;
pub(super) mod break_glass;
pub(super) mod explain;
pub(super) mod feature_level;
pub(super) mod rebuild;
pub(super) mod topics;
