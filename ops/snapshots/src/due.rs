//! Decides whether an archive needs a new snapshot of its cluster, and takes it.

use std::time::Duration;

use jiff::tz::TimeZone;
use pitr_archive::fetch::FetchError;
use pitr_archive::inventory::Inventory;
use pitr_archive::verdict::{Facts, Grade};
use pitr_archive::{Env, seals};
use pitr_authority::archive_identity;
use pitr_catalog::base::{self, Snapshot, SnapshotState};
use pitr_catalog::snapshot_head::Head;
use pitr_catalog::states::{Period, Unit};
use pitr_catalog::{Timeline, lineage, snapshot_folders};
use pitr_cluster::kv::BACKUP_AGE;
use pitr_cluster::pd::is_history_lost;
use pitr_failure::{Code, Failure};
use pitr_format::Ts;
use pitr_format::catalog::Catalog;
use pitr_format::object_name::{SNAPSHOT_HEAD, SNAPSHOTS_DIR};
use pitr_format::snapshot_meta::SnapshotMeta;
use pitr_notation::time;
use pitr_proto::backup::storage_backend::Backend;
use pitr_proto::backup::{AzureBlobStorage, Gcs, Local, S3, StorageBackend};
use pitr_reader::tidb::index_builds;
use pitr_recovery_window::daily_work::GROWTH_PERCENT;
use pitr_recovery_window::last_runs::{self, LastRun};
use pitr_storage::{Location, SharedStorage};
use pitr_tikv::cluster::Cluster;
use tokio::time::Instant;

use super::backup::{self, Progress, Request, SnapshotReport, folders};
use super::derived_snapshot::growth::{Growth, MIN_CHANGES};
use super::request::REPEATED_SNAPSHOT_INTERVAL;

/// A snapshot that could not be finished for so long is given up: it would hold GC for ever.
pub const GIVE_UP: Duration = Duration::from_secs(24 * 60 * 60);
/// Snapshots that follow each other sooner are never delayed.
const MIN_ROUTINE_INTERVAL: Duration = Duration::from_secs(60);

/// The least time between two snapshots that are meant to cure the same failure, or the same kind of damage.
const CURE_INTERVAL: Duration = Duration::from_secs(24 * 60 * 60);
/// The same before the end of a period that needs an exact time.
const MIN_INTERVAL_AT_PERIOD_END: Duration = Duration::from_secs(10 * 60);

/// A snapshot that an archive needs.
pub struct DueSnapshot {
    archive: SharedStorage,
    at: Ts,
    /// Whether only the age of its predecessor asks for it, so that no restore depends on it.
    is_routine: bool,
}

/// Takes a snapshot into an archive whose log runs, if one is [due](find_due). If `max_delay` allows it, a routine snapshot
/// waits until its time causes no warning in the logs of the stores.
pub async fn protect(
    cluster: &Cluster,
    request: Request,
    age: Option<Duration>,
    max_delay: Duration,
    progress: &Progress,
) -> Result<Option<SnapshotReport>, Failure> {
    let Some(due) = find_due(cluster, &request, age).await? else {
        return Ok(None);
    };
    let delay = if due.is_routine && max_delay >= BACKUP_AGE {
        BACKUP_AGE
    } else {
        Duration::ZERO
    };
    let taken = take_after(cluster, request, due, progress, delay).await;
    taken.map(Some)
}

/// Decides whether an archive needs a snapshot, and of which moment: one that was begun is finished. None is needed if the
/// newest state can be restored from what is there, beginning with a snapshot that is not older than `age`.
pub async fn find_due(
    cluster: &Cluster,
    request: &Request,
    age: Option<Duration>,
) -> Result<Option<DueSnapshot>, Failure> {
    let archive = request
        .clouds
        .open_archive(&Location::from_backend(&request.storage)?)?;
    let archive = request.keys.open(archive);
    archive_identity::check_presence(&archive).await?;
    lineage::check_cluster(cluster, &archive).await?;
    let timeline = Timeline::open_probing(archive.clone(), Env::default()).await?;
    let (gc, now) = (cluster.pd.gc_safe_point().await?, cluster.now().await?);
    let known = backup::begun(cluster, &archive.uri()).await?;
    // One whose moment GC has passed can never be finished, and one that PD does not know was begun by others.
    let can_go_on =
        |ts: &Ts| !is_history_lost(*ts, gc) && time::lag(now, *ts) < GIVE_UP && known == Some(*ts);
    let mut begun = begun(&archive).await?.filter(can_go_on);
    if let Some(ts) = begun
        && !backup::can_hold_gc(cluster, ts).await?
    {
        begun = None;
    }
    // One that was begun before the log was encrypted has plaintext files.
    if let Some(ts) = begun {
        let is_encrypted =
            request.keys.is_required || timeline.archive().catalog().key_ring.is_some();
        let can_resume = match Head::read(&archive, &snapshot_folders::of_whole(ts)).await {
            Err(FetchError::Damage(_)) => false,
            head => {
                let has_key = head?.is_some_and(|head| head.key_id.is_some());
                has_key || !is_encrypted
            }
        };
        begun = begun.filter(|_| can_resume);
    }
    if begun.is_none() && !is_needed(&timeline, now, age).await? {
        return Ok(None);
    }
    let at = begun.unwrap_or(now);
    let is_periodic = age.is_some_and(|age| !age.is_zero());
    let is_routine = is_periodic && begun.is_none() && is_routine(&timeline, now).await?;
    Ok(Some(DueSnapshot {
        archive,
        at,
        is_routine,
    }))
}

