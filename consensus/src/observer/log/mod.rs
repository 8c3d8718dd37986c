pub(super) mod pending;
