//! What of an archive may go: `log truncate`.
//!
//! Every moment from the first one that is kept can still be restored afterwards. It needs the newest snapshot before it,
//! and the log since that snapshot; so that is where the log begins then. Older snapshots go with the older log, but for files to which
//! newer snapshots refer ([`references`]).

mod meanwhile;
pub mod references;
mod running;

use std::collections::{BTreeMap, BTreeSet};

use futures::{StreamExt, TryStreamExt};
use jiff::Timestamp;
use jiff::civil::Date;
use pitr_archive::Archive;
use pitr_archive::migrations::Migrations;
use pitr_archive::open::{Recoverable, truncated_to};
use pitr_archive::sorted::remove_useless;
use pitr_archive::truncation::{Truncation, delete};
use pitr_format::Ts;
use pitr_storage::{ObjectVersion, SharedStorage};
use schemars::JsonSchema;
use serde::Serialize;

pub use self::meanwhile::Watch;
use self::references::References;
use self::running::Lock;
pub use self::running::{Standing, running};
use crate::codes::Code;
use crate::failure::Failure;
use crate::holds::{self, Hold};
use crate::recovery_window::ArchiveFacts;
use crate::snapshot_folders::{self, finished, folder_of, list_path};
use crate::time;

/// Objects of a snapshot that are removed at a time.
const AT_A_TIME: usize = 16;
/// Metas, or objects of a snapshot, that are removed before the lock is checked again.
const BATCH: usize = 128;

/// What stays.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Keep {
    /// Every moment from here on.
    Since(Ts),
    /// The newest snapshot of each of the last so many days that have one, and every moment since the oldest of them.
    Daily(usize),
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
}

/// A decision that can be carried out.
pub struct Retention {
    archive: Archive,
    truncation: Truncation,
    /// Folders of the snapshots that go.
    snapshots: Vec<String>,
    /// Folders of the snapshots that stay.
    kept_snapshots: Vec<String>,
    /// Older snapshots that are not finished go too.
    unfinished_until: Ts,
    /// What was held when this was decided.
    holds: Vec<Hold>,
    report: RetentionReport,
}

impl Retention {
    /// Decides, and changes nothing.
    pub async fn plan(archive: Archive, keep: Keep) -> Result<Self, Failure> {
        if let (Keep::Daily(_), Err(reason)) = (keep, time::local_zone()) {
            let what = format!("this machine does not say when a day begins: {reason}");
            return Err(Failure::new(Code::BadTime, what).effect("nothing was removed"));
        }
        let info = &archive.info;
        refuse_unread(&archive).await?;
        let window = info.recoverable().ok_or_else(|| {
            Failure::new(Code::NoCheckpoint, "the archive has no checkpoint").at(&info.uri)
        })?;
        if let Keep::Since(ts) = keep
            && ts > window.to
        {
            let what = format!("{} is later than the log", time::line(ts));
            return Err(Failure::new(Code::OutsideWindow, what)
                .at(format!(
                    "{}, which reaches to {}",
                    info.uri,
                    time::line(window.to)
                ))
                .effect("nothing was removed"));
        }
        let Decision {
            choice,
            usable,
            holds,
        } = Decision::make(&archive, keep, window).await?;
        let begin = choice.log_begins.filter(|begin| *begin > window.from);
        // A truncation that was interrupted has noted where the log begins, and may have left some of what it had to remove.
        let until = begin.unwrap_or(info.truncate_safepoint);
        let truncation = if until.is_zero() {
            Truncation::default()
        } else {
            Truncation::plan(&archive, until).await?
        };
        let removes_log = begin.is_some() || !truncation.metas.is_empty();
        let storage = archive.storage();
        let listed = snapshot_folders::objects(storage).await?;
        let (stay, go): (Vec<_>, Vec<_>) = finished(&listed)
            .into_iter()
            .partition(|(ts, _)| !choice.removes(*ts, &usable));
        let mut snapshots: Vec<_> = go.iter().map(|(_, folder)| folder.clone()).collect();
        let log_begin = begin.unwrap_or(window.from);
        let unfinished_until = if usable.contains(&log_begin) {
            log_begin
        } else {
            Ts::ZERO
        };
        snapshots.extend(unfinished_before(&listed, unfinished_until));
        let references = References::read(storage, &listed, &going(&snapshots)).await?;
        let (files_kept, bytes_kept) = references.below(&snapshots);
        let show = |found: &[(Ts, String)]| {
            let moments: BTreeSet<_> = found.iter().map(|(ts, _)| *ts).collect();
            moments.into_iter().map(time::show).collect()
        };
        let whole_from = if begin.is_none() && !window.needs_base {
            Some(window.from)
        } else {
            choice.kept.iter().find(|at| usable.contains(at)).copied()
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
            flushes: truncation.metas.len() as u64,
            log_files: truncation.logs,
            log_bytes: truncation.bytes,
            note: choice.note,
        };
        Ok(Retention {
            snapshots,
            kept_snapshots: stay.into_iter().map(|(_, folder)| folder).collect(),
            unfinished_until,
            archive,
            truncation,
            holds,
            report,
        })
    }

