//! `restore point`: an archive into an empty cluster, up to a point in time; or one volume of it next to live data; or some keys.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use clap::ArgGroup;
use pitr_archive::verdict::{Cause, Gap, Purpose};
use pitr_buckets::StorageUrl;
use pitr_buckets::storage::quoted;
use pitr_buckets::storage_url::environment;
use pitr_budget::MemoryBudget;
use pitr_catalog::When;
use pitr_daemon::config::ByteSize;
use pitr_daemon::storage;
use pitr_failure::restore::interrupted;
use pitr_failure::{Code, Exit, Failure};
use pitr_notation::ranges::{self, RawRange};
use pitr_notation::time::{self, Point};
use pitr_queries::Access;
use pitr_reader::tidb::DdlReport;
use pitr_reader::{Begin, CheckedState, KeySelection, LogSource, Policy, VolumeRename};
use pitr_restore::delegation::Delegation;
use pitr_restore::directory::{self, RestoredDirectory};
use pitr_restore::estimate::Estimate;
use pitr_restore::proof::Method;
use pitr_restore::report::{PlanReport, RestoreReport};
use pitr_restore::staging::Staging;
use pitr_restore::volume_removal::RemovalPlan;
use pitr_restore::{
    Event, Job, Options, Preview, Restored, Source, StopSignal, TargetCluster, can_ingest, preview,
};
use pitr_restore_worker::restore::Versions;
use pitr_restore_worker::{Env, Progress};
use pitr_rewind::{Request, refuse_in_archive};
use pitr_tikv::cluster::raw_keys::RawKeys;
use pitr_tikv::cluster::{Cluster, now_or_local};
use schemars::JsonSchema;
use serde::Serialize;

use super::archive::key;
use super::args::{OutputArgs, PdArgs, RangeArgs, StorageArgs, point_at};
use super::interrupt::Interrupt;
use super::key_args::{KeyArgs, SnapshotKeyArgs};
use super::past_args::refuse_rounded;
use super::reading::reading_until;
use super::restore_abort::{self, Aborted};
use super::restore_checks::finish_restore;
use super::restore_display::{self, Lines};
use super::restore_rewind::{self, RewindLine};
use super::{Outcome, output, progress, restore_result};

/// The longest time between two attempts with `--wait-for-imports`.
const IMPORT_POLL: Duration = Duration::from_secs(15);

/// The default of `--memory`, which a printed command need not repeat.
const DEFAULT_MEMORY_MIB: u64 = 512;

const EXAMPLES: &str = "\
Examples:
  tikv-pitr restore point -u PD:2379 -s s3://BUCKET/prod
  tikv-pitr restore point --at 2026-11-22T09:10:28+08:00 -u PD:2379 -s s3://BUCKET/prod
  tikv-pitr restore point --at -10m --dry-run -s s3://BUCKET/prod
  tikv-pitr restore point --at -1h --volume vol --as vol-before -u PD:2379 -s s3://BUCKET/prod
  tikv-pitr restore point --at -1h --prefix user/ -u PD:2379 -s s3://BUCKET/prod

The target cluster must be empty, except with `--volume`, `--prefix` or `--range`. In the source
cluster, the last two print the plan of a rewind. To resume an interrupted restore, run the same
command again.";

