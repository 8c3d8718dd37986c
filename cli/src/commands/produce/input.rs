//! Turns the input into records, on a separate thread, because reading a pipe may block for a long time.
//!
//! The input is checked before the first record is released: all of a regular file, and what has arrived of a pipe.

use std::fs::File;
use std::io::{self, BufRead, BufReader, ErrorKind, Seek};
use std::os::fd::AsFd;

use bytes::Bytes;
use quorate_client::{LogTime, Record};
use tokio::sync::mpsc;

use super::args::ProduceArgs;
use super::dialect;
use super::fields::{FieldError, Fields, Selector};
use super::format::Format;
use super::rows::{Row, Rows};
use crate::support::error::CliError;

/// Maximum number of rows that are read but not yet sent.
const READ_AHEAD: usize = 128;
const BUFFER_BYTES: usize = 256 << 10;

/// One row of the input.
pub struct Item {
    pub line: u64,
    pub record: Result<Record, Malformed>,
}

/// A row that cannot become a record.
pub struct Malformed {
    pub why: String,
    pub key: RowKey,
}

/// The record key of a malformed row.
pub enum RowKey {
    /// The row has no record key.
    Absent,
    Known(Bytes),
    /// The row cannot be parsed, so it could belong to any key.
    Unreadable,
}

enum Message {
    Item(Item),
    End,
    /// Reading failed after the input had been accepted.
    Failed(String),
    /// The input was refused as a whole. Only ever the first message.
    Refused(CliError),
}

/// The receiving end of the reader thread.
pub struct Input {
    messages: mpsc::Receiver<Message>,
    peeked: Option<Message>,
    length: Option<u64>,
}

impl Input {
    pub fn open(args: &ProduceArgs) -> Result<Self, CliError> {
        check_flags(args)?;
        let path = args.file.as_ref().filter(|path| path.as_os_str() != "-");
        let name = path.map_or_else(|| "standard input".to_owned(), |path| path.display().to_string());
        let file = path.map_or_else(|| io::stdin().as_fd().try_clone_to_owned().map(File::from), File::open);
        let opened = file.and_then(|file| Ok((file.metadata()?, file)));
        let (metadata, file) = opened.map_err(|error| CliError::usage(format!("cannot read {name}: {error}")))?;
        let length = metadata.is_file().then_some(metadata.len());
        let (sender, messages) = mpsc::channel(READ_AHEAD);
        let args = args.clone();
        let read = move || {
            let mut reader = BufReader::with_capacity(BUFFER_BYTES, file);
            let checked =
                if length.is_some() { check_file(&args, &mut reader) } else { check_pipe(&args, &mut reader) };
            let mut parser = Parser::new(&args, reader);
            let refused = |error| Message::Refused(CliError::usage(format!("{name}: {error}; nothing was published")));
            let mut message = checked.and_then(|()| parser.next()).map_or_else(refused, Message::from);
            while matches!(message, Message::Item(_)) {
                if sender.blocking_send(message).is_err() {
                    return;
                }
                message = parser.next().map_or_else(|error| Message::Failed(error.to_string()), Message::from);
            }
            let _ = sender.blocking_send(message);
        };
        let started = std::thread::Builder::new().name("input".to_owned()).spawn(read);
        started.map_err(|error| CliError::error(format!("cannot start a thread for the input: {error}")))?;
        Ok(Self { messages, peeked: None, length })
    }

    /// The length in bytes, if the input is a regular file.
    pub fn length(&self) -> Option<u64> {
        self.length
    }

    /// Completes only if the input is refused as a whole. Cancellation: safe.
    pub async fn refused(&mut self) -> CliError {
        if self.peeked.is_none() {
            self.peeked = self.messages.recv().await;
        }
        match self.take_refusal() {
            Some(refused) => refused,
            None => std::future::pending().await,
        }
    }

    /// The refusal, if [`Self::next`] failed because the input was refused as a whole.
    pub fn take_refusal(&mut self) -> Option<CliError> {
        match self.peeked.take_if(|message| matches!(message, Message::Refused(_))) {
            Some(Message::Refused(refused)) => Some(refused),
            _ => None,
        }
    }

