//! The units of work that a job hands to its [`Host`], which may pass them to other processes.

use pitr_catalog::ListingCache;
use pitr_checks::audit::AuditPart;
use pitr_checks::key_check;
use pitr_checks::read_back::{LogPart, SnapshotPart};
use pitr_failure::Failure;
use pitr_format::Ts;
use pitr_snapshots::key_parts::KeyPart;
use pitr_snapshots::summarizer;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::{Value, to_value};

use crate::host::on_timeline;
use crate::{Host, Load};

/// Work that needs only the archive and the cluster, and may be repeated.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Part {
    /// Summarizes files of the snapshot in a folder.
    Summarize(String, KeyPart),
    /// Compares keys of a snapshot with the log.
    Audit(AuditPart),
    /// Test-restores keys.
    Restore(KeyPart),
    /// Also compares them with the cluster.
    Compare(KeyPart),
    /// Reads files of a snapshot back.
    ReadSnapshot(SnapshotPart),
    /// Reads flushes of the log back.
    ReadLog(LogPart),
}

/// The result of a [`Part`].
#[derive(Debug, Serialize, Deserialize)]
pub struct Answer {
    /// When the work began, by PD's clock.
    began: u64,
    value: Value,
}

impl Part {
    /// Does the work in this process. The parts of one job should have the same `listings`.
    pub async fn run(
        self,
        host: &(impl Host + ?Sized),
        load: Load,
        listings: ListingCache,
    ) -> Result<Answer, Failure> {
        let cluster = host.cluster();
        let began = host.now().await?.get();
        let working = on_timeline(host, load, async move |mut timeline| {
            let dir = &timeline.temp_dir.clone().unwrap_or_default();
            timeline.listing_cache = Some(listings);
            let value = match &self {
                Part::Summarize(folder, keys) => {
                    to_value(Box::pin(summarizer::read_part(&timeline, folder, keys, dir)).await?)
                }
                Part::Audit(part) => to_value(Box::pin(part.run(&timeline, dir)).await?),
                Part::Restore(keys) | Part::Compare(keys) => {
                    let cluster = cluster.filter(|_| matches!(self, Part::Compare(_)));
                    to_value(Box::pin(key_check::run(timeline, keys, cluster.as_ref(), dir)).await?)
                }
                Part::ReadSnapshot(part) => to_value(Box::pin(part.run(&timeline, dir)).await?),
                Part::ReadLog(part) => to_value(Box::pin(part.run(&timeline)).await?),
            };
            value.map_err(Failure::internal)
        });
        Ok(Answer {
            began,
            value: Box::pin(working).await?,
        })
    }
}

/// Returns the results of all parts of a job in order, and when the first one began, which may have been before a restart.
pub(crate) async fn complete<T: DeserializeOwned>(
    host: &impl Host,
    job: &'static str,
    parts: Vec<Part>,
) -> Result<(Vec<T>, Ts), Failure> {
    let (mut results, mut began) = (Vec::new(), host.now().await?);
    for answer in host.complete(job, parts).await? {
        began = began.min(Ts::new(answer.began));
        results.push(serde_json::from_value(answer.value).map_err(Failure::internal)?);
    }
    Ok((results, began))
}
