pub(super) mod failovers;
pub(super) mod stalls;
