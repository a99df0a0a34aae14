//! `restore point`: an archive into an empty cluster, up to a point in time; or one volume of it next to live data.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use pitr_budget::MemoryBudget;
use pitr_operations::cluster::now_or_local;
use pitr_operations::cluster::raw_keys::RawKeys;
use pitr_operations::codes::Code;
use pitr_operations::encrypted::Keys;
use pitr_operations::failure::{Exit, Failure};
use pitr_operations::foundation::failures::interrupted;
use pitr_operations::restore::directory::{self, RestoredDirectory};
use pitr_operations::restore::estimate::Estimate;
use pitr_operations::restore::report::{PlanReport, RestoreReport};
use pitr_operations::restore::staging::Staging;
use pitr_operations::restore::store_access::StoreAccess;
use pitr_operations::restore::volume_removal::RemovalPlan;
use pitr_operations::restore::{Job, Options, Restored, Source, StopSignal, TargetCluster};
use pitr_operations::restore::{Preview, preview};
use pitr_operations::time::{self, Point};
use pitr_operations::timeline::LogSource;
use pitr_operations::timeline::VolumeRename;
use pitr_operations::timeline::Warning;
use pitr_operations::timeline::base;
use pitr_operations::timeline::plan::RestorePlan;
use pitr_operations::timeline::{Begin, KeySelection, Policy, When};
use pitr_restore_worker::restore::Versions;
use pitr_restore_worker::{Env, Progress};
use pitr_storage::backend_of_url;
use schemars::JsonSchema;
use serde::Serialize;

use super::args::{KeyArgs, OutputArgs, PdArgs, SnapshotKeyArgs, StorageArgs, optional_point};
use super::interrupt::Interrupt;
use super::reading::reading_until;
use super::restore_abort::{self, Aborted};
use super::restore_display::{self, Lines};
use super::{Outcome, output, progress};
use crate::config::ByteSize;
use crate::storage;

/// The longest time between two attempts with `--wait-for-imports`.
const IMPORT_POLL: Duration = Duration::from_secs(15);

