//! Which JuiceFS volumes an archive has, and when they were there.
//!
//! `juicefs format` writes the settings of a volume under a key that sorts behind nearly all others of the volume. So few
//! slices of a log, and few files of a snapshot, can hold such a key, and only those are read.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use futures::{StreamExt, TryStreamExt};
use parking_lot::Mutex;
use pitr_archive::compacted::{Table, is_table};
use pitr_archive::sorted::recover::{is_sorted, recover};
use pitr_format::record::RecordIter;
use pitr_format::{Cf, EncodedRange, Ts, VersionedKey};
use pitr_restore_worker::base::Base;
use pitr_restore_worker::fetch::{FetchError, fetch, open_slice};
use pitr_restore_worker::plan::{Read, Slice};
use pitr_restore_worker::{
    Damage, Env, Plan, Progress, RestoreError, RestoreOptions, Window, restore_onto,
};
use pitr_storage::SharedStorage;

use crate::codes::Code;
use crate::failure::Failure;
use crate::foundation::failures::{plan_failure, restore_failure};
use crate::juicefs::{self, Mark};
use crate::time;
use crate::timeline::base;
use crate::timeline::no_target::NoTarget;
use crate::timeline::plan::{LogState, RestorePlan};
use crate::timeline::recovery_window::ArchiveFacts;
use crate::timeline::volumes_read::{VolumeRecord, watch_records};

/// Requests to the storage at a time.
const MAX_CONCURRENT_READS: usize = 8;
/// Attempts of each.
const READ_ATTEMPTS: u32 = 5;
/// Largest plaintext of a slice.
const MAX_SLICE_BYTES: u64 = 1 << 30;

/// When a volume was formatted and removed: commit ts → whether it was there from then on.
type History = BTreeMap<Ts, bool>;

/// The histories of volumes, by path.
type Histories = BTreeMap<String, History>;

/// Refuses a plan that restores a volume which was not there at that moment.
pub(super) async fn refuse_missing_volume(
    plan: &RestorePlan,
    log: &LogState,
    volume: &str,
    temp_dir: &Path,
) -> Result<(), Failure> {
    // The settings may be older than the log, or in a gap that is accepted.
    let may_lack_settings = log.changes_only || !log.is_complete();
    if may_lack_settings && !plan.is_empty() {
        return Ok(());
    }
    let search = Search {
        storage: &plan.storage,
        env: &plan.env,
        temp_dir,
        volume: Some(volume),
    };
    let found = search.run(&plan.slices, plan.base.as_ref()).await?;
    if found
        .get(volume)
        .is_some_and(|history| is_there_at(history, plan.restored))
    {
        return Ok(());
    }
    let all = all_volumes(plan, log, temp_dir).await?;
    Err(missing(volume, &all, plan.restored).at(&log.timeline.info().uri))
}

/// The volumes of the whole archive, at any time.
async fn all_volumes(
    plan: &RestorePlan,
    log: &LogState,
    temp_dir: &Path,
) -> Result<Histories, Failure> {
    let archive = log.timeline.archive();
    let window = Window {
        start: None,
        restored: archive.info.log_max.unwrap_or(plan.restored),
        ranges: Vec::new(),
        log_only: true,
    };
    let slices = pitr_restore_worker::plan(archive, &window)
        .await
        .map_err(plan_failure)?;
    let base = match &log.whole_base {
        Some(base) => Some(base.clone()),
        None => {
            let facts = ArchiveFacts::read(&log.timeline).await?;
            match facts
                .usable()
                .rfind(|snapshot| snapshot.at <= window.restored)
            {
                Some(snapshot) => Some(base::open_in(archive, &snapshot.folder).await?),
                None => None,
            }
        }
    };
    let search = Search {
        storage: &plan.storage,
        env: &plan.env,
        temp_dir,
        volume: None,
    };
    search.run(&slices, base.as_ref()).await
}

/// Says which volumes there are instead, or when this one was there.
fn missing(volume: &str, all: &Histories, restored: Ts) -> Failure {
    let failure = |what: String| Failure::new(Code::VolumeNotInArchive, what);
    let at = time::line(restored);
    if let Some(history) = all.get(volume) {
        let not_then = format!("the JuiceFS volume {volume:?} was not there at {at}");
        let last = history.range(..=restored).next_back();
        return match last.or_else(|| history.iter().find(|(_, is_there)| **is_there)) {
            Some((ts, false)) => {
                let what = format!("{not_then}: it was removed at {}", time::line(*ts));
                failure(what).action("restore to a moment before that")
            }
            Some((ts, true)) if *ts > restored => {
                let what = format!("{not_then}: it was formatted at {}", time::line(*ts));
                failure(what).action("restore to a moment after that")
            }
            _ => failure(format!(
                "{not_then}: it was removed before the snapshot with which the restore begins"
            ))
            .action("restore to a moment before that snapshot"),
        };
    }
    let names = |is_there| {
        let names = all
            .iter()
            .filter(|(_, history)| is_there_at(history, restored) == is_there);
        names
            .map(|(path, _)| format!("{path:?}"))
            .collect::<Vec<_>>()
    };
    let (then, others) = (names(true), names(false));
    let mut has = if then.is_empty() {
        "no volume at that moment".to_owned()
    } else {
        then.join(", ")
    };
    if !others.is_empty() {
        has.push_str(&format!("; at other times {}", others.join(", ")));
    }
    failure(format!(
        "the archive has no JuiceFS volume {volume:?}. It has {has}"
    ))
}

