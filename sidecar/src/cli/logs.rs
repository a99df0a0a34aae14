//! The log of the process, on stderr: lines for people, or one JSON object a line (`--json`).
//! Filter: the environment variable `TIKV_PITR_LOG`, default `info`. No event waits for the reader
//! ([`pitr_daemon::stderr`]), and panics are events too.

use std::backtrace::{Backtrace, BacktraceStatus};
use std::{fmt, panic};

use pitr_daemon::admin::log_level;
use pitr_daemon::admin::recent_log::RecentLog;
use pitr_daemon::json;
use pitr_daemon::stderr::{self, LogLine};
use pitr_notation::time;
use schemars::JsonSchema;
use serde::Serialize;
use serde_json::{Map, Value};
use tracing::field::{Field, Visit};
use tracing::{Event, Subscriber};
use tracing_subscriber::fmt::format::Writer;
use tracing_subscriber::fmt::{FmtContext, FormatEvent, FormatFields};
use tracing_subscriber::layer::SubscriberExt;
use tracing_subscriber::registry::LookupSpan;
use tracing_subscriber::util::SubscriberInitExt;
use tracing_subscriber::{EnvFilter, reload};

use super::output;
use super::repeated_warnings::{self, RepeatedWarnings};

/// The field with the number of warnings like this one that were left out before it.
const LEFT_OUT: &str = "left_out";

/// One line of the log.
#[derive(Debug, Serialize, JsonSchema)]
pub(super) struct Line {
    /// When, UTC, RFC 3339.
    time: String,
    /// `ERROR`, `WARN`, `INFO`, `DEBUG` or `TRACE`.
    level: String,
    /// The module that speaks.
    target: String,
    /// What happened.
    message: String,
    /// On what, and why: numbers, texts and truth values by name.
    fields: Map<String, Value>,
}

pub(super) const LOG_VARIABLE: &str = "TIKV_PITR_LOG";

/// Starts the log. A second call in one process (tests) keeps the first.
pub(super) fn init(as_json: bool, default: &str) {
    let filter = EnvFilter::try_from_env(LOG_VARIABLE).unwrap_or_else(|_| EnvFilter::new(default));
    let (filter, handle) = reload::Layer::new(filter);
    log_level::install(handle);
    stderr::open_log();
    let lines = tracing_subscriber::fmt::layer()
        .with_writer(|| LogLine)
        .with_ansi(output::lively_stderr());
    let recent = tracing_subscriber::fmt::layer()
        .with_writer(|| RecentLog)
        .with_ansi(false);
    let registry = tracing_subscriber::registry()
        .with(filter)
        .with(RepeatedWarnings::default())
        .with(recent);
    let _ = if as_json {
        registry.with(lines.event_format(JsonLines)).try_init()
    } else {
        let format = TextLines(tracing_subscriber::fmt::format());
        registry.with(lines.event_format(format)).try_init()
    };
    panic::set_hook(Box::new(log_panic));
}

/// The usual hook writes to stderr itself, and would wait for a reader that has stopped.
fn log_panic(panic: &panic::PanicHookInfo<'_>) {
    let current_thread = std::thread::current();
    let thread = current_thread.name().unwrap_or("without a name");
    let mut text = format!("thread '{thread}' {panic}");
    let backtrace = Backtrace::capture();
    if backtrace.status() == BacktraceStatus::Captured {
        text += &format!("\n{backtrace}");
    }
    if tracing::enabled!(tracing::Level::ERROR) {
        tracing::error!("{text}");
    } else {
        stderr::print(&text);
    }
}

/// The usual lines, and how many were left out.
struct TextLines<F>(F);

impl<S, N, F> FormatEvent<S, N> for TextLines<F>
where
    S: Subscriber + for<'a> LookupSpan<'a>,
    N: for<'a> FormatFields<'a> + 'static,
    F: FormatEvent<S, N>,
{
    fn format_event(
        &self,
        context: &FmtContext<'_, S, N>,
        mut writer: Writer<'_>,
        event: &Event<'_>,
    ) -> fmt::Result {
        let left_out = repeated_warnings::left_out();
        if left_out > 0 {
            writeln!(
                writer,
                "({left_out} warnings like the next one were left out)"
            )?;
        }
        self.0.format_event(context, writer, event)
    }
}