    /// The next row; `None` at the end of the input. Cancellation: safe.
    pub async fn next(&mut self) -> Result<Option<Item>, String> {
        if self.peeked.is_none() {
            self.peeked = self.messages.recv().await;
        }
        match self.peeked.take() {
            Some(Message::Item(item)) => Ok(Some(item)),
            Some(Message::End) => Ok(None),
            Some(Message::Failed(why)) => Err(why),
            refused => {
                self.peeked = refused;
                Err("the input cannot be read".to_owned())
            }
        }
    }
}

impl From<Option<Item>> for Message {
    fn from(item: Option<Item>) -> Self {
        item.map_or(Self::End, Self::Item)
    }
}

fn format_of(args: &ProduceArgs) -> Format {
    if args.idempotency_key.is_some() {
        Format::Raw
    } else {
        args.format
    }
}

fn check_flags(args: &ProduceArgs) -> Result<(), CliError> {
    if args.idempotency_key.as_deref() == Some("") {
        return Err(CliError::usage("--idempotency-key is empty: without a key a retry would be a duplicate"));
    }
    if args.key.as_deref() == Some("") {
        return Err(CliError::usage(
            "--key is empty: the record key selects the partition in which duplicates are detected",
        ));
    }
    if args.delimiter.is_some() && args.format != Format::Csv {
        return Err(CliError::usage("--delimiter applies only to --format csv"));
    }
    if args.skip_header && args.format == Format::Raw {
        return Err(CliError::usage("--skip-header needs rows; --format raw has none"));
    }
    let mut selectors = [&args.key_field, &args.idempotency_field].into_iter().flatten();
    selectors.try_for_each(|selector| selector.check(args.format)).map_err(|error| CliError::usage(error.to_string()))
}

fn check_file(args: &ProduceArgs, reader: &mut BufReader<File>) -> io::Result<()> {
    let start = reader.stream_position()?;
    Parser::new(args, &mut *reader).check()?;
    reader.seek(io::SeekFrom::Start(start)).map(drop)
}

/// Checks the complete lines of the first read.
fn check_pipe(args: &ProduceArgs, reader: &mut BufReader<File>) -> io::Result<()> {
    let head = reader.fill_buf()?;
    let end = head.iter().rposition(|byte| *byte == b'\n').map_or(0, |last| last + 1);
    match Parser::new(args, &head[..end]).check() {
        // The rest of the input has not arrived yet.
        Err(error) if error.kind() == ErrorKind::UnexpectedEof => Ok(()),
        checked => checked,
    }
}

/// Parses rows into records. An error means that the input as a whole would be misread.
struct Parser<'a, R> {
    args: &'a ProduceArgs,
    format: Format,
    rows: Rows<R>,
    started: bool,
    header: Option<Row>,
    key_field: Option<Selector>,
    idempotency_field: Option<Selector>,
}

impl<'a, R: BufRead> Parser<'a, R> {
    fn new(args: &'a ProduceArgs, reader: R) -> Self {
        let format = format_of(args);
        let rows = Rows::new(reader, format, args.delimiter);
        let (key_field, idempotency_field) = (args.key_field.clone(), args.idempotency_field.clone());
        Self { args, format, rows, started: false, header: None, key_field, idempotency_field }
    }

    fn check(mut self) -> io::Result<()> {
        while self.next()?.is_some() {}
        Ok(())
    }

    fn next(&mut self) -> io::Result<Option<Item>> {
        let row = if self.started { self.rows.next_row()? } else { self.first_row()? };
        let Some(row) = row else { return Ok(None) };
        if self.format == Format::Csv && self.header.as_ref().is_some_and(|header| header.bytes == row.bytes) {
            return Err(dialect::misread(row.line, "repeats the header row; publish each file separately"));
        }
        Ok(Some(Item { line: row.line, record: self.record(&row)? }))
    }