fn is_there_at(history: &History, at: Ts) -> bool {
    let last = history.range(..=at).next_back();
    last.is_some_and(|(_, is_there)| *is_there)
}

/// A search for the settings of volumes.
struct Search<'a> {
    storage: &'a SharedStorage,
    env: &'a Env,
    temp_dir: &'a Path,
    /// Only this one; all if `None`.
    volume: Option<&'a str>,
}

impl Search<'_> {
    async fn run(&self, slices: &Plan, base: Option<&Base>) -> Result<Histories, Failure> {
        let found = Arc::new(Mutex::new(Histories::new()));
        let reads = slices.reads.iter().filter_map(|mut read| {
            read.slices.retain(|slice| self.is_wanted(slice));
            (!read.slices.is_empty()).then_some(read)
        });
        let mut reads = futures::stream::iter(reads)
            .map(|read| self.read_log(read, found.clone()))
            .buffer_unordered(MAX_CONCURRENT_READS);
        while reads.try_next().await?.is_some() {}
        drop(reads);
        if slices.reads.is_unreadable() {
            let what = "the list of slices cannot be read any more".to_owned();
            return Err(restore_failure(&RestoreError::Worker(what), false, 0));
        }
        if let Some(base) = base {
            self.read_snapshot(base, found.clone()).await?;
        }
        Ok(std::mem::take(&mut *found.lock()))
    }

    fn is_wanted(&self, slice: &Slice) -> bool {
        let info = &slice.info;
        let user_key = |key: &[u8]| {
            let key = VersionedKey::from_bytes(key.to_vec()).and_then(|key| key.decode());
            key.ok().map(|(key, _)| key)
        };
        slice.cf == Cf::Write
            && match (user_key(&info.start_key), user_key(&info.end_key)) {
                (Some(first), Some(last)) => may_hold_settings(&first, &last, self.volume),
                _ => true,
            }
    }

    /// Reads tables that have a part of the log.
    async fn read_tables(
        &self,
        tables: &[Slice],
        found: &Arc<Mutex<Histories>>,
    ) -> Result<(), Failure> {
        let (storage, clock) = (self.storage.as_ref(), self.env.clock.as_ref());
        for slice in tables {
            let table = Table::open(storage, clock, slice, READ_ATTEMPTS).await;
            let table = Arc::new(table.map_err(unreadable)?);
            for part in table.parts(&EncodedRange::ALL) {
                let bytes = table.fetch(storage, clock, &part, READ_ATTEMPTS).await;
                let (bytes, table, found) =
                    (bytes.map_err(unreadable)?, table.clone(), found.clone());
                let reading = self.env.unblock(move || {
                    add_settings(&table.plain(&part, &bytes)?, table.slice(), &found)
                });
                let read = reading
                    .await
                    .map_err(|error| Failure::from_error(Code::Internal, &error))?;
                read.map_err(|damage| damaged(&damage))?;
            }
        }
        Ok(())
    }

    async fn read_log(&self, read: Read, found: Arc<Mutex<Histories>>) -> Result<(), Failure> {
        if is_table(&read.object) {
            return self.read_tables(&read.slices, &found).await;
        }
        let clock = self.env.clock.as_ref();
        let bytes = match fetch(self.storage.as_ref(), clock, &read, READ_ATTEMPTS).await {
            // What no slice is in, is recovered slice by slice.
            Err(FetchError::Damage(_)) if is_sorted(&read.object) => Bytes::new(),
            fetched => fetched.map_err(unreadable)?,
        };
        let (known, slices) = (found.clone(), read.slices.clone());
        let reading = self.env.unblock(move || {
            let mut damaged_slices = Vec::new();
            for slice in slices {
                match open_slice(&read, &slice, &bytes, MAX_SLICE_BYTES) {
                    Ok(plain) => add_settings(&plain, &slice, &known)?,
                    Err(_) if is_sorted(&slice.object) => damaged_slices.push(slice),
                    Err(damage) => return Err(damage),
                }
            }
            Ok::<_, Damage>(damaged_slices)
        });
        let read = reading
            .await
            .map_err(|error| Failure::from_error(Code::Internal, &error))?;
        let slices = read.map_err(|damage| damaged(&damage))?;
        let recovered = recover(self.storage, self.env, &slices);
        for (plain, slice) in recovered.await.map_err(unreadable)?.iter().zip(&slices) {
            add_settings(plain, slice, &found).map_err(|damage| damaged(&damage))?;
        }
        Ok(())
    }

    /// Reads files of a snapshot as a restore does.
    async fn read_snapshot(
        &self,
        base: &Base,
        found: Arc<Mutex<Histories>>,
    ) -> Result<(), Failure> {
        let mut base = base.clone();
        base.files
            .retain(|file| may_hold_settings(&file.start_key, &file.end_key, self.volume));
        if base.files.is_empty() {
            return Ok(());
        }
        let progress = Arc::new(Progress::default());
        watch_records(&progress, move |record| add(&mut found.lock(), &record));
        let plan = Plan::of_snapshot(base.storage.uri(), base.ts, self.env);
        let options = RestoreOptions::rocks(self.temp_dir, self.env.clone());
        let storage = base.storage.clone();
        let reading = restore_onto(Some(&base), &plan, storage, &NoTarget, options, progress);
        let read = reading.await;
        read.map(drop)
            .map_err(|error| restore_failure(&error, false, 0))
    }
}

