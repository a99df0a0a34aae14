//! Proves that a moment can be restored: an archive is read as for a restore, partition by partition, into a directory that is removed
//! at the end. Nothing needs room for all of it.
//!
//! ```text
//! run
//! ├─ LogSource::open               what a restore to that moment would read
//! ├─ ScratchRestore             writes a partition into a scratch RocksDB, which ingests summarized files unchanged
//! │  └─ PartitionChecks         what a reader sees there is what the records say, and what the cluster shows; then it is removed
//! └─ last_runs::record          leaves the result in the archive, for `status`, the metrics and the admin page
//! ```

pub mod audit;
pub mod data;
pub mod difference;
pub mod differing_keys;
pub mod hidden_commits;
pub mod key_check;
mod live_cluster;
pub mod lost_meta;
mod partition_checks;
pub mod read_back;
pub mod replayed_state;
mod scratch_restore;
pub mod snapshots;
mod tidb_schema;

use std::convert::Infallible;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use pitr_archive::Archive;
use pitr_archive::coverage::Completeness;
use pitr_archive::inventory::tail;
use pitr_catalog::{Timeline, lineage};
use pitr_format::Ts;
use pitr_format::catalog::evidence::Evidence;
use pitr_reader::{Begin, CheckedState, KeySelection, LogSource, Purpose, Trust};
use pitr_recovery_window::last_runs;
use pitr_restore_worker::Progress;
use schemars::JsonSchema;
use serde::Serialize;
use uuid::Uuid;

use differing_keys::DifferingKeys;
pub use live_cluster::Live;
use pitr_catalog::time_gate::{CLOCK_TOLERANCE, Limit, wait_for_clock};
use pitr_failure::{Advice, Code, Exit, Failure, advice, command};
use pitr_notation::time;
use pitr_recovery_window::ArchiveFacts;
use pitr_recovery_window::last_runs::{Kind, LastRun};
use pitr_recovery_window::restore_time::ReadAmounts;
use pitr_tikv::cluster::{Cluster, gc_holds};

use scratch_restore::ScratchRestore;

/// How long GC is held after the last renewal.
const GC_TTL: Duration = Duration::from_secs(600);
/// Before it is renewed.
const GC_RENEWAL: Duration = Duration::from_secs(60);

/// What a verification proved.
#[derive(Clone, Debug, PartialEq, Serialize, JsonSchema)]
pub struct Verified {
    /// The archive, without credentials.
    pub archive: String,
    /// The moment that was read.
    pub moment: time::Shown,
    /// Keys that had a value then.
    pub keys: u64,
    /// Bytes of the records that were read for it.
    pub bytes: u64,
    /// How long it took.
    pub seconds: f64,
    /// Digest over all keys and values, as that of `verify scan`.
    pub scan_digest: String,
    /// Whether the archive holds every change up to that point in time.
    pub completeness: Completeness,
    /// Whether the data is proven to equal that of the cluster.
    pub verified: bool,
    /// Why a restore to that moment would exit with 23, although nothing is known to be wrong.
    #[serde(skip)]
    pub doubt: Option<Failure>,
    /// What the user of a restore to that moment would have to know.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<Advice>,
}

