//! Suggests a log for a cluster that has just received its data.

use pitr_foundation::cluster::members;

use super::args::PdArgs;
use super::output;

/// `state` is `restored` or `promoted`.
pub(super) async fn print(state: &str, pd: &PdArgs) {
    let stores = match pd.connect().await {
        Ok(cluster) => members::stores(&cluster).await.unwrap_or_default(),
        Err(_) => Vec::new(),
    };
    let has_sidecars = stores
        .iter()
        .any(|store| store.sidecar.is_some() && !store.is_embedded());
    if !has_sidecars {
        return output::advise_protection(state);
    }

    // A restore worker is also the sidecar of its store, and a second one would be refused.
    output::say(&format!(
        "\nto protect the {state} cluster, add `-s URL --retention 7d` with the URL of an empty storage to the `serve` processes that run \
         next to its stores, and restart them"
    ));
}