/// Arguments of `restore point`.
#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
#[command(group = ArgGroup::new("some_keys").args(["prefixes", "ranges"]).multiple(true).conflicts_with("volume"))]
#[command(group = ArgGroup::new("renamed").args(["volume", "prefixes"]).multiple(true))]
#[command(group = ArgGroup::new("planned").args(["abort", "prefixes", "ranges"]).multiple(true))]
pub struct Args {
    #[command(flatten)]
    pd: PdArgs,
    #[command(flatten)]
    pub(super) storage: StorageArgs,
    /// Point in time to restore to: a date and time (`2026-11-22 09:10:28`, local unless it has an offset), `20:48`, `-10m`, Unix time, a
    /// TSO, `latest`, or the name of a pin or a long-term state. Default: `latest`.
    #[arg(
        long,
        visible_alias = "restored-ts",
        value_name = "TIME",
        allow_hyphen_values = true
    )]
    at: Option<String>,
    /// Restore only the changes since the log started, even if older data may have existed. The older data is missing until you restore a
    /// snapshot taken after the start of the log into the same target (`br restore txn`).
    #[arg(long, hide_short_help = true)]
    log_only: bool,
    /// Start from the snapshot at this URL, taken by `backup txn` or `br backup txn` after the log started. Default: the newest snapshot in
    /// the archive at or before the point in time.
    #[arg(
        long = "snapshot",
        value_name = "URL",
        conflicts_with = "log_only",
        hide_short_help = true
    )]
    base: Option<StorageUrl>,
    /// Restore even if changes are missing from the archive, or `--snapshot` may be that of a clone. The exit code is then 23.
    #[arg(long, hide_short_help = true)]
    accept_gaps: bool,
    /// Restore even if a JuiceFS volume was destroyed and formatted again in that period. Files of both volumes are restored.
    #[arg(long, hide_short_help = true)]
    accept_destroyed: bool,
    /// Exit with 0 although the point in time is unproven, as in a log that only BR has run. The result is still not `verified`.
    #[arg(long, hide_short_help = true)]
    accept_doubts: bool,
    /// Print the plan and check the target of `-u`, without writing anything. It fails where the restore would.
    #[arg(long)]
    dry_run: bool,
    /// Restore into a new RocksDB directory instead of a cluster: `rocksdb:DIR`. It has the column families and keys of a TiKV store.
    #[arg(long, value_name = "TARGET", value_parser = directory, conflicts_with_all = ["volume", "dry_run", "staging", "verify"], hide_short_help = true)]
    to: Option<PathBuf>,
    /// Restore only this JuiceFS volume, named by the path in its metadata URL. The target cluster may be in use and may have a running
    /// log.
    #[arg(long, value_name = "NAME")]
    volume: Option<String>,
    /// Restore only the keys with this prefix; `user` also matches `user2`. Accepts `\xFD` escapes, `hex:` and `encoded:`. Can be repeated.
    #[arg(long = "prefix", value_name = "TEXT")]
    prefixes: Vec<String>,
    /// Restore only this key range, in hex. Either bound may be empty. Can be repeated.
    #[arg(long = "range", value_name = "START_HEX:END_HEX", value_parser = ranges::parse_range, hide_short_help = true)]
    ranges: Vec<RawRange>,
    /// Name of the restored volume, or the prefix that replaces that of `--prefix`. In the source cluster, a volume needs another name.
    /// Default: the original one.
    #[arg(long = "as", value_name = "NAME", requires = "renamed", conflicts_with_all = ["ranges", "to"])]
    new_name: Option<String>,
    /// In a rewind, undo only the changes up to this point in time, and keep later ones. Default: now.
    #[arg(long, value_name = "TIME", allow_hyphen_values = true, requires = "some_keys", conflicts_with_all = ["new_name", "to"])]
    until: Option<String>,
    /// Wait up to this long for another import or restore to finish. One that was killed counts as running for 3 more minutes.
    #[arg(long, value_name = "DURATION", value_parser = crate::cli::args::duration, default_value = "0s", hide_short_help = true)]
    wait_for_imports: Duration,
    /// Delete the complete or partial copy that a restore with `--volume` created. Files in the bucket are not deleted. Without `--yes`,
    /// only print the plan.
    #[arg(long = "remove-volume", requires = "volume", hide_short_help = true)]
    abort: bool,
    /// Write a rewind, or delete the copy with `--remove-volume`.
    #[arg(short, long, requires = "planned")]
    yes: bool,
    /// Delete the copy even if it was modified after the restore. The modifications are lost.
    #[arg(long, requires = "abort", hide_short_help = true)]
    discard_changes: bool,
    #[command(flatten)]
    keys: KeyArgs,
    #[command(flatten)]
    snapshot_keys: SnapshotKeyArgs,
    #[command(flatten)]
    write: WriteArgs,
    /// Transfer files through this storage, from which the target stores download and rewrite them. Every store must be able to reach this
    /// URL, and it must not be the archive. Default: send files directly to the stores.
    #[arg(long, value_name = "URL", hide_short_help = true)]
    staging: Option<StorageUrl>,
    /// Restore on this machine, even if the stores of the target have restore workers (`serve --restore-addr`).
    #[arg(long, hide_short_help = true)]
    no_workers: bool,
    /// Directory for sort runs and SST files. Default: the temporary directory of the system.
    #[arg(long, value_name = "DIR", hide_short_help = true)]
    temp_dir: Option<PathBuf>,
    /// Memory limit for sorting, fetched data and the list of data to read (a quarter of the limit). Excess data spills to the temporary
    /// directory.
    #[arg(
        long,
        value_name = "SIZE",
        default_value = "512MiB",
        hide_short_help = true
    )]
    memory: ByteSize,
    #[command(flatten)]
    pub(super) output: OutputArgs,
}

