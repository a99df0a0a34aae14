//! `log start`: registers a task as `br log start` does, with key ranges instead of tables.

use std::sync::Arc;
use std::sync::atomic::AtomicU64;

use pitr_buckets::storage::keys_of_task;
use pitr_failure::{Code, Exit, Failure};
use pitr_notation::{ranges, time};
use pitr_snapshots::backup::{self, Progress, SnapshotReport};
use pitr_snapshots::due;
use pitr_tasks::log::notes::Note;
use pitr_tasks::log::start::{self, Request, Started};
use pitr_tasks::log::{self, already_running};
use pitr_tasks::preflight::{Exception, own_log_backup, prefix_overlap};
use pitr_tasks::status::check;
use pitr_tikv::Source;
use pitr_tikv::cluster::Cluster;
use pitr_tikv::cluster::raw_keys::RawKeys;
use schemars::JsonSchema;
use serde::Serialize;

use super::args::{OutputArgs, PdArgs, RangeArgs, StorageArgs, optional_end, or_name_at, point_at};
use super::key_args::KeyArgs;
use super::{Outcome, backup_txn, output};

const EXAMPLES: &str = "\
Examples:
  tikv-pitr log start -u PD:2379 --task-name daily -s s3://BUCKET/daily --with-snapshot
  tikv-pitr log start -u PD:2379 --task-name home -s s3://BUCKET/home --volume home --with-snapshot

The log advances only while `serve` runs. For a log of all keys, `tikv-pitr serve -u PD:2379 -s URL` is enough.";

/// Arguments of `log start`.
#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct Args {
    #[command(flatten)]
    pd: PdArgs,
    #[command(flatten)]
    storage: StorageArgs,
    /// Name of the task.
    #[arg(long, value_name = "NAME")]
    task_name: String,
    /// Start of the log: a TSO, a time, `-10m`, or a name in the archive. Default: now.
    #[arg(
        long,
        value_name = "TIME",
        allow_hyphen_values = true,
        hide_short_help = true
    )]
    start_ts: Option<String>,
    /// End of the log: a TSO, a time, or a name in the archive. Later changes are not logged. Default: none.
    #[arg(
        long,
        value_name = "TIME",
        allow_hyphen_values = true,
        hide_short_help = true
    )]
    end_ts: Option<String>,
    #[command(flatten)]
    ranges: RangeArgs,
    /// Who writes the log. Default: `builtin` if the log backup of TiKV is enabled, `embedded` if a store embeds the library, otherwise `cdc`.
    #[arg(long, value_enum, value_name = "SOURCE", hide_short_help = true)]
    source: Option<Source>,
    /// Start a task that can crash this TiKV version, or whose key it ignores (`PITR1107`).
    #[arg(long, hide_short_help = true)]
    allow_unsafe_version: bool,
    /// Start although there is RawKV data. It is not logged, and a write to a raw key shorter than 8 bytes crashes TiKV while a log runs.
    /// The search for it takes at most 10 s.
    #[arg(long, hide_short_help = true)]
    allow_raw_keys: bool,
    /// Start although the storage does not support conditional writes. No other task may ever use this storage.
    #[arg(long, hide_short_help = true)]
    single_writer: bool,
    /// Continue an archive that this cluster wrote at other addresses, or that a copy of it wrote to. The files of a copy are moved out
    /// of the log. Waits 2 minutes to see whether the copy is still running.
    #[arg(long, hide_short_help = true)]
    take_over: bool,
    /// Continue an archive that another tool, such as `br`, wrote for this cluster since the last `log stop`. Never use this after disks
    /// were rolled back.
    #[arg(long, hide_short_help = true)]
    same_history: bool,
    /// Give the TiKVs the storage credentials of this process, as BR does. They are stored in PD. Default: only credentials in the URL,
    /// and only if TiKV writes the log.
    #[arg(long)]
    send_credentials_to_tikv: bool,
    /// Also take a snapshot, so that data from before the log can be restored. Run the command again to finish an interrupted snapshot.
    #[arg(long = "with-snapshot")]
    with_base: bool,
    /// MiB per second that each store may write for the snapshot. Default: no limit.
    #[arg(
        long,
        value_name = "RATE", value_parser = super::args::rate,
        default_value_t = 0,
        requires = "with_base",
        hide_short_help = true
    )]
    ratelimit: u64,
    #[command(flatten)]
    keys: KeyArgs,
    #[command(flatten)]
    output: OutputArgs,
}

impl Args {
    /// The requirements of a log that these flags accept as not met.
    fn exceptions(&self) -> Vec<Exception> {
        let flags = [
            (self.allow_unsafe_version, Exception::UnsafeVersion),
            (self.allow_raw_keys, Exception::RawKeys),
            (self.single_writer, Exception::SingleWriter),
        ];
        let given = flags.into_iter().filter(|(is_given, _)| *is_given);
        given.map(|(_, exception)| exception).collect()
    }
}

