pub(crate) mod key_capacity;
pub(crate) mod load;
pub(crate) mod wal_window;
