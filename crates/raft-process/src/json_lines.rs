//! Formats the log as lines of JSON. We do not use the `json` feature of `tracing-subscriber`, because it would add
//! another crate to the build of every service.

use std::fmt;

use serde::Serialize;
use tracing::field::{Field, Visit};
use tracing::{Event, Subscriber};
use tracing_subscriber::field::RecordFields;
use tracing_subscriber::fmt::format::Writer;
use tracing_subscriber::fmt::time::{FormatTime, SystemTime};
use tracing_subscriber::fmt::{FmtContext, FormatEvent, FormatFields, FormattedFields};
use tracing_subscriber::registry::LookupSpan;

/// Writes each event as one JSON object. The object has the keys `timestamp`, `level` and `target`, the event's own
/// fields, and a nested object `span` with the fields of the enclosing span, if there is one.
pub(crate) struct JsonLines;

/// Collects the members of a JSON object as text of the form `,"name":value`. Writing the text directly is cheaper than
/// building a `serde_json::Value`, which matters because a service may log a line for every request.
struct Members {
    text: Vec<u8>,
    result: fmt::Result,
}

impl<S: Subscriber + for<'a> LookupSpan<'a>> FormatEvent<S, Self> for JsonLines {
    fn format_event(
        &self,
        context: &FmtContext<'_, S, Self>,
        mut writer: Writer<'_>,
        event: &Event<'_>,
    ) -> fmt::Result {
        writer.write_str("{\"timestamp\":\"")?;
        SystemTime.format_time(&mut writer)?;
        writer.write_char('"')?;

        let mut members = Members::new();
        members.insert("level", event.metadata().level().as_str());
        members.insert("target", event.metadata().target());
        event.record(&mut members);
        members.write_to(&mut writer)?;

        if let Some(span) = context.parent_span() {
            if let Some(fields) = span.extensions().get::<FormattedFields<Self>>() {
                write!(writer, ",\"span\":{{{}}}", fields.trim_start_matches(','))?;
            }
        }
        writer.write_str("}\n")
    }
}

impl FormatFields<'_> for JsonLines {
    fn format_fields<R: RecordFields>(&self, mut writer: Writer<'_>, fields: R) -> fmt::Result {
        let mut members = Members::new();
        fields.record(&mut members);
        members.write_to(&mut writer)
    }
}

impl Members {
    fn new() -> Self {
        Self { text: Vec::with_capacity(256), result: Ok(()) }
    }

    fn insert(&mut self, name: &str, value: impl Serialize) {
        self.push(b',', name);
        self.push(b':', value);
    }

    fn push(&mut self, separator: u8, value: impl Serialize) {
        self.text.push(separator);
        if serde_json::to_writer(&mut self.text, &value).is_err() {
            self.result = Err(fmt::Error);
        }
    }

    fn write_to(self, writer: &mut Writer<'_>) -> fmt::Result {
        self.result?;
        writer.write_str(std::str::from_utf8(&self.text).map_err(|_| fmt::Error)?)
    }
}

impl Visit for Members {
    fn record_bool(&mut self, field: &Field, value: bool) {
        self.insert(field.name(), value);
    }

    fn record_i64(&mut self, field: &Field, value: i64) {
        self.insert(field.name(), value);
    }

    fn record_u64(&mut self, field: &Field, value: u64) {
        self.insert(field.name(), value);
    }

    fn record_f64(&mut self, field: &Field, value: f64) {
        self.insert(field.name(), value);
    }

    fn record_str(&mut self, field: &Field, value: &str) {
        self.insert(field.name(), value);
    }

    fn record_debug(&mut self, field: &Field, value: &dyn fmt::Debug) {
        self.insert(field.name(), format_args!("{value:?}"));
    }
}