    /// What would go.
    pub fn report(&self) -> &RetentionReport {
        &self.report
    }

    /// Removes it. `gone` hears of each flush. After an interruption the same command goes on.
    pub async fn carry_out(self, gone: impl Fn()) -> Result<RetentionReport, Failure> {
        let storage = self.archive.storage();
        let mut lock = Lock::take(storage, Timestamp::now()).await?;
        let removed = async {
            let held = holds::list(storage).await?;
            if let Some(new) = held.iter().find(|hold| !self.holds.contains(hold)) {
                let what = format!(
                    "`{}` holds a moment since it was decided what goes",
                    new.name
                );
                return Err(Failure::new(Code::ObjectExists, what)
                    .at(storage.uri())
                    .effect("nothing was removed")
                    .action("truncate again"));
            }
            let listed = snapshot_folders::objects(storage).await?;
            self.refuse_changed_archive(&listed).await?;
            // Read again: a snapshot may have been finished since the plan was made.
            let references = References::read(storage, &listed, &going(&self.snapshots)).await?;
            // First, so that a reader that misses an object finds the reason.
            if !self.truncation.until.is_zero() {
                self.truncation.begin(&self.archive).await?;
            }
            for folder in &self.snapshots {
                remove_snapshot(storage, folder, &references, &mut lock).await?;
            }
            self.remove_guards(&finished(&listed)).await?;
            for metas in self.truncation.metas.chunks(BATCH) {
                lock.hold(storage, Timestamp::now()).await?;
                Truncation::remove(&self.archive, metas, &gone).await?;
            }
            remove_useless(storage).await?;
            Ok::<_, Failure>(())
        }
        .await;
        lock.release(storage).await;
        removed?;
        Ok(RetentionReport {
            done: true,
            ..self.report
        })
    }

    /// Fails if another truncation ran between the plan and the lock: what it removed may be what this plan counts on.
    async fn refuse_changed_archive(&self, listed: &[ObjectVersion]) -> Result<(), Failure> {
        let storage = self.archive.storage();
        let clock = self.archive.env().clock.as_ref();
        let is_log_unchanged =
            truncated_to(storage.as_ref(), clock).await? == self.archive.info.truncate_safepoint;
        let finished = finished(listed);
        let there: BTreeSet<_> = finished.iter().map(|(_, folder)| folder).collect();
        if is_log_unchanged && self.kept_snapshots.iter().all(|kept| there.contains(kept)) {
            return Ok(());
        }
        let what = "the archive was truncated by somebody else since it was decided what goes";
        Err(Failure::new(Code::TruncationRunning, what)
            .at(storage.uri())
            .effect("nothing was removed")
            .action("give the same command again"))
    }

    /// Removes the guards of the snapshots that went, and of those that were given up before they were `finished`.
    async fn remove_guards(&self, finished: &[(Ts, String)]) -> Result<(), Failure> {
        let storage = self.archive.storage();
        for at in references::guarded(storage).await? {
            let folder = snapshot_folders::of_referring(at);
            let is_finished = finished.iter().any(|(_, finished)| *finished == folder);
            let is_given_up = at < self.unfinished_until && !is_finished;
            if is_given_up || self.snapshots.contains(&folder) {
                delete(storage, &references::path_of_guard(at)).await?;
            }
        }
        Ok(())
    }
}

fn going(folders: &[String]) -> BTreeSet<&str> {
    folders.iter().map(String::as_str).collect()
}

/// What is kept, and what that was decided by.
struct Decision {
    choice: Choice,
    /// Moments of the snapshots in the log's window with which a restore can begin, ascending.
    usable: Vec<Ts>,
    holds: Vec<Hold>,
}

