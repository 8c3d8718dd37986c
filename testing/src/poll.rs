//! Waits for a condition by polling it.

use std::fmt::Display;
use std::time::{Duration, Instant};

/// Longest wait for a condition, on a loaded machine. A test that promises a duration must assert it.
const LIMIT: Duration = Duration::from_secs(120);
const MIN_PAUSE: Duration = Duration::from_millis(1);
const MAX_PAUSE: Duration = Duration::from_millis(50);
/// A pause is this many times as long as the poll before it, so only cheap conditions are polled often.
const PAUSE_FACTOR: u32 = 20;

/// The result of one poll. `true`, `Some` and `Ok` end the wait. An `Err` describes the state, for the failure message.
pub trait Probe {
    /// What the wait returns.
    type Value;

    /// The value that was found.
    ///
    /// # Errors
    /// The condition does not hold yet. The text is appended to the failure message.
    fn found(self) -> Result<Self::Value, String>;
}

impl Probe for bool {
    type Value = ();

    fn found(self) -> Result<(), String> {
        self.then_some(()).found()
    }
}

impl<T> Probe for Option<T> {
    type Value = T;

    fn found(self) -> Result<T, String> {
        self.ok_or_else(String::new)
    }
}

impl<T, E: Display> Probe for Result<T, E> {
    type Value = T;

    fn found(self) -> Result<T, String> {
        self.map_err(|state| format!("; last state: {state}"))
    }
}

/// Polls until the condition holds.
///
/// # Panics
/// It does not hold within two minutes.
#[track_caller]
pub fn until<P: Probe>(what: &str, mut poll: impl FnMut() -> P) -> P::Value {
    let started = Instant::now();
    loop {
        let polled = Instant::now();
        match poll().found() {
            Ok(value) => return value,
            Err(state) => assert!(started.elapsed() < LIMIT, "{what}: timed out{state}"),
        }
        std::thread::sleep(pause_after(polled));
    }
}

/// The asynchronous form of [`until`].
///
/// # Panics
/// The condition does not hold within two minutes, or one poll takes that long.
pub async fn eventually<P: Probe>(what: &str, mut poll: impl AsyncFnMut() -> P) -> P::Value {
    let started = Instant::now();
    loop {
        let polled = Instant::now();
        match tokio::time::timeout(LIMIT, poll()).await.map(Probe::found) {
            Ok(Ok(value)) => return value,
            Ok(Err(state)) => assert!(started.elapsed() < LIMIT, "{what}: timed out{state}"),
            Err(_) => panic!("{what}: a poll timed out"),
        }
        tokio::time::sleep(pause_after(polled)).await;
    }
}

fn pause_after(polled: Instant) -> Duration {
    (polled.elapsed() * PAUSE_FACTOR).clamp(MIN_PAUSE, MAX_PAUSE)
}