/// Reads a moment of a log as a restore does. `live`: a running cluster that has to show the same.
pub async fn run(
    mut source: LogSource,
    temp_dir: PathBuf,
    live: Option<Live<'_>>,
    progress: Arc<Progress>,
) -> Result<Verified, Failure> {
    let began = Instant::now();
    if let Some(live) = live {
        refuse_other_cluster(source.timeline.archive(), live.cluster().pd.cluster_id())?;
    }
    let mut plan = match source.open().await {
        // A gap is a result, which is recorded with its time.
        Err(refusal) if matches!(refusal.exit(), Exit::Gap | Exit::Damage) => {
            source.policy.accept_gaps = true;
            source.open().await?
        }
        opened => opened?,
    };
    let (restored, mut read) = (plan.restored, ReadAmounts::of(&plan));
    let based_on = plan
        .trust(Purpose::Keys)
        .origin()
        .map(|origin| origin.based_on);
    // The result for a long-term state says nothing about the log.
    let is_of_log = plan.long_term().is_none() && matches!(source.keys, KeySelection::Logged);
    let differing = Mutex::default();
    let checked = loop {
        match live {
            Some(live) => refuse_future(live.cluster(), plan.restored).await?,
            None => plan.review_schema_changes(&temp_dir).await,
        }
        match check(&plan, temp_dir.clone(), live, &differing, progress.clone()).await {
            Ok(verified) => break Ok(verified),
            Err(failure) if failure.code == Code::ClusterDiffers => {
                // An external snapshot, or the log alone, may differ although the archive is right.
                // A long-term state says nothing about the log, and its own was deleted with the record of what bypassed it.
                if let (Some(live), Begin::Newest, None) =
                    (live, &source.policy.begin, plan.long_term())
                {
                    let differing = differing.lock().clone();
                    match difference::report(live, &plan, differing.ranges()).await {
                        // A recorded change is followed by a snapshot, which the audit then uses.
                        Ok(false) if live.is_audit() => return Err(failure),
                        Ok(_) => {}
                        // The difference says nothing about the archive, so no failed verification is recorded either.
                        Err(error) if lineage::is_other_history(&error) => {
                            return Err(failure
                                .effect(format!("nothing was recorded in the archive, because {}", error.what))
                                .action(advice!["if this cluster is a clone or was rolled back, test the archive with ", command!["verify restore", Archive]]));
                        }
                        // Another process of the job may be able to record it.
                        Err(error) if live.is_audit() => return Err(error),
                        Err(error) => tracing::warn!(
                            reason = error.one_line(),
                            "the difference is not recorded in the archive, so restores will not report it"
                        ),
                    }
                }
                break Err(failure);
            }
            Err(failure) => match source.reopen(plan, failure).await {
                Ok(other) => (read, plan) = (ReadAmounts::of(&other), other),
                Err(failure) => break Err(failure),
            },
        }
    };
    let took = began.elapsed();
    let kind = if live.is_some() {
        Kind::Live
    } else {
        Kind::Restore
    };
    let keys = checked.as_ref().map(|verified| verified.keys);
    let run = LastRun::of(kind, restored, read, took, keys);
    if let Some(run) = run.filter(|_| is_of_log) {
        let confirm = |evidence: &mut Evidence| {
            if let (Some(based_on), Some(_), Ok(_)) = (based_on, live, &checked) {
                evidence.put_comparison("", "", based_on, restored);
            }
        };
        Box::pin(last_runs::record(&source.timeline, &run, confirm)).await?;
    }
    Ok(Verified {
        seconds: took.as_secs_f64(),
        ..checked?
    })
}

fn refuse_other_cluster(archive: &Archive, cluster_id: u64) -> Result<(), Failure> {
    let meta = archive.info.backup_meta.as_ref();
    match meta.map(|meta| meta.cluster_id) {
        Some(logged) if logged != cluster_id => {
            let what =
                format!("the log belongs to cluster {logged}, but this is cluster {cluster_id}");
            Err(Failure::new(Code::OtherClustersArchive, what)
                .at(&archive.info.uri)
                .effect("nothing was compared"))
        }
        _ => Ok(()),
    }
}

/// A read ahead of PD moves the commit times of other clients into the future, unless TiKV rejects it or aborts.
async fn refuse_future(cluster: &Cluster, at: Ts) -> Result<(), Failure> {
    let now = wait_for_clock(|| cluster.now(), at, CLOCK_TOLERANCE).await?;
    Limit::Clock(now).check(at).map_err(|failure| {
        failure
            .effect("nothing was compared")
            .action(advice![
                "compare an earlier time. If this cluster is a clone or was rolled back, check the clock of its PD. Otherwise the archive's checkpoint may be damaged: ",
                command!["gaps", Archive],
                " shows which times are unproven"
            ])
    })
}

async fn check(
    plan: &CheckedState,
    temp_dir: PathBuf,
    live: Option<Live<'_>>,
    differing: &Mutex<DifferingKeys>,
    progress: Arc<Progress>,
) -> Result<Verified, Failure> {
    if let Err(missing) = plan.refuse_gaps() {
        return Err(plan.explain(missing).await);
    }
    let uri = &plan.slices.uri;
    let restore = ScratchRestore {
        state: plan,
        temp_dir: &temp_dir,
        live,
        differing,
        progress: &progress,
        reads_once: live.is_some_and(Live::is_audit),
    };
    let running = Box::pin(restore.run());
    let report = match live {
        Some(live) => while_gc_is_held(live.cluster(), plan.restored, running).await??,
        None => running.await?,
    };
    let trust = plan.trust(Purpose::Keys);
    if live.is_none()
        && let Err(wrong) = trust.require_no_known_loss()
    {
        if wrong.code == Code::TidbNotVerified || trust.lost_meta().is_some() {
            return Err(wrong.effect("a restore to this point in time may differ from the cluster"));
        }
        return Err(wrong
            .effect("a restore to this point in time would differ from the cluster")
            .action(advice![
                command!["gaps", Archive],
                " shows the times that can be restored"
            ]));
    }
    // `verify restore` may have drawn a time before the first write, which is no failure.
    if live.is_some_and(|live| !live.is_audit()) && report.expected_scan.count() == 0 {
        return Err(plan
            .nothing_to_read()
            .effect("nothing was verified")
            .action(advice![
                "check the time, and the spelling of the volume or the keys; ",
                command!["volumes", Archive],
                " lists the volumes"
            ]));
    }
    // A comparison with the cluster is a proof of its own.
    let trust = live.is_none().then(|| plan.trust(Purpose::Keys));
    Ok(Verified {
        verified: trust.as_ref().is_none_or(Trust::is_exact),
        doubt: trust.and_then(|trust| trust.require().err()),
        archive: uri.clone(),
        moment: time::show(plan.restored),
        keys: report.expected_scan.count(),
        bytes: report.written_bytes,
        seconds: 0.0,
        scan_digest: report.expected_scan.to_string(),
        completeness: plan.completeness(),
        warnings: plan.warnings().iter().map(Advice::from).collect(),
    })
}

