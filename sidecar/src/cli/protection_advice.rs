//! Suggests a log for a cluster that has just received its data.

use pitr_tasks::preflight::own_log_backup;
use pitr_tikv::cluster::{Cluster, members};

use super::args::PdArgs;
use super::output;

/// `state` is `restored` or `promoted`.
pub(super) async fn print(state: &str, pd: &PdArgs) {
    let Ok(cluster) = pd.connect().await else {
        return output::advise_protection(state);
    };
    if !has_sidecars(&cluster).await {
        return output::advise_protection(state);
    }

    // A sidecar refuses a store whose own log backup is on.
    let stores = cluster.tikv_stores().await.unwrap_or_default();
    let source = if own_log_backup::is_on_everywhere(&cluster, &stores).await {
        "--source builtin "
    } else {
        ""
    };

    // A restore worker is also the sidecar of its store, and a second one would be refused.
    output::say(&format!(
        "\nto protect the {state} cluster, add `{source}-s URL --retention 7d` with the URL of an empty storage to the `serve` processes \
         that run next to its stores, and restart them"
    ));
}

async fn has_sidecars(cluster: &Cluster) -> bool {
    let stores = members::stores(cluster).await.unwrap_or_default();
    stores
        .iter()
        .any(|store| store.sidecar.is_some() && !store.is_embedded())
}