    /// Consumes the header, if there is one, and returns the first row of data.
    fn first_row(&mut self) -> io::Result<Option<Row>> {
        self.started = true;
        let first = self.rows.next_row()?;
        let empty = first.as_ref().is_none_or(|row| self.format == Format::Raw && row.bytes.is_empty());
        if empty && !self.args.allow_empty {
            return Err(io::Error::new(
                ErrorKind::UnexpectedEof,
                "the input is empty (use --allow-empty to accept it)",
            ));
        }
        let selectors = [&mut self.key_field, &mut self.idempotency_field];
        let by_name =
            self.format == Format::Csv && selectors.iter().flat_map(|s| s.as_ref()).any(Selector::needs_header);
        let Some(header) = first.as_ref().filter(|_| by_name || self.args.skip_header) else { return Ok(first) };
        if by_name {
            for selector in selectors.into_iter().flatten() {
                *selector = selector.bind(header, self.rows.delimiter()).map_err(io::Error::other)?;
            }
        }
        self.header = first;
        self.rows.next_row()
    }

    fn record(&self, row: &Row) -> io::Result<Result<Record, Malformed>> {
        let args = self.args;
        let malformed = |error: FieldError, key| Ok(Err(Malformed { why: error.to_string(), key }));
        let mut key = args.key.clone().map(Bytes::from);
        let mut idempotency_key = args.idempotency_key.clone().map(Bytes::from);
        // JSON is validated even if no field is selected.
        if self.format == Format::Json || self.key_field.is_some() || self.idempotency_field.is_some() {
            let fields = match Fields::of(self.format, row, self.rows.delimiter()) {
                Ok(fields) => fields,
                Err(error) if self.key_field.is_some() => return malformed(error, RowKey::Unreadable),
                Err(error) => return malformed(error, key.map_or(RowKey::Absent, RowKey::Known)),
            };
            if let Some(selector) = &self.key_field {
                match selector.value(row, &fields) {
                    Ok(value) => key = Some(self.checked_key(row, value)?),
                    Err(error @ FieldError::Missing(_)) => return malformed(error, RowKey::Absent),
                    Err(error) => return malformed(error, RowKey::Unreadable),
                }
            }
            if let Some(selector) = &self.idempotency_field {
                match selector.value(row, &fields) {
                    Ok(value) => idempotency_key = Some(self.checked_key(row, value)?),
                    Err(error) => return malformed(error, key.map_or(RowKey::Absent, RowKey::Known)),
                }
            }
        }
        let mut record = Record::new(row.bytes.clone()).priority(args.priority.into());
        if let Some(key) = key {
            record = record.key(key);
        }
        if let Some(key) = idempotency_key {
            record = record.idempotency_key(key);
        }
        if let Some(at) = args.key_created_at {
            record = record.key_created_at(LogTime(at));
        }
        Ok(Ok(args.headers.iter().fold(record, |record, (name, value)| record.header(name, value.clone()))))
    }

    fn checked_key(&self, row: &Row, key: Vec<u8>) -> io::Result<Bytes> {
        let guessed_dialect = self.format == Format::Csv && self.args.delimiter.is_none();
        dialect::check_key(&key, guessed_dialect).map_err(|why| dialect::misread(row.line, why))?;
        Ok(key.into())
    }
}

#[cfg(test)]
mod tests {
    use clap::Parser as _;

    use super::*;
    use crate::commands::{Cli, Command};

    /// The record key and the value of every record.
    fn parse(flags: &str, input: &[u8]) -> Result<Vec<(String, Vec<u8>)>, String> {
        let line = ["quorate", "produce", "t"].into_iter().chain(flags.split_whitespace());
        let Command::Produce(args) = Cli::try_parse_from(line).expect("valid flags").command else { unreachable!() };
        let mut parser = Parser::new(&args, input);
        let mut all = Vec::new();
        while let Some(item) = parser.next().map_err(|error| error.to_string())? {
            let record = item.record.unwrap_or_else(|malformed| panic!("{}", malformed.why));
            let key = String::from_utf8_lossy(record.record_key().map_or(&[][..], |key| key)).into_owned();
            all.push((key, record.value().to_vec()));
        }
        Ok(all)
    }

    fn keys(flags: &str, input: &[u8]) -> Vec<String> {
        parse(flags, input).expect("accepted").into_iter().map(|(key, _)| key).collect()
    }