impl Decision {
    async fn make(archive: &Archive, keep: Keep, window: Recoverable) -> Result<Self, Failure> {
        let storage = archive.storage();
        let facts = ArchiveFacts::read(storage, &archive.info).await?;
        let snapshots = facts.snapshots.iter().map(|at| Ts::new(at.tso));
        let usable: Vec<_> = snapshots.filter(|at| *at <= window.to).collect();
        let damaged = if window.needs_base {
            irreplaceable(&facts, &usable)
        } else {
            Vec::new()
        };
        let bases = [&damaged[..], &usable[..]].concat();
        let choice = match keep {
            Keep::Since(ts) if ts <= window.from => Choice {
                log_begins: None,
                kept: usable.clone(),
                note: Some(format!(
                    "nothing is older: the log begins at {}",
                    time::line(window.from)
                )),
            },
            Keep::Since(_) => Choice::of(keep, &bases, !window.needs_base),
            // Only days count that can be restored.
            Keep::Daily(_) => Choice::of(keep, &usable, !window.needs_base),
        };
        let holds = holds::list(storage).await?;
        let mut choice = choice.under(&holds, &bases, !window.needs_base);
        if let Some(at) = choice.log_begins.filter(|at| damaged.contains(at)) {
            choice.note.get_or_insert_with(|| {
                format!(
                    "the snapshot of {} is damaged, and no other one can take its place yet: it stays, with the log since then",
                    time::line(at)
                )
            });
        }
        Ok(Decision {
            choice,
            usable,
            holds,
        })
    }
}

/// Damaged snapshots, ascending, that no usable one can replace yet. Their objects may come back from a copy, and then they
/// need the log since.
fn irreplaceable(facts: &ArchiveFacts, usable: &[Ts]) -> Vec<Ts> {
    facts
        .damaged_snapshots
        .iter()
        .map(|snapshot| Ts::new(snapshot.at.tso))
        .filter(|at| usable.first().is_none_or(|first| at < first))
        .collect()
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
            .effect("nothing was removed")
            .action("use a newer version, or `br log truncate` of the version that wrote it")),
    }
}

/// The list of its files first: nobody takes the rest for a snapshot then. Files to which others refer stay.
async fn remove_snapshot(
    storage: &SharedStorage,
    folder: &str,
    references: &References,
    lock: &mut Lock,
) -> Result<(), Failure> {
    let list = list_path(folder);
    let mut others = storage.list(folder).await?;
    others.retain(|object| object.path != list && !references.contains(&object.path));
    lock.hold(storage, Timestamp::now()).await?;
    delete(storage, &list).await?;
    for others in others.chunks(BATCH) {
        lock.hold(storage, Timestamp::now()).await?;
        futures::stream::iter(others)
            .map(|object| delete(storage, &object.path))
            .buffer_unordered(AT_A_TIME)
            .try_for_each(|()| std::future::ready(Ok(())))
            .await?;
    }
    Ok(())
}

/// What follows from the snapshots that there are.
#[derive(Debug, Default, PartialEq, Eq)]
struct Choice {
    /// Nothing before is needed; `None` if all of it is.
    log_begins: Option<Ts>,
    /// Snapshots from which restores can begin afterwards, ascending.
    kept: Vec<Ts>,
    note: Option<String>,
}

impl Choice {
    /// `usable`: moments of whole snapshots, ascending. `is_whole`: the log has everything since its begin.
    fn of(keep: Keep, usable: &[Ts], is_whole: bool) -> Choice {
        let from = |begin: Ts| usable.iter().copied().filter(|ts| *ts >= begin).collect();
        match keep {
            Keep::Since(ts) => match usable.iter().rfind(|base| **base <= ts) {
                Some(base) => Choice {
                    log_begins: Some(*base),
                    kept: from(*base),
                    note: None,
                },
                None if is_whole => Choice {
                    log_begins: None,
                    kept: usable.to_vec(),
                    note: Some(format!(
                        "a restore to {} reads the log from its begin, because there is no snapshot before. \
                         `snapshot-interval` takes some on a schedule",
                        time::line(ts)
                    )),
                },
                None => Choice {
                    log_begins: Some(ts),
                    kept: from(ts),
                    note: Some(format!(
                        "there is no snapshot before {}: a restore to a time before the next one needs a full copy from \
                         elsewhere (`--base URL`)",
                        time::line(ts)
                    )),
                },
            },
            Keep::Daily(days) => {
                let mut newest = BTreeMap::<Date, Ts>::new();
                for ts in usable {
                    newest.insert(day(*ts), *ts);
                }
                let count = newest.len();
                let mut kept: Vec<_> = newest.into_values().rev().take(days).collect();
                kept.reverse();
                let has_all = count >= days;
                Choice {
                    log_begins: kept.first().copied().filter(|_| has_all),
                    kept,
                    note: (!has_all).then(|| {
                        format!("{count} days have a snapshot, fewer than {days}: nothing of the log goes")
                    }),
                }
            }
        }
    }

