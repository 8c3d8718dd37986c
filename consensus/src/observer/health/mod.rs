pub(super) mod disk;
pub(super) mod leader_transfer;
pub(super) mod rejoin;
