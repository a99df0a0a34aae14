//! The two ways in which files reach a standby: the first restore, and the ingest of a step.

use std::path::Path;
use std::sync::Arc;

use async_trait::async_trait;
use futures::FutureExt;
use pitr_catalog::{Timeline, When};
use pitr_cluster::import::ImportClient;
use pitr_cluster::stores::StoreChannels;
use pitr_cluster::tasks::imports;
use pitr_failure::restore::target_error;
use pitr_failure::{Code, Failure};
use pitr_format::{EncodedRange, Ts};
use pitr_reader::{LogSource, Purpose};
use pitr_restore::registration::{RegisteredRestore, Registration};
use pitr_restore::target::{ClusterTarget, TargetOptions};
use pitr_restore::{Job, Options, TargetCluster, checks};
use pitr_restore_worker::sst::SstFile;
use pitr_restore_worker::target::{Target, TargetError, TargetRegion};
use pitr_tikv::cluster::Cluster;
use pitr_tikv::juicefs::MetadataUrls;

use super::in_flight::InFlight;
use crate::cluster::{Import, LoadOptions, Loaded};

pub(super) async fn restore(
    cluster: &Cluster,
    timeline: &Timeline,
    to: Ts,
    temp_dir: &Path,
    options: &LoadOptions,
) -> Result<Option<Loaded>, Failure> {
    let endpoints = cluster.pd.urls();
    let job = Job {
        source: pitr_restore::Source::Log(Box::new(LogSource::at(timeline.clone(), When::at(to)))),
        target: TargetCluster {
            metadata_urls: MetadataUrls::new(&endpoints, Vec::new()),
            endpoints,
            security: cluster.pd.security().clone(),
            clouds: Default::default(),
        },
        options: Options {
            temp_dir: temp_dir.to_owned(),
            snapshot_access: options.snapshot_access.clone(),
            // They follow the source until the promotion.
            keep_counters: true,
            was_found_empty: options.is_first_attempt,
            ..Options::default()
        },
        stop: std::future::pending().boxed().shared(),
    };
    let restored = match Box::pin(pitr_restore::run(job, &|_| ())).await {
        Err(failure) if failure.code == Code::NothingToRestore => return Ok(None),
        restored => restored?,
    };
    let missing = restored
        .plan
        .trust(Purpose::Standby)
        .require_no_known_loss()
        .err();
    let problem = reason_to_reload(restored.problem.clone(), missing);
    Ok(Some(Loaded {
        keys: restored.log_report().map_or(0, |report| report.keys),
        volumes: restored.written.volumes.into_iter().collect(),
        problem,
        state: restored.plan,
    }))
}

/// A standby follows a running job, but a recorded change needs a snapshot. Another load would recover neither a lost meta nor
/// a proof, so the promotion reports those.
fn reason_to_reload(problem: Option<Failure>, known_missing: Option<Failure>) -> Option<Failure> {
    let needs_reload = |problem: &Failure| match problem.code {
        Code::TidbNotVerified | Code::Unproven => false,
        Code::RestoredAroundGaps => known_missing.is_some(),
        _ => true,
    };
    problem.filter(needs_reload).or(known_missing)
}

pub(super) struct RegisteredImport {
    cluster: Cluster,
    registration: Registration,
    client: ImportClient,
    in_flight: Arc<InFlight>,
}

impl RegisteredImport {
    pub async fn enter(
        cluster: &Cluster,
        in_flight: Arc<InFlight>,
        archive: String,
        restored: Ts,
    ) -> Result<Self, Failure> {
        let restore = RegisteredRestore {
            archive,
            restored,
            ranges: vec![EncodedRange::ALL],
            volume: None,
            shared_name: Some(imports::STANDBY_NAME.to_owned()),
        };
        checks::reachable(cluster, &restore.ranges).await?;
        Ok(RegisteredImport {
            cluster: cluster.clone(),
            registration: Registration::enter(cluster, restore).await?,
            client: ImportClient::new(StoreChannels::new(cluster.pd.clone())),
            in_flight,
        })
    }

    fn target(&self) -> ClusterTarget<'_> {
        ClusterTarget::new(
            &self.cluster,
            &self.registration,
            self.client.clone(),
            TargetOptions::default(),
        )
    }
}

/// [`Target::prepare`] is not passed on: it would scatter the regions of the whole cluster for each step.
#[async_trait]
impl Target for RegisteredImport {
    async fn regions(&self, range: &EncodedRange) -> Result<Vec<TargetRegion>, TargetError> {
        self.target().regions(range).await
    }

    async fn ingest(&self, region: &TargetRegion, ssts: &[SstFile]) -> Result<(), TargetError> {
        let added = self.in_flight.add(&region.range).await;
        let record = added.map_err(|failure| target_error(&failure))?;

        self.target().ingest(region, ssts).await?;
        self.in_flight.complete(record);
        Ok(())
    }
}

#[async_trait]
impl Import for RegisteredImport {
    async fn finish(self: Box<Self>, is_complete: bool) {
        if is_complete {
            self.registration.complete(None).await;
        }
        self.registration.leave().await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lost_meta_or_a_running_job_alone_needs_no_reload() {
        let failure = |code, what: &str| Some(Failure::new(code, what));
        let missing = failure(Code::RestoredAroundGaps, "a range was deleted");
        let unverified = failure(Code::RestoredAroundGaps, "restored, but unverified");
        let running = failure(Code::TidbNotVerified, "a job is running");
        let differs = failure(Code::TargetDiffers, "the target differs");

        assert_eq!(reason_to_reload(unverified.clone(), None), None);
        assert_eq!(reason_to_reload(running.clone(), None), None);
        assert_eq!(reason_to_reload(differs.clone(), None), differs);
        assert_eq!(
            reason_to_reload(unverified.clone(), missing.clone()),
            unverified
        );
        assert_eq!(reason_to_reload(running, missing.clone()), missing);
    }
}