/// How the target is written to; `restore txn` has the same flags.
#[derive(Debug, clap::Args)]
pub(super) struct WriteArgs {
    /// Maximum rate at which data is sent to each store: MiB per second, or a size such as `500KiB`. 0 means no limit.
    #[arg(long, value_name = "RATE", value_parser = super::args::rate, default_value_t = 0)]
    ratelimit: u64,
    /// Leave restored JuiceFS volumes as they were: they can delete contents, and their new objects get the same names as those of the
    /// original volume. Use only if the original is permanently lost.
    #[arg(long, hide_short_help = true)]
    keep_counters: bool,
    /// Send snapshot files to the stores. By default, the stores download them if they can reach the storage at the same URL, using the
    /// credentials of this process.
    #[arg(long, hide_short_help = true)]
    pub(super) send_snapshot: bool,
    /// Versions of each key to restore. With `all`, the target can also be read at earlier times.
    #[arg(long, value_enum, default_value_t = VersionsArg::Newest, hide_short_help = true)]
    versions: VersionsArg,
    /// How the target is compared with the archive.
    #[arg(long, value_enum, value_name = "METHOD", default_value_t = Method::default(), hide_short_help = true)]
    verify: Method,
}

/// Values of `--versions`.
#[derive(Clone, Copy, Debug, clap::ValueEnum)]
enum VersionsArg {
    /// The newest version at the point in time.
    Newest,
    /// All versions in the archive.
    All,
}

impl WriteArgs {
    pub(super) fn versions(&self) -> Versions {
        match self.versions {
            VersionsArg::Newest => Versions::Newest,
            VersionsArg::All => Versions::All,
        }
    }

    /// The options of a restore with these flags.
    pub(super) fn options(&self, temp_dir: Option<&PathBuf>) -> Options {
        let defaults = Options::default();
        Options {
            temp_dir: temp_dir.cloned().unwrap_or(defaults.temp_dir),
            rate_limit: self.ratelimit,
            keep_counters: self.keep_counters,
            verification: self.verify,
            versions: self.versions(),
            defers_completion: true,
            ..defaults
        }
    }
}

/// Reads `rocksdb:DIR`.
fn directory(target: &str) -> Result<PathBuf, String> {
    match target.strip_prefix("rocksdb:") {
        Some(path) if !path.is_empty() => Ok(path.into()),
        _ => Err("expected `rocksdb:DIR`".to_owned()),
    }
}

/// The cluster that is restored into.
pub(super) fn target_of(pd: &PdArgs) -> Result<TargetCluster, Failure> {
    Ok(TargetCluster {
        endpoints: pd.endpoints(),
        security: pd.security()?,
        metadata_urls: pd.metadata_urls(),
        clouds: environment(),
    })
}

