//! Writes the small objects of an archive again that are lost or damaged, from the catalog and from PD.
//!
//! This only follows a renewal of the claim, which proves that the archive has the history of this cluster.

use std::time::Duration;

use pitr_authority::claim::object;
use pitr_authority::claim::renewal::{ClaimRenewal, repair_checkpoints};
use pitr_catalog::upgrade::Migration;
use pitr_catalog::{archive, catalog, repair};
use pitr_cluster::tasks::Task;
use pitr_failure::Failure;
use pitr_format::claim::Claim;
use pitr_storage::SharedStorage;
use pitr_tikv::cluster::Cluster;
use tokio::sync::watch;
use tokio::time::Instant;

/// How often the objects are checked that neither the log nor a reader depends on.
const CHECK_INTERVAL: Duration = Duration::from_secs(3600);

/// A renewal of the claim that has succeeded.
#[derive(Clone)]
pub(super) struct Renewed {
    claim: Claim,
    lacks_head: bool,
}

impl Renewed {
    pub fn of(renewal: &ClaimRenewal) -> Option<Self> {
        Some(Renewed {
            claim: renewal.renewed()?.clone(),
            lacks_head: renewal.lacks_head(),
        })
    }
}

/// The small objects of the archive of one task.
pub(super) struct SmallObjects {
    cluster: Cluster,
    storage: SharedStorage,
    task: Task,
    /// The claim that was last recorded in the catalog, and when all objects were checked with it.
    checked: Option<(Claim, Instant)>,
    /// `None` once the archive has the current format.
    migration: Option<Migration>,
}

impl SmallObjects {
    pub fn new(cluster: &Cluster, storage: &SharedStorage, task: &Task) -> Self {
        SmallObjects {
            cluster: cluster.clone(),
            storage: storage.clone(),
            task: task.clone(),
            checked: None,
            migration: Some(Migration::default()),
        }
    }

    /// Runs beside the renewals, so that a slow storage delays none of them. What fails is retried after the next one.
    pub async fn run(mut self, mut renewals: watch::Receiver<Option<Renewed>>) {
        let mut is_failing = false;
        while renewals.changed().await.is_ok() {
            let Some(renewed) = renewals.borrow_and_update().clone() else {
                continue;
            };

            let repaired = Box::pin(self.repair(renewed)).await;
            let migrated = Box::pin(self.migrate()).await;
            let repaired = repaired.and(migrated);
            if let (Err(failure), false) = (&repaired, is_failing) {
                tracing::warn!(
                    task = self.task.name,
                    reason = failure.one_line(),
                    "cannot check or repair the small objects of the archive"
                );
            }
            is_failing = repaired.is_err();
        }
    }

    async fn repair(&mut self, renewed: Renewed) -> Result<(), Failure> {
        if renewed.lacks_head {
            self.write_head().await?;
        }

        let claim = renewed.claim;
        let is_checked = self.checked.as_ref().is_some_and(|(recorded, at)| {
            let is_same = recorded.terms == claim.terms && recorded.pd == claim.pd;
            is_same && at.elapsed() < CHECK_INTERVAL
        });
        if is_checked || !object::record(&self.storage, &claim).await? {
            return Ok(());
        }

        // What follows is not retried before the next check, because each attempt would change the catalog.
        self.checked = Some((claim, Instant::now()));
        repair_checkpoints(&self.cluster.tasks, &self.storage, &self.task).await?;
        let archive = catalog::open(&self.storage).await?;
        for warning in repair::rewrite_objects(&archive).await? {
            tracing::warn!(task = self.task.name, "{warning}");
        }
        Ok(())
    }

    async fn migrate(&mut self) -> Result<(), Failure> {
        let Some(migration) = &mut self.migration else {
            return Ok(());
        };

        let archive = catalog::open(&self.storage).await?;
        if !migration.attempt(&self.cluster, &archive).await? {
            return Ok(());
        }
        if archive.catalog().is_outdated() {
            let task = &self.task.name;
            tracing::info!(task, "migrated the archive; older versions now refuse it");
        }
        self.migration = None;
        Ok(())
    }

    async fn write_head(&self) -> Result<(), Failure> {
        let stores = self.cluster.pd.stores().await?;
        let versions = stores.into_iter().map(|store| store.version);
        let version = versions.filter(|version| !version.is_empty()).min();
        // Readers take an object without a version for a missing one.
        let version = version.unwrap_or_else(|| "unknown".to_owned());

        let info = archive::info(self.storage.as_ref()).await?;
        archive::write_lost_head(&self.storage, &info, version).await?;
        tracing::warn!(
            task = self.task.name,
            "`backupmeta` was missing or damaged, and was written again"
        );

        // A log that BR began now has our form of the object, with which readers expect a record of its ranges.
        catalog::maintain(&self.storage, &self.task.name, &self.task.ranges).await
    }
}
