//! Splits the input into rows. A row excludes its line end and a UTF-8 byte order mark.

use std::io::{self, BufRead, Read};

use bytes::Bytes;

use super::dialect::{self, misread};
use super::format::Format;

const BYTE_ORDER_MARK: &[u8] = "\u{feff}".as_bytes();

/// A longer row is an error, which bounds memory. Records are limited to 1 MiB anyway.
const MAX_ROW: usize = 4 << 20;

/// One row.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Row {
    /// Line on which it begins, from 1.
    pub line: u64,
    /// Its bytes without the line end.
    pub bytes: Bytes,
}

/// Rows of an input.
pub struct Rows<R> {
    reader: R,
    format: Format,
    /// `None`: not given, so a comma is assumed.
    delimiter: Option<u8>,
    delimiter_confirmed: bool,
    lines: u64,
}

impl<R: BufRead> Rows<R> {
    pub fn new(reader: R, format: Format, delimiter: Option<u8>) -> Self {
        Self { reader, format, delimiter, delimiter_confirmed: false, lines: 0 }
    }

    pub fn delimiter(&self) -> u8 {
        self.delimiter.unwrap_or(b',')
    }

    /// The next row, `None` at the end. The last row needs no line end.
    ///
    /// Fails with `InvalidData` for input that would be misread, and with `UnexpectedEof` inside a quoted field.
    pub fn next_row(&mut self) -> io::Result<Option<Row>> {
        if self.format == Format::Raw {
            return self.whole_input();
        }
        loop {
            let mut bytes = Vec::new();
            if !self.read_line(&mut bytes)? {
                return Ok(None);
            }
            let line = self.lines;
            // Concatenated files have a mark at the start of each.
            if bytes.starts_with(BYTE_ORDER_MARK) && (line == 1 || self.format != Format::Lines) {
                bytes.drain(..BYTE_ORDER_MARK.len());
            }
            if line == 1 {
                dialect::check_start(&bytes, self.format).map_err(|why| misread(line, why))?;
            }
            if self.format != Format::Lines {
                dialect::check_text(&bytes).map_err(|why| misread(line, why))?;
            }
            if self.format == Format::Csv {
                self.finish_csv_row(line, &mut bytes)?;
            }
            strip_line_end(&mut bytes);
            if !bytes.is_empty() || self.format == Format::Lines {
                return Ok(Some(Row { line, bytes: bytes.into() }));
            }
        }
    }

    /// Reads more lines while a quoted field is open, and checks the dialect.
    fn finish_csv_row(&mut self, line: u64, bytes: &mut Vec<u8>) -> io::Result<()> {
        let delimiter = self.delimiter();
        if !self.delimiter_confirmed {
            let checked = dialect::check_delimiter(bytes, delimiter, self.delimiter.is_some());
            self.delimiter_confirmed = checked.map_err(|why| misread(line, why))?;
        }
        let (mut state, mut scanned) = (CsvState::FieldStart, 0);
        loop {
            state = state.after(&bytes[scanned..], delimiter).map_err(|why| misread(line, why))?;
            if state != CsvState::Quoted {
                return Ok(());
            }
            scanned = bytes.len();
            if !self.read_line(bytes)? {
                let text = format!(
                    "the row at line {line} opens a quoted field that never ends; close the quote, or publish the file \
                     with --format lines"
                );
                return Err(io::Error::new(io::ErrorKind::UnexpectedEof, text));
            }
        }
    }

    /// Every byte of the input as one row.
    fn whole_input(&mut self) -> io::Result<Option<Row>> {
        if std::mem::replace(&mut self.lines, 1) > 0 {
            return Ok(None);
        }
        let mut bytes = Vec::new();
        self.reader.by_ref().take(MAX_ROW as u64 + 1).read_to_end(&mut bytes)?;
        if bytes.len() > MAX_ROW {
            return Err(io::Error::new(
                io::ErrorKind::InvalidData,
                format!("the record is longer than {MAX_ROW} bytes"),
            ));
        }
        Ok(Some(Row { line: 1, bytes: bytes.into() }))
    }

    /// Appends one line with its line end; false at the end of the input.
    fn read_line(&mut self, into: &mut Vec<u8>) -> io::Result<bool> {
        let before = into.len();
        let remaining = (MAX_ROW + 1).saturating_sub(before) as u64;
        let mut limited = self.reader.by_ref().take(remaining);
        if limited.read_until(b'\n', into)? == 0 && remaining > 0 {
            return Ok(false);
        }
        if into.len() > MAX_ROW {
            let text = format!("the row at line {} is longer than {MAX_ROW} bytes", self.lines + 1);
            return Err(io::Error::new(io::ErrorKind::InvalidData, text));
        }
        self.lines += 1;
        Ok(true)
    }
}

