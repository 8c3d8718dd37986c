//! Results on standard output: tables for people, JSON for programs.

use std::collections::BTreeSet;
use std::io::{IsTerminal, Write};
use std::ops::Range;
use std::sync::OnceLock;

use comfy_table::{presets, CellAlignment, ColumnConstraint, ContentArrangement, Table};
use serde::Serialize;

/// Text is wrapped at this width, even on a wider terminal.
pub const TEXT_WIDTH: usize = 80;
/// The indentation of a labelled paragraph.
const LABEL_WIDTH: usize = 11;

/// A table column is wrapped only if one of its cells has more words than this.
const MAX_UNWRAPPED_WORDS: usize = 3;

/// The first failed write to standard output.
static WRITE_ERROR: OnceLock<std::io::Error> = OnceLock::new();

/// Records the result of a write to standard output. A closed pipe is no failure: its reader wanted no more.
pub fn record_write_result(result: std::io::Result<()>) {
    if let Some(error) = result.err().filter(|error| error.kind() != std::io::ErrorKind::BrokenPipe) {
        WRITE_ERROR.get_or_init(|| error);
    }
}

/// Flushes standard output and returns the first error of any write to it.
pub fn write_error() -> Option<&'static std::io::Error> {
    record_write_result(std::io::stdout().flush());
    WRITE_ERROR.get()
}

/// Prints results in the format that the user chose.
#[derive(Clone, Debug)]
pub struct Output {
    pub json: bool,
    pub quiet: bool,
}

impl Output {
    /// Prints one JSON document on one line.
    pub fn json(&self, value: &impl Serialize) {
        let text = serde_json::to_string(value).expect("results have string keys only");
        self.line(&text);
    }

    /// Prints one line. A failed write does not stop the command, but makes its exit code non-zero ([`write_error`]).
    pub fn line(&self, text: &str) {
        record_write_result(writeln!(std::io::stdout(), "{text}"));
    }

    /// Prints a wrapped paragraph with a label.
    pub fn paragraph(&self, label: &str, text: &str) {
        let lines = wrap_words(text, TEXT_WIDTH - LABEL_WIDTH);
        let labels = std::iter::once(label).chain(std::iter::repeat(""));
        labels.zip(lines).for_each(|(label, line)| self.line(&format!("  {label:<9}{line}")));
    }

    /// Prints a wrapped list item.
    pub fn item(&self, text: &str) {
        let indents = std::iter::once("  ").chain(std::iter::repeat("    "));
        indents.zip(wrap_words(text, TEXT_WIDTH - 4)).for_each(|(indent, line)| self.line(&format!("{indent}{line}")));
    }

    /// Prints a line on standard error, unless `--quiet` is set.
    pub fn note(&self, text: &str) {
        if !self.quiet {
            let _ = writeln!(std::io::stderr(), "{text}");
        }
    }

    /// Replaces the progress line on a terminal. An empty text clears it.
    pub fn progress(&self, text: &str) {
        if self.is_interactive() {
            let _ = write!(std::io::stderr(), "\r\x1b[K{text}");
        }
    }

    /// Whether standard error is a terminal and `--quiet` is not set.
    pub fn is_interactive(&self) -> bool {
        !self.quiet && std::io::stderr().is_terminal()
    }

    /// Prints a borderless table, as wide as the terminal but at least 80 columns. `right` lists the right-aligned
    /// columns.
    pub fn table(&self, header: &[&str], rows: Vec<Vec<String>>, right: &[usize]) {
        let mut text = Text::default();
        text.table(header, rows, right);
        self.line(&text.to_string());
    }

    /// Prints a result as JSON or as text, whichever the user chose.
    pub fn result(&self, json: impl FnOnce() -> serde_json::Value, text: impl FnOnce() -> Text) {
        if self.json {
            self.json(&json());
        } else {
            self.line(&text().to_string());
        }
    }
}

/// Lines for people, wrapped at 80 columns. The caller must [`escape`] untrusted text.
#[derive(Debug, Default)]
pub struct Text(Vec<String>);

