//! What all reconcilers share.

use std::time::Duration;

use jiff::Timestamp;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Condition;
use kube::runtime::controller::Action;

use crate::api::{ApiError, KubernetesApi, Namespaced};
use crate::clusters::Connections;
use crate::conditions::unchanged_for;
use crate::kinds::{Conditions, Kind};

/// Shortest time between two looks at an object that is still changing.
const SHORTEST_INTERVAL: Duration = Duration::from_secs(5);

/// What all reconcilers share.
pub struct Context {
    /// The Kubernetes API.
    pub api: KubernetesApi,
    /// Connections to TiKV clusters.
    pub connections: Connections,
    /// Image of the pods that are created.
    pub image: String,
    /// Time between two looks at an object that does not change.
    pub interval: Duration,
}

impl Context {
    /// Ends a reconciliation: writes the status, and schedules the next one.
    pub async fn finish<K: Namespaced + Kind>(
        &self,
        object: &K,
        status: &K::Status,
        is_settled: bool,
    ) -> Result<Action, ApiError> {
        self.api.apply_status(object, status).await?;
        Ok(Action::requeue(
            self.next_look(is_settled, status.conditions()),
        ))
    }

    /// Time until an object is looked at again. One that is not settled is looked at often after a change, and then ever more rarely: an
    /// operator that starts among hundreds of new objects would ask the API server too much.
    pub fn next_look(&self, is_settled: bool, conditions: &[Condition]) -> Duration {
        if is_settled {
            return self.interval;
        }
        let unchanged_for = unchanged_for(conditions, Timestamp::now());
        (unchanged_for / 4)
            .max(SHORTEST_INTERVAL)
            .min(self.interval)
    }
}
