pub(crate) mod election_timings;
