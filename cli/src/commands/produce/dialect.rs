//! Recognises encodings and CSV dialects that would be misread. A misread key defeats duplicate detection.
//!
//! Each check returns the end of a sentence that begins with "line N".

use std::io;

use serde::de::IgnoredAny;

use super::format::Format;

const WIDE_TEXT: &str = "looks like UTF-16 or UTF-32; convert it with `iconv -f UTF-16 -t UTF-8`";
pub const BARE_CARRIAGE_RETURN: &str =
    "has a carriage return that ends no line; if that is the line end, convert the input with `tr '\\r' '\\n'`";

/// Leading bytes of files that are not UTF-8 text.
const SIGNATURES: [(&[u8], &str); 8] = [
    (b"\xff\xfe", WIDE_TEXT),
    (b"\xfe\xff", WIDE_TEXT),
    (b"\0\0\xfe\xff", WIDE_TEXT),
    (b"\x1f\x8b", "is gzip data; decompress it first"),
    (b"\x28\xb5\x2f\xfd", "is zstd data; decompress it first"),
    (b"\xfd7zXZ", "is xz data; decompress it first"),
    (b"PK\x03\x04", "is a ZIP archive or a spreadsheet; extract it, or export it as CSV"),
    (b"\xd0\xcf\x11\xe0", "is an Office document; export it as CSV"),
];

/// Common delimiters, each with its spelling as an argument.
const DELIMITERS: [(u8, &str); 4] = [(b';', "';'"), (b'\t', "tab"), (b'|', "'|'"), (b',', "','")];

pub fn misread(line: u64, why: impl AsRef<str>) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, format!("line {line} {}", why.as_ref()))
}

/// Checks the first line of the input, with its line end.
pub fn check_start(line: &[u8], format: Format) -> Result<(), &'static str> {
    if let Some((_, why)) = SIGNATURES.iter().find(|(signature, _)| line.starts_with(signature)) {
        return Err(why);
    }
    // Latin text in UTF-16 has a NUL in every second byte.
    let text = line.strip_suffix(b"\n").unwrap_or(line);
    if text.len() > 1 && 3 * text.iter().filter(|byte| **byte == 0).count() >= text.len() {
        return Err(WIDE_TEXT);
    }
    match format {
        Format::Csv if text.trim_ascii_end().len() == "sep=;".len() && text.starts_with(b"sep=") => {
            Err("is a spreadsheet's `sep=` line; remove it and give the delimiter with --delimiter")
        }
        Format::Json if text.starts_with(b"[") || is_incomplete_json(text) => {
            Err("is an array or an incomplete object; --format json reads one object per line (`jq -c` writes that)")
        }
        Format::Lines | Format::Json if text.len() == line.len() && text.trim_ascii_end().contains(&b'\r') => {
            Err(BARE_CARRIAGE_RETURN)
        }
        _ => Ok(()),
    }
}

fn is_incomplete_json(text: &[u8]) -> bool {
    text.starts_with(b"{") && serde_json::from_slice::<IgnoredAny>(text).is_err_and(|error| error.is_eof())
}

/// Checks a row of CSV or JSON.
pub fn check_text(row: &[u8]) -> Result<(), String> {
    if row.contains(&0) {
        return Err(format!("has a NUL byte and {WIDE_TEXT}"));
    }
    Ok(())
}

/// Checks that `delimiter` is plausible for a CSV row. Returns true if the row confirms it, so that later rows need no
/// check. A delimiter that the user has `given` is rejected only if the row does not contain it.
pub fn check_delimiter(row: &[u8], delimiter: u8, given: bool) -> Result<bool, String> {
    let unquoted: Vec<u8> = row.split(|byte| *byte == b'"').step_by(2).flatten().copied().collect();
    let count = |wanted: u8| unquoted.iter().filter(|byte| **byte == wanted).count();
    let first = |wanted: u8| unquoted.iter().position(|byte| *byte == wanted);
    let confirmed = count(delimiter) > 0;
    if given && (confirmed || delimiter == b',') {
        return Ok(true);
    }
    let likelier =
        |other: u8| count(other) > 0 && (count(other) >= count(delimiter) || first(other) < first(delimiter));
    match DELIMITERS.iter().find(|(other, _)| *other != delimiter && likelier(*other)) {
        Some((_, other)) if given => {
            Err(format!("does not have the given delimiter; did you mean --delimiter {other}?"))
        }
        Some((_, other)) => {
            Err(format!("may not be comma-separated; give --delimiter {other}, or --delimiter ',' if it is"))
        }
        None => Ok(confirmed),
    }
}

/// Checks a key that was taken from a row. The same key must be typed later for `outcome` and `resolve`.
pub fn check_key(key: &[u8], guessed_dialect: bool) -> Result<(), &'static str> {
    if std::str::from_utf8(key).is_err() {
        return Err(
            "has a key that is not UTF-8; convert the input, for example with `iconv -f WINDOWS-1252 -t UTF-8`",
        );
    }
    if guessed_dialect && key.trim_ascii() != key {
        return Err("has a key with a leading or trailing space; remove it, or give --delimiter ',' to keep it");
    }
    Ok(())
}
