//! Selects keys from a row, for `--key-field` and `--idempotency-field`.
//!
//! A selector is a column number from 1 (`3`), a name (`order_id`), a path (`payment.id`) or a template (`{3}:{line}`).
//! `{line}` is the line on which the row starts, and `{{` and `}}` are literal braces. Nothing is added to make a key
//! unique.

use std::borrow::Cow;
use std::str::FromStr;

use serde::de::{Deserialize, Deserializer, MapAccess, Visitor};
use serde_json::value::RawValue;

use super::format::Format;
use super::rows::Row;

/// A parsed field selector.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Selector {
    pieces: Vec<Piece>,
    text: String,
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum Piece {
    Text(String),
    /// Index from 0.
    Column(usize),
    Name(String),
    Line,
}

/// Why a selector cannot be used, or a row has no such field.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum FieldError {
    /// The row is well-formed, but the field is absent or empty.
    #[error("{0}")]
    Missing(String),
    #[error("{0}")]
    Invalid(String),
}

impl FromStr for Selector {
    type Err = FieldError;

    fn from_str(text: &str) -> Result<Self, FieldError> {
        let pieces = if text.contains(['{', '}']) { parse_template(text)? } else { vec![parse_field(text, false)?] };
        Ok(Self { pieces, text: text.to_owned() })
    }
}

impl Selector {
    /// Whether a column is selected by name, which makes the first row of a CSV input its header.
    #[must_use]
    pub fn needs_header(&self) -> bool {
        self.pieces.iter().any(|piece| matches!(piece, Piece::Name(_)))
    }

    /// Checks that input of this format has the kind of field that is selected.
    pub fn check(&self, format: Format) -> Result<(), FieldError> {
        let fault = self.pieces.iter().find_map(|piece| match (format, piece) {
            (Format::Json, Piece::Column(_)) => Some("JSON members have names, not numbers"),
            (Format::Lines | Format::Raw, Piece::Column(_) | Piece::Name(_)) => {
                Some("this format has no fields; use --format csv or json, or {line}")
            }
            _ => None,
        });
        fault.map_or(Ok(()), |fault| Err(FieldError::Invalid(format!("`{}`: {fault}", self.text))))
    }

    /// Replaces names by the columns that a CSV header gives them.
    pub fn bind(&self, header: &Row, delimiter: u8) -> Result<Self, FieldError> {
        let mut bound = self.clone();
        for piece in &mut bound.pieces {
            if let Piece::Name(name) = piece {
                *piece = Piece::Column(find_column(header, delimiter, name)?);
            }
        }
        Ok(bound)
    }

    /// The key of one row.
    pub fn value(&self, row: &Row, fields: &Fields<'_>) -> Result<Vec<u8>, FieldError> {
        let mut value = Vec::new();
        for piece in &self.pieces {
            match piece {
                Piece::Text(text) => value.extend_from_slice(text.as_bytes()),
                Piece::Line => value.extend_from_slice(row.line.to_string().as_bytes()),
                Piece::Column(at) => value.extend_from_slice(fields.column(*at)?),
                Piece::Name(name) => value.extend_from_slice(fields.member(name)?.as_bytes()),
            }
        }
        if value.is_empty() {
            return Err(FieldError::Missing(format!("`{}` is empty in this row", self.text)));
        }
        Ok(value)
    }
}

fn parse_template(text: &str) -> Result<Vec<Piece>, FieldError> {
    let mut pieces = Vec::new();
    let mut literal = String::new();
    let mut rest = text;
    while let Some(at) = rest.find(['{', '}']) {
        literal.push_str(&rest[..at]);
        let brace = &rest[at..=at];
        rest = &rest[at + 1..];
        if let Some(after) = rest.strip_prefix(brace) {
            literal.push_str(brace);
            rest = after;
            continue;
        }
        let end = if brace == "{" { rest.find('}') } else { None };
        let end =
            end.ok_or_else(|| FieldError::Invalid(format!("`{text}`: unmatched brace (write {{{{ for a literal {{)")))?;
        if !literal.is_empty() {
            pieces.push(Piece::Text(std::mem::take(&mut literal)));
        }
        pieces.push(parse_field(&rest[..end], true)?);
        rest = &rest[end + 1..];
    }
    literal.push_str(rest);
    if !literal.is_empty() {
        pieces.push(Piece::Text(literal));
    }
    Ok(pieces)
}