fn strip_line_end(bytes: &mut Vec<u8>) {
    if bytes.last() == Some(&b'\n') {
        bytes.pop();
        if bytes.last() == Some(&b'\r') {
            bytes.pop();
        }
    }
}

/// The state of the CSV scanner within a row (RFC 4180). In an unquoted field, a quote is an ordinary character.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum CsvState {
    /// Before a field's first byte.
    FieldStart,
    Plain,
    Quoted,
    /// After a quote in a quoted field. The field ends here unless another quote follows.
    QuoteInQuoted,
    /// After a carriage return outside quotes. A line feed must follow.
    CarriageReturn,
}

impl CsvState {
    /// The state after these bytes, or why they violate RFC 4180.
    fn after(self, bytes: &[u8], delimiter: u8) -> Result<Self, &'static str> {
        bytes.iter().try_fold(self, |state, &byte| match (state, byte) {
            (Self::Quoted, b'"') => Ok(Self::QuoteInQuoted),
            (Self::Quoted, _) | (Self::FieldStart | Self::QuoteInQuoted, b'"') => Ok(Self::Quoted),
            (_, b'\n') => Ok(Self::FieldStart),
            (Self::CarriageReturn, _) => Err(dialect::BARE_CARRIAGE_RETURN),
            (_, b'\r') => Ok(Self::CarriageReturn),
            _ if byte == delimiter => Ok(Self::FieldStart),
            (Self::QuoteInQuoted, _) => Err("has text after a closing quote; write a quote inside a field as \"\""),
            _ => Ok(Self::Plain),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn rows(text: &str, format: Format) -> Vec<(u64, String)> {
        let mut rows = Rows::new(text.as_bytes(), format, None);
        let mut all = Vec::new();
        while let Some(row) = rows.next_row().expect("reads") {
            all.push((row.line, String::from_utf8(row.bytes.to_vec()).expect("text")));
        }
        all
    }

    fn owned(expected: &[(u64, &str)]) -> Vec<(u64, String)> {
        expected.iter().map(|(line, text)| (*line, (*text).to_owned())).collect()
    }

    #[test]
    fn the_last_row_needs_no_line_end() {
        assert_eq!(rows("a,1\nb,2", Format::Csv), owned(&[(1, "a,1"), (2, "b,2")]));
        assert_eq!(rows("a,1\nb,2\n", Format::Csv), owned(&[(1, "a,1"), (2, "b,2")]));
    }

    #[test]
    fn only_lf_and_crlf_line_ends_are_stripped() {
        assert_eq!(rows("a \r\n b\t\n\rc\r", Format::Lines), owned(&[(1, "a "), (2, " b\t"), (3, "\rc\r")]));
    }

    #[test]
    fn a_quoted_field_may_hold_line_ends_and_lines_are_still_counted() {
        let text = "1,\"two\nlines\",x\n2,\"with \"\"quotes\"\"\",y\n";
        assert_eq!(rows(text, Format::Csv), owned(&[(1, "1,\"two\nlines\",x"), (3, "2,\"with \"\"quotes\"\"\",y")]));
    }

    #[test]
    fn a_quote_inside_an_unquoted_field_is_an_ordinary_character() {
        let text = "1,5\" pipe,10\n2,nut,20\n3,6\" pipe,30\n4,\"6\"\" \npipe\",40\n5,\"\",50\n";
        let rows = rows(text, Format::Csv);
        assert_eq!(rows.iter().map(|(line, _)| *line).collect::<Vec<_>>(), [1, 2, 3, 4, 6]);
        assert_eq!(rows[3].1, "4,\"6\"\" \npipe\",40");
    }

    #[test]
    fn an_unclosed_quote_is_an_error_that_names_its_line() {
        let mut rows = Rows::new(&b"1,a\n2,b\n3,\"c\n4,d\n"[..], Format::Csv, None);
        assert_eq!(rows.next_row().expect("reads").map(|row| row.line), Some(1));
        assert_eq!(rows.next_row().expect("reads").map(|row| row.line), Some(2));
        let error = rows.next_row().expect_err("the quote is open");
        assert!(error.to_string().contains("line 3"), "{error}");
    }

    #[test]
    fn empty_lines_are_records_only_in_the_lines_format() {
        assert_eq!(rows("a\n\nb\n", Format::Csv), owned(&[(1, "a"), (3, "b")]));
        assert_eq!(rows("a\n\nb\n", Format::Lines), owned(&[(1, "a"), (2, ""), (3, "b")]));
    }

    #[test]
    fn an_oversized_row_is_an_error() {
        let endless = "x".repeat(MAX_ROW + 10);
        assert!(Rows::new(endless.as_bytes(), Format::Lines, None).next_row().is_err());
        let quote = format!("\"{}", "x\n".repeat(MAX_ROW));
        assert!(Rows::new(quote.as_bytes(), Format::Csv, None).next_row().is_err());
    }
}
