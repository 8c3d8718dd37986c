pub(super) mod registration;