fn parse_field(text: &str, template: bool) -> Result<Piece, FieldError> {
    if text.is_empty() {
        return Err(FieldError::Invalid("a field needs a column number or a name".to_owned()));
    }
    if template && text == "line" {
        return Ok(Piece::Line);
    }
    if !text.bytes().all(|b| b.is_ascii_digit()) {
        return Ok(Piece::Name(text.to_owned()));
    }
    match text.parse::<usize>() {
        Ok(0) => Err(FieldError::Invalid("columns count from 1".to_owned())),
        Ok(number) => Ok(Piece::Column(number - 1)),
        Err(_) => Err(FieldError::Invalid(format!("`{text}` is not a valid column number"))),
    }
}

fn find_column(header: &Row, delimiter: u8, name: &str) -> Result<usize, FieldError> {
    let columns = columns(header, delimiter)?;
    let names: Vec<Cow<'_, str>> = columns.iter().map(|column| String::from_utf8_lossy(column)).collect();
    let mut found = (0..names.len()).filter(|at| names[*at].trim() == name);
    match (found.next(), found.next()) {
        (Some(at), None) => Ok(at),
        (Some(_), Some(_)) => Err(FieldError::Invalid(format!("the header names column `{name}` more than once"))),
        (None, _) => Err(FieldError::Invalid(format!("no column `{name}`; the header has: {}", names.join(", ")))),
    }
}

fn columns(row: &Row, delimiter: u8) -> Result<Vec<Cow<'_, [u8]>>, FieldError> {
    if !row.bytes.contains(&b'"') {
        return Ok(row.bytes.split(|byte| *byte == delimiter).map(Cow::Borrowed).collect());
    }
    let mut reader = csv::ReaderBuilder::new().has_headers(false).delimiter(delimiter).from_reader(row.bytes.as_ref());
    let mut record = csv::ByteRecord::new();
    reader.read_byte_record(&mut record).map_err(|e| FieldError::Invalid(format!("not a CSV row: {e}")))?;
    Ok(record.iter().map(|field| Cow::Owned(field.to_vec())).collect())
}

/// The members of a JSON object as they are written. A map would hide a repeated name.
pub struct Members<'a>(Vec<(String, &'a RawValue)>);

impl<'de> Deserialize<'de> for Members<'de> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_map(Self(Vec::new()))
    }
}

impl<'de> Visitor<'de> for Members<'de> {
    type Value = Self;

    fn expecting(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.write_str("an object")
    }

    fn visit_map<A: MapAccess<'de>>(mut self, mut map: A) -> Result<Self, A::Error> {
        while let Some(member) = map.next_entry()? {
            self.0.push(member);
        }
        Ok(self)
    }
}

impl<'a> Members<'a> {
    /// The JSON text at a path such as `p.id`. A member whose own name has the dots takes precedence.
    fn at(&self, path: &str) -> Result<Option<&'a str>, FieldError> {
        if let Some(found) = self.get(path)? {
            return Ok(Some(found));
        }
        let Some((name, rest)) = path.split_once('.') else { return Ok(None) };
        let inner = self.get(name)?.and_then(|text| serde_json::from_str::<Self>(text).ok());
        inner.map_or(Ok(None), |inner| inner.at(rest))
    }

    fn get(&self, name: &str) -> Result<Option<&'a str>, FieldError> {
        let mut found = self.0.iter().filter(|(other, _)| other == name).map(|&(_, value)| value.get());
        match (found.next(), found.next()) {
            (_, Some(_)) => Err(FieldError::Invalid(format!("member `{name}` occurs more than once"))),
            (first, None) => Ok(first),
        }
    }
}

