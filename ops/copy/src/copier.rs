//! Runs the steps of a copy: once, or continuously.

use std::convert::Infallible;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use parking_lot::Mutex;
use pitr_archive::layout::{self, Handling};
use pitr_archive::lineage::evidence::Depth;
use pitr_archive::states::STATES_DIR;
use pitr_archive::{Archive, Damage};
use pitr_catalog::Timeline;
use pitr_failure::{Code, Failure};
use pitr_format::Ts;
use pitr_format::catalog::Catalog;
use pitr_format::seal::{SEALS_DIR, SealPart};
use pitr_notation::time;
use pitr_recovery_window::{ArchiveFacts, Stretch};
use pitr_retention::period::Expiry;
use pitr_retention::stored_period;
use pitr_storage::SharedStorage;
use tokio::time::{Instant, sleep};

use crate::destination::{self, open_copy};
use crate::losses::{self, RecentObjects};
use crate::report::{CopyReport, MAX_NAMED};
use crate::transfer::{Options, Progress, Transfer};
use crate::{checkpoint, log, other_tools, read_back, remaining, snapshots, states};

/// How often a running copy compares the names of all metas instead of the recent ones, and proves the whole copy.
const FULL_PASS_INTERVAL: Duration = Duration::from_secs(3600);
/// A full pass of a large copy reads every meta, so each of these many metas adds an interval.
const METAS_PER_INTERVAL: u64 = 50_000;
/// The source is checked for gaps as often.
const MAX_INTERVALS: u64 = 12;
/// How long a snapshot with a damaged file is left alone, and how often retention runs.
const RETRY_INTERVAL: Duration = Duration::from_secs(600);

/// How a copy follows its source.
#[derive(Clone, Copy, Debug)]
pub struct Schedule {
    /// The pause between two passes.
    pub interval: Duration,
    /// How far back the copy stays restorable; nothing is deleted if `None`.
    pub retention: Option<Duration>,
    /// Whether `serve` runs it, so that `status` reports if none does any more.
    pub by_serve: bool,
}

/// Copies one archive. All its state is in the copy, so any process can continue the work, and two at a time do no harm.
pub struct Copier {
    transfer: Transfer,
    /// An empty storage is then a copy that has disappeared, for example with its mount.
    has_begun: AtomicBool,
    /// `None` if it is due at once.
    next_full_pass: Mutex<Option<Instant>>,
    watched: Mutex<Option<Arc<Watched>>>,
    /// What the last full pass could not recover.
    lost: Mutex<Vec<Damage>>,
    completeness_cache: Option<PathBuf>,
    /// The snapshot before which retention has left nothing.
    deleted_before: Mutex<Option<Ts>>,
}

/// Lets `status` and the jobs of the source know its damaged objects, if this process may write there. A missing one is left to its
/// check for gaps, which can tell a loss from a truncation.
async fn report_to_source(source: &Archive, damage: &[Damage]) -> Result<(), Failure> {
    let mut found = Vec::new();
    for damage in damage.iter().take(MAX_NAMED) {
        let object = &damage.object;
        if !source.catalog().is_damaged(object)
            && !object.starts_with(STATES_DIR)
            && layout::find(object).is_some_and(|it| it.repaired == Handling::Yes)
            && source.storage().head(object).await?.is_some()
        {
            found.push(damage.clone());
        }
    }
    if found.is_empty() {
        return Ok(());
    }
    Timeline::of(source.clone())
        .await?
        .report_damage(&found)
        .await
}

/// What a pass has seen of the copy. If the next one sees less, a full pass follows.
struct Watched {
    objects: RecentObjects,
    snapshots: Vec<time::Shown>,
    has_holes: bool,
}

/// The totals when a pass began.
struct PassStart {
    began: Instant,
    objects: u64,
    bytes: u64,
}

impl Copier {
    /// Reads and writes nothing yet.
    pub fn new(source: SharedStorage, copy: SharedStorage, options: Options) -> Self {
        Copier {
            transfer: Transfer::new(source, copy, options, Arc::default()),
            has_begun: AtomicBool::new(false),
            next_full_pass: Mutex::default(),
            watched: Mutex::default(),
            lost: Mutex::default(),

            completeness_cache: None,
            deleted_before: Mutex::default(),
        }
    }