struct JsonLines;

impl<S, N> FormatEvent<S, N> for JsonLines
where
    S: Subscriber + for<'a> LookupSpan<'a>,
    N: for<'a> FormatFields<'a> + 'static,
{
    fn format_event(
        &self,
        _: &FmtContext<'_, S, N>,
        mut writer: Writer<'_>,
        event: &Event<'_>,
    ) -> fmt::Result {
        let mut fields = Fields::default();
        event.record(&mut fields);
        let left_out = repeated_warnings::left_out();
        if left_out > 0 {
            fields.others.insert(LEFT_OUT.to_owned(), left_out.into());
        }
        let line = Line {
            time: time::show(time::local_now()).utc,
            level: event.metadata().level().to_string(),
            target: event.metadata().target().to_owned(),
            message: fields.message,
            fields: fields.others,
        };
        let text = json::line(&line).map_err(|_| fmt::Error)?;
        writeln!(writer, "{text}")
    }
}

#[derive(Default)]
struct Fields {
    message: String,
    others: Map<String, Value>,
}

impl Fields {
    fn note(&mut self, field: &Field, value: Value) {
        self.others.insert(field.name().to_owned(), value);
    }
}

impl Visit for Fields {
    fn record_debug(&mut self, field: &Field, value: &dyn fmt::Debug) {
        match field.name() {
            "message" => self.message = format!("{value:?}"),
            _ => self.note(field, format!("{value:?}").into()),
        }
    }

    fn record_str(&mut self, field: &Field, value: &str) {
        match field.name() {
            "message" => self.message = value.to_owned(),
            _ => self.note(field, value.into()),
        }
    }

    fn record_i64(&mut self, field: &Field, value: i64) {
        self.note(field, value.into());
    }

    fn record_u64(&mut self, field: &Field, value: u64) {
        self.note(field, value.into());
    }

    fn record_f64(&mut self, field: &Field, value: f64) {
        self.note(field, value.into());
    }

    fn record_bool(&mut self, field: &Field, value: bool) {
        self.note(field, value.into());
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write;
    use std::sync::Arc;

    use parking_lot::Mutex;

    use super::*;

    #[derive(Clone, Default)]
    struct Kept(Arc<Mutex<Vec<u8>>>);

    impl Write for Kept {
        fn write(&mut self, bytes: &[u8]) -> std::io::Result<usize> {
            self.0.lock().extend_from_slice(bytes);
            Ok(bytes.len())
        }

        fn flush(&mut self) -> std::io::Result<()> {
            Ok(())
        }
    }

    #[test]
    fn an_event_is_one_json_object_with_its_fields_apart() {
        let kept = Kept::default();
        let writer = kept.clone();
        let logs = tracing_subscriber::fmt()
            .event_format(JsonLines)
            .with_writer(move || writer.clone())
            .finish();
        tracing::subscriber::with_default(logs, || {
            tracing::warn!(task = "t\n1", tries = 3_u64, late = true, "it \"fails\"");
        });
        let text = String::from_utf8(kept.0.lock().clone()).unwrap();
        assert_eq!(text.lines().count(), 1);
        let line: Value = serde_json::from_str(&text).unwrap();
        assert_eq!(line["level"], "WARN");
        assert_eq!(line["message"], "it \"fails\"");
        assert_eq!(line["fields"]["task"], "t\n1");
        assert_eq!(line["fields"]["tries"], 3);
        assert_eq!(line["fields"]["late"], true);
    }

    #[test]
    fn repeated_warnings_of_each_task_are_left_out_and_nothing_else() {
        let kept = Kept::default();
        let writer = kept.clone();
        let lines = tracing_subscriber::fmt::layer().with_writer(move || writer.clone());
        let logs = tracing_subscriber::registry()
            .with(RepeatedWarnings::default())
            .with(lines);
        tracing::subscriber::with_default(logs, || {
            for _ in 0..20 {
                for task in ["one", "two"] {
                    tracing::warn!(task, "it fails");
                }
                tracing::info!("it works");
            }
        });
        let text = String::from_utf8(kept.0.lock().clone()).unwrap();
        let count = |words: &str| text.lines().filter(|line| line.contains(words)).count();
        assert_eq!((count("it fails"), count("it works")), (2, 20), "{text}");
    }
}
