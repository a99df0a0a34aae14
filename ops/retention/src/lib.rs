//! What of an archive may go: `log truncate`.
//!
//! Every moment that is retained or held can still be restored afterwards. It needs the newest snapshot before it, and the log since that
//! snapshot; so that is where the log begins then. Older snapshots go with the older log, but for files to which newer snapshots refer
//! ([`pitr_catalog::references`]). `promises` lists those times. `choice` proves them by the metadata, and `rehearsal` by the bytes, before anything is removed.
//! `removal` deletes it, and `full_storage` makes room where even the lock cannot be written. [`long_term`] first saves the points
//! in time that outlast their log.

mod choice;
#[cfg(test)]
#[path = "../../catalog/src/fixture.rs"]
mod fixture;
mod full_storage;
pub mod long_term;
pub mod period;
pub mod pinned;
mod promises;
mod rehearsal;
mod removal;
pub mod states;
pub mod stored_period;

use std::collections::BTreeSet;
use std::path::PathBuf;

use pitr_archive::Archive;
use pitr_archive::migrations::Migrations;
use pitr_archive::open::truncated_to;
use pitr_archive::packed_list::PackedList;
use pitr_archive::truncation::Sweep;
use pitr_catalog::Timeline;
use pitr_catalog::base::{self, SnapshotState};
use pitr_catalog::holds::{self, Hold};
use pitr_catalog::references::References;
use pitr_catalog::running::require_deletions;
use pitr_catalog::snapshot_folders::{self, finished, folder_of};
use pitr_catalog::states::PolicyChange;
use pitr_catalog::time_gate::Limit;
use pitr_failure::{Code, Failure};
use pitr_format::Ts;
use pitr_notation::time;
use pitr_recovery_window::assessment;
use pitr_storage::ObjectVersion;
use schemars::JsonSchema;
use serde::Serialize;

use self::choice::{Choice, History};
use self::full_storage::Room;
use self::long_term::LongTermPlan;
use self::promises::Promises;

pub use promises::Safeguards;
pub use rehearsal::require_intact;

/// What stays.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Keep {
    /// Every moment from here on.
    Since(Ts),
    /// The same for a job that nobody watches: the log is cut only at a snapshot, never on the assumption that one exists elsewhere.
    Period(Ts),
    /// The newest snapshot of each of the last so many days that have one, and every moment since the oldest of them.
    Daily(usize),
    /// Everything that either [`Keep::Since`] or [`Keep::Daily`] retains.
    SinceAndDaily(Ts, usize),
    /// The whole log and all its snapshots. Only long-term states expire.
    Everything,
}

/// What goes, or went.
#[derive(Clone, Debug, Serialize, JsonSchema)]
pub struct RetentionReport {
    /// The archive, without credentials.
    pub archive: String,
    /// Whether it was done; else this is the plan.
    pub done: bool,
    /// The log begins here afterwards; null if nothing of it can go.
    pub log_begins: Option<time::Shown>,
    /// The first moment that can be restored afterwards without a full copy from elsewhere; null if there is none.
    pub restorable_from: Option<time::Shown>,
    /// Snapshots that stay.
    pub snapshots_kept: Vec<time::Shown>,
    /// Snapshots that go.
    pub snapshots_removed: Vec<time::Shown>,
    /// Files of the snapshots that go which stay, because newer snapshots refer to them.
    pub files_kept: u64,
    /// Their size.
    pub bytes_kept: u64,
    /// Flushes whose metadata goes, with their log files.
    pub flushes: u64,
    /// Log files that go.
    pub log_files: u64,
    /// Their size.
    pub log_bytes: u64,
    /// Why not more can go, or what a restore needs afterwards.
    pub note: Option<String>,
    /// The long-term states, if the archive has any or a policy for them.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub long_term: Option<LongTermPlan>,
}

/// A decision that can be carried out.
pub struct Retention {
    timeline: Timeline,
    keep: Keep,
    history: History,
    choice: Choice,
    /// The snapshot with which the archive begins afterwards, if the log is cut at one.
    first_snapshot: Option<(Ts, String)>,
    sweep: Sweep,
    expired_metas: PackedList<String>,
    /// Folders of the snapshots that go.
    snapshots: Vec<String>,
    /// The snapshots with which a restore can begin, and their folders.
    usable: Vec<(Ts, String)>,
    /// Older snapshots that are not finished go too.
    unfinished_until: Ts,
    change: PolicyChange,
    report: RetentionReport,
}

impl Retention {
    /// Decides by the metadata, and changes nothing.
    pub async fn plan(timeline: Timeline, keep: Keep) -> Result<Self, Failure> {
        Retention::plan_with(timeline, keep, PolicyChange::default()).await
    }

