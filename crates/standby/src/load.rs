//! The first restore into a standby, and the checks before it.

use std::time::Duration;

use futures::FutureExt;
use pitr_format::{EncodedRange, Ts, tidb_keys};
use pitr_operations::codes::Code;
use pitr_operations::failure::Failure;
use pitr_operations::juicefs::MetadataUrls;
use pitr_operations::past::{self, PastData};
use pitr_operations::ranges;
use pitr_operations::restore::store_access::StoreAccess;
use pitr_operations::restore::{self, Job, Options, TargetCluster, checks, registration};
use pitr_operations::timeline::{CheckedState, KeySelection, LogSource, Timeline, When};
use pitr_restore_worker::restore::Versions;
use tokio::time::Instant;

use crate::seat::Seat;
use crate::state::{Compared, State, Step, StepKind, take_overs};
use crate::{Standby, plan};

/// How the first restore is done.
#[derive(Clone, Default)]
pub struct LoadOptions {
    /// How the stores reach the archive, if they are to fetch the files of its snapshot themselves.
    pub snapshot_access: Option<StoreAccess>,
    /// Follow although the archive has data of TiDB.
    pub accept_tidb: bool,
}

/// Refuses a cluster that cannot become a standby.
pub(crate) async fn check_cluster(standby: &Standby, state: &State) -> Result<(), Failure> {
    let cluster = &standby.cluster;
    if cluster.pd.cluster_id() == state.log.cluster_id {
        let what = "the cluster is the one that the archive was taken from";
        return Err(Failure::new(Code::TargetIsSource, what)
            .action("specify the PD of a new, empty cluster with `-u`"));
    }
    // The follower drives the GC of all keys, and takes every client for a fault.
    let everything = [EncodedRange::ALL];
    registration::refuse_imports(cluster).await?;
    registration::refuse_logs(cluster, &everything).await?;
    checks::empty(cluster, &everything)
        .await
        .map_err(|failure| match failure.code {
            Code::TargetNotEmpty => {
                failure.action("specify the PD of a new, empty cluster with `-u`")
            }
            _ => failure,
        })
}

/// Restores a planned state, or resumes that.
pub(crate) async fn run(
    standby: &Standby,
    seat: &Seat,
    timeline: &Timeline,
    first: &CheckedState,
    options: &LoadOptions,
) -> Result<(), Failure> {
    let (cluster, to, began) = (&standby.cluster, first.restored, Instant::now());
    if seat.state().step.is_none() && !options.accept_tidb && !first.is_empty() {
        refuse_tidb(standby, timeline, to).await?;
    }
    let step = Step {
        kind: StepKind::Load,
        to: to.get(),
        take_overs: take_overs(timeline),
    };
    seat.update(|state| (state.step, state.problem) = (Some(step), None))
        .await?;
    let endpoints = cluster.pd.urls();
    let job = Job {
        source: restore::Source::Log(Box::new(LogSource::at(timeline.clone(), When::at(to)))),
        target: TargetCluster {
            metadata_urls: MetadataUrls::new(&endpoints, Vec::new()),
            endpoints,
            security: cluster.pd.security().clone(),
            clouds: Default::default(),
        },
        options: Options {
            temp_dir: standby.temp_dir.clone(),
            snapshot_access: options.snapshot_access.clone(),
            // They follow the source until the promotion.
            keep_counters: true,
            ..Options::default()
        },
        stop: std::future::pending().boxed().shared(),
    };
    let restored = match Box::pin(restore::run(job, &|_| ())).await {
        Ok(restored) => Some(restored),
        Err(failure) if failure.code == Code::NothingToRestore => None,
        // For example, the restore was complete when the follower was killed.
        Err(failure)
            if matches!(
                failure.code,
                Code::TargetNotEmpty
                    | Code::OtherRestoreBegun
                    | Code::ArchiveDamaged
                    | Code::VolumeReplaced
            ) =>
        {
            return abandon(seat, &failure, to).await;
        }
        Err(failure) => return Err(failure),
    };
    let problem = restored
        .as_ref()
        .and_then(|restored| restored.problem.as_ref());
    if let Some(problem) = problem.filter(|problem| problem.code != Code::TidbNotVerified) {
        return abandon(seat, problem, to).await;
    }
    let loaded = restored.as_ref().map_or(first, |restored| &restored.plan);
    let compared = compared_now(
        standby,
        restored
            .as_ref()
            .and_then(|restored| restored.log_report())
            .map_or(0, |report| report.keys),
        began.elapsed(),
    )
    .await?;
    seat.update(|state| {
        let volumes = restored
            .iter()
            .flat_map(|restored| &restored.written.volumes);
        state
            .volumes
            .extend(volumes.map(|path| (path.clone(), loaded.volumes().id_of(path))));
        state.finish_load(plan::position_of(timeline, loaded), compared);
    })
    .await
}

/// A pass that has just left no difference.
pub(crate) async fn compared_now(
    standby: &Standby,
    keys: u64,
    busy: Duration,
) -> Result<Compared, Failure> {
    Ok(Compared {
        ended: standby.cluster.now().await?.get(),
        keys,
        differences: 0,
        busy_ms: busy.as_millis() as u64,
    })
}

/// Lets a reload complete what the restore has left.
async fn abandon(seat: &Seat, failure: &Failure, to: Ts) -> Result<(), Failure> {
    let reason = format!("the first load did not complete: {}", failure.one_line());
    seat.update(|state| state.mark_stale(reason, to)).await
}

async fn refuse_tidb(standby: &Standby, timeline: &Timeline, at: Ts) -> Result<(), Failure> {
    let key = tidb_keys::schema_version();
    if !ranges::overlap(timeline.ranges(), &ranges::of_key(&key)) {
        return Ok(());
    }
    let source = LogSource {
        keys: KeySelection::key(&key),
        ..LogSource::at(timeline.clone(), When::at(at))
    };
    let options = past::Options {
        temp_dir: standby.temp_dir.clone(),
        cache_bytes: 0,
        index_dir: None,
    };
    let data = PastData::open(source, Versions::Newest, options).await?;
    match data.while_read(data.get(&key, at)).await? {
        Some(_) => Err(
            Failure::new(Code::StandbyOfTidb, "the archive contains TiDB data")
                .at(&timeline.info().uri),
        ),
        None => Ok(()),
    }
}
