pub(super) mod clock;
pub(super) mod steady;
