//! Command output: text by default, or the API response with `--json`.

use serde::Serialize;
use std::io;
use unicode_width::UnicodeWidthStr as _;

pub use bulkhead_api::dates::format_time;

/// A command's result, as text and as JSON.
#[derive(Debug, Clone)]
pub struct Output {
    text: String,
    json_value: Option<serde_json::Value>,
    /// The exit status.
    pub exit_status: u8,
}

impl Output {
    /// Creates an output from its text form and the value that `--json` prints.
    pub fn new(text: String, json_value: &impl Serialize) -> Self {
        let json_value = serde_json::to_value(json_value).expect("API types have string keys and plain values");
        Self { text, json_value: Some(json_value), exit_status: 0 }
    }

    /// Creates an output whose JSON is `value` and whose text is `value` formatted by `format_text`.
    pub fn formatted<T: Serialize + ?Sized>(format_text: fn(&T) -> String, value: &T) -> Self {
        Self::new(format_text(value), &value)
    }

    /// Creates an output for a command that has no data to return. The text is one sentence and the JSON is `{}`.
    pub fn message(sentence: impl Into<String>) -> Self {
        let json_value = Some(serde_json::Value::Object(serde_json::Map::new()));
        Self { text: format!("{}\n", sentence.into()), json_value, exit_status: 0 }
    }

    /// Creates an empty output, for a command that has already printed its result.
    pub fn already_printed() -> Self {
        Self { text: String::new(), json_value: None, exit_status: 0 }
    }

    /// Sets the exit status.
    #[must_use]
    pub fn with_exit_status(self, status: u8) -> Self {
        Self { exit_status: status, ..self }
    }

    /// Appends to the text. The JSON is unchanged.
    #[must_use]
    pub fn append_text(mut self, text: &str) -> Self {
        self.text.push_str(text);
        self
    }

    /// Adapts the text to the fleet that the command has acted on. The JSON is unchanged.
    pub(crate) fn reworded(self) -> Self {
        let wording = crate::wording::Wording::current();
        self.json_value.iter().for_each(|value| wording.keep_names_in("", value));
        Self { text: wording.listing(&self.text), ..self }
    }

    /// Returns the text to print: the JSON form if `json` is set, otherwise the text form.
    pub fn render(&self, json: bool) -> String {
        if json { self.json_value.iter().map(|value| format!("{value:#}\n")).collect() } else { self.text.clone() }
    }

    /// Writes the text or the JSON. A closed pipe, as after `| head`, is not an error.
    ///
    /// # Errors
    /// Fails on any other write error.
    pub fn print(&self, json: bool, writer: &mut impl io::Write) -> io::Result<()> {
        match writer.write_all(self.render(json).as_bytes()).and_then(|()| writer.flush()) {
            Err(error) if error.kind() == io::ErrorKind::BrokenPipe => Ok(()),
            result => result,
        }
    }
}

/// Formats rows in aligned columns under upper-case headings. Returns `empty_message` if there are no rows.
pub fn render_table<const N: usize>(
    headings: [&str; N],
    rows: impl IntoIterator<Item = [String; N]>,
    empty_message: &str,
) -> String {
    let rows: Vec<_> = rows.into_iter().collect();
    if rows.is_empty() {
        return format!("{empty_message}\n");
    }

    let mut widths = headings.map(str::len);
    for row in &rows {
        for (width, value) in widths.iter_mut().zip(row) {
            *width = (*width).max(value.width());
        }
    }

    let mut text = String::new();
    let header_row = headings.map(str::to_uppercase);
    for row in std::iter::once(&header_row).chain(&rows) {
        let mut line = String::new();
        for (width, value) in widths.iter().zip(row) {
            line.push_str(&pad_column(value, *width));
        }
        text.push_str(line.trim_end());
        text.push('\n');
    }

    text
}

/// Formats one `name value` pair per line, with the values aligned.
pub fn key_value_lines(pairs: &[(&str, String)]) -> String {
    let width = pairs.iter().map(|(name, _)| name.width()).max().unwrap_or(0);
    pairs.iter().map(|(name, value)| format!("{}{value}\n", pad_column(name, width))).collect()
}

/// Pads `text` to `width` terminal columns and adds the gap before the next column.
fn pad_column(text: &str, width: usize) -> String {
    text.to_owned() + &" ".repeat(width.saturating_sub(text.width()) + 2)
}

#[cfg(test)]
mod tests {
    use super::*;

    struct FailingWriter(io::ErrorKind);

    impl io::Write for FailingWriter {
        fn write(&mut self, _bytes: &[u8]) -> io::Result<usize> {
            Err(self.0.into())
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    #[test]
    fn wide_and_combining_characters_stay_aligned() {
        let rows = ["研究部", "cafe\u{301}"].map(|name| [name.to_owned(), "c1".to_owned()]);
        assert_eq!(render_table(["name", "cell"], rows, ""), "NAME    CELL\n研究部  c1\ncafe\u{301}    c1\n");
    }

    #[test]
    fn print_ignores_broken_pipe_but_reports_full_disk() {
        let output = Output::new("two\nlines\n".into(), &7);
        assert!(output.print(false, &mut FailingWriter(io::ErrorKind::BrokenPipe)).is_ok());
        assert!(output.print(false, &mut FailingWriter(io::ErrorKind::StorageFull)).is_err());
    }
}
