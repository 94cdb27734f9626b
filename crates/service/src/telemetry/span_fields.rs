//! Formats the fields of a span as a JSON object, for the log lines within the span. This replaces the formatter of
//! `tracing-subscriber`, which first sorts the fields in a map and was measured to cost as much as routing a whole
//! request.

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
        JsonMemberWriter::write(&mut writer, true, fields)?;
        writer.write_char('}')
    }

    /// Adds fields that were recorded after the span was created.
    fn add_fields(&self, current: &'w mut FormattedFields<Self>, fields: &Record<'_>) -> fmt::Result {
        if current.fields.pop().is_none() {
            return self.format_fields(current.as_writer(), fields);
        }
        let is_first_member = current.fields == "{";
        JsonMemberWriter::write(&mut current.fields, is_first_member, fields)?;
        current.fields.write_char('}')
    }
}

/// Writes the members of a JSON object.
struct JsonMemberWriter<'w> {
    writer: &'w mut dyn Write,
    is_first_member: bool,
    result: fmt::Result,
}

impl JsonMemberWriter<'_> {
    fn write(writer: &mut dyn Write, is_first_member: bool, fields: impl RecordFields) -> fmt::Result {
        let mut visitor = JsonMemberWriter { writer, is_first_member, result: Ok(()) };
        fields.record(&mut visitor);
        visitor.result
    }

    fn write_member(&mut self, field: &Field, value: fmt::Arguments<'_>) -> fmt::Result {
        let comma = if std::mem::take(&mut self.is_first_member) { "" } else { "," };
        // A field's name is an identifier, which needs no escapes.
        write!(self.writer, "{comma}\"{}\":", field.name())?;
        self.writer.write_fmt(value)
    }
}

impl Visit for JsonMemberWriter<'_> {
    fn record_u64(&mut self, field: &Field, value: u64) {
        self.result = self.result.and_then(|()| self.write_member(field, format_args!("{value}")));
    }

    fn record_i64(&mut self, field: &Field, value: i64) {
        self.result = self.result.and_then(|()| self.write_member(field, format_args!("{value}")));
    }

    fn record_bool(&mut self, field: &Field, value: bool) {
        self.result = self.result.and_then(|()| self.write_member(field, format_args!("{value}")));
    }

    fn record_str(&mut self, field: &Field, value: &str) {
        self.record_debug(field, &format_args!("{value}"));
    }

    fn record_debug(&mut self, field: &Field, value: &dyn Debug) {
        self.result = self.result.and_then(|()| {
            self.write_member(field, format_args!("\""))?;
            write!(JsonEscaper(self.writer), "{value:?}")?;
            self.writer.write_char('"')
        });
    }
}

/// Escapes text for use inside a JSON string.
struct JsonEscaper<'w>(&'w mut dyn Write);

impl Write for JsonEscaper<'_> {
    fn write_str(&mut self, text: &str) -> fmt::Result {
        if !text.contains(|character: char| character == '"' || character == '\\' || character.is_control()) {
            return self.0.write_str(text);
        }
        text.chars().try_for_each(|character| match character {
            '"' | '\\' => write!(self.0, "\\{character}"),
            _ if character.is_control() => write!(self.0, "\\u{:04x}", u32::from(character)),
            _ => self.0.write_char(character),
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
    struct LogBuffer(Arc<Mutex<Vec<u8>>>);

    impl io::Write for LogBuffer {
        fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
            self.0.lock().write(bytes)
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    #[test]
    fn span_fields_match_the_library_formatter() {
        let library_output = LogBuffer::default();
        let custom_output = LogBuffer::default();
        let writer = custom_output.clone();
        let custom_layer =
            tracing_subscriber::fmt::layer().json().fmt_fields(SpanFields).with_writer(move || writer.clone());
        let writer = library_output.clone();
        let library_layer = tracing_subscriber::fmt::layer().json().with_writer(move || writer.clone());

        for (output, layer) in [(&custom_output, custom_layer.boxed()), (&library_output, library_layer.boxed())] {
            tracing::subscriber::with_default(tracing_subscriber::registry().with(layer), || {
                let span =
                    tracing::info_span!("s", text = "a \"b\"\\\n", number = 7, is = true, late = tracing::field::Empty);
                span.record("late", format_args!("{:?}", "é"));
                tracing::info_span!(parent: &span, "empty", late = tracing::field::Empty).record("late", -1);
                span.in_scope(|| tracing::info!("here"));
            });
            assert!(!output.0.lock().is_empty());
        }

        let span_json = |output: &LogBuffer| {
            let line: serde_json::Value = serde_json::from_slice(&output.0.lock()).expect("one line of JSON");
            line["span"].clone()
        };

        assert_eq!(span_json(&custom_output), span_json(&library_output));
        assert_eq!(span_json(&custom_output)["late"], "\"é\"");
    }
}