async fn is_routine(timeline: &Timeline, now: Ts) -> Result<bool, Failure> {
    let inventory = timeline.inventory(None).await?;
    let newest = inventory.usable().map(|snapshot| snapshot.at).max();
    let is_old = newest.is_some_and(|at| time::lag(now, at) >= MIN_ROUTINE_INTERVAL);
    Ok(is_old && inventory.facts.needs_snapshot().is_none())
}

/// The part of [`find_due`] that depends only on the archive.
pub async fn is_needed(
    timeline: &Timeline,
    now: Ts,
    age: Option<Duration>,
) -> Result<bool, Failure> {
    let inventory = timeline.inventory(None).await?;
    if age.is_some() && awaits_cure(&inventory, now) {
        return Ok(false);
    }
    if has_lost_seal_or_meta(timeline, &inventory.facts).await?
        || fails_test_restore(timeline, &inventory.facts)
    {
        return Ok(true);
    }

    // One that was made of the archive lacks what the log lacks, so it satisfies no schedule.
    let counts = |snapshot: &&Snapshot| age.is_none() || snapshot.derivation.is_none();
    let newest = inventory
        .usable()
        .rfind(counts)
        .map(|snapshot| time::lag(now, snapshot.at));
    let max_age = match (inventory.facts.needs_snapshot(), age) {
        (None, age) => age.unwrap_or(Duration::MAX),
        // A log that lagged may have caught up since the examination.
        (_, Some(age))
            if index_builds::are_only_defect_within(
                &inventory.facts,
                timeline.archive().catalog(),
                REPEATED_SNAPSHOT_INTERVAL,
            ) =>
        {
            age
        }
        // Unlogged changes may recur all the time.
        (Some(Grade::Inexact), Some(age)) => age.min(REPEATED_SNAPSHOT_INTERVAL),
        (Some(_), _) => return Ok(true),
    };
    Ok(newest.is_none_or(|newest| newest >= max_age))
}

/// Whether the newest snapshots were all found damaged, and the last one is too recent for another attempt. The wait doubles with
/// each of them, so that a faulty storage does not have the cluster read without a pause.
fn awaits_cure(inventory: &Inventory, now: Ts) -> bool {
    let of_cluster = inventory
        .snapshots
        .iter()
        .filter(|it| it.derivation.is_none());
    let damaged: Vec<_> = of_cluster
        .rev()
        .take_while(|it| it.damage().is_some())
        .collect();
    let Some(doublings) = damaged.len().checked_sub(2) else {
        return false;
    };
    let wait = REPEATED_SNAPSHOT_INTERVAL * (1 << doublings.min(5));
    time::lag(now, damaged[0].at) < wait.min(CURE_INTERVAL)
}

/// The backstop: whether the latest state has failed its test restore for a reason that the verdict does not know. If the last snapshot
/// has not cured that, the next one waits.
fn fails_test_restore(timeline: &Timeline, facts: &Facts) -> bool {
    let Some(run) = timeline.archive().catalog().evidence.failed_restore() else {
        return false;
    };
    let newest = facts.snapshots.last().map_or(Ts::ZERO, |it| it.based_on);
    let has_tried = run.failing_since < Some(newest.get());
    facts.needs_snapshot().is_none()
        && newest <= run.moment
        && Some(run.moment) <= facts.log_end
        && (!has_tried || time::lag(run.at, newest) >= CURE_INTERVAL)
}