/// Adds what the records of a slice say.
fn add_settings(plain: &[u8], slice: &Slice, found: &Mutex<Histories>) -> Result<(), Damage> {
    for record in RecordIter::new(plain) {
        let (key, value) = record.map_err(|e| Damage::new(&slice.object, e))?;
        if let Some(record) = VolumeRecord::read(Cf::Write, key, value) {
            add(&mut found.lock(), &record);
        }
    }
    Ok(())
}

fn unreadable(error: FetchError) -> Failure {
    match error {
        FetchError::Damage(damage) => damaged(&damage),
        FetchError::Storage(error) => error.into(),
    }
}

fn add(found: &mut Histories, record: &VolumeRecord<'_>) {
    if let (Mark::Setting, Some(is_there)) = (record.mark, record.is_value) {
        let history = found.entry(record.path.clone()).or_default();
        history.insert(record.at, is_there);
    }
}

fn damaged(damage: &Damage) -> Failure {
    Failure::from_error(Code::ArchiveDamaged, damage).effect("nothing was written")
}

/// Whether the settings of a volume can lie between two raw keys; an empty `last` is no bound.
fn may_hold_settings(first: &[u8], last: &[u8], volume: Option<&str>) -> bool {
    let is_between = |volume: &str| {
        let key = juicefs::setting_key(volume);
        first <= &key[..] && (last.is_empty() || &key[..] <= last)
    };
    if let Some(volume) = volume {
        return is_between(volume);
    }
    match (juicefs::volume_of(first), juicefs::volume_of(last)) {
        // Between two keys of a volume lie no keys of others.
        (Some(volume), Some(same)) if volume == same => is_between(volume),
        _ => true,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_slices_that_span_the_settings_of_a_volume_are_read() {
        let all = |first: &[u8], last: &[u8]| may_hold_settings(first, last, None);
        assert!(!all(b"v\xFDA1", b"v\xFDU9"));
        assert!(all(b"v\xFDA1", b"v\xFDsetting"));
        assert!(all(b"v\xFDA1", b"w\xFDA1"));
        assert!(all(b"v\xFDA1", b"") && all(b"", b"v\xFDA1"));
        let of_w = |first: &[u8], last: &[u8]| may_hold_settings(first, last, Some("w"));
        assert!(of_w(b"v\xFDA1", b"x\xFDA1"));
        assert!(!of_w(b"v\xFDA1", b"w\xFDA1") && !of_w(b"x", b""));
    }

    #[test]
    fn a_missing_volume_is_answered_with_those_that_there_are_or_with_its_times() {
        let history = |versions: &[(u64, bool)]| -> History {
            let versions = versions.iter();
            versions
                .map(|(ts, is_there)| (Ts::new(*ts), *is_there))
                .collect()
        };
        let all = Histories::from([
            ("new".to_owned(), history(&[(20, true)])),
            ("old".to_owned(), history(&[(1, true), (5, false)])),
            ("photos".to_owned(), history(&[(2, true), (3, true)])),
        ]);
        let at_10 = |volume| {
            let failure = missing(volume, &all, Ts::new(10));
            assert_eq!(failure.code, Code::VolumeNotInArchive);
            failure.what
        };
        let typo = at_10("photo");
        assert!(
            typo.ends_with(r#"It has "photos"; at other times "new", "old""#),
            "{typo}"
        );
        let line = |ts| time::line(Ts::new(ts));
        assert!(at_10("new").ends_with(&format!("it was formatted at {}", line(20))));
        assert!(at_10("old").ends_with(&format!("it was removed at {}", line(5))));
        // `juicefs destroy` leaves no record.
        assert!(at_10("photos").contains("removed before the snapshot"));
        assert!(
            missing("v", &Histories::new(), Ts::new(1))
                .what
                .ends_with("no volume at that moment")
        );
    }
}