    /// The same, with a change of the policy for long-term states. [`Retention::carry_out`] stores it, and refuses a lower count that
    /// is not confirmed.
    pub async fn plan_with(
        timeline: Timeline,
        keep: Keep,
        change: PolicyChange,
    ) -> Result<Self, Failure> {
        Retention::plan_guarded(timeline, keep, Safeguards::default(), change).await
    }

    async fn plan_guarded(
        timeline: Timeline,
        keep: Keep,
        safeguards: Safeguards,
        change: PolicyChange,
    ) -> Result<Self, Failure> {
        if let (Keep::Daily(_) | Keep::SinceAndDaily(..), Err(reason)) = (keep, time::local_zone())
        {
            let what = format!("cannot determine when a day starts on this machine: {reason}");
            return Err(Failure::new(Code::BadTime, what).effect("nothing was removed"));
        }
        let (archive, info) = (timeline.archive(), timeline.info());
        refuse_unread(archive).await?;
        let end = info.backup_meta.as_ref().and(info.log_max).ok_or_else(|| {
            Failure::new(Code::NoCheckpoint, "the archive has no checkpoint").at(&info.uri)
        })?;
        if let Keep::Since(ts) | Keep::Period(ts) | Keep::SinceAndDaily(ts, _) = keep {
            let checked = Limit::Checkpoint(info).check(ts);
            checked.map_err(|failure| failure.effect("nothing was removed"))?;
        }
        let assessed = assessment::assess(&timeline, end).await?;
        let facts = assessed.archive.inventory.facts;
        let (mut usable, mut damaged, mut distorted) = (Vec::new(), Vec::new(), Vec::new());
        for snapshot in assessed
            .archive
            .inventory
            .snapshots
            .iter()
            .filter(|snapshot| snapshot.at <= end)
        {
            match snapshot.state {
                SnapshotState::Usable if !facts.can_replace_log(snapshot.origin(archive)) => {
                    distorted.push(snapshot.at)
                }
                SnapshotState::Usable => usable.push(snapshot),
                // The keys and the cluster of a snapshot have no checksum, so one that does not suit may be damaged too.
                SnapshotState::InDoubt(_)
                | SnapshotState::Damaged(_)
                | SnapshotState::Unsuited(_) => damaged.push(snapshot.at),
                SnapshotState::Vanished => {}
            }
        }
        // The safepoint has no checksum, and may hide these.
        let finished = finished(&assessed.listed).into_iter();
        damaged.extend(
            finished
                .map(|(at, _)| at)
                .filter(|at| *at < facts.log_start),
        );
        damaged.sort();
        let history = History {
            facts,
            usable: usable.iter().map(|snapshot| snapshot.at).collect(),
            damaged,
            distorted,
            holds: holds::list(archive).await?,
            safeguards,
        };
        let stored = Box::pin(long_term::read_index(archive)).await?;
        let mut index = stored.clone();
        long_term::apply(&change, &mut index)?;
        let promises = Promises::of(archive, &history, keep, index)?;
        let choice = promises.choice.clone();
        let folders = usable
            .iter()
            .map(|snapshot| (snapshot.at, snapshot.folder.clone()));
        let usable = folders.collect();
        let mut plan =
            Retention::of(timeline, keep, history, choice, usable, &assessed.listed).await?;
        plan.change = change;
        plan.report.long_term = Box::pin(plan.plan_states(&stored, &promises)).await?;
        Ok(plan)
    }

    /// Finds the objects that go. `usable`: the snapshots with which a restore can begin, with their folders.
    async fn of(
        timeline: Timeline,
        keep: Keep,
        history: History,
        choice: Choice,
        usable: Vec<(Ts, String)>,
        listed: &[ObjectVersion],
    ) -> Result<Self, Failure> {
        let (archive, info, log) = (timeline.archive(), timeline.info(), &history.facts);
        let start = info.backup_meta.as_ref().map(|meta| meta.start_ts);
        let begin = choice.log_begins.filter(|begin| Some(*begin) > start);
        let until = match begin {
            Some(begin) => begin,
            None if keep == Keep::Everything => Ts::ZERO,
            None => interrupted_until(archive, &history).await?,
        };
        let (sweep, expired_metas) = if until.is_zero() {
            Default::default()
        } else {
            Sweep::plan_packed(archive, until).await?
        };
        let truncation = &sweep.truncation;
        let removes_log = until > log.log_start || !expired_metas.is_empty();
        let (go, mut stay): (Vec<_>, Vec<_>) = base::expected(archive, listed)
            .into_iter()
            .partition(|(at, _)| *at < until || choice.removes(*at, &history.usable));
        let there = finished(listed);
        stay.retain(|snapshot| there.contains(snapshot));
        let mut snapshots: Vec<_> = go.iter().map(|(_, folder)| folder.clone()).collect();
        let first_snapshot = usable
            .iter()
            .find(|(at, _)| Some(*at) == choice.log_begins)
            .cloned();
        let unfinished_until = first_snapshot.as_ref().map_or(Ts::ZERO, |(at, _)| *at);
        snapshots.extend(unfinished_before(listed, unfinished_until));
        snapshots.sort();
        snapshots.dedup();
        let references = References::read(
            archive.storage(),
            archive.catalog(),
            listed,
            &going(&snapshots),
        )
        .await?;
        let (files_kept, bytes_kept) = references.below(&snapshots);
        let show = |found: &[(Ts, String)]| {
            let moments: BTreeSet<_> = found.iter().map(|(ts, _)| *ts).collect();
            moments.into_iter().map(time::show).collect()
        };
        let whole_from = if until <= log.log_start && log.starts_empty {
            Some(log.log_start)
        } else {
            choice.kept.first().copied()
        };
        let report = RetentionReport {
            archive: info.uri.clone(),
            done: false,
            log_begins: removes_log.then(|| time::show(until)),
            restorable_from: whole_from.map(time::show),
            snapshots_kept: show(&stay),
            snapshots_removed: show(&go),
            files_kept,
            bytes_kept,
            flushes: expired_metas.len() as u64,
            log_files: truncation.logs,
            log_bytes: truncation.bytes,
            note: choice.note.clone(),
            long_term: None,
        };
        Ok(Retention {
            first_snapshot,
            usable,
            timeline,
            keep,
            history,
            choice,
            sweep,
            expired_metas,
            snapshots,
            unfinished_until,
            change: PolicyChange::default(),
            report,
        })
    }

