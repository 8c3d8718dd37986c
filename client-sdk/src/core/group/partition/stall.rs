//! Reports a limit that keeps a partition from delivering new records.

use std::time::Duration;

use quorate_proto::ids::PartitionNo;
use quorate_proto::time::BootTime;

use crate::core::group::context::Context;
use crate::core::group::event::{GroupEvent, StallReason};

/// A busy consumer touches its limits all the time, so only a stall of this length is reported.
const REPORT_AFTER: Duration = Duration::from_secs(1);

#[derive(Debug, Default)]
pub(super) struct Stall {
    since: Option<BootTime>,
    reported: Option<StallReason>,
}

impl Stall {
    pub fn is_reported(&self) -> bool {
        self.reported.is_some()
    }

    pub fn deadline(&self) -> BootTime {
        self.since.filter(|_| !self.is_reported()).map_or(BootTime::MAX, |since| since + REPORT_AFTER)
    }

    pub fn update(&mut self, cx: &mut Context, partition: PartitionNo, limit: Option<StallReason>) {
        let Some(reason) = limit else {
            if std::mem::take(self).is_reported() {
                cx.emit(GroupEvent::Resumed { partition });
            }
            return;
        };
        let since = *self.since.get_or_insert(cx.now);
        if since + REPORT_AFTER <= cx.now && self.reported.replace(reason) != Some(reason) {
            cx.emit(GroupEvent::Stalled { partition, reason });
        }
    }
}
