//! Looks into a storage, and shows what can be restored from it.

pub mod decide;
mod found_archives;

use std::sync::Arc;
use std::time::Duration;

use jiff::Timestamp;
use kube::runtime::controller::Action;
use pitr_catalog::Timeline;
use pitr_catalog::archive::{self, Found};
use pitr_failure::Failure;
use pitr_recovery_window::ArchiveFacts;
use pitr_storage::{Location as Place, SharedStorage};
use tokio::time::timeout;

use self::decide::Contents;
use crate::api::ApiError;
use crate::context::Context;
use crate::kinds::{Recoverable, StorageLocation};
use crate::location::Location;
use crate::problem::Problem;

/// How long a storage may take to answer.
const READ_TIMEOUT: Duration = Duration::from_secs(30);

/// Brings the status of a location up to date.
pub async fn reconcile(
    location: Arc<StorageLocation>,
    context: Arc<Context>,
) -> Result<Action, ApiError> {
    let api = &context.api;
    let found = match Location::of(api, &location).await? {
        Ok(storage) => match in_time(&storage, look(&storage)).await {
            Ok((opened, contents)) if location.spec.find_archives => {
                let adopted = found_archives::adopt(api, &location, &opened).await?;
                adopted.map(|()| contents)
            }
            read => read.map(|(_, contents)| contents),
        },
        Err(problem) => Err(problem),
    };
    let is_settled = found.is_ok();
    let status = decide::status(&location, found, Timestamp::now());
    context.finish(&*location, &status, is_settled).await
}

/// Returns what `latest` means in an archive now. Unlike the end of its recoverable times, this does not go back before a gap.
pub async fn latest(storage: &Location) -> Result<String, Problem> {
    let reading = async {
        let opened = storage.clouds.open_existing(&Place::parse(&storage.url)?)?;
        let timeline = Timeline::open(opened, Default::default()).await?;
        Ok(ArchiveFacts::read(&timeline).await?.window())
    };
    decide::latest(&in_time(storage, reading).await?)
}

async fn in_time<T>(
    storage: &Location,
    reading: impl Future<Output = Result<T, Failure>>,
) -> Result<T, Problem> {
    let reading = timeout(READ_TIMEOUT, reading);
    let read = reading.await.map_err(|_| {
        Problem::new(
            format!(
                "the storage {} did not answer within {} s",
                storage.url,
                READ_TIMEOUT.as_secs()
            ),
            "check the endpoint and the network policies of the operator's namespace",
        )
    })?;
    Ok(read?)
}

async fn look(storage: &Location) -> Result<(SharedStorage, Contents), Failure> {
    let opened = storage.clouds.open_existing(&Place::parse(&storage.url)?)?;
    let Found::Archive(info) = archive::look(&opened).await? else {
        return Ok((opened, Contents::Nothing));
    };
    let facts =
        ArchiveFacts::read(&Timeline::open(opened.clone(), Default::default()).await?).await?;
    let window = facts.window();
    let contents = Contents::Archive {
        cluster_id: info.backup_meta.as_ref().map(|meta| meta.cluster_id),
        recoverable: Recoverable::of(&window),
        sentence: window.sentence(None),
    };
    Ok((opened, contents))
}