impl Text {
    /// Adds a line, and indents its continuation.
    pub fn line(&mut self, text: &str) {
        if text.chars().count() <= TEXT_WIDTH {
            self.verbatim(text.to_owned());
        } else {
            self.wrapped("", "  ", text);
        }
    }

    /// Adds a list item.
    pub fn item(&mut self, text: &str) {
        self.wrapped("  ", "    ", text);
    }

    /// Adds a value after its label.
    pub fn field(&mut self, label: &str, text: &str) {
        const WIDTH: usize = 17;
        self.column(&format!("  {label:<WIDTH$}"), text);
    }

    /// Adds text in a column to the right of `left`, which must be shorter than a line.
    pub fn column(&mut self, left: &str, text: &str) {
        self.wrapped(left, &" ".repeat(left.chars().count()), text);
    }

    /// Adds a line that is not wrapped.
    pub fn verbatim(&mut self, line: String) {
        self.0.push(line);
    }

    /// Adds a command that can be copied into a shell. A long one is continued between its parts.
    pub fn command(&mut self, parts: impl IntoIterator<Item = String>) {
        let mut line = " ".to_owned();
        for part in parts {
            if !line.trim().is_empty() && line.len() + " ".len() + part.len() + " \\".len() > TEXT_WIDTH {
                self.0.push(std::mem::replace(&mut line, "   ".to_owned()) + " \\");
            }
            line = format!("{line} {part}");
        }
        self.0.push(line);
    }

    fn wrapped(&mut self, first: &str, rest: &str, text: &str) {
        let width = TEXT_WIDTH - rest.len();
        let mut indents = std::iter::once(first).chain(std::iter::repeat(rest));
        for line in wrap_words(text, width) {
            // Only a single word can be too long.
            for part in line.chars().collect::<Vec<_>>().chunks(width) {
                self.0.push(indents.next().unwrap_or(rest).chars().chain(part.iter().copied()).collect());
            }
        }
    }

    /// Adds a table, as [`Output::table`] prints it.
    pub fn table(&mut self, header: &[&str], rows: Vec<Vec<String>>, right: &[usize]) {
        let mut table = Table::new();
        table.load_preset(presets::NOTHING).set_content_arrangement(ContentArrangement::Dynamic);
        table.set_width(width());
        table.set_header(header.iter().map(|name| name.to_uppercase()));
        let mut sentences = BTreeSet::new();
        for row in rows {
            let broken = row.iter().enumerate().filter(|(_, cell)| cell.split(' ').count() > MAX_UNWRAPPED_WORDS);
            sentences.extend(broken.map(|(number, _)| number));
            table.add_row(row);
        }
        for (number, column) in table.column_iter_mut().enumerate() {
            column.set_padding((0, 2));
            // Wrap sentences, but not names, numbers or timestamps.
            if !sentences.contains(&number) {
                column.set_constraint(ColumnConstraint::ContentWidth);
            }
            if right.contains(&number) {
                column.set_cell_alignment(CellAlignment::Right);
            }
        }
        self.0.extend(table.lines().map(|line| line.trim_end().to_owned()));
    }
}

impl std::fmt::Display for Text {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&self.0.join("\n"))
    }
}

/// Makes untrusted text safe for a terminal: escapes control characters, line separators and changes of direction.
pub fn escape(text: &str) -> String {
    let mut escaped = String::new();
    for c in text.chars() {
        if c.is_control() || matches!(c, '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}') {
            escaped.extend(c.escape_default());
        } else {
            escaped.push(c);
        }
    }
    escaped
}

/// Shortens text to `width` characters. It keeps both ends, because similar names often differ only in their suffix.
pub fn shorten(text: &str, width: usize) -> String {
    let chars: Vec<char> = text.chars().collect();
    if chars.len() <= width {
        return text.to_owned();
    }
    let tail = (width - 1) / 2;
    chars[..width - 1 - tail].iter().chain(&['…']).chain(&chars[chars.len() - tail..]).collect()
}

