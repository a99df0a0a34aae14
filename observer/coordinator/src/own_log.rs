//! From when on the log backup service of a stock TiKV speaks of the task that is registered now.
//!
//! TiKV keeps its table of region checkpoints when a task ends, and sends it to whoever subscribes next.
//! For a task that goes on with an older archive these lines lie: they speak of rows that are in the archive
//! of the task before. An example: archive A ends at 100, archive B holds 200 to 300, and A is continued.
//! The table still says 300 for every region. If that became the checkpoint, TiKV would read the store
//! from 300 on, and A would lack what happened between 100 and 300.
//!
//! So a line counts only if it is newer than the moment at which the store was seen to log this
//! registration: its metrics name the task, and either its checkpoint there is still the begin of the log,
//! or the registration is older than any delay with which stores hear of one.
//! Source: tikv/tikv `components/backup-stream/src/{endpoint,checkpoint_manager}.rs`.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use pitr_cluster::pd::PdClient;
use pitr_format::Ts;
use pitr_format::seal::Counters;
use tokio::time::Instant;

use crate::flush_guard::Reading;

/// Reads `/metrics` at the status address of a store; else says why there is none.
pub type MetricsPage =
    Arc<dyn Fn(String) -> BoxFuture<'static, Result<Bytes, String>> + Send + Sync>;

/// Stores hear of a new task within milliseconds, after a broken watch within five seconds. After this time
/// a store that logs a task of this name logs this registration.
pub const SETTLED: Duration = Duration::from_secs(30);

/// PD's time behind which a store speaks of this registration, or why there is none yet. Stores that are
/// missing are served by sidecars, who are asked for one registration and answer for it.
pub(crate) type SpeaksSince = BTreeMap<u64, Result<Ts, String>>;

/// Why a stock store that was not asked yet does not count.
pub(crate) const NOT_KNOWN_YET: &str = "whether it logs this task is not known yet";
/// Why one without the service never does.
pub(crate) const NO_LOG: &str = "no sidecar runs for it, and TiKV's own log backup is off there";

/// What the metrics of a store say of a task.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OwnLog {
    /// The store does not log a task of this name.
    Absent,
    /// It logs one whose checkpoint is still the begin of the log.
    JustBegun,
    /// It logs one of this name.
    Running,
}

/// Reads what a store's metrics say of a task that begins at `start_ts`.
pub fn read_metrics(page: &[u8], task: &str, start_ts: Ts) -> OwnLog {
    let page = String::from_utf8_lossy(page);
    let name = label_value(task);
    let value_of = |metric: &str| -> Option<f64> {
        let series = format!("{metric}{{task=\"{name}\"}} ");
        let mut values = page.lines().filter_map(|line| line.strip_prefix(&series));
        values.next()?.trim().parse().ok()
    };
    if value_of("tikv_log_backup_task_status").is_none() {
        return OwnLog::Absent;
    }
    // Gauges are floating-point numbers, in which a ts loses its last digits.
    match value_of("tikv_log_backup_store_checkpoint_ts") {
        Some(checkpoint) if checkpoint == start_ts.get() as f64 => OwnLog::JustBegun,
        _ => OwnLog::Running,
    }
}

/// What a TiKV counts about the flushes of its log backup, since it started.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct FlushCounts {
    /// Flushes that began to write to the storage.
    pub begun: u64,
    /// Flushes that succeeded.
    pub completed: u64,
    /// Errors by TiKV's error code.
    pub errors: BTreeMap<String, u64>,
}

impl FlushCounts {
    /// Reads them from the metrics of a store.
    pub fn read(page: &[u8]) -> Self {
        let page = String::from_utf8_lossy(page);
        let mut counts = FlushCounts::default();
        for line in page.lines() {
            let stage = "tikv_log_backup_flush_duration_sec_count{stage=\"";
            if let Some((stage, count)) = labeled_count(line, stage) {
                match stage {
                    "generate_metadata" => counts.begun = count,
                    "clear_temp_files" => counts.completed = count,
                    _ => {}
                }
            } else if let Some((code, count)) =
                labeled_count(line, "tikv_log_backup_errors{type=\"")
            {
                counts.errors.insert(code.to_owned(), count);
            }
        }
        counts
    }
}

/// The metric that shows a restart.
pub const PROCESS_START: &str = "process_start_time_seconds";
/// The kinds of errors that a flush can end with.
const FLUSH_ERRORS: [&str; 4] = ["Io", "Unknown", "Proto", "Encryption"];

/// Reads what a store has uploaded.
pub fn read_counters(page: &[u8]) -> Reading {
    let page = String::from_utf8_lossy(page);
    let errors = |kind| sum_of(&page, "tikv_log_backup_errors", &format!(":{kind}\""));
    Reading {
        counters: Counters {
            started: sum_of(&page, PROCESS_START, ""),
            files: sum_of(&page, "tikv_log_backup_flush_file_size_count", ""),
            bytes: sum_of(&page, "tikv_log_backup_flush_file_size_sum", ""),
            errors: FLUSH_ERRORS.into_iter().map(errors).sum(),
        },
        flushes: sum_of(
            &page,
            "tikv_log_backup_flush_duration_sec_count",
            "\"clear_temp_files\"",
        ),
    }
}

