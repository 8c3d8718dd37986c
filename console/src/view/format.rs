//! Values as text.

use std::time::Duration;

use jiff::Timestamp;
use quorate_proto::names::DEFAULT_NAMESPACE;
use quorate_proto::time::human_duration;

/// Stands for a value that is absent.
pub const NONE: &str = "–";

/// `1 234 567`, with narrow spaces.
pub fn count(number: u64) -> String {
    match number {
        0..1_000 => number.to_string(),
        _ => format!("{}\u{202f}{:03}", count(number / 1_000), number % 1_000),
    }
}

pub fn plural(number: u64, noun: &str) -> String {
    format!("{} {noun}{}", count(number), if number == 1 { "" } else { "s" })
}

pub fn bytes(bytes: f64) -> String {
    let units =
        [("TiB", 40), ("GiB", 30), ("MiB", 20), ("KiB", 10)].map(|(unit, bits)| (unit, bytes / 2f64.powi(bits)));
    let fitting = units.into_iter().find(|(_, value)| *value >= 1.0);
    fitting.map_or_else(|| format!("{bytes:.0} B"), |(unit, value)| format!("{value:.1} {unit}"))
}

/// A short duration, given in seconds.
pub fn latency(seconds: f64) -> String {
    match seconds * 1e3 {
        ms if ms < 10.0 => format!("{ms:.1} ms"),
        ms if ms < 1_000.0 => format!("{ms:.0} ms"),
        _ => format!("{seconds:.2} s"),
    }
}

pub fn age(age: Option<Duration>) -> String {
    age.map_or_else(|| NONE.to_owned(), human_duration)
}

/// Microseconds since the Unix epoch, in UTC. 0 means none.
pub fn time(micros: i64) -> String {
    let at = Timestamp::from_microsecond(micros).ok().filter(|_| micros != 0);
    at.map_or_else(|| NONE.to_owned(), |at| at.strftime("%Y-%m-%d %H:%M:%S%.3fZ").to_string())
}

/// A topic's name without the default namespace.
pub fn topic(name: &str) -> &str {
    name.split_once('/').filter(|(namespace, _)| *namespace == DEFAULT_NAMESPACE).map_or(name, |(_, name)| name)
}

/// An identifier such as `exit_notice`, as words.
pub fn words(identifier: &str) -> String {
    identifier.replace('_', " ")
}

/// Adds the capital and the full stop that the cluster's messages lack.
pub fn sentence(text: &str) -> String {
    // A name such as `node-1` keeps its case.
    let is_word = text.split(' ').next().is_some_and(|word| word.chars().all(char::is_alphabetic));
    let mut letters = text.chars();
    let first = letters.next().map(|first| if is_word { first.to_ascii_uppercase() } else { first });
    first.map_or_else(String::new, |first| format!("{first}{}.", letters.as_str().trim_end_matches('.')))
}

/// At most `limit` bytes that a client chose. Invalid UTF-8, control characters and the characters that change the
/// direction of text appear as escapes, and a backslash is doubled, so that a payload cannot pass for another.
pub fn payload(bytes: &[u8], limit: usize) -> String {
    let mut text = String::new();
    for chunk in bytes[..bytes.len().min(limit)].utf8_chunks() {
        for letter in chunk.valid().chars() {
            let is_hidden = matches!(letter, '\u{ad}' | '\u{feff}')
                || matches!(letter, '\u{200b}'..='\u{200f}' | '\u{2028}'..='\u{202e}' | '\u{2060}'..='\u{2069}');
            if is_hidden || letter == '\\' || (letter.is_control() && !matches!(letter, '\n' | '\t')) {
                text.extend(letter.escape_default());
            } else {
                text.push(letter);
            }
        }
        text.extend(chunk.invalid().iter().map(|byte| format!("\\x{byte:02x}")));
    }
    text + if bytes.len() > limit { "…" } else { "" }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_escape_differs_from_its_own_text() {
        for bytes in [&b"\xff"[..], b"\r", b"\\", "\u{feff}".as_bytes()] {
            let shown = payload(bytes, 99);
            assert_ne!(payload(shown.as_bytes(), 99), shown);
        }
    }
}
