//! Leaves repeated warnings out of the log.
//!
//! What fails is retried every few seconds, and each attempt logs a line: a storage that is down for a day would fill megabytes with the
//! same words. So the first warnings of each kind are written, and then one for each interval, with the number of those that were left
//! out. A kind is the place in the program, and the task. After a quiet interval all begins anew. An immediate repetition with
//! the same text is left out even among the first.

use std::cell::Cell;
use std::collections::HashMap;
use std::fmt;
use std::hash::{DefaultHasher, Hasher};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tracing::callsite::Identifier;
use tracing::field::{Field, Visit};
use tracing::{Event, Level, Subscriber};
use tracing_subscriber::Layer;
use tracing_subscriber::layer::Context;

/// The client of object storages logs each retry, at the level INFO.
const STORAGE_RETRIES: &str = "object_store";
/// Warnings of one kind that are written before any is left out.
const BURST: u32 = 10;
/// After that, one is written this often.
const INTERVAL: Duration = Duration::from_secs(600);
/// An identical warning within this time belongs to the same outage.
const SAME_OUTAGE: Duration = Duration::from_secs(60);
/// Kinds that are remembered. When there are more, the oldest are forgotten, and written again.
const MAX_KINDS: usize = 4096;

thread_local! {
    /// How many were left out before the event that this thread is writing.
    static LEFT_OUT: Cell<u64> = const { Cell::new(0) };
}

/// How many warnings like the one that is being written were left out before it.
pub(super) fn left_out() -> u64 {
    LEFT_OUT.get()
}

/// Decides which warnings are written.
#[derive(Default)]
pub(super) struct RepeatedWarnings(Mutex<HashMap<(Identifier, String), Repeats>>);

#[derive(Debug)]
struct Repeats {
    written: u32,
    left_out: u64,
    last_written: Instant,
    last_seen: Instant,
    last_text: Option<u64>,
}

impl Repeats {
    fn new(now: Instant) -> Self {
        Repeats {
            written: 0,
            left_out: 0,
            last_written: now,
            last_seen: now,
            last_text: None,
        }
    }

    /// Returns how many were left out before one that is written now; nothing if this one is left out too.
    fn admit(&mut self, now: Instant, text: u64) -> Option<u64> {
        let is_same = self.last_text.replace(text) == Some(text)
            && now.duration_since(self.last_seen) < SAME_OUTAGE;
        let is_new = now.duration_since(self.last_seen) >= INTERVAL;
        self.last_seen = now;
        if is_new {
            self.written = 0;
        }
        let is_due = now.duration_since(self.last_written) >= INTERVAL;
        if (self.written < BURST && !is_same) || is_due {
            self.written = self.written.saturating_add(1);
            self.last_written = now;
            return Some(std::mem::take(&mut self.left_out));
        }
        self.left_out += 1;
        None
    }
}

impl<S: Subscriber> Layer<S> for RepeatedWarnings {
    fn event_enabled(&self, event: &Event<'_>, _: Context<'_, S>) -> bool {
        LEFT_OUT.set(0);
        let metadata = event.metadata();
        let is_retry =
            *metadata.level() == Level::INFO && metadata.target().starts_with(STORAGE_RETRIES);
        if *metadata.level() > Level::WARN && !is_retry {
            return true;
        }
        let mut fields = Fields::default();
        event.record(&mut fields);
        let now = Instant::now();
        let mut kinds = self.0.lock();
        if kinds.len() >= MAX_KINDS {
            kinds.retain(|_, repeats| now.duration_since(repeats.last_seen) < INTERVAL);
        }
        if kinds.len() >= MAX_KINDS {
            kinds.clear();
        }
        let kind = (metadata.callsite(), fields.task);
        let repeats = kinds.entry(kind).or_insert_with(|| Repeats::new(now));
        let admitted = repeats.admit(now, fields.text.finish());
        LEFT_OUT.set(admitted.unwrap_or_default());
        admitted.is_some()
    }
}

/// The task of an event, and a hash of all its fields.
#[derive(Default)]
struct Fields {
    task: String,
    text: DefaultHasher,
}

impl Visit for Fields {
    fn record_debug(&mut self, field: &Field, value: &dyn fmt::Debug) {
        let value = format!("{value:?}");
        self.text.write(value.as_bytes());
        if field.name() == "task" {
            self.task = value;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_day_of_one_warning_each_second_is_some_lines_that_count_the_rest() {
        let began = Instant::now();
        let mut repeats = Repeats::new(began);
        let mut written = Vec::new();
        for second in 0..86_400 {
            written.extend(repeats.admit(began + Duration::from_secs(second), second));
        }
        assert_eq!(written.len(), 10 + 143);
        assert_eq!(written[..11], [0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 599]);
        // The next outage is written as the first one.
        let next = began + Duration::from_secs(90_000);
        let again = (0..20).filter_map(|at| repeats.admit(next + Duration::from_secs(at), at));
        assert_eq!(again.count(), 10);
    }

    #[test]
    fn retries_of_the_storage_client_are_limited_like_warnings() {
        use std::sync::Arc;
        use std::sync::atomic::{AtomicU32, Ordering};

        use tracing_subscriber::layer::SubscriberExt;

        struct Count(Arc<AtomicU32>);
        impl<S: Subscriber> Layer<S> for Count {
            fn on_event(&self, _: &Event<'_>, _: Context<'_, S>) {
                self.0.fetch_add(1, Ordering::Relaxed);
            }
        }
        let written = Arc::new(AtomicU32::new(0));
        let log = tracing_subscriber::registry().with(RepeatedWarnings::default());
        tracing::subscriber::with_default(log.with(Count(written.clone())), || {
            for attempt in 0..100 {
                tracing::warn!("the same each time");
                tracing::info!(target: "object_store::client::retry", attempt, "retrying");
                tracing::info!("progress");
            }
        });
        assert_eq!(written.load(Ordering::Relaxed), 1 + BURST + 100);
    }
}