/// The plan with `--dry-run`, the deleted volume with `--remove-volume`, otherwise the result of the restore.
#[derive(Debug, Serialize, JsonSchema)]
#[serde(untagged)]
pub(super) enum Printed {
    /// With `--dry-run`.
    Plan(PlanReport),
    /// With `--remove-volume`, without `--yes`.
    ToAbort(RemovalPlan),
    /// With `--remove-volume --yes`.
    Aborted(Aborted),
    /// With `--to`.
    Directory(RestoredDirectory),
    /// A restore into a cluster.
    Restored(RestoreReport),
    /// With `--prefix` or `--range`, if the keys are written in transactions.
    #[expect(dead_code, reason = "its lines are printed one by one")]
    Rewind(RewindLine),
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
    let rewind = tokio::select! {
        rewind = Box::pin(args.rewind()) => rewind?,
        () = stop.clone() => return Err(interrupted(false, 0)),
    };
    if let Some((cluster, request)) = rewind {
        return Box::pin(restore_rewind::run(
            &cluster,
            request,
            args.rewind_flags(),
            stop,
        ))
        .await;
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
        let may_be_clone = source.policy.snapshot_doubt.is_some();
        let restoring = directory::restore(source, directory, &options, progress.clone());
        let restored = tokio::select! {
            restored = progress::restoring(restoring, &progress) => restored?,
            () = stop => {
                return Err(interrupted(progress.target_touched(), progress.ingested_amount().1));
            }
        };
        return print_directory(&args, restored, may_be_clone);
    }
    let source = Source::Log(Box::new(source));
    let versions = args.write.versions();
    let began = Instant::now();
    let mut restored = loop {
        let job = Job {
            source: source.clone(),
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
            Err(failure) => {
                let earlier = restore_result::earlier(&args.pd, &source, &options, failure).await?;
                return restore_result::print_again(&earlier, args.output, args.accept_doubts);
            }
            Ok(restored) => break restored,
        }
    };
    let temp_dir = options.temp_dir;
    finish_restore(
        &mut restored,
        &args.pd,
        temp_dir,
        versions,
        args.accept_doubts,
        &stop,
    )
    .await;
    let result = restored
        .log_report()
        .map(|report| (report_text(&args, &restored, &report), report));
    let output = result
        .as_ref()
        .map(|(text, report)| restore_result::output_of(report, text));
    restore_result::record(&args.pd, &restored, versions, output.transpose()?, &stop).await;
    if let Some((text, report)) = result {
        args.output.show(&Printed::Restored(report), || text)?;
        // Only one failure is printed.
        let problem = restored.problem.as_ref();
        if problem.is_some_and(|problem| problem.code != Code::TidbNotVerified) {
            output::warn_of(ddl_warning(restored.plan.ddl()));
        }
    }
    if is_only_unproven(restored.problem.as_ref()) && args.volume.is_none() {
        super::protection_advice::print("restored", &args.pd).await;
    }
    restore_display::end(restored)
}

impl Args {
    fn volume(&self) -> Option<VolumeRename> {
        let from = self.volume.clone()?;
        let to = self.new_name.clone().unwrap_or_else(|| from.clone());
        Some(VolumeRename { from, to })
    }

    /// The keys of `--prefix` and `--range`; none without these flags.
    fn selected_keys(&self) -> Result<Vec<RawRange>, Failure> {
        let flags = RangeArgs {
            ranges: self.ranges.clone(),
            prefixes: self.prefixes.clone(),
            volumes: Vec::new(),
        };
        flags.sorted_with_escapes()
    }

