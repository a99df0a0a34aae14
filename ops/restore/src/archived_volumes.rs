//! Which JuiceFS volumes an archive has, and when they were there.
//!
//! `juicefs format` writes the settings of a volume under a key that sorts behind nearly all others of the volume. So few
//! slices of a log, and few files of a snapshot, can hold such a key, and only those are read.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use futures::{StreamExt, TryStreamExt};
use pitr_archive::fetch::FetchError;
use pitr_archive::plan::{Read, Slice};
use pitr_archive::records::{self, ReadError};
use pitr_catalog::base;
use pitr_catalog::volumes_read::{History, VolumesRead};
use pitr_failure::restore::{plan_failure, restore_failure};
use pitr_failure::{Code, Failure};
use pitr_format::record::RecordIter;
use pitr_format::{Cf, Ts};
use pitr_notation::{ranges, time};
use pitr_reader::{CheckedState, LogState};
use pitr_recovery_window::ArchiveFacts;
use pitr_restore_worker::base::Base;
use pitr_restore_worker::restore::{KnownFiles, MemoryLedger, SharedRestore, Versions};
use pitr_restore_worker::{Damage, Env, Plan, Progress, RestoreError, RestoreOptions, Window};
use pitr_tikv::juicefs;

/// Requests to the storage at a time.
const MAX_CONCURRENT_READS: usize = 8;

/// The histories of volumes, by path.
type Histories = BTreeMap<String, History>;

/// Refuses a plan that restores a volume which was not there at that moment.
pub(super) async fn refuse_missing_volume(
    plan: &CheckedState,
    log: &LogState,
    volume: &str,
    temp_dir: &Path,
) -> Result<(), Failure> {
    // The settings may be older than the log, or in a gap that is accepted.
    let may_lack_settings = log.changes_only || !log.is_complete();
    if may_lack_settings && !plan.is_empty() {
        return Ok(());
    }
    let found = search(
        plan,
        &plan.slices,
        plan.base.as_ref(),
        Some(volume),
        temp_dir,
    )
    .await?;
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
    plan: &CheckedState,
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
    // The names are only suggestions, so a gap does not matter.
    let (slices, _) = pitr_archive::plan::plan_with_scope(archive, &window, Some(temp_dir))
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
    search(plan, &slices, base.as_ref(), None, temp_dir).await
}

/// Says which volumes there are instead, or when this one was there.
fn missing(volume: &str, all: &Histories, restored: Ts) -> Failure {
    let failure = |what: String| Failure::new(Code::VolumeNotInArchive, what);
    let at = time::line(restored);
    if let Some(history) = all.get(volume) {
        let not_then = format!("the JuiceFS volume {volume:?} did not exist at {at}");
        let last = history.range(..=restored).next_back();
        return match last.or_else(|| history.iter().find(|(_, is_there)| **is_there)) {
            Some((ts, false)) => {
                let what = format!("{not_then}: it was removed at {}", time::line(*ts));
                failure(what).action("restore to an earlier point in time")
            }
            Some((ts, true)) if *ts > restored => {
                let what = format!("{not_then}: it was formatted at {}", time::line(*ts));
                failure(what).action("restore to a later point in time")
            }
            _ => failure(format!(
                "{not_then}: it was removed before the snapshot with which the restore begins"
            ))
            .action("restore to a point in time before that snapshot"),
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
        "no volume at that point in time".to_owned()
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

/// Searches slices and a snapshot of the archive of `plan` for the settings of one volume, or of all.
async fn search(
    plan: &CheckedState,
    slices: &Plan,
    base: Option<&Base>,
    volume: Option<&str>,
    temp_dir: &Path,
) -> Result<Histories, Failure> {
    let found = Arc::new(VolumesRead::default());
    let reads = slices.reads.iter().filter_map(|mut read| {
        read.slices.retain(|slice| is_wanted(slice, volume));
        (!read.slices.is_empty()).then_some(read)
    });
    futures::stream::iter(reads)
        .map(|read| read_log(plan, read, &found))
        .buffer_unordered(MAX_CONCURRENT_READS)
        .try_collect::<()>()
        .await?;
    if slices.reads.is_unreadable() {
        let what = "the list of slices cannot be read any more".to_owned();
        return Err(restore_failure(&RestoreError::Worker(what), false, 0));
    }
    if let Some(mut base) = base.cloned() {
        base.files
            .retain(|file| may_hold_settings(&file.start_key, &file.end_key, volume));
        read_snapshot(&base, &plan.env, temp_dir, &found).await?;
    }
    Ok(found.histories())
}

fn is_wanted(slice: &Slice, volume: Option<&str>) -> bool {
    let bounds = [&slice.info.start_key, &slice.info.end_key];
    slice.cf == Cf::Write
        && match bounds.map(|key| ranges::user_key(key)) {
            [Some(first), Some(last)] => may_hold_settings(&first, &last, volume),
            _ => true,
        }
}

async fn read_log(plan: &CheckedState, read: Read, found: &VolumesRead) -> Result<(), Failure> {
    let inspect = |slice: &Slice, plain: Vec<u8>| {
        for record in RecordIter::new(&plain) {
            let (key, value) = record.map_err(|e| Damage::new(&slice.object, e))?;
            found.inspect(Cf::Write, key, value);
        }
        Ok(())
    };
    let read = records::read(&plan.storage, &plan.env, read, inspect);
    read.await.map_err(unreadable)
}

/// Reads files of a snapshot as a restore does.
async fn read_snapshot(
    base: &Base,
    env: &Env,
    temp_dir: &Path,
    found: &Arc<VolumesRead>,
) -> Result<(), Failure> {
    if base.files.is_empty() {
        return Ok(());
    }
    let progress = Arc::new(Progress::default());
    found.watch(&progress);
    let plan = Plan::of_snapshot(base.storage.uri(), base.ts, env);
    let options = RestoreOptions::rocks(temp_dir, env.clone());
    let snapshot = SharedRestore {
        base: Some(base),
        plan: &plan,
        storage: base.storage.clone(),
        region_bytes: options.batch_bytes,
        versions: Versions::All,
        ledger: &MemoryLedger::default(),
        index: None,
        known_files: &KnownFiles::default(),
    };
    let read = snapshot
        .read(Arc::new(|_| Ok(())), options, progress, false)
        .await;
    read.map(drop)
        .map_err(|error| restore_failure(&error, false, 0))
}

fn unreadable(error: ReadError) -> Failure {
    match error {
        ReadError::Fetch(FetchError::Damage(damage)) => {
            Failure::from_error(Code::ArchiveDamaged, &damage).effect("nothing was written")
        }
        ReadError::Fetch(FetchError::Storage(error)) => error.into(),
        ReadError::Worker(error) => Failure::from_error(Code::Internal, &error),
    }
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
                .ends_with("no volume at that point in time")
        );
    }
}
