//! Writes the fields of a span as a JSON object, for the log lines within it. The library's own formatter sorts them in a map first, which took as long as
//! finding the cell of a request.

use std::fmt::{self, Debug, Write};
use tracing::{
    field::{Field, Visit},
    span::Record,
};
use tracing_subscriber::{
    field::RecordFields,
    fmt::{FormatFields, FormattedFields, format::Writer},
};

pub(super) struct SpanFields;

impl<'w> FormatFields<'w> for SpanFields {
    fn format_fields<R: RecordFields>(&self, mut writer: Writer<'w>, fields: R) -> fmt::Result {
        writer.write_char('{')?;
        Members::write(&mut writer, true, fields)?;
        writer.write_char('}')
    }

    /// Adds fields that were recorded after the span was made.
    fn add_fields(&self, current: &'w mut FormattedFields<Self>, fields: &Record<'_>) -> fmt::Result {
        if current.fields.pop().is_none() {
            return self.format_fields(current.as_writer(), fields);
        }
        let is_first = current.fields == "{";
        Members::write(&mut current.fields, is_first, fields)?;
        current.fields.write_char('}')
    }
}

/// Writes the members of an object.
struct Members<'w> {
    to: &'w mut dyn Write,
    is_first: bool,
    outcome: fmt::Result,
}

impl Members<'_> {
    fn write(to: &mut dyn Write, is_first: bool, fields: impl RecordFields) -> fmt::Result {
        let mut members = Members { to, is_first, outcome: Ok(()) };
        fields.record(&mut members);
        members.outcome
    }

    fn member(&mut self, field: &Field, value: fmt::Arguments<'_>) -> fmt::Result {
        let comma = if std::mem::take(&mut self.is_first) { "" } else { "," };
        // A field's name is an identifier, which needs no escapes.
        write!(self.to, "{comma}\"{}\":", field.name())?;
        self.to.write_fmt(value)
    }
}

impl Visit for Members<'_> {
    fn record_u64(&mut self, field: &Field, value: u64) {
        self.outcome = self.outcome.and_then(|()| self.member(field, format_args!("{value}")));
    }

    fn record_i64(&mut self, field: &Field, value: i64) {
        self.outcome = self.outcome.and_then(|()| self.member(field, format_args!("{value}")));
    }

    fn record_bool(&mut self, field: &Field, value: bool) {
        self.outcome = self.outcome.and_then(|()| self.member(field, format_args!("{value}")));
    }

    fn record_str(&mut self, field: &Field, value: &str) {
        self.record_debug(field, &format_args!("{value}"));
    }

    fn record_debug(&mut self, field: &Field, value: &dyn Debug) {
        self.outcome = self.outcome.and_then(|()| {
            self.member(field, format_args!("\""))?;
            write!(Escaped(self.to), "{value:?}")?;
            self.to.write_char('"')
        });
    }
}

/// Writes text as the inside of a JSON string.
struct Escaped<'w>(&'w mut dyn Write);

impl Write for Escaped<'_> {
    fn write_str(&mut self, text: &str) -> fmt::Result {
        if !text.contains(|one: char| one == '"' || one == '\\' || one.is_control()) {
            return self.0.write_str(text);
        }
        text.chars().try_for_each(|one| match one {
            '"' | '\\' => write!(self.0, "\\{one}"),
            _ if one.is_control() => write!(self.0, "\\u{:04x}", u32::from(one)),
            _ => self.0.write_char(one),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use parking_lot::Mutex;
    use std::{io, sync::Arc};
    use tracing_subscriber::{Layer as _, layer::SubscriberExt as _};

    #[derive(Clone, Default)]
    struct Lines(Arc<Mutex<Vec<u8>>>);

    impl io::Write for Lines {
        fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
            self.0.lock().write(bytes)
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    #[test]
    fn a_log_line_has_the_fields_of_its_span_whatever_they_hold() {
        let lines = Lines::default();
        let told = Lines::default();
        let copy = told.clone();
        let own = tracing_subscriber::fmt::layer().json().fmt_fields(SpanFields).with_writer(move || copy.clone());
        let copy = lines.clone();
        let library = tracing_subscriber::fmt::layer().json().with_writer(move || copy.clone());
        for (to, layer) in [(&told, own.boxed()), (&lines, library.boxed())] {
            tracing::subscriber::with_default(tracing_subscriber::registry().with(layer), || {
                let span =
                    tracing::info_span!("s", text = "a \"b\"\\\n", number = 7, is = true, late = tracing::field::Empty);
                span.record("late", format_args!("{:?}", "é"));
                tracing::info_span!(parent: &span, "empty", late = tracing::field::Empty).record("late", -1);
                span.in_scope(|| tracing::info!("here"));
            });
            assert!(!to.0.lock().is_empty());
        }
        let span = |lines: &Lines| {
            let line: serde_json::Value = serde_json::from_slice(&lines.0.lock()).expect("one line of JSON");
            line["span"].clone()
        };
        assert_eq!(span(&told), span(&lines));
        assert_eq!(span(&told)["late"], "\"é\"");
    }
}