/// Keeps old versions in the cluster while they are read.
pub async fn while_gc_is_held<T>(
    cluster: &Cluster,
    at: Ts,
    work: impl Future<Output = T>,
) -> Result<T, Failure> {
    let id = format!("tikv-pitr-verify-{}", Uuid::new_v4());
    let reached = gc_holds::hold_after(&cluster.pd, &id, GC_TTL, at).await?;

    // Some clients, such as JuiceFS, run GC regardless of the hold. The versions that it removes would look like a difference.
    let checked_work = async {
        refuse_collected(at, reached.max(cluster.pd.gc_safe_point().await?))?;
        let done = work.await;
        refuse_collected(at, cluster.pd.gc_safe_point().await?)?;
        Ok(done)
    };
    let done = tokio::select! {
        done = Box::pin(checked_work) => done,
        never = renew_hold(cluster, &id, at) => match never {},
    };

    if let Err(error) = cluster.pd.release_gc(&id).await {
        tracing::info!(%error, "GC is blocked for at most ten more minutes");
    }
    done
}

fn refuse_collected(at: Ts, safe_point: Ts) -> Result<(), Failure> {
    if safe_point <= at {
        return Ok(());
    }

    let what = format!("GC has removed the cluster's data as of {}", time::line(at));
    Err(Failure::new(Code::HistoryGone, what)
        .effect("nothing was compared")
        .action("choose a later point in time"))
}

async fn renew_hold(cluster: &Cluster, id: &str, at: Ts) -> Infallible {
    loop {
        tokio::time::sleep(GC_RENEWAL).await;
        if let Err(error) = gc_holds::hold_after(&cluster.pd, id, GC_TTL, at).await {
            tracing::warn!(%error, "GC is blocked for at most ten minutes, unless PD becomes available again");
        }
    }
}

/// A random moment among all that can be restored from the archive alone.
pub async fn random_moment(timeline: &Timeline) -> Result<Ts, Failure> {
    let number = timeline.archive().env().random.uuid().as_u128();
    restorable_moment(timeline, |stretches| choose(stretches, number)).await
}

/// The last of them.
pub async fn last_moment(timeline: &Timeline) -> Result<Ts, Failure> {
    restorable_moment(timeline, |stretches| Some(stretches.last()?.1)).await
}

async fn restorable_moment(
    timeline: &Timeline,
    choose: impl Fn(&[(Ts, Ts)]) -> Option<Ts>,
) -> Result<Ts, Failure> {
    let facts = ArchiveFacts::read(timeline).await?;
    let stretches: Vec<_> = facts.window().restorable();
    let times = stretches
        .iter()
        .map(|stretch| (stretch.from.ts(), stretch.to.ts()));
    if let Some(at) = choose(&times.collect::<Vec<_>>()) {
        let facts = &facts.inventory.facts;
        let end = facts.latest_until(Ts::MAX).unwrap_or(at);
        let proven = tail::proven_end(timeline.archive(), facts, end).await?;
        return Ok(at.min(proven.unwrap_or(end)));
    }
    let what = "no point in time in the archive can be restored without data loss";
    let failure = match facts.damaged_snapshots.last() {
        Some(damaged) => Failure::new(Code::ArchiveDamaged, format!("{what}: {}", damaged.what)),
        None => Failure::new(Code::NothingToRestore, what),
    };
    Err(failure.at(&timeline.info().uri))
}

/// The moment with this number, which may be any.
fn choose(stretches: &[(Ts, Ts)], number: u128) -> Option<Ts> {
    let length = |(from, to): &(Ts, Ts)| to.physical_ms() - from.physical_ms() + 1;
    let all: u64 = stretches.iter().map(length).sum();
    let mut left = u64::try_from(number.checked_rem(u128::from(all))?).ok()?;
    for stretch in stretches {
        if left < length(stretch) {
            let at = Ts::compose(stretch.0.physical_ms() + left, 0);
            return Some(at.clamp(stretch.0, stretch.1));
        }
        left -= length(stretch);
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_moment_of_every_stretch_can_be_chosen_and_no_other() {
        let at = |ms: u64| Ts::compose(ms, 7);
        let stretches = [(at(10), at(11)), (at(20), at(20))];
        let chosen: Vec<_> = (0..6).map(|number| choose(&stretches, number)).collect();
        let expected = [at(10), Ts::compose(11, 0), at(20)].map(Some);
        assert_eq!(chosen[..3], expected);
        assert_eq!(chosen[3..], expected);
        assert_eq!(choose(&[], 5), None);
    }
}