    /// Sets the file that saves a full pass from reading all metas of the copy again.
    pub fn with_cache(self, completeness_cache: Option<PathBuf>) -> Self {
        Copier {
            completeness_cache,
            ..self
        }
    }

    /// What it has done so far.
    pub fn progress(&self) -> &Progress {
        &self.transfer.progress
    }

    /// Estimates the value of [`Progress::bytes_read`] at the end of the running pass. Lists both archives.
    pub async fn estimate_total(&self) -> Result<u64, Failure> {
        let left = remaining::bytes(&self.transfer.from, &self.transfer.to).await?;
        Ok(self.progress().bytes.load(Relaxed) + left)
    }

    /// Checks both storages, and turns an empty one into a copy. The first pass does this too.
    pub async fn begin(&self) -> Result<(), Failure> {
        if !self.has_begun.load(Relaxed) {
            destination::prepare(&self.transfer, true, Depth::Recent).await?;
            self.has_begun.store(true, Relaxed);
        }
        Ok(())
    }

    /// Copies what the source has now. The caller [judges](CopyReport::judge) the report.
    pub async fn run(&self) -> Result<CopyReport, Failure> {
        let start = self.start_pass();
        let (damage, failure) = match Box::pin(self.copy_snapshots()).await {
            // As in `follow`, a damaged index of the long-term states must not keep the log from being copied.
            Err(failure) if failure.code == Code::ArchiveDamaged => (Vec::new(), Some(failure)),
            copied => (copied?, None),
        };
        let report = Box::pin(self.copy_log(start, damage)).await?;
        failure.map_or(Ok(report), Err)
    }

    /// Copies until the future is dropped, and passes the result of each pass to `report`. No failure ends it.
    pub async fn follow<R: Future<Output = ()>>(
        &self,
        schedule: Schedule,
        report: impl Fn(Result<CopyReport, Failure>) -> R,
    ) -> Infallible {
        let (mut damage, mut retry_at, mut retention_at) =
            (Vec::new(), Instant::now(), Instant::now());
        let mut retention_failure = None;
        let (mut read_back_at, mut read_back_failure) = (Instant::now(), None);
        loop {
            let (mut start, mut failure) = (self.start_pass(), None);
            if damage.is_empty() || retry_at <= Instant::now() {
                // A large snapshot takes hours, and the log must not fall behind meanwhile.
                let log_meanwhile = async {
                    loop {
                        sleep(schedule.interval).await;
                        report(Box::pin(self.copy_log(self.start_pass(), Vec::new())).await).await;
                        start = self.start_pass();
                    }
                };
                tokio::select! {
                    copied = Box::pin(self.copy_snapshots()) => match copied {
                        Ok(found) => (damage, retry_at) = (found, Instant::now() + RETRY_INTERVAL),
                        Err(failed) => failure = Some(failed),
                    },
                    () = log_meanwhile => {}
                }
            }
            let copied = Box::pin(self.copy_log(start, damage.clone())).await;
            if copied.is_ok() && retention_at <= Instant::now() {
                retention_at = Instant::now() + RETRY_INTERVAL;
                retention_failure = Box::pin(self.register(schedule.by_serve)).await.err();
                if let Some(period) = schedule.retention {
                    retention_failure = Box::pin(self.apply_retention(period))
                        .await
                        .err()
                        .or(retention_failure);
                }
            }
            let is_reported = copied.is_err();
            report(copied).await;
            if !is_reported && read_back_at <= Instant::now() {
                let log_meanwhile = async {
                    loop {
                        sleep(schedule.interval).await;
                        report(Box::pin(self.copy_log(self.start_pass(), Vec::new())).await).await;
                    }
                };
                tokio::select! {
                    read = Box::pin(self.read_back()) => read_back_failure = read.err(),
                    () = log_meanwhile => {}
                }
                read_back_at = Instant::now()
                    + match &read_back_failure {
                        Some(failure) if failure.code == Code::ArchiveDamaged => {
                            read_back::INTERVAL_AFTER_DAMAGE
                        }
                        _ => read_back::INTERVAL,
                    };
            }
            if let Some(failure) = failure
                .or(retention_failure.clone())
                .or(read_back_failure.clone())
                .filter(|_| !is_reported)
            {
                report(Err(failure)).await;
            }
            sleep(schedule.interval).await;
        }
    }