/// Arguments of `restore point`.
#[derive(Debug, clap::Args)]
pub struct Args {
    #[command(flatten)]
    pd: PdArgs,
    #[command(flatten)]
    pub(super) storage: StorageArgs,
    /// The moment: TSO, Unix time, `2026-11-22T09:10:28+08:00`, `2026-11-22 09:10:28+0800`, `-10m` or
    /// `latest`; `20:48` or `2026-11-22 20:48` are those of this machine's clock. Default: `latest`.
    #[arg(long, value_name = "TIME", allow_hyphen_values = true)]
    restored_ts: Option<String>,
    /// Restore the changes since the log's start although the archive does not prove that there
    /// was nothing before. What was written before is missing then, until a full copy that was taken
    /// after the log's start is restored into the same target (`br restore txn`).
    #[arg(long)]
    log_only: bool,
    /// A snapshot to begin with (`tikv-pitr backup txn`, `br backup txn`), taken after the log's start. Default: the
    /// newest one in the archive that is not later than the moment.
    #[arg(long, value_name = "URL", conflicts_with = "log_only")]
    base: Option<String>,
    /// Restore what is there although changes are missing from the archive. The exit code is 23 then.
    #[arg(long)]
    accept_gaps: bool,
    /// Restore although a JuiceFS volume was destroyed and formatted anew in that time: files of both come back.
    #[arg(long)]
    accept_destroyed: bool,
    /// Print the plan and stop.
    #[arg(long)]
    dry_run: bool,
    /// Restore into a new RocksDB directory instead of a cluster: `rocksdb:DIR`. It has the column families and keys of a TiKV.
    #[arg(long, value_name = "TARGET", value_parser = directory, conflicts_with_all = ["volume", "dry_run", "staging"])]
    to: Option<PathBuf>,
    /// Restore this JuiceFS volume alone, by the path in its metadata URL. The cluster may be in use, and its log may run.
    #[arg(long, value_name = "NAME")]
    volume: Option<String>,
    /// The path that the volume gets: in the cluster that it comes from, another one than its own. Default: the same.
    #[arg(long = "as", value_name = "NAME", requires = "volume")]
    new_name: Option<String>,
    /// Wait so long for another import or restore to end. One that was killed counts for 3 more minutes.
    #[arg(long, value_name = "DURATION", value_parser = humantime::parse_duration, default_value = "0s")]
    wait_for_imports: Duration,
    /// Remove the copy that a restore with `--volume` left under the new name, whole or in part. Files in the bucket stay.
    /// Without `--yes` nothing is removed: it shows what would be.
    #[arg(long, requires = "volume")]
    abort: bool,
    /// Remove the copy. Without this flag `--abort` only shows it.
    #[arg(short, long, requires = "abort")]
    yes: bool,
    /// Remove the copy although it was written to since it was restored: what was written is lost.
    #[arg(long, requires = "abort")]
    discard_changes: bool,
    #[command(flatten)]
    keys: KeyArgs,
    #[command(flatten)]
    snapshot_keys: SnapshotKeyArgs,
    #[command(flatten)]
    write: WriteArgs,
    /// A storage by way of which the target's stores take the files, and write them anew themselves. Each of them must
    /// reach it by this URL. Not the archive. Default: the files are sent to the stores as they are.
    #[arg(long, value_name = "URL")]
    staging: Option<String>,
    /// Where sort runs and SST files wait. Default: the system's temporary directory.
    #[arg(long, value_name = "DIR")]
    temp_dir: Option<PathBuf>,
    /// Bound of the list of slices to be read (a quarter of it), sort runs and fetched slices in
    /// memory; more of the latter spills to the temporary directory.
    #[arg(long, value_name = "SIZE", default_value = "512MiB")]
    memory: ByteSize,
    #[command(flatten)]
    output: OutputArgs,
}

/// How the target is written to; `restore txn` has the same flags.
#[derive(Debug, clap::Args)]
pub(super) struct WriteArgs {
    /// MiB a second that each store is sent at most. Default: as fast as it goes.
    #[arg(long, value_name = "MIB", default_value_t = 0)]
    ratelimit: u64,
    /// Let restored JuiceFS volumes go on naming their files in the bucket as the living ones do. For those that replace a
    /// volume which is gone for good.
    #[arg(long)]
    keep_counters: bool,
    /// Send the files of the snapshot to the stores. By default they fetch these themselves if they can reach the storage by the same
    /// URL; keys that this process has are lent to them.
    #[arg(long)]
    send_snapshot: bool,
    /// Which versions of each key are restored. With `all`, the target can also be read at earlier times.
    #[arg(long, value_enum, default_value_t = VersionsArg::Newest)]
    versions: VersionsArg,
}

/// Values of `--versions`.
#[derive(Clone, Copy, Debug, clap::ValueEnum)]
enum VersionsArg {
    /// The newest one at that moment.
    Newest,
    /// All that the archive has.
    All,
}

impl WriteArgs {
    /// The options of a restore with these flags.
    pub(super) fn options(&self, temp_dir: Option<&PathBuf>) -> Options {
        let defaults = Options::default();
        Options {
            temp_dir: temp_dir.cloned().unwrap_or(defaults.temp_dir),
            rate_limit: self.ratelimit << 20,
            keep_counters: self.keep_counters,
            versions: match self.versions {
                VersionsArg::Newest => Versions::Newest,
                VersionsArg::All => Versions::All,
            },
            ..defaults
        }
    }

