//! The audit and the rotating check read the cluster if no snapshot has confirmed the log. A playground with the keys of the model is that cluster.

use std::sync::atomic::Ordering::Relaxed;

use pitr_catalog::catalog;
use pitr_cluster::tls::Security;
use pitr_failure::{Code, Failure};
use pitr_format::Ts;
use pitr_format::catalog::Catalog;
use pitr_format::claim::{self, Claim};
use pitr_format::key_version::KeyVersion;
use pitr_jobs::Step as CheckStep;
use pitr_notation::time;
use pitr_playground::{Playground, PlaygroundConfig};
use pitr_tikv::cluster::Cluster;
use tokio::task::spawn_blocking;

use crate::copy::claim_of;
use crate::jobs::{ModelHost, check_job};
use crate::oracle::{Bypass, Quality};
use crate::steps::{Sealing, Step};
use crate::world::{CLUSTER_ID, DAY_MS};
use crate::{Invariant, Violation, World};

/// The manual promises a comparison after so long.
const LIVE_PERIOD_MS: u64 = 8 * DAY_MS;

impl World {
    /// The job must report a hidden commit, and nothing else: to a restore, and the audit also by failing, because the log remains
    /// unconfirmed.
    pub(crate) async fn compare_with_cluster(&mut self, step: Step) -> Result<(), Violation> {
        let hides_commit = matches!(
            step,
            Step::LiveAuditOfHiddenCommit | Step::RotationOfHiddenCommit
        );
        if !self.is_live_audit_due() {
            return Ok(());
        }

        let at = self.tick();
        Box::pin(self.flush(Sealing::AtOnce)).await;
        let compared = self.checkpoint;
        if compared < at {
            return Ok(());
        }

        let bypass = Bypass::LostTransaction(compared);
        if hides_commit {
            let value = at.to_string().into_bytes();
            self.model.set(bypass.keys()[0].as_bytes(), at, Some(value));
        }

        let dir = tempfile::tempdir_in(self.temp_dir()).unwrap();
        let mut config = PlaygroundConfig::new(dir.path());
        config.cluster_id = Some(CLUSTER_ID);
        let delay_ms = time::local_now().physical_ms() - self.tick().physical_ms();
        config.clock_delay_ms.store(delay_ms, Relaxed);
        let playground = Playground::start(config).unwrap();

        let mut host = self.host();
        host.cluster = Some(self.load_cluster(&playground).await);
        let ended = if matches!(step, Step::RotationJob | Step::RotationOfHiddenCommit) {
            Box::pin(self.rotate_through_all_keys(&host)).await
        } else {
            host.run(check_job(&[CheckStep::Audit, CheckStep::Comparison]))
                .await
        };

        // The clock of the playground has run in real time.
        self.now_ms = playground.timestamp().unwrap().physical_ms();
        let now = self.tick();
        spawn_blocking(move || playground.shutdown()).await.unwrap();
        match ended {
            Err(failure) if !(hides_commit && self.may_be_unconfirmed(&failure)) => {
                return self.check_failure(&failure);
            }
            Ok(()) if step == Step::LiveAuditOfHiddenCommit => {
                return Invariant::LossesAreRecorded
                    .violated("the audit does not report the unconfirmed log".to_owned());
            }
            _ => {}
        }

        self.model.oracle.last_live_audit = now;
        if hides_commit {
            let times = self.times_of_difference(compared, now);
            self.model.oracle.bypasses.push((bypass, times));
        }
        self.probe(compared).await.map(drop)
    }

    /// Runs the rotating check as after an outage of a whole round.
    async fn rotate_through_all_keys(&self, host: &ModelHost) -> Result<(), Failure> {
        let archive = catalog::open(&self.shared()).await?;
        let forget = |catalog: &mut Catalog| {
            catalog
                .evidence
                .keys
                .update("", "", |check| check.restored = Ts::ZERO);
        };
        catalog::record(&archive, forget).await?;
        host.run(check_job(&[CheckStep::Audit, CheckStep::Keys]))
            .await
    }

    /// Whether the audit reports an unconfirmed log, and the log is old enough for that.
    pub(crate) fn may_be_unconfirmed(&self, failure: &Failure) -> bool {
        failure.code == Code::LogNotProven
            && self.start.physical_ms() + LIVE_PERIOD_MS <= self.now_ms
    }

    /// A known defect would explain any difference, and the playground cannot imitate the PD of a cluster that had a clone.
    fn is_live_audit_due(&self) -> bool {
        let oracle = &self.model.oracle;
        let snapshots = oracle.bases.iter().map(|base| base.at);
        let confirmed = snapshots.fold(self.start.max(oracle.last_live_audit), Ts::max);

        confirmed.physical_ms() + LIVE_PERIOD_MS < self.now_ms
            && oracle.future() < Quality::Inexact
            && !self.was_harmed
            && !self.copy_history.has_forked
    }

    /// Gives the playground the keys at the checkpoint, and the claim on the archive.
    async fn load_cluster(&self, playground: &Playground) -> Cluster {
        let pd = vec![playground.pd_addr().to_string()];
        let cluster = Cluster::connect(&pd, &Security::default()).await.unwrap();

        let versions: Vec<_> = self
            .model
            .versions_at(self.checkpoint)
            .map(|(key, commit_ts, value)| KeyVersion {
                key: key.into(),
                value: Some(value.into()),
                start_ts: commit_ts.prev(),
                commit_ts,
            })
            .collect();
        cluster.kv().put_versions(&versions, || true).await.unwrap();

        if self.is_written_by_tikv {
            let own = Claim {
                pd,
                ..claim_of(self.start, true)
            };
            let encoded = claim::encode(&own).unwrap();
            self.storage.contents().set(&claim::path(1), encoded);
        }
        cluster
    }
}