    fn renamed_prefix(&self) -> Result<Option<(Bytes, Bytes)>, Failure> {
        let refused =
            |what: &str, action: &str| Failure::new(Code::BadArguments, what).action(action);
        let (old, new) = match (&self.prefixes[..], &self.new_name) {
            (_, None) => return Ok(None),
            ([old], Some(new)) => (key::parse_prefix(old), key::parse_prefix(new)),
            _ => {
                return Err(refused(
                    "`--as` renames only one `--prefix`",
                    "run one command for each prefix",
                ));
            }
        };
        if old.starts_with(&new) || new.starts_with(&old) {
            return Err(refused(
                "the keys of `--as` and of `--prefix` overlap",
                "choose a prefix that begins differently, such as `old/user/` for `user/`",
            ));
        }
        Ok(Some((old.into(), new.into())))
    }

    /// Returns the request if the selected keys have to be written in transactions, and not as files into an empty range.
    async fn rewind(&self) -> Result<Option<(Cluster, Request)>, Failure> {
        let keys = self.selected_keys()?;
        if keys.is_empty() {
            return Ok(None);
        }
        let rename = self.renamed_prefix()?;
        let (source, options) = self.source().await?;
        let reading = pitr_queries::Options {
            temp_dir: options.temp_dir,
            cache_bytes: self.memory.get(),
            index_dir: None,
            access: Access::Scan,
        };
        // The point in time may not be in the archive yet.
        let mut archived = source.clone();
        if source.when.fixed() > source.timeline.info().log_max {
            archived.when = When::default();
        }
        Box::pin(refuse_in_archive(&archived, &keys, &reading)).await?;

        let needs_cluster = self.until.is_some() || self.new_name.is_some();
        if !needs_cluster && (self.to.is_some() || (self.dry_run && !self.pd.is_given())) {
            return Ok(None);
        }
        let cluster = self.pd.connect().await?;
        let meta = source.timeline.info().backup_meta.as_ref();
        let source_cluster = meta.map(|meta| meta.cluster_id);
        if !needs_cluster && can_ingest(&cluster, source_cluster, &keys).await? {
            return Ok(None);
        }

        let unsupported = [
            ("--accept-gaps", self.accept_gaps),
            ("--accept-doubts", self.accept_doubts),
            ("--accept-destroyed", self.accept_destroyed),
            ("--log-only", self.log_only),
            ("--snapshot", self.base.is_some()),
            ("--staging", self.staging.is_some()),
            ("--versions all", options.versions == Versions::All),
        ];
        if let Some((flag, _)) = unsupported.iter().find(|(_, is_given)| *is_given) {
            let what =
                format!("`{flag}` cannot be used for keys that are written into a live cluster");
            return Err(Failure::new(Code::BadArguments, what)
                .action("omit it, or restore the keys into a new, empty cluster without `--as`"));
        }
        let archive = &self.storage.storage;
        refuse_rounded(&self.keys.attach_to(archive)?, self.until.as_deref()).await?;
        let request = Request {
            source,
            keys,
            rename,
            until: point_at(archive, self.until.as_deref()).await?,
            options: reading,
        };
        Ok(Some((cluster, request)))
    }

    fn rewind_flags(&self) -> restore_rewind::Flags {
        let prefixes = self
            .prefixes
            .iter()
            .map(|it| format!("--prefix={}", quoted(it)));
        let range = |(start, end): &RawRange| {
            format!("--range={}:{}", hex::encode(start), hex::encode(end))
        };
        let mut repeated: Vec<_> = prefixes.chain(self.ranges.iter().map(range)).collect();
        repeated.extend(
            self.new_name
                .iter()
                .map(|it| format!("--as={}", quoted(it))),
        );
        let temp_dir = self
            .temp_dir
            .as_ref()
            .map(|it| quoted(&it.to_string_lossy()));
        repeated.extend(temp_dir.map(|it| format!("--temp-dir={it}")));
        let memory = self.memory.get();
        repeated
            .extend((memory != DEFAULT_MEMORY_MIB << 20).then(|| format!("--memory={memory}B")));
        let rate_limit = self.write.ratelimit;
        repeated.extend((rate_limit > 0).then(|| format!("--ratelimit={rate_limit}B")));
        restore_rewind::Flags {
            repeated: repeated.join(" "),
            is_confirmed: self.yes,
            is_dry_run: self.dry_run,
            rate_limit,
            is_json: self.output.json,
        }
    }

