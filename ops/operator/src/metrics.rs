//! What Prometheus gets: the statuses of all objects, as the watches of the controllers know them. So a series ends with its object.

use std::net::SocketAddr;
use std::sync::Arc;

use axum::Router;
use axum::http::StatusCode;
use axum::routing::get;
use jiff::Timestamp;
use kube::ResourceExt;
use kube::runtime::reflector::Store;
use prometheus::{
    GaugeVec, IntGaugeVec, Registry, TextEncoder, register_gauge_vec_with_registry,
    register_int_gauge_vec_with_registry,
};
use tokio::net::TcpListener;

use crate::kinds::{
    Kind, PastView, ProtectedCluster, Recoverable, Restore, Standby, StorageLocation, Verification,
};

/// The objects as the controllers know them.
pub struct KnownObjects {
    /// Protected clusters.
    pub clusters: Store<ProtectedCluster>,
    /// Storages.
    pub locations: Store<StorageLocation>,
    /// Restores.
    pub restores: Store<Restore>,
    /// Verifications.
    pub verifications: Store<Verification>,
    /// Views.
    pub views: Store<PastView>,
    /// Standbys.
    pub standbys: Store<Standby>,
}

struct Series {
    conditions: IntGaugeVec,
    recoverable_from: GaugeVec,
    recoverable_to: GaugeVec,
}

impl Series {
    fn new(registry: &Registry) -> prometheus::Result<Self> {
        Ok(Series {
            conditions: register_int_gauge_vec_with_registry!(
                "tikv_pitr_operator_condition",
                "1 for the current status of each condition of an object.",
                &["kind", "name", "condition", "status"],
                registry
            )?,
            recoverable_from: register_gauge_vec_with_registry!(
                "tikv_pitr_operator_recoverable_from_timestamp_seconds",
                "Start of the latest period in which every second can be restored.",
                &["kind", "name"],
                registry
            )?,
            recoverable_to: register_gauge_vec_with_registry!(
                "tikv_pitr_operator_recoverable_to_timestamp_seconds",
                "Latest point in time that can be restored.",
                &["kind", "name"],
                registry
            )?,
        })
    }

    fn show_conditions<K: Kind + Clone + 'static>(&self, objects: &Store<K>) {
        for object in objects.state() {
            let (kind, name) = (K::kind(&()), object.name_any());
            for condition in object.conditions() {
                let state = condition.status.to_lowercase();
                let labels = [&*kind, &*name, &*condition.type_, &*state];
                self.conditions.with_label_values(&labels).set(1);
            }
        }
    }

    fn show_recoverable<K: Kind>(&self, object: &K, moments: &Recoverable) {
        let (kind, name) = (K::kind(&()), object.name_any());
        for (series, moment) in [
            (&self.recoverable_from, &moments.from),
            (&self.recoverable_to, &moments.to),
        ] {
            if let Ok(moment) = moment.parse::<Timestamp>() {
                let series = series.with_label_values(&[&*kind, &*name]);
                series.set(moment.as_second() as f64);
            }
        }
    }
}

impl KnownObjects {
    /// Everything in Prometheus' text format.
    pub fn text(&self) -> prometheus::Result<String> {
        let registry = Registry::new();
        let series = Series::new(&registry)?;

        series.show_conditions(&self.clusters);
        series.show_conditions(&self.locations);
        series.show_conditions(&self.restores);
        series.show_conditions(&self.verifications);
        series.show_conditions(&self.standbys);
        series.show_conditions(&self.views);

        for cluster in self.clusters.state() {
            if let Some(status) = &cluster.status
                && let Some(moments) = &status.recoverable
            {
                series.show_recoverable(&*cluster, moments);
            }
        }
        for location in self.locations.state() {
            if let Some(status) = &location.status
                && let Some(moments) = &status.recoverable
            {
                series.show_recoverable(&*location, moments);
            }
        }

        TextEncoder::new().encode_to_string(&registry.gather())
    }
}

/// Serves `/metrics` and `/healthz` for ever.
pub async fn serve(address: SocketAddr, objects: KnownObjects) -> std::io::Result<()> {
    let objects = Arc::new(objects);
    let metrics = move || async move {
        let failed =
            |error: prometheus::Error| (StatusCode::INTERNAL_SERVER_ERROR, error.to_string());
        objects.text().map_err(failed)
    };
    let pages = Router::new()
        .route("/metrics", get(metrics))
        .route("/healthz", get(|| async { "ok\n" }));
    axum::serve(TcpListener::bind(address).await?, pages).await
}

#[cfg(test)]
mod tests {
    use kube::runtime::{reflector, watcher};

    use super::*;
    use crate::conditions::{Finding, Truth, conditions};
    use crate::kinds::{StorageLocationSpec, StorageLocationStatus};

    fn store<K>(objects: Vec<K>) -> Store<K>
    where
        K: Kind + Clone + 'static,
    {
        let (reader, mut writer) = reflector::store();
        for object in objects {
            writer.apply_watcher_event(&watcher::Event::Apply(object));
        }
        reader
    }

    #[test]
    fn each_object_has_its_series_while_it_exists() {
        let spec = StorageLocationSpec {
            url: "s3://b/p".to_owned(),
            credentials: None,
            service_account: None,
            master_key: None,
            master_key_secret: None,
            find_archives: false,
        };
        let mut location = StorageLocation::new("backups", spec);
        let available = Finding {
            kind: "Available",
            truth: Truth::Unknown,
            reason: "Why",
            message: String::new(),
        };
        location.status = Some(StorageLocationStatus {
            conditions: conditions(&[], vec![available], None, Timestamp::UNIX_EPOCH),
            recoverable: Some(Recoverable {
                from: "1970-01-01T00:01:00Z".to_owned(),
                to: "1970-01-01T00:02:00Z".to_owned(),
                earlier: Vec::new(),
            }),
            ..StorageLocationStatus::default()
        });
        let text = |locations| {
            let objects = KnownObjects {
                clusters: store(Vec::new()),
                locations: store(locations),
                restores: store(Vec::new()),
                verifications: store(Vec::new()),
                views: store(Vec::new()),
                standbys: store(Vec::new()),
            };
            objects.text().unwrap()
        };
        let shown = text(vec![location]);
        for line in [
            r#"tikv_pitr_operator_condition{condition="Available",kind="StorageLocation",name="backups",status="unknown"} 1"#,
            r#"tikv_pitr_operator_recoverable_from_timestamp_seconds{kind="StorageLocation",name="backups"} 60"#,
            r#"tikv_pitr_operator_recoverable_to_timestamp_seconds{kind="StorageLocation",name="backups"} 120"#,
        ] {
            assert!(shown.contains(line), "{shown}");
        }
        assert_eq!(text(Vec::new()), "");
    }
}