/// Returns how old the newest snapshot may be if snapshots follow the need. That is between `min` and `max`, except after damage.
pub async fn age_by_need(
    timeline: &Timeline,
    now: Ts,
    [min, max]: [Duration; 2],
) -> Result<Duration, Failure> {
    let inventory = timeline.inventory(None).await?;
    let intact: Vec<_> = inventory
        .usable()
        .filter(|it| it.derivation.is_none())
        .map(|it| it.at)
        .collect();
    let newest = intact.last().copied().unwrap_or_default();
    let mut damaged = inventory
        .snapshots
        .iter()
        .filter(|it| it.damage().is_some());
    if damaged.any(|it| it.at > newest || intact.len() < 2) {
        return Ok(min.min(REPEATED_SNAPSHOT_INTERVAL));
    }
    let catalog = timeline.archive().catalog();
    // A long-term state needs an exact time near the end of its period.
    if inventory.facts.needs_snapshot().is_some()
        && let Some(left) = time_to_period_end(catalog, now)
    {
        return Ok(left.max(MIN_INTERVAL_AT_PERIOD_END).min(min));
    }
    if !(min..max).contains(&time::lag(now, newest)) {
        return Ok(max);
    }

    // Only the next audit shows whether the log keeps losing changes.
    let is_needed = catalog.evidence.has_differed()
        || Growth::read(timeline.storage())
            .await?
            .exceeds(GROWTH_PERCENT, MIN_CHANGES);
    Ok(if is_needed { min } else { max })
}

/// Returns the time until the next period ends that gets a long-term state.
fn time_to_period_end(catalog: &Catalog, now: Ts) -> Option<Duration> {
    let states = catalog.long_term.as_ref()?;
    let zone = TimeZone::get(&states.timezone).unwrap_or(TimeZone::UTC);
    let units = Unit::ALL.into_iter().zip(states.counts);
    let periods = units
        .filter_map(|(unit, count)| Period::containing(unit, now, &zone).filter(|_| count > 0));
    periods.map(|period| time::lag(period.end, now)).min()
}

/// Whether the log since the newest snapshot has lost a seal, or probably a meta. Every later restore would be unproven.
async fn has_lost_seal_or_meta(timeline: &Timeline, facts: &Facts) -> Result<bool, Failure> {
    let newest = facts.snapshots.last();
    let since = newest.map_or(facts.log_start, |origin| origin.at);
    Ok(seals::is_lost_after(timeline.archive(), since).await? || has_lost_meta(timeline, facts))
}

/// Whether the last verification has reported a lost meta, and no snapshot is later than the verified time.
fn has_lost_meta(timeline: &Timeline, facts: &Facts) -> bool {
    let is_open = |run: &LastRun| {
        let at = run.moment.ts();
        // A time beyond the log comes from a damaged result, and no snapshot might ever be later.
        Some(at) <= facts.log_end && facts.snapshots.iter().all(|origin| origin.at <= at)
    };
    let runs = last_runs::of(timeline.archive().catalog());
    runs.iter().any(|run| run.is_lost_meta() && is_open(run))
}

/// Whether the verdict, a failed test restore, a lost seal or a lost meta asks for a snapshot, in an archive that gets one without a schedule.
pub async fn needs_replacement(timeline: &Timeline) -> Result<bool, Failure> {
    let inventory = timeline.inventory(None).await?;
    let facts = &inventory.facts;
    let is_due = facts.needs_snapshot().is_some()
        || fails_test_restore(timeline, facts)
        || has_lost_seal_or_meta(timeline, facts).await?;
    Ok(is_due
        && match inventory.snapshots.last() {
            // Another one of the same keys would be useless too.
            Some(newest) => !matches!(newest.state, SnapshotState::Unsuited(_)),
            // If the log began with data and never had a snapshot, its full copy is elsewhere.
            None => {
                inventory.facts.starts_empty || !base::list(timeline.storage()).await?.is_empty()
            }
        })
}

/// Takes a snapshot that is due. One that was begun earlier may still be in progress in another process, such as `serve`. If that
/// finishes first, its result is reported.
pub async fn take(
    cluster: &Cluster,
    request: Request,
    due: DueSnapshot,
    progress: &Progress,
) -> Result<SnapshotReport, Failure> {
    take_after(cluster, request, due, progress, Duration::ZERO).await
}