    /// What would go.
    pub fn report(&self) -> &RetentionReport {
        &self.report
    }

    /// Creates the long-term states that are due, reads the snapshots that take the place of what goes, and then removes that. `gone` hears
    /// of each flush. After an interruption the same command continues. An object that cannot be deleted is an error, which is returned
    /// after the others are gone.
    pub async fn carry_out(self, gone: impl Fn()) -> Result<RetentionReport, Failure> {
        let prepared = Box::pin(self.prepare()).await?;
        Box::pin(prepared.finish(false, gone)).await
    }

    /// The first half of [`Retention::carry_out`], which creates the long-term states.
    async fn prepare(self) -> Result<Self, Failure> {
        // Before the rehearsal, which may take hours.
        require_deletions(self.timeline.storage()).await?;
        let mut plan = Box::pin(self.examine_states()).await?;
        plan.report.long_term = Box::pin(plan.create_states()).await?;
        Ok(plan)
    }

    /// Returns the snapshot that is about to be the only copy of older data.
    fn relied_on(&self) -> Option<&(Ts, String)> {
        let removes_older = self.report.log_begins.is_some()
            || self
                .report
                .snapshots_removed
                .iter()
                .any(|at| at.tso < self.unfinished_until.get());
        self.first_snapshot.as_ref().filter(|_| removes_older)
    }

    /// The second half. `is_checked`: all files of [that snapshot](Retention::relied_on) have just been found intact.
    async fn finish(
        mut self,
        is_checked: bool,
        gone: impl Fn(),
    ) -> Result<RetentionReport, Failure> {
        let (uri, pinned_until) = (self.report.archive.clone(), self.choice.pinned_until);
        let long_term = self.report.long_term.take();
        let mut rehearsed = match self.rehearse(is_checked).await {
            Err(gone) if gone.code == Code::NoBackupMeta => return Err(truncated_meanwhile(&uri)),
            rehearsed => rehearsed?,
        };
        rehearsed.report.long_term = long_term;

        let mut room = Room::default();
        let leftovers = loop {
            let failure = match rehearsed.remove_under_lock(&gone).await {
                Ok(leftovers) => break leftovers,
                Err(failure) => failure,
            };
            Box::pin(room.make_after(failure, &rehearsed)).await?;
        };
        if rehearsed.keep != Keep::Everything {
            pinned::record(rehearsed.timeline.storage(), pinned_until).await;
        }
        leftovers.into_result()?;
        Ok(RetentionReport {
            done: true,
            ..rehearsed.report
        })
    }

    fn temp_dir(&self) -> PathBuf {
        let chosen = self.timeline.temp_dir.clone();
        chosen.unwrap_or_else(std::env::temp_dir)
    }

    /// Before the lock is taken, which keeps `keep` and `snapshot create --from-archive` waiting.
    async fn rehearse(self, is_checked: bool) -> Result<Self, Failure> {
        let temp_dir = self.temp_dir();
        if let Some((_, folder)) = self.relied_on().filter(|_| !is_checked) {
            rehearsal::check_first_snapshot(&self.timeline, folder, &temp_dir).await?;
        }
        let choice = rehearsal::keep_irreplaceable(
            &self.timeline,
            &self.history.usable,
            self.choice.clone(),
            &temp_dir,
        )
        .await?;
        if choice == self.choice {
            return Ok(self);
        }
        // The listing of the plan is too large to be held during a rehearsal.
        let listed = snapshot_folders::objects(self.timeline.storage()).await?;
        Retention::of(
            self.timeline,
            self.keep,
            self.history,
            choice,
            self.usable,
            &listed,
        )
        .await
    }

