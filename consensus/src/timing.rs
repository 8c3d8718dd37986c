//! The protocol's timeouts and intervals, their defaults, and the constraints between them.

use std::time::Duration;

/// All durations of the protocol. [`Timing::validate`] checks the constraints between them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Timing {
    /// One Raft tick.
    pub tick: Duration,
    /// Interval of a leader's Raft heartbeats.
    pub raft_heartbeat: Duration,
    /// Minimum election timeout of a partition. When it fires, the replica only *requests* a permit (V4).
    pub election_min: Duration,
    /// Maximum election timeout of a partition.
    pub election_max: Duration,
    /// F: a leader without majority contact for this long stops serving.
    pub fence: Duration,
    /// D: scheduling margin between the old leader's fence and a vote for another.
    pub margin: Duration,
    /// R: a fenced leader steps down after this additional time.
    pub resign: Duration,
    /// A leader without a valid lease steps down after this time.
    pub lease_resign: Duration,
    /// Duration of a lease, as the observers count it.
    pub lease: Duration,
    /// The holder treats its lease as shorter by this margin.
    pub lease_margin: Duration,
    /// Age at which a lease is renewed.
    pub lease_renew: Duration,
    /// Interval between retries of a renewal.
    pub lease_retry: Duration,
    /// Interval of a data node's heartbeats to the observers.
    pub node_heartbeat: Duration,
    /// Missed heartbeats that make a node suspect.
    pub missed_heartbeats: u32,
    /// A permit is valid this long from its first receipt, on the candidate's clock.
    pub permit_valid: Duration,
    /// Interval between a permit holder's election attempts.
    pub campaign_retry: Duration,
    /// Maximum age of the report from which a candidate is chosen.
    pub max_report_age: Duration,
    /// Interval of the arbiter's periodic check, and of the observers' exchange of last-contact times.
    pub arbiter_tick: Duration,
    /// A member that has been lost for this long is replaced automatically (M2).
    pub repair_after: Duration,
    /// How long a deleted topic's data is kept.
    pub deleted_topic_retention: Duration,
    /// A leader whose WAL flush takes longer than this stops serving and hands its leadership over (B4).
    pub wal_stall: Duration,
    /// A flush within this time proves that a node can write (L4).
    pub write_proof: Duration,
    /// Minimum election timeout of the observers' group.
    pub observer_election_min: Duration,
    /// Maximum election timeout of the observers' group.
    pub observer_election_max: Duration,
    /// One Raft tick of the observers' group.
    pub observer_tick: Duration,
}

impl Default for Timing {
    fn default() -> Self {
        let ms = Duration::from_millis;
        Self {
            tick: ms(100),
            raft_heartbeat: ms(200),
            election_min: ms(12_000),
            election_max: ms(15_000),
            fence: ms(1_200),
            margin: ms(150),
            resign: ms(300),
            lease_resign: ms(1_000),
            lease: ms(8_000),
            lease_margin: ms(250),
            lease_renew: ms(5_000),
            lease_retry: ms(500),
            node_heartbeat: ms(500),
            missed_heartbeats: 3,
            permit_valid: ms(5_000),
            campaign_retry: ms(50),
            max_report_age: ms(700),
            arbiter_tick: ms(100),
            repair_after: ms(30_000),
            deleted_topic_retention: quorate_proto::limits::DELETED_TOPIC_RETENTION,
            wal_stall: ms(1_000),
            write_proof: ms(1_000),
            observer_election_min: ms(400),
            observer_election_max: ms(800),
            observer_tick: ms(20),
        }
    }
}

impl Timing {
    /// F + D: how long a leader must be silent before its followers may vote for another (protocol V1b).
    #[must_use]
    pub fn silence_window(&self) -> Duration {
        self.fence + self.margin
    }

    /// Checks the constraints between the values.
    ///
    /// # Errors
    /// One message per violated constraint, naming both values.
    pub fn validate(&self) -> Result<(), Vec<String>> {
        let mut violations = Vec::new();
        let mut require_less = |a: (&str, Duration), b: (&str, Duration)| {
            if a.1 >= b.1 {
                violations.push(format!("{} ({:?}) must be less than {} ({:?})", a.0, a.1, b.0, b.1));
            }
        };
        let suspicion = self.node_heartbeat * self.missed_heartbeats;
        require_less(("fence", self.fence), ("node_heartbeat × missed_heartbeats", suspicion));
        require_less(
            ("lease_renew", self.lease_renew),
            ("lease − lease_margin", self.lease.saturating_sub(self.lease_margin)),
        );
        require_less(("lease", self.lease), ("election_min", self.election_min));
        require_less(("election_min", self.election_min), ("election_max", self.election_max));
        require_less(("tick", self.tick), ("raft_heartbeat", self.raft_heartbeat));
        require_less(("raft_heartbeat × 4", self.raft_heartbeat * 4), ("fence", self.fence));
        require_less(
            ("lease_retry", self.lease_retry),
            ("lease − lease_renew", self.lease.saturating_sub(self.lease_renew)),
        );
        require_less(("permit_valid", self.permit_valid), ("election_min", self.election_min));
        require_less(("margin", self.margin), ("fence", self.fence));
        require_less(
            ("observer_tick × 4", self.observer_tick * 4),
            ("observer_election_min", self.observer_election_min),
        );
        require_less(
            ("observer_election_min", self.observer_election_min),
            ("observer_election_max", self.observer_election_max),
        );
        if violations.is_empty() {
            Ok(())
        } else {
            Err(violations)
        }
    }
}