    /// How the stores reach the snapshot at this URL; `None` if its files have to be sent to them.
    pub(super) async fn snapshot_access(&self, url: &str, keys: &Keys) -> Option<StoreAccess> {
        if self.send_snapshot {
            return None;
        }
        let access = async {
            let (backend, clouds) = storage::for_stores(url).await?;
            StoreAccess::new(backend, &clouds, keys.snapshot.as_ref())
        };
        let access: Result<_, Failure> = access.await;
        access
            .inspect_err(|failure| {
                let why = failure.one_line();
                tracing::warn!(why, "the files of the snapshot are sent to the stores");
            })
            .ok()
    }
}

/// Reads `rocksdb:DIR`.
fn directory(target: &str) -> Result<PathBuf, String> {
    match target.strip_prefix("rocksdb:") {
        Some(path) if !path.is_empty() => Ok(path.into()),
        _ => Err("give `rocksdb:` and a directory".to_owned()),
    }
}

/// The cluster that is restored into.
pub(super) fn target_of(pd: &PdArgs) -> Result<TargetCluster, Failure> {
    Ok(TargetCluster {
        endpoints: pd.endpoints(),
        security: pd.security()?,
        metadata_urls: pd.metadata_urls(),
        clouds: storage::environment(),
    })
}

/// What the verb prints: the plan with `--dry-run`, what was emptied with `--abort`, else what was restored.
#[derive(Debug, Serialize, JsonSchema)]
#[serde(untagged)]
pub(super) enum Printed {
    /// With `--dry-run`.
    Plan(PlanReport),
    /// With `--abort`, without `--yes`.
    ToAbort(RemovalPlan),
    /// With `--abort --yes`.
    Aborted(Aborted),
    /// With `--to`.
    Directory(RestoredDirectory),
    /// Without.
    Restored(RestoreReport),
}

/// Runs the verb. A signal ends it in order at every point: the target's stores leave
/// import mode, and the message says what the target holds.
pub async fn run(args: Args) -> Outcome {
    let stop = Interrupt::listen()?.into_signal();
    let url = args.storage.storage.clone();
    reading_until(stop.clone(), url, restore(args, stop)).await
}

async fn restore(args: Args, stop: StopSignal) -> Outcome {
    if args.abort {
        return tokio::select! {
            done = abort(&args) => done,
            () = stop => Err(abort_interrupted(&args)),
        };
    }
    if args.dry_run {
        return tokio::select! {
            shown = show_plan(&args) => shown,
            () = stop => Err(interrupted(false, 0)),
        };
    }
    let (source, options) = tokio::select! {
        source = args.source() => source?,
        () = stop.clone() => return Err(interrupted(false, 0)),
    };
    if let Some(directory) = &args.to {
        let progress = Arc::new(Progress::default());
        let restoring = directory::restore(source, directory, &options, progress.clone());
        let restored = tokio::select! {
            restored = progress::restoring(restoring, &progress) => restored?,
            () = stop => {
                return Err(interrupted(progress.target_touched(), progress.ingested_amount().1));
            }
        };
        return print_directory(&args, restored);
    }
    let pd = args.pd.endpoints().join(",");
    let began = Instant::now();
    let restored = loop {
        let job = Job {
            source: Source::Log(Box::new(source.clone())),
            target: target_of(&args.pd)?,
            options: options.clone(),
            stop: stop.clone(),
        };
        match restore_display::run(job, Lines::Steps).await {
            Err(failure)
                if failure.code == Code::ImportRunning
                    && began.elapsed() < args.wait_for_imports =>
            {
                output::say(&format!("waiting: {}", failure.one_line()));
                tokio::select! {
                    () = tokio::time::sleep(IMPORT_POLL.min(began.elapsed() + Duration::from_secs(1))) => {}
                    () = stop.clone() => return Err(interrupted(false, 0)),
                }
            }
            restored => break restored?,
        }
    };
    if let Some(report) = restored.log_report() {
        print(&args, &restored, report)?;
    }
    if restored.problem.is_none() && args.volume.is_none() {
        output::say(&format!(
            "\nto protect the restored cluster: tikv-pitr log start -u {pd} --task-name NAME -s URL_OF_AN_EMPTY_STORAGE --with-base"
        ));
    }
    restore_display::end(restored)
}

