//! Checks that a log of TiKV's own can be started again before it is stopped. Another storage, or the start of encryption,
//! needs such a restart, and nothing holds back GC for a log that stays stopped.

use pitr_buckets::StorageUrl;
use pitr_catalog::archive::{self, Found};
use pitr_encryption::{Keys, rotation};
use pitr_failure::{Code, Failure, NextCommand, advice};
use pitr_format::place::is_same_place;
use pitr_notation::ranges;
use pitr_storage::SharedStorage;
use pitr_storage::cloud::CloudAccess;
use pitr_tikv::cluster::{Cluster, advancer};
use pitr_tikv::source::Source;

use super::continued_archive;
use super::start::{self, Destination, Request};
use crate::preflight::storage_contract;

/// Fails if `log start --source builtin` of all keys into this storage might be refused once the running task has stopped.
pub async fn check(
    cluster: &Cluster,
    task: &str,
    url: &str,
    clouds: &CloudAccess,
    keys: Keys,
) -> Result<(), Failure> {
    let request = Request {
        task: task.to_owned(),
        storage_url: StorageUrl::from(url.to_owned()).with_keys(keys),
        clouds: clouds.clone(),
        start: None,
        end: None,
        ranges: vec![ranges::everything()],
        source: Source::Builtin,
        exceptions: Vec::new(),
        take_over: false,
        same_history: false,
        sends_credentials: false,
        metadata_urls: Default::default(),
    };
    let storage = inspect(cluster, &request).await?;
    let outcomes = storage_contract::probe(&storage).await?;
    outcomes.into_iter().try_for_each(|(_, result)| result)
}

/// Fails if this request might be refused once its task has stopped. Returns its storage, which was not probed.
async fn inspect(cluster: &Cluster, request: &Request) -> Result<SharedStorage, Failure> {
    let task = request.task.as_str();
    request.security_config()?;
    let destination = Destination::open(request).await?;
    let (mut inspection, mut started) = start::inspect(cluster, request, &destination).await?;
    let storage = &destination.storage;
    rotation::check(storage, request.storage_url.keys()).await?;
    if let Found::Archive(info) = archive::look(storage).await? {
        let running = cluster
            .tasks
            .find(task)
            .await?
            .and_then(|(task, _)| task.info.storage);
        // Whether its history is that of this cluster is known only after a stop.
        if !running.is_some_and(|running| is_same_place(&running, &destination.backend)) {
            return Err(Failure::new(
                Code::TaskExists,
                "the storage contains a different archive than that of the running log",
            )
            .at(storage.uri())
            .action(advice![
                "specify an empty storage; or run ",
                NextCommand::log_stop(task),
                " to try to continue that archive"
            ]));
        }
        advancer::refuse_for_log_from_the_past(cluster).await?;
        continued_archive::inspect(cluster, request, storage, &info, &mut started).await?;
        start::hold_gc(cluster, &mut inspection.preflight, task, started.start_ts).await?;
    }
    Ok(destination.storage)
}