/// The fields of one row.
pub enum Fields<'a> {
    /// The format has no fields.
    None,
    /// Unquoted columns.
    Csv(Vec<Cow<'a, [u8]>>),
    /// Members of an object.
    Json(Members<'a>),
}

impl<'a> Fields<'a> {
    /// Splits a row into its fields.
    pub fn of(format: Format, row: &'a Row, delimiter: u8) -> Result<Self, FieldError> {
        match format {
            Format::Lines | Format::Raw => Ok(Self::None),
            Format::Csv => columns(row, delimiter).map(Self::Csv),
            Format::Json => {
                let members = serde_json::from_slice(&row.bytes);
                members.map(Self::Json).map_err(|e| FieldError::Invalid(format!("not a JSON object: {e}")))
            }
        }
    }

    fn column(&self, at: usize) -> Result<&[u8], FieldError> {
        let Self::Csv(columns) = self else { return Err(FieldError::Invalid("the row has no columns".to_owned())) };
        columns
            .get(at)
            .map(AsRef::as_ref)
            .ok_or_else(|| FieldError::Missing(format!("no column {}: the row has {}", at + 1, columns.len())))
    }

    fn member(&self, name: &str) -> Result<String, FieldError> {
        let Self::Json(members) = self else { return Err(FieldError::Invalid("the row has no members".to_owned())) };
        match members.at(name)? {
            None | Some("null") => Err(FieldError::Missing(format!("no member `{name}`"))),
            Some(text) if text.starts_with('"') => {
                serde_json::from_str(text).map_err(|e| FieldError::Invalid(format!("member `{name}`: {e}")))
            }
            Some(text) if text.starts_with(['{', '[']) => Err(FieldError::Invalid(format!(
                "member `{name}` is neither a string nor a number, so it cannot be a key"
            ))),
            // Keep a number's text. Parsing could round two different IDs to the same key.
            Some(text) => Ok(text.to_owned()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn row(line: u64, text: &str) -> Row {
        Row { line, bytes: text.to_owned().into() }
    }

    fn value(selector: &str, format: Format, header: Option<&str>, data: &str) -> Result<String, FieldError> {
        let mut selector = selector.parse::<Selector>()?;
        selector.check(format)?;
        if let Some(header) = header {
            selector = selector.bind(&row(1, header), b',')?;
        }
        let data = row(7, data);
        let value = selector.value(&data, &Fields::of(format, &data, b',')?)?;
        Ok(String::from_utf8(value).expect("text"))
    }

    #[test]
    fn columns_count_from_one() {
        assert_eq!(value("3", Format::Csv, None, "a,b,c").as_deref(), Ok("c"));
        assert!("0".parse::<Selector>().is_err());
        assert!(value("4", Format::Csv, None, "a,b,c").is_err());
    }

    #[test]
    fn a_template_joins_columns_text_and_the_line() {
        assert_eq!(value("{3}:{line}", Format::Csv, None, "a,b,c").as_deref(), Ok("c:7"));
        assert_eq!(value("{{{1}}}", Format::Csv, None, "a,b,c").as_deref(), Ok("{a}"));
        for broken in ["{3", "3}", "{}", "{0}"] {
            assert!(broken.parse::<Selector>().is_err(), "{broken}");
        }
    }

    #[test]
    fn only_a_name_makes_the_first_row_a_header() {
        let needs = |text: &str| text.parse::<Selector>().expect("parses").needs_header();
        assert!(needs("id") && needs("{id}:{line}"));
        assert!(!needs("3") && !needs("{3}:{line}"));
        assert_eq!(value("id", Format::Csv, Some("id,price"), "9,10").as_deref(), Ok("9"));
        let missing = value("nr", Format::Csv, Some("id,price"), "9,10").expect_err("no such column");
        assert!(missing.to_string().contains("id, price"), "{missing}");
    }

    #[test]
    fn quoted_columns_are_unquoted() {
        assert_eq!(value("2", Format::Csv, None, "1,\"a, \"\"b\"\"\nc\",2").as_deref(), Ok("a, \"b\"\nc"));
    }

    #[test]
    fn json_members_become_keys_verbatim() {
        let data = "{\"id\": 17, \"acc\": \"DE 1\", \"none\": null}";
        assert_eq!(value("id", Format::Json, None, data).as_deref(), Ok("17"));
        assert_eq!(value("{acc}/{id}", Format::Json, None, data).as_deref(), Ok("DE 1/17"));
        // As floating-point numbers, the first two would be equal.
        for id in ["20261222093000000001", "20261222093000000002", "1.10"] {
            assert_eq!(value("id", Format::Json, None, &format!("{{\"id\": {id} }}")).as_deref(), Ok(id));
        }
        assert!(value("id", Format::Json, None, "{\"id\": {\"a\": 1}}").is_err());
        assert!(value("none", Format::Json, None, data).is_err());
        assert!(value("1", Format::Json, None, data).is_err());
        assert!(value("id", Format::Json, None, "[1]").is_err());
    }

    #[test]
    fn nested_members_are_selected_by_path_and_repeated_ones_are_refused() {
        let data = r#"{"p": {"id": 1.10, "q": {"id": "x"}}, "a.b": 2, "a": {"b": 3}, "twice": 1, "twice": 2}"#;
        assert_eq!(value("{p.id}/{p.q.id}/{a.b}", Format::Json, None, data).as_deref(), Ok("1.10/x/2"));
        for wrong in ["p.none", "p.id.x", "p.q", "twice"] {
            assert!(value(wrong, Format::Json, None, data).is_err(), "{wrong}");
        }
    }

    #[test]
    fn the_lines_format_offers_only_the_line_number() {
        assert_eq!(value("{line}", Format::Lines, None, "x").as_deref(), Ok("7"));
        assert!(value("1", Format::Lines, None, "x").is_err());
    }

    #[test]
    fn an_empty_key_is_an_error() {
        assert!(value("2", Format::Csv, None, "a,,c").is_err());
    }
}
