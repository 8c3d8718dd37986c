//! Decides whether a fault took effect, from what was observed and never from the fact that it was attempted.

use std::time::Instant;

use quorate_client::admin::NodeDescription;

use super::measurements::Victim;
use super::monitor::{Change, Monitor};
use crate::drill::plan::{FaultKind, Requirement};

/// The evidence for one fault.
pub(super) struct Evidence {
    pub(super) lines: Vec<String>,
    /// Whether everything that this kind of fault must cause was seen, for every victim.
    pub(super) complete: bool,
}

impl Evidence {
    /// Collects the monitor's events since the fault began. `direct` is what the drill saw while it held the fault:
    /// packet counters, completed handoffs, a failed checksum, lost unflushed files, or failed or stalled uploads.
    pub(super) fn collect(
        kind: FaultKind,
        victims: &[NodeDescription],
        consumer: Option<&Victim>,
        direct: Option<&str>,
        monitor: &Monitor,
        since: Instant,
    ) -> Self {
        use FaultKind::{
            DiskFull, DiskHang, DiskWipe, FlipBit, Handoff, Kill, KillDuringUpload, KillHost, Pause, PowerCut, Restart,
        };
        let mut evidence = Self { lines: Vec::new(), complete: true };
        if matches!(kind.requirement(), Requirement::Networks | Requirement::ObjectStore)
            || matches!(kind, Handoff | FlipBit | PowerCut)
        {
            evidence.expect(direct.map(str::to_owned), "no effect of the fault was observed".to_owned());
        }
        for NodeDescription { name, .. } in victims {
            let changes = monitor.changes(name, since);
            let mut expect = |missing: &str, find: fn(&Change) -> Option<String>| {
                let found = changes.iter().find_map(find).map(|found| format!("{name} {found}"));
                evidence.expect(found, format!("{name} {missing}"));
            };
            if matches!(kind, Kill | KillDuringUpload | KillHost | Restart | DiskWipe | PowerCut) {
                expect("was not seen to restart", |change| match change {
                    Change::Restarted(old, new) => Some(format!("restarted: process {old} was replaced by {new}")),
                    _ => None,
                });
            }
            if kind == Pause {
                expect("was never reported as down", |change| match change {
                    Change::Down(health) => Some(format!("was reported as {health} by the observers")),
                    _ => None,
                });
            }
            if matches!(kind, DiskFull | DiskHang) {
                expect("reported no disk problem", |change| match change {
                    Change::Disk(problem) => Some(format!("reported \"{problem}\"")),
                    _ => None,
                });
            }
            if matches!(kind, DiskWipe | FlipBit) {
                expect("got no new replica", |change| match change {
                    Change::ReplicaReplaced(partition) => Some(format!("got a new replica of partition {partition}")),
                    _ => None,
                });
            }
        }
        if let Some(consumer) = consumer {
            evidence.complete &= consumer.was_killed();
            evidence.lines.push(consumer.evidence());
        }
        evidence
    }

    fn expect(&mut self, found: Option<String>, missing: String) {
        self.complete &= found.is_some();
        self.lines.push(found.unwrap_or(missing));
    }
}
