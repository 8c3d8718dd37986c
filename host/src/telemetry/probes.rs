//! Liveness and readiness, for `GET /livez` and `GET /readyz`. Both need no credentials and reveal no names.
//!
//! The event loop reports once a second, so a process whose loop hangs fails both probes.

use std::time::{Duration, Instant};

use parking_lot::Mutex;

/// A process is not ready if its event loop has been silent for this long.
const READY_SILENCE_MAX: Duration = Duration::from_secs(5);
/// After this long it is not live either, and should be restarted.
const LIVE_SILENCE_MAX: Duration = Duration::from_secs(60);
const SILENT: &str = "the event loop does not respond";

/// `Ok`, or why not.
type Verdict = Result<(), &'static str>;

static LATEST: Mutex<Option<(Instant, Verdict)>> = Mutex::new(None);

/// Says whether the process is ready, or else why not. The event loop must call it about once a second.
pub fn report_readiness(readiness: Result<(), &'static str>) {
    *LATEST.lock() = Some((Instant::now(), readiness));
}

/// `None` if `path` is not a probe.
pub(super) fn answer(path: &str) -> Option<Verdict> {
    let latest = *LATEST.lock();
    judge(path, latest.map(|(at, readiness)| (at.elapsed(), readiness)))
}

fn judge(path: &str, latest: Option<(Duration, Verdict)>) -> Option<Verdict> {
    Some(match (path, latest) {
        ("/livez", Some((silence, _))) if silence > LIVE_SILENCE_MAX => Err(SILENT),
        ("/livez", _) => Ok(()),
        ("/readyz", None) => Err("starting"),
        ("/readyz", Some((silence, _))) if silence > READY_SILENCE_MAX => Err(SILENT),
        ("/readyz", Some((_, readiness))) => readiness,
        _ => return None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_silent_event_loop_fails_readiness_first_and_liveness_later() {
        let passes = |latest| ["/livez", "/readyz"].map(|path| judge(path, latest) == Some(Ok(())));
        assert_eq!(passes(None), [true, false]);
        let after = |seconds| passes(Some((Duration::from_secs(seconds), Ok(()))));
        assert_eq!([after(1), after(10), after(100)], [[true, true], [true, false], [false, false]]);
        assert_eq!(judge("/metrics", None), None);
    }
}