/// A task that was registered.
#[derive(Debug, Serialize, JsonSchema)]
pub(super) struct Report {
    /// Its name.
    task: String,
    /// Its storage, without credentials.
    storage: String,
    /// Begin of its log.
    start: time::Shown,
    /// Its key ranges, hex.
    ranges: Vec<String>,
    /// It goes on with an archive that was there.
    restarted: bool,
    /// Whether the ranges were empty at the start; null when it was not looked (a restart).
    ranges_were_empty: Option<bool>,
    /// What a look for RawKV data saw; absent where TiKV keeps it apart (API V2).
    #[serde(skip_serializing_if = "Option::is_none")]
    raw_keys: Option<RawKeys>,
    /// The snapshot that was taken with `--with-snapshot`; absent without one.
    #[serde(skip_serializing_if = "Option::is_none")]
    base: Option<SnapshotReport>,
    /// What the caller should read.
    notes: Vec<String>,
}

/// Runs the verb.
pub async fn run(args: Args) -> Outcome {
    let wanted = args.ranges.sorted_or_everything()?;
    let archive = &args.storage.storage;
    let start = point_at(archive, args.start_ts.as_deref()).await?;
    let end_text = args.end_ts.as_deref();
    let end = match end_text.zip(optional_end(end_text).transpose()) {
        Some((text, parsed)) => Some(or_name_at(parsed, text, archive).await?),
        None => None,
    };
    let storage_url = args.keys.attach_to(&args.storage.storage)?;
    let cluster = args.pd.connect().await?;
    let source = match args.source {
        Some(source) => source,
        None => own_log_backup::detect_source(&cluster).await?,
    };
    let request = Request {
        task: args.task_name.clone(),
        storage_url,
        clouds: pitr_buckets::storage_url::environment(),
        start,
        end,
        ranges: wanted,
        source,
        exceptions: args.exceptions(),
        take_over: args.take_over,
        same_history: args.same_history,
        sends_credentials: args.send_credentials_to_tikv,
        metadata_urls: args.pd.metadata_urls(),
    };
    let mut started = match start::start(&cluster, request.clone()).await {
        Err(exists) if exists.code == Code::TaskExists && args.with_base => {
            let running = already_running::find_with_same_keys(&cluster, &request).await?;
            running.ok_or(exists)?
        }
        started => started?,
    };
    for trouble in check::of_new_log(&cluster, source).await.troubles() {
        output::say(&format!("check: {trouble}"));
    }
    // The task is there: what else could be said of its prefixes must not make it a failure.
    let overlaps = prefix_overlap::notes(&cluster, &args.ranges.prefixes)
        .await
        .unwrap_or_default()
        .into_iter();
    started.notes.extend(overlaps.map(Note::Text));
    if args.with_base {
        started.notes.retain(|note| *note != Note::OlderData);
    }
    for note in &started.notes {
        output::say(&format!("note: {note}"));
    }
    let base = if args.with_base {
        snapshot(&args, &cluster, request).await?
    } else {
        None
    };
    print(&args, &started, base)?;
    Ok(Exit::Ok)
}

/// The log comes first: what is written while the stores copy is in both.
async fn snapshot(
    args: &Args,
    cluster: &Cluster,
    request: Request,
) -> Result<Option<SnapshotReport>, Failure> {
    let how_far = Progress::default();
    let (mut storage, clouds) = request.storage_url.for_stores().await?;
    if request.sends_credentials {
        start::send_credentials(&clouds, &mut storage)?;
    }
    let task = log::find_task(cluster, &request.task).await?;
    let request = backup::Request {
        keys: keys_of_task(&task.info, request.storage_url.keys())?,
        storage,
        clouds,
        ranges: request.ranges,
        at: None,
        archive: None,
        rate_limit: Arc::new(AtomicU64::new(args.ratelimit)),
        written_by: format!("tikv-pitr {}", env!("CARGO_PKG_VERSION")),
    };
    let Some(due) = due::find_due(cluster, &request, None).await? else {
        output::say(
            "the log is running, and the archive already has a snapshot; `tikv-pitr snapshot create -u PD:2379` takes another",
        );
        return Ok(None);
    };
    output::say("the log is running; taking a snapshot");
    backup_txn::announce(cluster, &request).await;
    let taking = due::take(cluster, request, due, &how_far);
    let taken = backup_txn::shown(taking, &how_far).await?;
    Ok(Some(taken))
}

fn print(args: &Args, started: &Started, base: Option<SnapshotReport>) -> Result<(), Failure> {
    let report = Report {
        task: args.task_name.clone(),
        storage: started.storage.clone(),
        start: time::show(started.start_ts),
        ranges: started.ranges.iter().map(ranges::show).collect(),
        restarted: started.restarted,
        ranges_were_empty: started.ranges_were_empty,
        raw_keys: started.raw_keys.clone(),
        base,
        notes: started.notes.iter().map(ToString::to_string).collect(),
    };
    args.output.show(&report, || {
        let mut text = format!(
            "task: {}\nstorage: {}\nstart: {}\nranges: {}",
            report.task,
            report.storage,
            time::line(started.start_ts),
            ranges::show_all_as_text(&started.ranges)
        );
        if let Some(raw_keys) = &report.raw_keys {
            text.push_str(&format!("\nraw keys: {raw_keys}"));
        }
        if let Some(base) = &report.base {
            text.push_str(&format!("\n{}", backup_txn::text(base, false)));
        }
        text
    })
}