    /// The same, but with every moment from the first one on that is held.
    fn under(self, holds: &[Hold], usable: &[Ts], is_whole: bool) -> Choice {
        let Some(first) = holds.first() else {
            return self;
        };
        let held = Choice::of(Keep::Since(Ts::new(first.at.tso)), usable, is_whole);
        let needs_less = match (held.log_begins, self.log_begins) {
            (Some(held), Some(begins)) => held >= begins,
            (_, None) => true,
            (None, Some(_)) => false,
        };
        if needs_less {
            self
        } else {
            Choice {
                note: Some(format!(
                    "`{}` holds every moment from {} on; `tikv-pitr release` lets go of it",
                    first.name, first.at
                )),
                ..held
            }
        }
    }

    /// Whether a snapshot goes that was taken at `ts`. Those that are not whole are of no use, but a newer one may be
    /// under way.
    fn removes(&self, ts: Ts, usable: &[Ts]) -> bool {
        let is_old = self.log_begins.is_some_and(|begin| ts < begin);
        is_old || usable.contains(&ts) && !self.kept.contains(&ts)
    }
}

/// The day on this machine.
fn day(ts: Ts) -> Date {
    let ms = i64::try_from(ts.physical_ms()).unwrap_or(i64::MAX);
    let at = Timestamp::from_millisecond(ms).unwrap_or(Timestamp::MAX);
    at.to_zoned(time::shown_zone()).date()
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use pitr_archive::Env;
    use pitr_format::object_name::{BACKUP_META, MetaName, SNAPSHOTS_DIR, checkpoint_path};
    use pitr_format::snapshot_meta::{self, SnapshotMeta};
    use pitr_format::start_probe::StartProbe;
    use pitr_proto::backup::{File, Metadata};

    use super::*;
    use crate::archive;

    const DAY: u64 = 24 * 60 * 60 * 1000;

    /// Noon, so that no zone moves it to another day than its neighbours.
    fn at(day: u64, minute: u64) -> Ts {
        Ts::compose((20_000 + day) * DAY + DAY / 2 + minute * 60_000, 0)
    }

    #[test]
    fn each_kept_moment_keeps_the_snapshot_before_it_and_the_log_since() {
        let usable = [at(1, 0), at(2, 0), at(3, 0)];
        let choice = Choice::of(Keep::Since(at(2, 5)), &usable, true);
        assert_eq!(choice.log_begins, Some(at(2, 0)));
        assert_eq!(choice.kept, [at(2, 0), at(3, 0)]);
        assert!(choice.removes(at(1, 0), &usable) && !choice.removes(at(2, 0), &usable));
        // Without one before it, the log is needed from its begin on.
        let choice = Choice::of(Keep::Since(at(0, 0)), &usable, true);
        assert_eq!((choice.log_begins, &choice.kept[..]), (None, &usable[..]));
        assert!(!choice.removes(at(1, 0), &usable));
        // And where that has not everything, whoever asks has a copy elsewhere.
        let choice = Choice::of(Keep::Since(at(0, 0)), &usable, false);
        assert_eq!(choice.log_begins, Some(at(0, 0)));
    }

    #[test]
    fn of_each_day_the_newest_snapshot_stays_and_every_moment_since_the_oldest_of_them() {
        let usable = [at(1, 0), at(1, 9), at(2, 0), at(4, 0), at(4, 3)];
        let choice = Choice::of(Keep::Daily(2), &usable, false);
        assert_eq!(choice.log_begins, Some(at(2, 0)));
        assert_eq!(choice.kept, [at(2, 0), at(4, 3)]);
        let removed: Vec<_> = usable
            .iter()
            .filter(|ts| choice.removes(**ts, &usable))
            .collect();
        assert_eq!(removed, [&at(1, 0), &at(1, 9), &at(4, 0)]);
        assert!(!choice.removes(at(5, 0), &usable), "one that is under way");
        let few = Choice::of(Keep::Daily(7), &usable, true);
        assert_eq!(few.log_begins, None);
        assert_eq!(few.kept, [at(1, 9), at(2, 0), at(4, 3)]);
    }

    #[test]
    fn a_moment_that_is_held_keeps_the_snapshot_before_it_and_all_since() {
        let usable = [at(1, 0), at(2, 0), at(3, 0)];
        let hold = |moment: Ts| Hold {
            name: "audit".to_owned(),
            at: time::show(moment),
            made: time::show(moment),
        };
        let since = || Choice::of(Keep::Since(at(3, 5)), &usable, true);
        let held = since().under(&[hold(at(2, 5))], &usable, true);
        assert_eq!(held.log_begins, Some(at(2, 0)));
        assert_eq!(held.kept, [at(2, 0), at(3, 0)]);
        assert!(held.note.unwrap().contains("`audit`"));
        assert_eq!(since().under(&[hold(at(3, 9))], &usable, true), since());
        let from_the_begin = since().under(&[hold(at(0, 0))], &usable, true);
        assert_eq!(from_the_begin.log_begins, None);
        assert_eq!(since().under(&[], &usable, true), since());
    }

    /// A log from `at(1, 0)` to `at(3, 0)`. `empty`: there was nothing before it.
    async fn log(empty: bool) -> SharedStorage {
        let storage = pitr_storage::open_url("memory://").unwrap();
        let probe = StartProbe {
            task: "t".to_owned(),
            start_ts: at(1, 0),
            empty,
            ranges: vec![Default::default()],
        };
        archive::create(&storage, 7, "8.5.4", &probe).await.unwrap();
        let checkpoint = at(3, 0).get().to_le_bytes().to_vec();
        let object = checkpoint_path(1);
        storage.put(&object, checkpoint.into()).await.unwrap();
        storage
    }

    async fn put_snapshot(storage: &SharedStorage, moment: Ts, files: Vec<File>) {
        let meta = SnapshotMeta {
            cluster_id: 7,
            cluster_version: "8.5.4".to_owned(),
            ts: moment,
            files,
        };
        let path = format!("{SNAPSHOTS_DIR}{moment}/{BACKUP_META}");
        let bytes = snapshot_meta::encode(&meta, "test");
        storage.put(&path, bytes.into()).await.unwrap();
    }

    async fn open(storage: &SharedStorage) -> Archive {
        let opened = Archive::open(storage.clone(), Env::default()).await;
        opened.unwrap()
    }

    async fn plan(storage: &SharedStorage, since: Ts) -> Retention {
        let planned = Retention::plan(open(storage).await, Keep::Since(since)).await;
        planned.unwrap()
    }

    #[tokio::test]
    async fn what_is_held_after_the_plan_was_made_keeps_all_of_it() {
        let storage = log(true).await;
        let before = plan(&storage, at(2, 0)).await;
        let opened = open(&storage).await;
        holds::keep(&opened, "audit", at(1, 5)).await.unwrap();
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
        let refused = holds::keep(&opened, "audit", at(1, 5)).await.unwrap_err();
        assert_eq!(refused.code, Code::OutsideWindow);
        assert_eq!(holds::list(&storage).await, Ok(Vec::new()));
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
        assert_eq!(open(&storage).await.info.truncate_safepoint, at(2, 0));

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
        for object in [&flush, &file] {
            storage.put(object, Bytes::new().into()).await.unwrap();
        }
        let interrupted = plan(&storage, at(2, 0)).await;
        assert_eq!(interrupted.report().flushes, 1);
        let Retention {
            archive,
            truncation,
            ..
        } = interrupted;
        truncation.begin(&archive).await.unwrap();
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
        let meta = SnapshotMeta {
            cluster_id: 7,
            cluster_version: "8.5.4".to_owned(),
            ts: moment,
            files: vec![file],
        };
        let folder = snapshot_folders::of_referring(moment);
        let published = snapshot_folders::publish(storage, &folder, &meta, "test").await;
        assert_eq!(published, Ok(true));
        references::guard(storage, moment).await.unwrap();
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
        let done = plan(&storage, at(2, 0)).await.carry_out(|| ()).await;
        let done = done.unwrap();
        assert_eq!((done.files_kept, done.bytes_kept), (1, 1));
        assert_eq!(done.snapshots_removed.len(), 1);
        assert!(storage.head(&shared).await.unwrap().is_some());
        assert_eq!(storage.head(&other).await.unwrap(), None);
        assert_eq!(references::guarded(&storage).await, Ok(vec![at(1, 9)]));

        put_snapshot(&storage, at(2, 1), Vec::new()).await;
        let done = plan(&storage, at(2, 5)).await.carry_out(|| ()).await;
        assert_eq!(done.unwrap().files_kept, 0);
        assert_eq!(storage.head(&shared).await.unwrap(), None);
        assert_eq!(references::guarded(&storage).await, Ok(Vec::new()));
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
        let log_begins = report.log_begins.as_ref().map(|begin| begin.tso);
        assert_eq!(log_begins, Some(at(1, 5).get()));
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
}
