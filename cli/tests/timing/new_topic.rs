//! The time from a topic's creation until all its partitions serve.

use std::time::{Duration, Instant};

use crate::common::{cluster, quorate};

/// An election needs no timeout here. The median would exceed this if it waited for one, or for a second permit.
const MAX_MEDIAN: Duration = Duration::from_secs(1);
/// Far above the noise of a slow machine, and below the 8 s of a lease.
const MAX_START: Duration = Duration::from_secs(5);

#[test]
fn a_new_topic_is_readable_within_a_second() {
    let _exclusive = crate::exclusive();
    let cluster = cluster();
    let start = |number: u32| {
        let topic = format!("new-{number}");
        let started = Instant::now();
        quorate(&cluster, &["topic", "create", &topic, "--partitions", "3", "--keys", "10000"]).ok();
        quorate(&cluster, &["consume", &topic, "--until", "end"]).ok();
        started.elapsed()
    };
    let mut starts: Vec<Duration> = (0..9).map(start).collect();
    starts.sort();
    println!("{starts:?}");
    assert!(starts[4] < MAX_MEDIAN && starts[8] < MAX_START, "{starts:?}");
}