    /// Fails if the plan is no longer allowed: a new pin or policy needs something that it removes, or another truncation has removed
    /// something that it relies on. Other changes of the archive do not matter, or a standby that moves its pin would prevent every deletion.
    async fn require_allowed(
        &self,
        now: &Archive,
        finished: &[(Ts, String)],
    ) -> Result<(), Failure> {
        let held = holds::list(now).await?;
        if let Some(pin) = held.first().filter(|pin| self.would_harm(pin)) {
            let what = format!(
                "the pin `{}` was created after the deletion was planned, and needs data that it removes",
                pin.name
            );
            return Err(outdated_plan(Code::ObjectExists, &what, &now.info.uri));
        }

        // An earlier attempt at this cut may have written the safepoint.
        let expected = [
            self.timeline.info().truncate_safepoint,
            self.sweep.truncation.until,
        ];
        let mut kept = self
            .usable
            .iter()
            .filter(|(at, _)| self.choice.kept.contains(at));
        if !expected.contains(&now.info.truncate_safepoint)
            || !kept.all(|kept| finished.contains(kept))
        {
            return Err(truncated_meanwhile(&now.info.uri));
        }
        Box::pin(self.require_states(now)).await
    }

    /// Whether a plan that had known this pin would retain more.
    fn would_harm(&self, pin: &Hold) -> bool {
        // A pin protects all later times.
        let known = self.history.holds.first();
        if known.is_some_and(|known| known.at.tso <= pin.at.tso) {
            return false;
        }
        let history = History {
            holds: vec![pin.clone()],
            ..self.history.clone()
        };
        let allowed = history.choose(self.keep);
        pin.at.ts() < self.sweep.truncation.until
            || allowed.log_begins < self.choice.log_begins
            || allowed.kept.iter().any(|at| !self.choice.kept.contains(at))
    }
}

/// Up to where an earlier truncation may have left objects behind; zero if what is older may be needed after all.
async fn interrupted_until(archive: &Archive, history: &History) -> Result<Ts, Failure> {
    let until = archive.catalog().truncated_to;
    // A truncation writes the safepoint first, so an earlier one was brought back from a copy.
    let safepoint = truncated_to(archive.storage().as_ref(), archive.env().clock.as_ref()).await?;
    let is_held = history.holds.iter().any(|hold| hold.at.tso < until.get());
    let is_replaced =
        history.usable.contains(&until) || history.damaged.iter().all(|at| *at >= until);
    Ok(if safepoint >= until && !is_held && is_replaced {
        until
    } else {
        Ts::ZERO
    })
}

fn truncated_meanwhile(uri: &str) -> Failure {
    let what = "another process truncated the archive after the deletion was planned";
    outdated_plan(Code::TruncationRunning, what, uri)
}

fn outdated_plan(code: Code, what: &str, uri: &str) -> Failure {
    Failure::new(code, what)
        .at(uri)
        .effect("nothing was removed")
        .action("run the command again")
}

fn going(folders: &[String]) -> BTreeSet<&str> {
    folders.iter().map(String::as_str).collect()
}

/// Folders of older snapshots without the list of their files: they were never finished, their removal was interrupted, or newer ones
/// referred to some of their files.
fn unfinished_before(listed: &[ObjectVersion], begin: Ts) -> BTreeSet<String> {
    let objects = listed.iter();
    let folders = objects.filter_map(|listed| folder_of(&listed.object.path));
    let older = folders.filter(|(ts, _)| *ts < begin);
    let mut folders: BTreeSet<_> = older.map(|(_, folder)| folder).collect();
    for (_, folder) in finished(listed) {
        folders.remove(&folder);
    }
    folders
}