    /// Records the copy in the catalog of its source, if this process may write there. A standby may follow it, and needs snapshots
    /// that the source would otherwise omit.
    async fn register(&self, by_serve: bool) -> Result<(), Failure> {
        let source = Timeline::open(
            self.transfer.from.clone(),
            self.transfer.options.env.clone(),
        )
        .await?;
        let catalog = source.archive().catalog();
        let uri = self.transfer.to.uri();
        let known = catalog.promises.copies.get(&uri);
        if catalog.start.is_none() || known.is_some_and(|copy| copy.by_serve || !by_serve) {
            return Ok(());
        }
        let add = |catalog: &mut Catalog| {
            catalog
                .promises
                .copies
                .entry(uri.clone())
                .or_default()
                .by_serve |= by_serve;
        };
        source.record_finding(add).await
    }

    /// Reads all of the copy if that was not done for a week, and repairs it from the source.
    pub async fn read_back(&self) -> Result<(), Failure> {
        read_back::run_if_due(&self.transfer).await
    }

    /// Deletes from the copy what no point in time within `period` needs.
    pub async fn apply_retention(&self, period: Duration) -> Result<(), Failure> {
        let timeline = self.timeline().await?;
        let copy = timeline.archive();
        stored_period::require_kept(copy.catalog(), period, &copy.info.uri)?;
        if copy.catalog().promises.retention_seconds != Some(period.as_secs()) {
            Box::pin(stored_period::store(copy, period, "")).await?;
        }
        let (storage, seals) = (
            timeline.storage().clone(),
            timeline.archive().catalog().seals.clone(),
        );
        let (begin, known) = (
            timeline.info().truncate_safepoint,
            *self.deleted_before.lock(),
        );
        let expiry = Expiry {
            period,
            deleted_before: known,
            ..Expiry::default()
        };
        let deleted_before = expiry.run(timeline).await?.deleted_before;
        *self.deleted_before.lock() = deleted_before;
        if deleted_before == known {
            return Ok(());
        }
        // Seals that the source had merged into larger ones.
        for object in storage.list(SEALS_DIR).await? {
            let is_old = SealPart::created_at(&object.path).is_some_and(|created| created < begin);
            if is_old && seals.parts.iter().all(|part| part.path() != object.path) {
                storage.delete(&object.path).await?;
            }
        }
        Ok(())
    }

    /// The points in time that the copy alone can restore, by its own objects.
    pub async fn restorable(&self) -> Result<Vec<Stretch>, Failure> {
        Ok(ArchiveFacts::read(&self.timeline().await?)
            .await?
            .window()
            .restorable())
    }

    async fn timeline(&self) -> Result<Timeline, Failure> {
        let mut timeline = Timeline::of(open_copy(&self.transfer).await?).await?;
        timeline.temp_dir = Some(self.transfer.options.temp_dir.clone());
        Ok(timeline)
    }

    fn start_pass(&self) -> PassStart {
        let progress = self.progress();
        PassStart {
            began: Instant::now(),
            objects: progress.objects.load(Relaxed),
            bytes: progress.bytes.load(Relaxed),
        }
    }

    async fn copy_snapshots(&self) -> Result<Vec<Damage>, Failure> {
        self.begin().await?;
        let mut damage = snapshots::copy_all(&self.transfer).await?;
        if !damage.is_empty() {
            let source = Archive::open(
                self.transfer.from.clone(),
                self.transfer.options.env.clone(),
            )
            .await?;
            Box::pin(report_to_source(&source, &damage)).await?;
        }

        let has_copied = Box::pin(states::copy_all(&self.transfer, &mut damage)).await?;
        if has_copied {
            // A truncation may have been deleting files that the new states share.
            *self.next_full_pass.lock() = None;
        }
        Ok(damage)
    }

    /// Schedules a full pass if something was lost. The earlier objects are checked after `current` was listed, so that no loss falls
    /// between the two.
    async fn watch(&self, current: Watched) -> Result<(), Failure> {
        let earlier = self.watched.lock().clone();
        if let Some(earlier) = earlier
            && ((current.has_holes && !earlier.has_holes)
                || earlier
                    .snapshots
                    .iter()
                    .any(|at| !current.snapshots.contains(at))
                || earlier.objects.have_shrunk(&self.transfer.to).await?)
        {
            *self.next_full_pass.lock() = None;
        }
        *self.watched.lock() = Some(Arc::new(current));
        Ok(())
    }