async fn take_after(
    cluster: &Cluster,
    mut request: Request,
    due: DueSnapshot,
    progress: &Progress,
    delay: Duration,
) -> Result<SnapshotReport, Failure> {
    let (DueSnapshot { archive, at, .. }, began) = (due, Instant::now());
    request.at = Some(at);
    request.archive = Some(archive.clone());
    request.storage = below(request.storage, &format!("{SNAPSHOTS_DIR}{at}"));
    folders::create(cluster, &request.storage).await?;
    let folder = request
        .clouds
        .open(&Location::from_backend(&request.storage)?)?;
    let failure = match Box::pin(backup::take_after(cluster, request, progress, delay)).await {
        Ok(report) => return Ok(report),
        Err(failure) => failure,
    };
    // The other process can cause a failure at any step: it publishes the list, deletes the progress records, and releases GC.
    match published(cluster, &archive, at).await {
        Ok(Some(meta)) => {
            tracing::info!(
                reason = failure.what,
                "this attempt failed, but the snapshot is published and restorable"
            );
            backup::accept_published(cluster, &folder, &meta, began).await
        }
        Ok(None) => Err(failure),
        Err(other) if lineage::is_other_history(&other) => Err(other),
        Err(other) => {
            tracing::warn!(
                reason = other.one_line(),
                "cannot check whether another process has published the snapshot"
            );
            Err(failure)
        }
    }
}

/// The list of files of this cluster's snapshot at `at`, if restores can begin with it.
async fn published(
    cluster: &Cluster,
    archive: &SharedStorage,
    at: Ts,
) -> Result<Option<SnapshotMeta>, Failure> {
    let meta = match snapshot_folders::read_list(archive, &snapshot_folders::of_whole(at)).await {
        Err(failure) if failure.code == Code::ObjectNotFound => return Ok(None),
        read => read?,
    };
    // A clone has the same ID, and must not report the snapshot of the original as its own.
    lineage::check_cluster(cluster, archive).await?;
    let timeline = Timeline::open_probing(archive.clone(), Env::default()).await?;
    let inventory = timeline.inventory(None).await?;
    let is_usable = inventory.usable().any(|snapshot| snapshot.at == at);
    Ok((is_usable && meta.cluster_id == cluster.pd.cluster_id()).then_some(meta))
}

/// The moment of the newest snapshot that was begun and not finished.
async fn begun(archive: &SharedStorage) -> Result<Option<Ts>, Failure> {
    let listed = snapshot_folders::objects(archive).await?;
    let finished = snapshot_folders::finished(&listed);
    let moment = |path: &str| {
        let folder = path
            .strip_suffix(SNAPSHOT_HEAD)?
            .strip_prefix(SNAPSHOTS_DIR)?;
        folder.strip_suffix('/')?.parse().ok().map(Ts::new)
    };
    let begun = listed.iter().filter_map(|it| moment(&it.object.path));
    Ok(begun
        .filter(|ts| finished.iter().all(|(done, _)| done != ts))
        .max())
}

/// A folder of a storage.
fn below(storage: StorageBackend, folder: &str) -> StorageBackend {
    let join = |place: &str| match place.trim_end_matches('/') {
        "" if place.is_empty() => folder.to_owned(),
        place => format!("{place}/{folder}"),
    };
    let backend = storage.backend.map(|backend| match backend {
        Backend::Local(local) => Backend::Local(Local {
            path: join(&local.path),
        }),
        Backend::S3(s3) => Backend::S3(S3 {
            prefix: join(&s3.prefix),
            ..s3
        }),
        Backend::Gcs(gcs) => Backend::Gcs(Gcs {
            prefix: join(&gcs.prefix),
            ..gcs
        }),
        Backend::AzureBlobStorage(azure) => Backend::AzureBlobStorage(AzureBlobStorage {
            prefix: join(&azure.prefix),
            ..azure
        }),
        other => other,
    });
    StorageBackend { backend }
}

#[cfg(test)]
mod tests {
    use pitr_format::catalog::KnownStates;

    use super::*;

    #[test]
    fn the_next_period_that_gets_a_state_ends_in_the_zone_of_the_policy() {
        let now: jiff::Timestamp = "2027-01-28T23:00:00Z".parse().unwrap();
        let hours_left = |counts| {
            let mut catalog = Catalog::default();
            catalog.long_term = Some(KnownStates {
                counts,
                timezone: "Europe/Berlin".to_owned(),
                ..KnownStates::default()
            });
            let left = time_to_period_end(&catalog, Ts::compose(now.as_millisecond() as u64, 0));
            left.map(|left| left.as_secs() / 3600)
        };

        assert_eq!(hours_left([0, 12, 7]), Some(72));
        assert_eq!(hours_left([0; 3]), None);
    }

    #[test]
    fn a_folder_of_a_storage_is_a_storage() {
        for (url, folder) in [
            ("local:///a", "local:///a/bases/9"),
            ("s3://b", "s3://b/bases/9"),
            ("s3://b/p/?region=x", "s3://b/p/bases/9"),
            ("azure://b/p?account-name=a", "azure://b/p/bases/9"),
        ] {
            let storage = below(pitr_storage::backend_of_url(url).unwrap(), "bases/9");
            assert_eq!(Location::from_backend(&storage).unwrap().uri(), folder);
        }
    }
}