    /// Opens everything that is read.
    async fn source(&self) -> Result<(LogSource, Options), Failure> {
        let point = point_at(&self.storage.storage, self.at.as_deref()).await?;
        let mut options = Options {
            staging: self.staging().await?,
            ..self.write.options(self.temp_dir.as_ref())
        };
        let env = Env::system(MemoryBudget::new(self.memory.get()));
        let archive = self.keys.attach_to(&self.storage.storage)?;
        refuse_rounded(&archive, self.at.as_deref()).await?;
        let mut timeline = storage::timeline(&archive, env, options.temp_dir.clone()).await?;
        let now = match point {
            Some(Point::Ago(_)) => now_or_local(&self.pd.endpoints(), &self.pd.security()?).await,
            _ => time::local_now(),
        };
        let snapshot_url = match &self.base {
            Some(url) => Some(self.snapshot_keys.attach_to(url)?),
            None => None,
        };
        let (mut base, mut snapshot_doubt) = (None, None);
        if let Some(url) = &snapshot_url {
            let (opened, doubt) = storage::open_base(url, &timeline, self.accept_gaps).await?;
            (base, snapshot_doubt) = (Some(opened), doubt);
        }

        timeline.is_read_only = self.dry_run;
        let source = LogSource {
            timeline,
            when: When { point, now },
            keys: match self.volume() {
                Some(volume) => KeySelection::Volume(volume),
                None => KeySelection::of(self.selected_keys()?),
            },
            policy: Policy {
                begin: Begin::of(base, self.log_only),
                accept_gaps: self.accept_gaps,
                accept_destroyed: self.accept_destroyed,
                accept_doubts: self.accept_doubts,
                ignores_volumes: false,
                snapshot_doubt,
            },
        };

        if !self.dry_run && self.to.is_none() {
            self.delegation()
                .apply(&mut options, &source, &archive, snapshot_url.as_ref())
                .await;
        }
        Ok((source, options))
    }

    fn delegation(&self) -> Delegation {
        Delegation {
            to_stores: !self.write.send_snapshot,
            to_workers: !self.no_workers && self.staging.is_none(),
        }
    }