/// The sum over the series of a metric whose labels contain `label`.
pub fn sum_of(page: &str, metric: &str, label: &str) -> u64 {
    let values = page.lines().filter_map(|line| {
        let (labels, value) = line.strip_prefix(metric)?.trim_end().rsplit_once(' ')?;
        let is_wanted = (labels.is_empty() || labels.starts_with('{')) && labels.contains(label);
        value.parse::<f64>().ok().filter(|_| is_wanted)
    });
    values.sum::<f64>() as u64
}

/// A text as the metrics show it in a label.
pub(crate) fn label_value(text: &str) -> String {
    text.replace('\\', "\\\\").replace('"', "\\\"")
}

/// The label and the value of a series with one label.
pub(crate) fn labeled_count<'a>(line: &'a str, series: &str) -> Option<(&'a str, u64)> {
    let (label, value) = line.strip_prefix(series)?.split_once("\"} ")?;
    // Counters are floating-point numbers.
    let value: f64 = value.trim().parse().ok()?;
    Some((label, value as u64))
}

/// A task as it is registered now.
#[derive(Clone, Debug)]
pub struct Registration {
    /// Revision of its key in PD's etcd, which tells it from others of the same name.
    pub revision: i64,
    /// Name of the task.
    pub task: String,
    /// Begin of its log.
    pub start_ts: Ts,
    /// When this process heard of it.
    pub known_since: Instant,
}

/// PD's time behind which a stock store speaks of this registration; else why there is none yet.
pub(crate) async fn speaks_since(
    pd: &PdClient,
    metrics: &MetricsPage,
    registration: &Registration,
    status_address: &str,
) -> Result<Ts, String> {
    let settled = registration.known_since.elapsed() >= SETTLED;
    let task = &registration.task;
    match metrics(status_address.to_owned()).await {
        Ok(page) => match read_metrics(&page, task, registration.start_ts) {
            OwnLog::JustBegun => {}
            OwnLog::Running if settled => {}
            OwnLog::Running => {
                return Err("it may still log an earlier task of this name".to_owned());
            }
            OwnLog::Absent => return Err("it does not log this task yet".to_owned()),
        },
        Err(why) if settled => {
            tracing::warn!(
                task,
                status_address,
                why,
                "the metrics of the store cannot be read; its reported log progress is trusted from now on"
            );
        }
        Err(why) => return Err(format!("its metrics cannot be read: {why}")),
    }
    pd.tso().await.map_err(|error| error.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    const START: Ts = Ts::new(470_631_147_464_556_546);

    /// As a TiKV prints it: the ts has lost its last digits.
    const BEGUN: &str = "# TYPE tikv_log_backup_store_checkpoint_ts gauge\n\
        tikv_log_backup_store_checkpoint_ts{task=\"daily\"} 470631147464556540\n\
        tikv_log_backup_task_status{task=\"daily\"} 0\n";

    #[test]
    fn flushes_and_errors_are_counted_by_stage_and_code() {
        let page = "tikv_log_backup_flush_duration_sec_bucket{stage=\"generate_metadata\",le=\"1\"} 9\n\
            tikv_log_backup_flush_duration_sec_count{stage=\"clear_temp_files\"} 3\n\
            tikv_log_backup_flush_duration_sec_count{stage=\"generate_metadata\"} 7\n\
            tikv_log_backup_flush_duration_sec_count{stage=\"save_files\"} 3\n\
            tikv_log_backup_errors{type=\"KV:LogBackup:Io\"} 4\n";
        let counts = FlushCounts::read(page.as_bytes());
        assert_eq!((counts.begun, counts.completed), (7, 3));
        assert_eq!(
            counts.errors,
            BTreeMap::from([("KV:LogBackup:Io".to_owned(), 4)])
        );
        assert_eq!(FlushCounts::read(b"\xFF\n"), FlushCounts::default());
    }

    #[test]
    fn a_task_is_told_from_others_by_its_name_and_a_new_one_by_its_checkpoint() {
        let read = |page: &str, task: &str| read_metrics(page.as_bytes(), task, START);
        assert_eq!(read(BEGUN, "daily"), OwnLog::JustBegun);
        assert_eq!(read(BEGUN, "dail"), OwnLog::Absent);
        assert_eq!(read("", "daily"), OwnLog::Absent);
        let later = BEGUN.replace("470631147464556540", "470631999999999999");
        assert_eq!(read(&later, "daily"), OwnLog::Running);
        let status_only = "tikv_log_backup_task_status{task=\"a \\\"b\\\"\"} 0";
        assert_eq!(read(status_only, "a \"b\""), OwnLog::Running);
    }
}