impl Args {
    fn volume(&self) -> Option<VolumeRename> {
        let from = self.volume.clone()?;
        let to = self.new_name.clone().unwrap_or_else(|| from.clone());
        Some(VolumeRename { from, to })
    }

    /// Opens everything that is read.
    async fn source(&self) -> Result<(LogSource, Options), Failure> {
        let point = optional_point(self.restored_ts.as_deref())?;
        let mut options = Options {
            staging: self.staging().await?,
            ..self.write.options(self.temp_dir.as_ref())
        };
        let env = Env::system(MemoryBudget::new(self.memory.get()));
        let archive = storage::open_existing(&self.storage.storage)?;
        let keys = self.keys.read()?;
        let timeline = storage::timeline(keys.open(archive), env, options.temp_dir.clone()).await?;
        let now = match point {
            Some(Point::Ago(_)) => now_or_local(&self.pd.endpoints(), &self.pd.security()?).await,
            _ => time::local_now(),
        };
        let (snapshot_url, keys) = match &self.base {
            Some(url) => (url, self.snapshot_keys.read()?),
            None => (&self.storage.storage, Keys::default()),
        };
        let base = match &self.base {
            Some(url) => {
                let storage = storage::open_existing(url)?;
                Some(base::open_with(&storage, "", &keys).await?)
            }
            None => None,
        };
        if self.volume.is_none() && !self.dry_run && self.to.is_none() {
            options.snapshot_access = self.write.snapshot_access(snapshot_url, &keys).await;
        }
        let source = LogSource {
            timeline,
            when: When { point, now },
            keys: self
                .volume()
                .map_or(KeySelection::Logged, KeySelection::Volume),
            policy: Policy {
                begin: Begin::of(base, self.log_only),
                accept_gaps: self.accept_gaps,
                accept_destroyed: self.accept_destroyed,
            },
        };
        Ok((source, options))
    }

    /// The storage of `--staging`, which must not be one that the restore reads.
    async fn staging(&self) -> Result<Option<Staging>, Failure> {
        let Some(url) = &self.staging else {
            return Ok(None);
        };
        let read = [Some(&self.storage.storage), self.base.as_ref()];
        let read = read.into_iter().flatten().map(|url| backend_of_url(url));
        let read = read.collect::<Result<Vec<_>, _>>()?;
        let (backend, clouds) = storage::for_stores(url).await?;
        Staging::open(backend, &clouds, &read).await.map(Some)
    }
}

async fn abort(args: &Args) -> Outcome {
    let Some(volume) = args.volume() else {
        return Ok(Exit::Ok);
    };
    let cluster = args.pd.connect().await?;
    let confirmed = restore_abort::Confirmed {
        removal: args.yes,
        loss_of_changes: args.discard_changes,
    };
    restore_abort::run(&cluster, &volume.to, confirmed, args.output).await?;
    Ok(Exit::Ok)
}

fn abort_interrupted(args: &Args) -> Failure {
    let failure = Failure::new(Code::Interrupted, "ended by a signal");
    if !args.yes {
        return failure;
    }
    failure
        .effect("a part of the restored volume may be gone")
        .action("give the same command again, which removes the rest")
}

