//! Rate limit for log lines, so that one repeating failure cannot bury the line that explains it.

use std::collections::HashMap;
use std::fmt;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tracing::callsite::Identifier;
use tracing::{Event, Subscriber};
use tracing_subscriber::fmt::format::Writer;
use tracing_subscriber::fmt::{FmtContext, FormatEvent, FormatFields};
use tracing_subscriber::registry::LookupSpan;

use super::LogFormat;

/// Maximum number of lines per call site and window.
const MAX_LINES: u32 = 20;
/// Length of a window.
const WINDOW: Duration = Duration::from_secs(10);

/// The current window of one call site.
#[derive(Clone, Copy, Debug)]
struct Window {
    since: Instant,
    lines: u32,
    suppressed: u64,
}

/// Whether to write a line, and how many lines were suppressed before it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Verdict {
    Write { suppressed: u64 },
    Suppress,
}

impl Window {
    fn new(now: Instant) -> Self {
        Self { since: now, lines: 0, suppressed: 0 }
    }

    fn line(&mut self, now: Instant) -> Verdict {
        if now.saturating_duration_since(self.since) >= WINDOW {
            let suppressed = self.suppressed;
            *self = Self { since: now, lines: 1, suppressed: 0 };
            return Verdict::Write { suppressed };
        }
        if self.lines < MAX_LINES {
            self.lines += 1;
            return Verdict::Write { suppressed: 0 };
        }
        self.suppressed += 1;
        Verdict::Suppress
    }
}

/// Formats log lines with `inner`, at most [`MAX_LINES`] per call site and [`WINDOW`]. The first line of the next
/// window is followed by the number of suppressed lines.
#[derive(Debug)]
pub(crate) struct RateLimitedFormat<F> {
    inner: F,
    format: LogFormat,
    windows: Mutex<HashMap<Identifier, Window>>,
}

impl<F> RateLimitedFormat<F> {
    pub(crate) fn new(inner: F, format: LogFormat) -> Self {
        Self { inner, format, windows: Mutex::default() }
    }
}

impl<S, N, F> FormatEvent<S, N> for RateLimitedFormat<F>
where
    S: Subscriber + for<'a> LookupSpan<'a>,
    N: for<'a> FormatFields<'a> + 'static,
    F: FormatEvent<S, N>,
{
    fn format_event(&self, ctx: &FmtContext<'_, S, N>, mut writer: Writer<'_>, event: &Event<'_>) -> fmt::Result {
        let now = Instant::now();
        let verdict = {
            let mut windows = self.windows.lock();
            windows.entry(event.metadata().callsite()).or_insert_with(|| Window::new(now)).line(now)
        };
        match verdict {
            // Formatting nothing suppresses the line entirely.
            Verdict::Suppress => Ok(()),
            Verdict::Write { suppressed } => {
                self.inner.format_event(ctx, writer.by_ref(), event)?;
                match self.format {
                    _ if suppressed == 0 => Ok(()),
                    LogFormat::Text => writeln!(writer, "    ({suppressed} similar lines were suppressed)"),
                    LogFormat::Json => {
                        writeln!(writer, r#"{{"message":"similar lines were suppressed","count":{suppressed}}}"#)
                    }
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::io;
    use std::sync::Arc;

    use super::*;

    #[derive(Clone, Default)]
    struct Buffer(Arc<Mutex<Vec<u8>>>);

    impl io::Write for Buffer {
        fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
            self.0.lock().write(bytes)
        }
        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    #[test]
    fn only_the_repeating_call_site_is_limited() {
        let page = Buffer::default();
        let writer = page.clone();
        let lines = tracing_subscriber::fmt()
            .event_format(RateLimitedFormat::new(tracing_subscriber::fmt::format(), LogFormat::Text))
            .with_writer(move || writer.clone())
            .finish();
        tracing::subscriber::with_default(lines, || {
            for number in 0..100 {
                tracing::info!(number, "noise");
            }
            tracing::info!("signal");
        });
        let text = String::from_utf8(page.0.lock().clone()).unwrap();
        assert_eq!(text.matches("noise").count(), MAX_LINES as usize, "{text}");
        assert_eq!(text.matches("signal").count(), 1, "{text}");
    }

    #[test]
    fn the_next_window_reports_the_suppressed_count() {
        let start = Instant::now();
        let mut window = Window::new(start);
        let verdicts: Vec<Verdict> = (0..30).map(|_| window.line(start)).collect();
        assert_eq!(verdicts.iter().filter(|v| **v == Verdict::Suppress).count(), 10);
        assert_eq!(window.line(start + WINDOW), Verdict::Write { suppressed: 10 });
        assert_eq!(window.line(start + WINDOW + WINDOW), Verdict::Write { suppressed: 0 });
    }
}