    async fn copy_log(
        &self,
        start: PassStart,
        mut damage: Vec<Damage>,
    ) -> Result<CopyReport, Failure> {
        let transfer = &self.transfer;
        let known_damage = damage.len();
        let is_full = self
            .next_full_pass
            .lock()
            .is_none_or(|at| at <= Instant::now());
        let depth = if is_full { Depth::Full } else { Depth::Recent };
        let pair = destination::prepare(transfer, !self.has_begun.load(Relaxed), depth).await?;
        damage.extend(checkpoint::copy_seals(transfer, &pair).await?);
        let pass = log::copy_metas(transfer, &pair, is_full).await?;
        let of_source = other_tools::copy(transfer, &pair, &mut damage).await?;
        if is_full {
            let of_states = Box::pin(snapshots::recover(transfer, &pair)).await?;
            let lost = Box::pin(losses::recover(
                transfer,
                &pair,
                self.completeness_cache.as_deref(),
            ))
            .await?;
            *self.lost.lock() = [lost, of_states].concat();
        }
        let recent =
            RecentObjects::list(&transfer.to, pair.source.info.log_max.unwrap_or_default()).await?;
        let holes = checkpoint::advance(transfer, &pair, &pass, &of_source, is_full).await?;
        if is_full {
            let intervals = (pass.listed / METAS_PER_INTERVAL + 1).min(MAX_INTERVALS);
            *self.next_full_pass.lock() = Some(start.began + FULL_PASS_INTERVAL * intervals as u32);
        }
        damage.extend(pass.damage);
        // The caller may have found the others long ago, and they may have been repaired since.
        Box::pin(report_to_source(&pair.source, &damage[known_damage..])).await?;
        damage.truncate(MAX_NAMED);
        let timeline = self.timeline().await?;
        let facts = ArchiveFacts::read(&timeline).await?;
        let restorable = facts.window().restorable();
        self.watch(Watched {
            objects: recent,
            snapshots: facts.snapshots.clone(),
            has_holes: !holes.is_empty(),
        })
        .await?;
        if let Some(lost) = facts
            .damaged_snapshots
            .last()
            .filter(|_| facts.window().has_lost_the_end())
        {
            return Err(Failure::new(Code::ArchiveDamaged, format!("the copy has lost a snapshot: {}", lost.what))
                .at(transfer.to.uri())
                .effect("the log was copied, but cannot be restored from the copy")
                .action("recover the snapshot from the source with `tikv-pitr archive repair -s COPY --from URL`"));
        }
        if restorable.is_empty() && damage.is_empty() {
            // Snapshots that have vanished completely look as if the retention of the source had deleted them.
            let of_source = ArchiveFacts::read(&Timeline::of(pair.source.clone()).await?)
                .await?
                .state
                .damaged_snapshots;
            damage.extend(
                of_source.into_iter().map(|lost| {
                    Damage::new(format!("the snapshot of {}", lost.at.local), lost.what)
                }),
            );
        }
        let mut lost = self.lost.lock().clone();

        lost.extend(
            facts
                .damaged_snapshots
                .iter()
                .map(|lost| Damage::new(format!("the snapshot of {}", lost.at.local), &lost.what)),
        );
        let end = self.start_pass();
        Ok(CopyReport {
            archive: transfer.from.uri(),
            copy: transfer.to.uri(),
            objects: end.objects - start.objects,
            bytes: end.bytes - start.bytes,
            source_checkpoint: pair.source.info.log_max.map(time::show),
            checkpoint: timeline.info().log_max.map(time::show),
            lag_seconds: restorable
                .last()
                .map(|newest| time::lag(time::local_now(), newest.to.ts()).as_secs_f64()),
            restorable,
            missed: holes
                .into_iter()
                .map(|(from, to)| Stretch {
                    from: time::show(from),
                    to: time::show(to),
                })
                .collect(),
            damaged: damage.into_iter().map(Into::into).collect(),
            lost: lost.into_iter().take(MAX_NAMED).map(Into::into).collect(),
            seconds: start.began.elapsed().as_secs_f64(),
        })
    }
}