    /// The storage of `--staging`, which must not be one that the restore reads.
    async fn staging(&self) -> Result<Option<Staging>, Failure> {
        let Some(url) = &self.staging else {
            return Ok(None);
        };
        let read = [Some(&self.storage.storage), self.base.as_ref()];
        let read = read
            .into_iter()
            .flatten()
            .map(|url| url.location()?.to_backend());
        let read = read.collect::<Result<Vec<_>, _>>()?;
        let (backend, clouds) = url.for_stores().await?;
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
    let failure = Failure::new(Code::Interrupted, "interrupted by a signal");
    if !args.yes {
        return failure;
    }
    failure
        .effect("the restored volume may be partly deleted")
        .action("run the command again to delete the rest")
}

async fn show_plan(args: &Args) -> Outcome {
    let (source, options) = args.source().await?;
    let uses_workers = args.delegation().uses_workers(&source);
    let target = args
        .pd
        .is_given()
        .then(|| target_of(&args.pd))
        .transpose()?;
    let show = |event: Event<'_>| match event {
        Event::Resuming(at) => output::say(&format!(
            "note: this would resume the restore to {}",
            time::line(at)
        )),
        Event::Warning(warning) => output::say(&format!("WARNING: {warning}")),
        _ => {}
    };
    let previewing = Box::pin(preview(source.clone(), target.as_ref(), &options, &show));
    let Preview {
        plan,
        mut refusal,
        cluster,
    } = previewing.await?;
    // The restore would wait for it.
    refusal.take_if(|it| it.code == Code::ImportRunning && !args.wait_for_imports.is_zero());
    if let Some(log) = &plan.log
        && let Some(note) = log.raw_keys.as_ref().and_then(RawKeys::note)
    {
        output::say(&format!("note: when the log began, {note}"));
    }
    output::warn_of(plan.warnings().iter().filter(|it| !it.is_accepted_risk()));
    if let Some(log) = &plan.log {
        let mut report = PlanReport::new(&plan, log);
        let changes_only = report.changes_only;
        let (mut estimate, failure) =
            Estimate::of(&plan, options.versions, &options.temp_dir, cluster.as_ref()).await;
        refusal = refusal.or(failure);
        if !uses_workers {
            estimate.workers.clear();
        }
        let text = format!(
            "{}\n{}{}",
            plan_text(&plan, args.output.verbose),
            estimate_text(&estimate),
            repair_text(plan.ddl())
        );
        report.estimate = Some(estimate);
        args.output.show(&Printed::Plan(report), || text)?;
        output::warn_of(ddl_warning(plan.ddl()));
        output::say("dry run: nothing was written");
        if target.is_none() {
            output::say("note: no target was checked; to check one, specify `-u`");
        }
        if changes_only {
            output::say("WARNING: changes only: data from before the log's start would be missing");
        }
    }
    let problem = match refusal {
        Some(refusal) if target.is_some() => {
            let source = Source::Log(Box::new(source));
            let earlier = restore_result::earlier(&args.pd, &source, &options, refusal);
            restore_result::problem_of(&earlier.await?, args.accept_doubts)
        }
        Some(refusal) => Some(refusal),
        None => plan
            .trust(Purpose::Keys)
            .require()
            .err()
            .map(|doubt| Failure {
                what: format!("the restore would not be verified: {}", doubt.what),
                ..doubt
            }),
    };
    problem.map_or(Ok(Exit::Ok), |problem| {
        Err(problem.effect("nothing was written"))
    })
}

fn plan_text(plan: &CheckedState, verbose: bool) -> String {
    let slices = &plan.slices;
    let (from, to) = (time::line(slices.start), time::line(slices.restored));
    let log = if verbose {
        slices.to_string()
    } else {
        format!(
            "archive:  {}\nlog:      {} records, {}",
            slices.uri,
            slices.write.records + slices.default.records,
            output::bytes(slices.write.stored_bytes + slices.default.stored_bytes)
        )
    };
    let snapshot = plan.base.as_ref().map_or(String::new(), |base| {
        format!(
            "\nsnapshot: {} files, {}",
            base.files.len(),
            output::bytes(base.bytes())
        )
    });
    format!("{log}{snapshot}\nfrom:     {from}\nto:       {to}")
}