    const CSV: &str = "--format csv --key-field 1";
    const JSON: &str = "--format json --key-field id";

    #[test]
    fn a_byte_order_mark_is_stripped_from_a_row() {
        let marked = "\u{feff}\"P\n1\",10\r\n\u{feff}P2,20\r\n";
        assert_eq!(parse(CSV, marked.as_bytes()), parse(CSV, b"\"P\n1\",10\nP2,20\n"));
        assert_eq!(keys(JSON, "\u{feff}{\"id\":1}\n".as_bytes()), ["1"]);
        assert_eq!(parse("", "\u{feff}a\n".as_bytes()), parse("", b"a\n"));
    }

    #[test]
    fn input_that_would_be_misread_is_refused() {
        let cases: &[(&str, &[u8], &str)] = &[
            (CSV, b"\xff\xfeP\x001\0\n\0", "UTF-16"),
            ("", b"\xfe\xff\0a\0\n", "UTF-16"),
            ("", b"a\0b\0\n\0", "UTF-16"),
            (CSV, b"P1,1\nP\x002\0", "UTF-16"),
            ("", b"\x1f\x8b\x08abc", "gzip"),
            (CSV, b"PK\x03\x04abc", "ZIP"),
            (CSV, b"P1,1\nM\xfcller,2\n", "not UTF-8"),
            (CSV, b"P1;10,50\nP1;11,50\n", "--delimiter ';'"),
            (CSV, b"\"P1\";\"10\"\n", "--delimiter ';'"),
            (CSV, b"Doe, J.;P1;10\n", "--delimiter ';'"),
            (CSV, b"P1\t10\n", "--delimiter tab"),
            (CSV, b"P1|10\n", "--delimiter '|'"),
            ("--format csv --key-field 1 --skip-header", b"report\nP1;10\n", "--delimiter ';'"),
            ("--format csv --key-field 1 --delimiter ;", b"P1,10\n", "--delimiter ','"),
            ("--format csv --key-field 1 --delimiter ;", b"sep=;\nP1;10\n", "sep="),
            (CSV, b"P1,10\rP2,20\r", "carriage return"),
            ("", b"a\rb\r", "carriage return"),
            (CSV, b"\"a\\\"b\",1\n", "closing quote"),
            ("--format csv --key-field 2", b"a, P1\n", "space"),
            ("--format csv --key-field id", b"id,n\n1,1\nid,n\n", "repeats the header"),
            ("--format csv --key-field id", b"id,id\n1,2\n", "more than once"),
            (JSON, b"[\n{\"id\":1}\n]\n", "one object per line"),
            (JSON, b"{\n\"id\":1\n}\n", "one object per line"),
            ("", b"", "--allow-empty"),
            ("--idempotency-key k", b"", "--allow-empty"),
        ];
        for (flags, input, expected) in cases {
            let parsed = parse(flags, input);
            assert!(parsed.as_ref().is_err_and(|why| why.contains(expected)), "{}: {parsed:?}", input.escape_ascii());
        }
    }

    #[test]
    fn other_delimiters_and_header_rows_are_read_when_asked_for() {
        assert_eq!(keys("--format csv --key-field 1 --delimiter ; --skip-header", b"id;n\nP1;10,50\n"), ["P1"]);
        assert_eq!(keys("--format csv --key-field b --delimiter tab --skip-header", b"a\tb\n1\t\"x\ty\"\n"), ["x\ty"]);
        assert_eq!(keys("--format csv --key-field 1 --delimiter ,", b"a;b,1\n"), ["a;b"]);
        assert_eq!(keys(CSV, b"P1,10,rent; caf\xe9\n\"a;b\",2\n"), ["P1", "a;b"]);
    }

    #[test]
    fn a_whole_input_message_keeps_every_byte() {
        for input in [&b"\x08\x0a"[..], b"\xef\xbb\xbfa\r\n", b"\xff\xfe\0\n", b""] {
            for flags in ["--idempotency-key k --allow-empty", "--format raw --allow-empty"] {
                assert_eq!(parse(flags, input), Ok(vec![(String::new(), input.to_vec())]));
            }
        }
    }
}