/// Another tool may have taken records out of the log in a way that only it knows.
async fn refuse_unread(archive: &Archive) -> Result<(), Failure> {
    let (storage, clock) = (archive.storage().as_ref(), archive.env().clock.as_ref());
    let migrations = Migrations::read(storage, clock).await?;
    match migrations.unread.first() {
        None => Ok(()),
        Some(unread) => Err(Failure::new(Code::UnsupportedArchive, &unread.what)
            .at(format!("{} in {}", unread.object, archive.info.uri))
            .of_object(&unread.object)
            .effect("nothing was removed")
            .action("use a newer version, or `br log truncate` of the version that wrote it")),
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::sync::atomic::AtomicUsize;
    use std::sync::atomic::Ordering::SeqCst;

    use bytes::Bytes;
    use pitr_catalog::catalog;
    use pitr_catalog::snapshot_folders::list_path;
    use pitr_format::catalog::Catalog;
    use pitr_format::lock::TRUNCATING;
    use pitr_format::meta::{build_group, build_metadata, encode_metadata};
    use pitr_format::object_name::{BACKUP_META, META_DIR, MetaName, SNAPSHOTS_DIR, log_path};
    use pitr_format::slice::{SliceBuilder, SliceId};
    use pitr_format::snapshot_meta::{self, SnapshotMeta};
    use pitr_format::{Cf, EncodedKey, KvRecord, OpKind, RecordBatch};
    use pitr_proto::backup::{File, Metadata};
    use pitr_storage::fault::{Call, Fault, FaultPlan, FaultyStorage, Rule, When};
    use pitr_storage::{SharedStorage, StorageErrorKind};
    use uuid::Uuid;

    use super::choice::tests::at;
    use super::*;
    use crate::fixture::{self, open};

    /// A log from `at(1, 0)` to `at(3, 0)`. `empty`: there was nothing before it.
    async fn log(empty: bool) -> SharedStorage {
        let storage = fixture::log(at(1, 0), empty, Default::default()).await;
        fixture::set_checkpoint(&storage, at(3, 0)).await;
        storage
    }

    fn snapshot_meta(ts: Ts, files: Vec<File>) -> SnapshotMeta {
        SnapshotMeta {
            cluster_id: 7,
            cluster_version: "8.5.4".to_owned(),
            ts,
            files,
        }
    }

    async fn put_snapshot(storage: &SharedStorage, moment: Ts, files: Vec<File>) {
        let meta = snapshot_meta(moment, files);
        let path = format!("{SNAPSHOTS_DIR}{moment}/{BACKUP_META}");
        let bytes = snapshot_meta::encode(&meta, "test");
        storage.put(&path, bytes.into()).await.unwrap();
    }

    async fn plan(storage: &SharedStorage, since: Ts) -> Retention {
        let planned = Retention::plan(open(storage).await, Keep::Since(since)).await;
        planned.unwrap()
    }

    #[tokio::test]
    async fn what_is_held_after_the_plan_was_made_keeps_all_of_it() {
        let storage = log(false).await;
        let before = plan(&storage, at(2, 0)).await;
        let opened = open(&storage).await;
        holds::keep_log(opened.archive(), "audit", at(1, 5))
            .await
            .unwrap();
        let refused = before.carry_out(|| ()).await.unwrap_err();
        assert_eq!(refused.code, Code::ObjectExists);
        assert!(refused.what.contains("`audit`"), "{refused}");
        let again = plan(&storage, at(2, 0)).await;
        assert!(again.carry_out(|| ()).await.unwrap().done);
    }

    #[tokio::test]
    async fn a_moment_that_was_truncated_since_the_archive_was_opened_is_not_held() {
        let storage = log(false).await;
        let opened = open(&storage).await;
        let truncation = plan(&storage, at(2, 0)).await;
        truncation.carry_out(|| ()).await.unwrap();
        let refused = holds::keep_log(opened.archive(), "audit", at(1, 5))
            .await
            .unwrap_err();
        assert_eq!(refused.code, Code::OutsideWindow);
        assert_eq!(
            holds::list(open(&storage).await.archive()).await,
            Ok(Vec::new())
        );
    }

    #[tokio::test]
    async fn a_plan_is_not_carried_out_once_another_truncation_has_removed_something() {
        let storage = log(false).await;
        let (earlier, later) = (
            plan(&storage, at(1, 5)).await,
            plan(&storage, at(2, 0)).await,
        );
        later.carry_out(|| ()).await.unwrap();
        let refused = earlier.carry_out(|| ()).await.unwrap_err();
        assert_eq!(refused.code, Code::TruncationRunning);
        assert_eq!(open(&storage).await.info().truncate_safepoint, at(2, 0));

        put_snapshot(&storage, at(2, 1), Vec::new()).await;
        let counts_on_it = plan(&storage, at(2, 5)).await;
        let head = format!("{SNAPSHOTS_DIR}{}/{BACKUP_META}", at(2, 1));
        storage.delete(&head).await.unwrap();
        let refused = counts_on_it.carry_out(|| ()).await.unwrap_err();
        assert_eq!(refused.code, Code::TruncationRunning);
    }

    #[tokio::test]
    async fn the_same_command_finishes_a_truncation_that_was_interrupted() {
        let storage = log(false).await;
        for moment in [at(1, 1), at(1, 9)] {
            put_snapshot(&storage, moment, Vec::new()).await;
        }
        let flush = MetaName::of_flush(at(1, 5), &Metadata::default()).write();
        let file = format!("{SNAPSHOTS_DIR}{}/1.sst", at(1, 1));
        let later = MetaName::of_flush(at(2, 5), &Metadata::default()).write();
        for object in [&flush, &later, &file] {
            storage.put(object, Bytes::new().into()).await.unwrap();
        }
        let interrupted = plan(&storage, at(2, 0)).await;
        assert_eq!(interrupted.report().flushes, 1);
        let Retention {
            timeline, sweep, ..
        } = interrupted;
        sweep.truncation.begin(timeline.archive()).await.unwrap();
        let head = format!("{SNAPSHOTS_DIR}{}/{BACKUP_META}", at(1, 1));
        storage.delete(&head).await.unwrap();

        let again = plan(&storage, at(2, 0)).await;
        let done = again.carry_out(|| ()).await.unwrap();
        assert_eq!(done.flushes, 1);
        assert_eq!(done.log_begins.unwrap().tso, at(1, 9).get());
        for object in [&flush, &file] {
            assert_eq!(storage.head(object).await.unwrap(), None);
        }
        let last = plan(&storage, at(2, 0)).await;
        assert_eq!(
            (last.report().flushes, &last.report().log_begins),
            (0, &None)
        );
    }

    /// A snapshot whose only file lies in the folder of another one.
    async fn put_referring(storage: &SharedStorage, moment: Ts, of: Ts) -> String {
        let path = format!("{SNAPSHOTS_DIR}{of}/1.sst");
        let file = File {
            name: format!("/{path}"),
            size: 1,
            ..File::default()
        };
        let meta = snapshot_meta(moment, vec![file]);
        let folder = snapshot_folders::of_referring(moment);
        let published = snapshot_folders::publish(storage, &folder, &meta, "test", None).await;
        assert_eq!(published, Ok(true));
        path
    }

    #[tokio::test]
    async fn a_file_stays_as_long_as_a_snapshot_refers_to_it() {
        let storage = log(false).await;
        put_snapshot(&storage, at(1, 1), Vec::new()).await;
        let other = format!("{SNAPSHOTS_DIR}{}/2.sst", at(1, 1));
        let shared = put_referring(&storage, at(1, 9), at(1, 1)).await;
        for path in [&shared, &other] {
            storage.put(path, "x".into()).await.unwrap();
        }
        // Without the rehearsal, which refuses this file.
        let planned = plan(&storage, at(2, 0)).await;
        let leftovers = planned.remove_under_lock(|| ()).await.unwrap();
        leftovers.into_result().unwrap();
        let done = planned.report();
        assert_eq!((done.files_kept, done.bytes_kept), (1, 1));
        assert_eq!(done.snapshots_removed.len(), 1);
        assert!(storage.head(&shared).await.unwrap().is_some());
        assert_eq!(storage.head(&other).await.unwrap(), None);

        put_snapshot(&storage, at(2, 1), Vec::new()).await;
        let done = plan(&storage, at(2, 5)).await.carry_out(|| ()).await;
        assert_eq!(done.unwrap().files_kept, 0);
        assert_eq!(storage.head(&shared).await.unwrap(), None);
    }

    #[tokio::test]
    async fn nothing_goes_while_it_is_not_known_to_what_a_snapshot_refers() {
        let storage = log(false).await;
        for moment in [at(1, 1), at(1, 5)] {
            put_snapshot(&storage, moment, Vec::new()).await;
        }
        put_referring(&storage, at(1, 9), at(1, 1)).await;
        let list = list_path(&snapshot_folders::of_referring(at(1, 9)));
        storage.put(&list, "x".into()).await.unwrap();
        let planned = Retention::plan(open(&storage).await, Keep::Since(at(2, 0))).await;
        let refused = planned.err().unwrap();
        assert_eq!(refused.code, Code::NotASnapshot);
        assert!(refused.action.contains(&list), "{refused}");
    }

    #[tokio::test]
    async fn a_damaged_snapshot_stays_with_the_log_until_another_one_can_take_its_place() {
        let storage = log(false).await;
        let lost = File {
            name: "1.sst".to_owned(),
            size: 1,
            ..File::default()
        };
        put_snapshot(&storage, at(1, 5), vec![lost]).await;
        let planned = plan(&storage, at(2, 0)).await;
        let report = planned.report();
        assert_eq!(report.log_begins, None);
        assert_eq!(
            (report.snapshots_removed.len(), &report.restorable_from),
            (0, &None)
        );
        assert!(report.note.as_ref().unwrap().contains("is damaged"));

        put_snapshot(&storage, at(1, 9), Vec::new()).await;
        let planned = plan(&storage, at(2, 0)).await;
        let report = planned.report();
        let log_begins = report.log_begins.as_ref().map(|begin| begin.tso);
        assert_eq!(log_begins, Some(at(1, 9).get()));
        assert_eq!(report.snapshots_removed.len(), 1);
    }

    /// Writes a flush with one log file for each of these times. Returns the paths of its meta and its files.
    async fn put_flush(storage: &SharedStorage, times: &[Ts]) -> (String, Vec<String>) {
        let (mut groups, mut paths) = (Vec::new(), Vec::new());
        for ts in times {
            let mut slice = SliceBuilder::new(SliceId {
                table_id: 0,
                region_id: 2,
                cf: Cf::Default,
                op: OpKind::Put,
                is_meta: false,
            });
            let record = KvRecord {
                cf: Cf::Default,
                op: OpKind::Put,
                key: EncodedKey::encode(b"key").at(*ts).into_bytes(),
                value: "value".into(),
            };
            let batch = RecordBatch::of([&record]).unwrap();
            slice.append(batch.iter().next().unwrap()).unwrap();
            let sealed = slice.seal().unwrap();
            let path = log_path(1, *ts, *ts, Uuid::nil(), false);
            storage.put(&path, sealed.stored.into()).await.unwrap();
            groups.push(build_group(path.clone(), vec![sealed.info]));
            paths.push(path);
        }
        let flushed = *times.last().unwrap();
        let metadata = build_metadata(1, flushed, groups);
        let meta = MetaName::of_flush(flushed, &metadata).write();
        let bytes = encode_metadata(&metadata);
        storage.put(&meta, bytes.into()).await.unwrap();
        (meta, paths)
    }

    /// A log with snapshots at `at(1, 1)` and `at(2, 0)`, and a flush after them.
    async fn with_two_snapshots() -> SharedStorage {
        let storage = log(false).await;
        for moment in [at(1, 1), at(2, 0)] {
            put_snapshot(&storage, moment, Vec::new()).await;
        }
        put_flush(&storage, &[at(2, 300)]).await;
        storage
    }

    async fn exists(storage: &SharedStorage, path: &str) -> bool {
        storage.head(path).await.unwrap().is_some()
    }

    #[tokio::test]
    async fn a_pin_that_moves_after_the_cut_does_not_prevent_it() {
        for was_pinned in [true, false] {
            let storage = with_two_snapshots().await;
            let move_pin = async |to| {
                let opened = catalog::open(&storage).await.unwrap();
                holds::move_pin(&opened, "standby-", to).await.unwrap();
            };
            if was_pinned {
                move_pin(at(2, 10)).await;
            }
            let planned = plan(&storage, at(2, 5)).await;
            move_pin(at(2, 20)).await;
            planned.carry_out(|| ()).await.unwrap();
            assert_eq!(open(&storage).await.info().truncate_safepoint, at(2, 0));
        }
    }

    #[tokio::test]
    async fn a_safeguard_retains_expired_data_and_is_reported_as_the_reason() {
        for (two_snapshots, pending_audit, reason) in [
            (true, false, Some("one of the two newest")),
            (false, true, Some("has not been compared")),
            (false, false, None),
        ] {
            let storage = with_two_snapshots().await;
            // Only a snapshot that has read the cluster is audited.
            let read_cluster = |catalog: &mut Catalog| {
                for entry in &mut catalog.snapshots {
                    entry.read_until = entry.at;
                }
            };
            catalog::reconcile(open(&storage).await.archive())
                .await
                .unwrap();
            catalog::record(open(&storage).await.archive(), read_cluster)
                .await
                .unwrap();
            let safeguards = Safeguards {
                two_snapshots,
                pending_audit,
                failed_restore: false,
            };
            let (keep, change) = (Keep::Period(at(2, 5)), PolicyChange::default());
            let planning = Retention::plan_guarded(open(&storage).await, keep, safeguards, change);

            let report = Box::pin(planning).await.unwrap().report;

            assert_eq!(
                report.snapshots_removed.len(),
                usize::from(reason.is_none())
            );
            let note = report.note.unwrap_or_default();
            assert!(
                reason.map_or(note.is_empty(), |it| note.contains(it)),
                "{note}"
            );
        }
    }

    #[tokio::test]
    async fn a_new_pin_before_the_cut_prevents_it_although_a_later_one_was_known() {
        let storage = with_two_snapshots().await;
        let opened = catalog::open(&storage).await.unwrap();
        holds::keep_log(&opened, "late", at(2, 10)).await.unwrap();
        let planned = plan(&storage, at(2, 5)).await;
        holds::keep_log(&opened, "early", at(1, 5)).await.unwrap();
        let refused = planned.carry_out(|| ()).await.unwrap_err();
        assert!(refused.what.contains("`early`"), "{refused}");
        assert!(open(&storage).await.info().truncate_safepoint.is_zero());
    }

    #[tokio::test]
    async fn expired_log_files_go_without_a_readable_meta_unless_a_retained_one_names_them() {
        let storage = with_two_snapshots().await;
        let (killed, of_killed) = put_flush(&storage, &[at(1, 5)]).await;
        storage.delete(&killed).await.unwrap();
        let (damaged, of_damaged) = put_flush(&storage, &[at(1, 70)]).await;
        storage.put(&damaged, "x".into()).await.unwrap();
        let (_, retained) = put_flush(&storage, &[at(1, 600), at(2, 400)]).await;
        let (running, of_running) = put_flush(&storage, &[at(2, 500)]).await;
        storage.delete(&running).await.unwrap();

        let planned = plan(&storage, at(2, 5)).await;
        planned.carry_out(|| ()).await.unwrap();
        for path in [&of_killed[0], &damaged, &of_damaged[0]] {
            assert!(!exists(&storage, path).await, "{path}");
        }
        for path in retained.iter().chain(&of_running) {
            assert!(exists(&storage, path).await, "{path}");
        }
    }

    #[tokio::test]
    async fn an_object_that_cannot_be_deleted_is_named_after_the_others_are_gone() {
        let plain = with_two_snapshots().await;
        let (meta, logs) = put_flush(&plain, &[at(1, 5)]).await;
        let stuck = format!("{SNAPSHOTS_DIR}{}/1.sst", at(1, 1));
        plain.put(&stuck, "x".into()).await.unwrap();
        let denied = Fault::Error(When::Before, StorageErrorKind::PermissionDenied);
        let rule = Rule::always(Call::Delete, denied).on_names(|path| path.ends_with(".sst"));
        let storage: SharedStorage =
            FaultyStorage::new(plain.clone(), FaultPlan::none().with(rule));

        let planned = plan(&storage, at(2, 5)).await;
        let failed = planned.carry_out(|| ()).await.unwrap_err();
        assert!(failed.what.contains(&stuck), "{failed}");
        for path in [meta.as_str(), logs[0].as_str(), TRUNCATING] {
            assert!(!exists(&plain, path).await, "{path}");
        }

        plan(&plain, at(2, 5)).await.carry_out(|| ()).await.unwrap();
        assert!(!exists(&plain, &stuck).await);
    }

    #[tokio::test]
    async fn a_damaged_meta_of_unknown_age_stays_and_is_named_after_the_truncation() {
        let storage = with_two_snapshots().await;
        let damaged = format!("{META_DIR}{}-{}.meta", at(1, 5), Uuid::nil());
        storage.put(&damaged, "x".into()).await.unwrap();
        let planned = plan(&storage, at(2, 5)).await;
        let failed = planned.carry_out(|| ()).await.unwrap_err();
        assert!(failed.what.contains(&damaged), "{failed}");
        assert!(exists(&storage, &damaged).await);
        let expired = list_path(&snapshot_folders::of_whole(at(1, 1)));
        assert!(!exists(&storage, &expired).await);
    }

    /// A storage that refuses every write until `needed` log files are deleted.
    fn full(storage: &SharedStorage, needed: usize) -> SharedStorage {
        let deleted = Arc::new(AtomicUsize::new(0));
        let counted = deleted.clone();
        let count = move |path: &str| {
            counted.fetch_add(usize::from(path.ends_with(".log")), SeqCst);
            false
        };
        let no_space = Fault::Error(When::Before, StorageErrorKind::NoSpace);
        let is_full = move |_: &str| deleted.load(SeqCst) < needed;
        let plan = FaultPlan::none()
            .with(Rule::always(Call::Delete, no_space).on_names(count))
            .with(Rule::always(Call::Write, no_space).on_names(is_full));
        FaultyStorage::new(storage.clone(), plan)
    }

    #[tokio::test]
    async fn a_full_storage_is_truncated() {
        let storage = with_two_snapshots().await;
        for minute in 5..45 {
            put_flush(&storage, &[at(1, minute)]).await;
        }
        let planned = plan(&full(&storage, 20), at(2, 5)).await;
        planned.carry_out(|| ()).await.unwrap();
        let opened = catalog::open(&storage).await.unwrap();
        assert_eq!(opened.catalog().truncated_to, at(2, 0));
        assert_eq!(storage.list(META_DIR).await.unwrap().len(), 1);
    }

    #[tokio::test]
    async fn a_storage_that_stays_full_loses_nothing_that_is_retained_or_pinned() {
        let storage = with_two_snapshots().await;
        let (meta, expired) = put_flush(&storage, &[at(1, 5)]).await;
        let (_, retained) = put_flush(&storage, &[at(2, 1)]).await;
        let full = full(&storage, usize::MAX);

        let planned = plan(&full, at(2, 5)).await;
        let opened = catalog::open(&storage).await.unwrap();
        holds::keep_log(&opened, "audit", at(1, 9)).await.unwrap();
        let refused = planned.carry_out(|| ()).await.unwrap_err();
        assert_eq!(refused.code, Code::ObjectExists);
        assert!(exists(&storage, &expired[0]).await);

        holds::release(&opened, "audit").await.unwrap();
        let planned = plan(&full, at(2, 5)).await;
        let failed = planned.carry_out(|| ()).await.unwrap_err();
        assert_eq!(failed.code, Code::StorageFull);
        assert!(!exists(&storage, &expired[0]).await);
        assert!(exists(&storage, &meta).await, "it shows the missing file");
        assert!(exists(&storage, &retained[0]).await);
    }
}