/// Formats ascending half-open ranges as `0-2, 5`, or as `-` if there are none. Adjacent ranges are merged.
pub fn number_ranges(ranges: impl IntoIterator<Item = Range<u64>>) -> String {
    let mut merged: Vec<Range<u64>> = Vec::new();
    for range in ranges {
        match merged.last_mut() {
            Some(last) if last.end == range.start => last.end = range.end,
            _ => merged.push(range),
        }
    }
    let format =
        |Range { start, end }| if start + 1 == end { format!("{start}") } else { format!("{start}-{}", end - 1) };
    if merged.is_empty() {
        return "-".to_owned();
    }
    merged.into_iter().map(format).collect::<Vec<_>>().join(", ")
}

/// A count with its noun: `1 partition`, `3 partitions`. The noun must form its plural with `s`.
pub fn plural(count: impl std::fmt::Display, noun: &str) -> String {
    let count = count.to_string();
    format!("{count} {noun}{}", if count == "1" { "" } else { "s" })
}

/// Wraps text between words into lines of at most `width` characters.
fn wrap_words(text: &str, width: usize) -> Vec<String> {
    let mut lines = vec![String::new()];
    for word in text.split_whitespace() {
        let line = lines.last_mut().expect("never empty");
        if line.is_empty() {
            line.push_str(word);
        } else if line.chars().count() + 1 + word.chars().count() <= width {
            line.push(' ');
            line.push_str(word);
        } else {
            lines.push(word.to_owned());
        }
    }
    lines
}

/// Wraps a long line for the terminal, and indents the continuation lines.
pub fn wrap_line(line: &str) -> String {
    if line.chars().count() <= TEXT_WIDTH {
        return line.to_owned();
    }
    let indent = &line[..line.len() - line.trim_start().len()];
    let lines = wrap_words(line, (TEXT_WIDTH - 2).saturating_sub(indent.len()));
    format!("{indent}{}", lines.join(&format!("\n{indent}  ")))
}

fn width() -> u16 {
    rustix::termios::tcgetwinsize(std::io::stdout()).map_or(80, |size| size.ws_col.max(80))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_count_of_one_is_singular() {
        assert_eq!([0, 1, 11].map(|count| plural(count, "row")), ["0 rows", "1 row", "11 rows"]);
    }

    #[test]
    fn escaping_keeps_printable_text_and_nothing_else() {
        assert_eq!(escape("Zürich \"हिन्दी\""), "Zürich \"हिन्दी\"");
        assert_eq!(escape("a\n\x1b[2J\u{9b}\u{202e}"), r"a\n\u{1b}[2J\u{9b}\u{202e}");
    }

    #[test]
    fn long_names_keep_both_ends_and_adjacent_numbers_form_ranges() {
        assert_eq!([shorten("worker-1", 8), shorten("worker-12", 6)], ["worker-1", "wor…12"]);
        assert_eq!([number_ranges([0..1, 1..3, 5..6]), number_ranges([])], ["0-2, 5", "-"]);
    }

    #[test]
    fn a_long_command_is_continued_between_its_parts() {
        let (mut text, long) = (Text::default(), format!("--to {}", "1".repeat(60)));
        text.command(["quorate a".to_owned(), long.clone(), "--plan P".to_owned()]);
        assert_eq!(text.to_string(), format!("  quorate a {long} \\\n    --plan P"));
    }

    #[test]
    fn paragraphs_are_broken_between_words() {
        let text = "one two three four five";
        assert_eq!(wrap_words(text, 9), ["one two", "three", "four five"]);
        assert_eq!(wrap_words("alonglongword", 5), ["alonglongword"]);
    }

    #[test]
    fn only_long_lines_are_wrapped_and_continuations_are_indented() {
        let short = "  127.0.0.1:7301:  refused";
        assert_eq!(wrap_line(short), short);
        let long = format!("  {}", "word ".repeat(20));
        assert_eq!(
            wrap_line(&long).lines().collect::<Vec<_>>(),
            [format!("  {}", ["word"; 15].join(" ")), format!("    {}", ["word"; 5].join(" ")),]
        );
    }
}