fn estimate_text(estimate: &Estimate) -> String {
    let mut text = format!("regions:  {}", estimate.regions);
    if let (Some(rate), Some(seconds)) = (estimate.mb_per_second, estimate.seconds) {
        let takes = humantime::format_duration(Duration::from_secs(seconds.ceil() as u64));
        text.push_str(&format!(
            "\ntime:     at least {takes}; this machine reads and sorts the archive at {rate:.1} MB/s"
        ));
    }
    if !estimate.workers.is_empty() {
        let workers = estimate.workers.join(", ");
        text.push_str(&format!("\nworkers:  {workers}; those that can read the archive share the work, which the time does not take into account"));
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

/// The SQL that rebuilds indexes, to follow the other lines.
fn repair_text(ddl: Option<&DdlReport>) -> String {
    match ddl.filter(|ddl| !ddl.repair_sql.is_empty()) {
        Some(ddl) => format!(
            "\n\n-- After the restore, run this in one session, before applications connect.\n{}",
            ddl.repair_sql.join("\n")
        ),
        None => String::new(),
    }
}

fn ddl_warning(ddl: Option<&DdlReport>) -> Option<String> {
    let failure = ddl?.failure()?;
    Some(failure.one_line())
}

const IN_DOUBT: &str = "no, it matches the archive, but this point in time is unproven";
const MAY_BE_CLONE: &str = "no, the snapshot may be that of a clone";

/// The result of a restore. `--verbose` adds the scan digest.
pub(super) fn result_text(
    at: &time::Shown,
    keys: u64,
    digest: Option<&str>,
    verified: &str,
) -> String {
    let digest = digest.map_or(String::new(), |digest| format!("\nscan digest: {digest}"));
    format!("restored to: {at}\nkeys:        {keys}{digest}\nverified:    {verified}")
}

/// Adds the method to a positive answer, if it is weaker than the default.
pub(super) fn with_method(answer: &str, is_verified: bool, method: Method) -> String {
    if is_verified && method == Method::Checksum {
        format!("{answer} (by the checksums of the stores, not read back)")
    } else {
        answer.to_owned()
    }
}

fn print_directory(args: &Args, restored: RestoredDirectory, may_be_clone: bool) -> Outcome {
    let ddl = ddl_warning(restored.tidb.as_ref());
    let problem = restored.problem.clone();
    let verified = match &problem {
        _ if restored.verified => "yes",
        _ if is_only_unproven(problem.as_ref()) => IN_DOUBT,
        _ if may_be_clone => MAY_BE_CLONE,
        _ if ddl.is_some() => "no, see the warnings",
        _ => "no, changes are missing from the archive",
    };
    let digest = args.output.verbose.then_some(restored.scan_digest.as_str());
    let text = format!(
        "restored:    {} records, {:.1} MB in {:.1} s\n{}{}",
        restored.records_written,
        restored.bytes_written as f64 / 1e6,
        restored.seconds,
        result_text(&restored.restored, restored.keys, digest, verified),
        repair_text(restored.tidb.as_ref())
    );
    let warnings = restored.warnings.clone();
    args.output.show(&Printed::Directory(restored), || text)?;
    output::warn_of(&warnings);
    // Only one failure is printed.
    if problem
        .as_ref()
        .is_some_and(|problem| problem.code != Code::TidbNotVerified)
    {
        output::warn_of(ddl);
    }
    problem.map_or(Ok(Exit::Ok), Err)
}

/// Whether a restore that is not verified lacks nothing but a proof.
fn is_only_unproven(problem: Option<&Failure>) -> bool {
    problem.is_none_or(|problem| problem.code == Code::Unproven)
}

fn report_text(args: &Args, restored: &Restored, report: &RestoreReport) -> String {
    let trust = restored.plan.trust(Purpose::Keys);
    let is_of_snapshot = |gap: &Gap| matches!(gap.cause, Cause::DoubtfulSnapshot(_));
    let verified = match (report.verified, report.changes_only) {
        (true, true) => "yes, but only the changes; older data is missing",
        (true, false) => "yes",
        (false, _) if is_only_unproven(restored.problem.as_ref()) => IN_DOUBT,
        (false, _) if trust.gaps().any(is_of_snapshot) => MAY_BE_CLONE,
        (false, _)
            if trust
                .require_no_known_loss()
                .is_err_and(|it| it.code != Code::TidbNotVerified) =>
        {
            "no, changes are missing from the archive"
        }
        (false, _) => "no",
    };
    let digest = args.output.verbose.then_some(report.scan_digest.as_str());
    let verified = with_method(verified, report.verified, report.verified_by);
    let mut text = result_text(&report.restored, report.keys, digest, &verified);
    if args.output.verbose {
        let (counters, older) = (&restored.written.report, report.older_versions);
        text = format!("{counters}\nskipped:     {older} older versions\n{text}");
    }
    text.push_str(&repair_text(report.tidb.as_ref()));
    text
}