async fn show_plan(args: &Args) -> Outcome {
    let (source, options) = args.source().await?;
    let Preview { plan, refusal } = preview(source, &options).await?;
    if let Some(log) = &plan.log
        && let Some(note) = log.raw_keys.as_ref().and_then(RawKeys::note)
    {
        output::say(&format!("note: when the log began, {note}"));
    }
    let warnings = plan
        .warnings()
        .iter()
        .filter(|warning| !warning.is_accepted_risk());
    output::warn_of(&warnings.collect::<Vec<_>>());
    if let Some(log) = &plan.log {
        let mut report = PlanReport::new(&plan, log);
        let changes_only = report.changes_only;
        let target = if args.pd.is_given() {
            let connected = args.pd.connect().await;
            connected
                .inspect_err(|failure| {
                    output::say(&format!(
                        "the target cannot be asked for its free space: {}",
                        failure.one_line()
                    ));
                })
                .ok()
        } else {
            None
        };
        let estimate =
            Estimate::of(&plan, options.versions, &options.temp_dir, target.as_ref()).await;
        let text = format!("{}\n{}", plan_text(&plan), estimate_text(&estimate));
        report.estimate = Some(estimate);
        args.output.show(&Printed::Plan(report), || text)?;
        output::say("a plan only: nothing was written");
        if changes_only {
            output::say("WARNING: changes only: data from before the log's start would be missing");
        }
    }
    refusal.map_or(Ok(Exit::Ok), Err)
}

fn plan_text(plan: &RestorePlan) -> String {
    let slices = &plan.slices;
    let (from, to) = (time::line(slices.start), time::line(slices.restored));
    let base = plan.base.as_ref().map_or(String::new(), |base| {
        format!(
            "\nbase:     {} files, {} bytes",
            base.files.len(),
            base.bytes()
        )
    });
    format!("{slices}{base}\nfrom:     {from}\nto:       {to}")
}

fn estimate_text(estimate: &Estimate) -> String {
    let mut text = format!("regions:  {}", estimate.regions);
    if let (Some(rate), Some(seconds)) = (estimate.mb_per_second, estimate.seconds) {
        let takes = humantime::format_duration(Duration::from_secs(seconds.ceil() as u64));
        text.push_str(&format!(
            "\ntime:     {takes} or more, at the {rate:.1} MB/s with which this machine reads and sorts the archive"
        ));
    }
    if let (Some(needed), Some(target)) = (estimate.bytes_per_store, &estimate.target) {
        text.push_str(&format!(
            "\nspace:    up to {} on each of {} stores",
            output::bytes(needed),
            target.stores
        ));
        if let Some(free) = target.least_free {
            text.push_str(&format!("; the fullest has {} free", output::bytes(free)));
        }
    }
    text
}

const IN_DOUBT: &str = "against the archive, whose completeness is unknown: see the warning";

fn print_directory(args: &Args, restored: RestoredDirectory) -> Outcome {
    let text = format!(
        "restored:    {} records, {:.1} MB in {:.1} s\nrestored to: {}\nscan digest: {} over {} keys\nverified:    {}",
        restored.records_written,
        restored.bytes_written as f64 / 1e6,
        restored.seconds,
        restored.restored.local,
        restored.scan_digest,
        restored.keys,
        match (restored.verified, restored.has_doubts) {
            (true, false) => "yes",
            (true, true) => IN_DOUBT,
            (false, _) => "no, changes are missing from the archive",
        },
    );
    let (is_whole, warnings) = (restored.verified, restored.warnings.clone());
    args.output.show(&Printed::Directory(restored), || text)?;
    output::warn_of(&warnings);
    Ok(if is_whole { Exit::Ok } else { Exit::Unverified })
}

fn print(args: &Args, restored: &Restored, report: RestoreReport) -> Result<(), Failure> {
    let verified = match (report.verified, report.changes_only) {
        (true, true) => "yes, the changes; older data is missing",
        (true, false) if restored.plan.warnings().iter().any(Warning::is_doubt) => IN_DOUBT,
        (true, false) => "yes",
        (false, _) if restored.plan.missing_changes().is_some() => {
            "no, changes are missing from the archive"
        }
        (false, _) => "no",
    };
    let (digest, keys) = (report.scan_digest.clone(), report.keys);
    let older = report.older_versions;
    args.output.show(&Printed::Restored(report), || {
        let numbers = &restored.written.report;
        format!(
            "{numbers}\nleft out:    {older} older versions\nrestored to: {}\nscan digest: {digest} over {keys} keys\nverified:    {verified}",
            time::line(numbers.restored)
        )
    })
}
