pub(super) mod elections;
pub(super) mod handoffs;
pub(super) mod leases;
pub(super) mod repairs;
pub(super) mod scan;
