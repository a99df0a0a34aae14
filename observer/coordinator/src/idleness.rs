//! Decides which rounds of requested flushes an idle cluster can do without. Each round costs requests to the storage.
//!
//! The stores are asked for their counts of changes instead, at the same interval, so the first new write is flushed as soon as any
//! other. A wrong count only delays the checkpoint, by [`MAX_IDLE_LAG`] at most.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::future::{join, join_all};
use pitr_authority::request_metadata::{CHANGES, read_changes};
use pitr_format::Ts;
use pitr_proto::logbackup::GetLastFlushTsOfRegionRequest;
use tokio::time::{Instant, timeout};
use tonic::Request;
use tonic::metadata::MetadataValue;

use crate::directory::Endpoint;
use crate::leadership::Leadership;
use crate::own_log::{read_counters, sum_of};
use crate::policy::lag;
use crate::store_pages;
use crate::streams::client;

/// An idle cluster is flushed when its checkpoint is this old. `status` and the alerts allow more than a minute.
pub(crate) const MAX_IDLE_LAG: Duration = Duration::from_secs(40);
/// A cluster is idle after so long without a change. It exceeds [`MAX_IDLE_LAG`], so a round is skipped only after the checkpoint has
/// passed the last change.
const IDLE_AFTER: Duration = Duration::from_secs(120);
/// A round waits at most so long for the counts.
const SURVEY_TIMEOUT: Duration = Duration::from_secs(2);

/// What a store has counted since it started.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Counts {
    started: u64,
    changes: u64,
    /// Reveals the writes of a TiKV that does not count its changes, at its next flush.
    files: u64,
}

impl Counts {
    fn of_tikv(page: &[u8]) -> Self {
        let counters = read_counters(page).counters;
        let page = String::from_utf8_lossy(page);
        Counts {
            started: counters.started,
            changes: sum_of(&page, "tikv_log_backup_handle_kv_batch_sum", ""),
            files: counters.files,
        }
    }

    async fn of_sidecar(shared: &Leadership, endpoint: &Endpoint) -> Option<Self> {
        let mut request = Request::new(GetLastFlushTsOfRegionRequest::default());
        let question = MetadataValue::from_static("");
        request.metadata_mut().insert(CHANGES, question);
        let mut client = client(shared.pd.security(), &endpoint.address).ok()?;
        let answer = client.get_last_flush_ts_of_region(request).await.ok()?;
        Some(Counts {
            changes: read_changes(answer.metadata())?,
            ..Counts::default()
        })
    }
}

/// The counts of all stores.
pub(crate) struct Survey {
    /// PD's time after they were read.
    now: Ts,
    stores: BTreeMap<u64, Counts>,
}

impl Survey {
    /// Returns `None` unless every store has answered.
    pub async fn read(shared: Arc<Leadership>) -> Option<Self> {
        let endpoints = shared.endpoints.borrow().clone();
        let mut sidecars = Vec::new();
        for endpoint in endpoints.iter() {
            if endpoint.own_status_address.is_none() {
                let asking = Counts::of_sidecar(&shared, endpoint);
                sidecars.push(async { (endpoint.store_id, asking.await) });
            }
        }
        let reading = async {
            let pages = store_pages::read(&shared, |_, page| Counts::of_tikv(page));
            let (tikvs, sidecars) = join(pages, join_all(sidecars)).await;
            let answers = tikvs.into_iter().chain(sidecars);
            let stores = answers.filter_map(|(store, counts)| Some((store, counts?)));
            let stores = BTreeMap::from_iter(stores);
            let now = shared.pd.tso().await.ok()?;
            (stores.len() == endpoints.len()).then_some(Survey { now, stores })
        };
        timeout(SURVEY_TIMEOUT, reading).await.ok()?
    }
}

/// Whether the stores of a task have had changes lately. No I/O.
#[derive(Default)]
pub(crate) struct Idleness {
    /// The last counts, and when they were first seen. They are empty if a store has not answered.
    last: Option<(BTreeMap<u64, Counts>, Instant)>,
    is_idle: bool,
}

impl Idleness {
    /// Whether the last survey has found no change for a long time.
    pub fn is_idle(&self) -> bool {
        self.is_idle
    }

    /// A busy cluster is surveyed rarely.
    pub fn is_survey_due(&self, now: Instant) -> bool {
        let last = self.last.as_ref();
        last.is_none_or(|(_, since)| now >= *since + IDLE_AFTER)
    }

    /// Returns whether the round after this survey can be skipped.
    pub fn add(&mut self, survey: Option<Survey>, checkpoint: Ts, now: Instant) -> bool {
        let is_recent = survey
            .as_ref()
            .is_some_and(|it| lag(it.now, checkpoint) < MAX_IDLE_LAG);
        let stores = survey.map(|it| it.stores).unwrap_or_default();
        let last = self.last.as_ref();
        let is_unchanged = !stores.is_empty() && last.is_some_and(|(last, _)| *last == stores);
        if !is_unchanged {
            self.last = Some((stores, now));
        }
        self.is_idle = is_unchanged && self.is_survey_due(now);
        self.is_idle && is_recent
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const INTERVAL: u64 = 5;

    /// Returns the seconds with a round, given the count of a store and the time up to which a round can advance the checkpoint.
    fn rounds(count: impl Fn(u64) -> Option<u64>, reach: impl Fn(u64) -> u64) -> Vec<u64> {
        let began = Instant::now();
        let ts = |second: u64| Ts::compose(1000 * second, 0);
        let mut idleness = Idleness::default();
        let mut checkpoint = 0;
        let mut rounds = Vec::new();
        for second in (0..=400).step_by(INTERVAL as usize) {
            let now = began + Duration::from_secs(second);
            let survey = count(second).map(|changes| {
                let counts = Counts {
                    changes,
                    ..Counts::default()
                };
                Survey {
                    now: ts(second),
                    stores: [(1, counts)].into(),
                }
            });
            let may_skip = idleness.is_idle();
            let is_needless =
                idleness.is_survey_due(now) && idleness.add(survey, ts(checkpoint), now);
            if !(may_skip && is_needless) {
                checkpoint = reach(second);
                rounds.push(second);
            }
        }
        rounds
    }

    fn every_interval(from: u64, until: u64) -> Vec<u64> {
        (from..=until).step_by(INTERVAL as usize).collect()
    }

    #[test]
    fn an_idle_cluster_is_flushed_rarely_until_its_first_change() {
        let count = |second| Some(u64::from(second > 222));
        let expected = [
            every_interval(0, 120),
            vec![160, 200],
            every_interval(225, 345),
            vec![385],
        ];
        assert_eq!(rounds(count, |second| second), expected.concat());
    }

    #[test]
    fn no_round_is_skipped_while_a_store_has_changes_or_does_not_answer() {
        assert_eq!(rounds(Some, |second| second), every_interval(0, 400));
        assert_eq!(rounds(|_| None, |second| second), every_interval(0, 400));
    }

    #[test]
    fn no_round_is_skipped_while_the_checkpoint_is_blocked() {
        let blocked = |second: u64| second.min(10);
        assert_eq!(rounds(|_| Some(1), blocked), every_interval(0, 400));
    }
}
