pub(crate) mod cluster_time;
pub(crate) mod log_clock;
