//! What a `serve` process has to ask PD and the stores about a task, so that it judges the task as `status` does.

use pitr_failure::Failure;
use pitr_tikv::cluster::reachability::StoreProbe;
use pitr_tikv::cluster::task_state::TaskOnStore;
use pitr_tikv::cluster::{Cluster, members};

use crate::log::job_reports::JobReports;
use crate::log::status::{StateInPd, StoreError, hazards_of};
use crate::preflight::hazards::Hazard;

/// The findings about one task.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct ClusterFindings {
    /// All stores, with the reason if one cannot be reached.
    pub(super) stores: Vec<TaskOnStore>,
    pub(super) errors: Vec<StoreError>,
    pub(super) hazards: Vec<Hazard>,
    pub(super) lost_history: bool,
    pub(super) snapshot_problem: Option<String>,
}

impl ClusterFindings {
    /// Returns the name, the findings and the jobs of every task. `sample` is that of [`StoreProbe::find_unreachable`].
    pub async fn read(
        cluster: &Cluster,
        probe: &mut StoreProbe,
        sample: usize,
    ) -> Result<Vec<(String, Self, JobReports)>, Failure> {
        // First, because it may take seconds, in which the state in PD would become outdated.
        let tikvs = cluster.tikv_stores().await?;
        let unreachable = probe.find_unreachable(&tikvs, sample).await;
        let stores = members::stores(cluster).await?;
        let coordinators = members::coordinators(&cluster.etcd).await?;
        let safe_point = cluster.pd.gc_safe_point().await?;
        let (tasks, _) = cluster.tasks.list().await?;

        let mut found = Vec::new();
        for task in tasks {
            let mut on_stores = members::task_on_stores(&stores, &task.name);
            for store in &mut on_stores {
                store.tikv_problem = unreachable.get(&store.store_id).cloned();
            }

            let hazards = hazards_of(cluster, &task).await?;
            let state = StateInPd::read(cluster, &task, safe_point).await?;
            let findings = ClusterFindings {
                stores: on_stores,
                errors: state.errors,
                hazards,
                lost_history: state.lost_history,
                snapshot_problem: members::snapshot_problem(&stores, &coordinators, &task.name),
            };
            let jobs = JobReports::read(cluster, &task, &stores, &coordinators).await?;
            found.push((task.name, findings, jobs));
        }
        Ok(found)
    }
}
