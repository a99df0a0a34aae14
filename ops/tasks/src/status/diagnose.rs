//! `diagnose`: what a bug report needs, as one document: versions, the list of `check`, the status of the cluster, and of each
//! sidecar its status, configuration, metrics and recent log. None of these pages has a secret.

use std::collections::BTreeMap;

use futures::stream::{StreamExt, iter};
use pitr_cluster::tls::Security;
use pitr_failure::Failure;
use pitr_notation::time;
use pitr_tikv::cluster::members::{self, StoreStatus};
use pitr_tikv::cluster::{Cluster, pages};
use schemars::JsonSchema;
use serde::Serialize;

use crate::preflight::report::Report;
use crate::status::check;

/// The pages of a sidecar that are taken.
const PAGES: [&str; 5] = [
    "/status.json",
    "/config",
    "/healthz?verbose",
    "/metrics",
    "/log",
];
/// Sidecars that are asked at a time.
const AT_A_TIME: usize = 8;

/// The document.
#[derive(Debug, Serialize, JsonSchema)]
pub struct Bundle {
    /// Version of the binary that made it.
    pub version: &'static str,
    /// When.
    pub made_at: String,
    /// Operating system and processor.
    pub machine: String,
    /// What `check` says.
    pub check: Report,
    /// Why PD says nothing; empty if it does.
    pub pd_problem: String,
    /// Versions and states of the stores, as PD has them.
    pub tikv: Vec<String>,
    /// Every store and its sidecar.
    pub stores: Vec<StoreStatus>,
    /// What each sidecar shows, by address and page.
    pub sidecars: BTreeMap<String, BTreeMap<String, String>>,
}

/// Collects everything that answers. `sidecar` is asked although PD does not know it.
pub async fn collect(
    version: &'static str,
    request: &check::Request,
    sidecar: Option<&str>,
) -> Bundle {
    let check = check::look(Report::default(), request).await;
    let cluster = of_cluster(request).await;
    let (pd_problem, tikv, stores) = match cluster {
        Ok((tikv, stores)) => (String::new(), tikv, stores),
        Err(failure) => (failure.one_line(), Vec::new(), Vec::new()),
    };
    let known = stores
        .iter()
        .filter(|store| !store.is_embedded())
        .filter_map(|store| store.sidecar.as_ref());
    let known = known.map(|member| member.address.clone());
    let addresses: Vec<String> = known.chain(sidecar.map(str::to_owned)).collect();
    let asked = addresses.into_iter().map(|address| async {
        let pages = of_sidecar(&request.security, &address).await;
        (address, pages)
    });
    let asked: Vec<_> = asked.collect();
    Bundle {
        version,
        made_at: time::show(time::local_now()).utc,
        machine: format!("{} {}", std::env::consts::OS, std::env::consts::ARCH),
        check,
        pd_problem,
        tikv,
        stores,
        sidecars: iter(asked).buffer_unordered(AT_A_TIME).collect().await,
    }
}

async fn of_cluster(request: &check::Request) -> Result<(Vec<String>, Vec<StoreStatus>), Failure> {
    let cluster = Cluster::connect(
        request.endpoints.as_deref().unwrap_or_default(),
        &request.security,
    )
    .await?;
    let stores = cluster.tikv_stores().await?;
    let shown = stores.iter().map(|store| {
        let (id, address) = (store.id, &store.address);
        format!(
            "store {id} at {address}, TiKV {}, state {}",
            store.version, store.state
        )
    });
    Ok((shown.collect(), members::stores(&cluster).await?))
}

async fn of_sidecar(security: &Security, address: &str) -> BTreeMap<String, String> {
    let mut found = BTreeMap::new();
    for path in PAGES {
        let body = pages::get(security, address, path).await;
        let text = match body {
            Ok(body) => String::from_utf8_lossy(&body).into_owned(),
            Err(why) => format!("no response: {why}"),
        };
        found.insert(path.to_owned(), text);
    }
    found
}
