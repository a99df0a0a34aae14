//! Asking the stores for the regions that lag: each leader for its regions, at most 1024 at once.
//!
//! An answer counts only for the very region and version that was asked for; a region that its
//! store does not know, or knows in another version, is asked again with the next poll.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use pitr_cluster::pd::{PdClient, Region, RegionListing};
use pitr_cluster::tls::Security;
use pitr_format::{EncodedRange, Ts};
use pitr_proto::logbackup::log_backup_client::LogBackupClient;
use pitr_proto::logbackup::{
    GetLastFlushTsOfRegionRequest, GetLastFlushTsOfRegionResponse, RegionIdentity,
};
use tokio::time::timeout;
use tonic::transport::Channel;

use crate::CoordinatorError;
use crate::directory::Endpoint;
use crate::own_log::{NOT_KNOWN_YET, SpeaksSince};
use crate::status::StoreProgress;
use crate::streams::{client, for_task};

/// Regions asked for in one call.
const BATCH: usize = 1024;
/// How long a store may take for a batch.
const CALL: Duration = Duration::from_secs(8);

/// What a poll brought.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Polled {
    /// Ranges and up to where they are durable.
    pub told: Vec<(EncodedRange, Ts)>,
    /// The stores that answered these.
    pub stores: BTreeSet<u64>,
    /// The first region without an answer: id, leader (0 = none), why.
    pub failed: Option<(u64, u64, String)>,
    /// Regions without an answer.
    pub failures: usize,
    /// The region at the begin of what was asked, and its leader.
    pub first: Option<(u64, u64)>,
}

impl Polled {
    fn fail(&mut self, region: &Region, why: &str) {
        self.failures += 1;
        if self.failed.is_none() {
            let leader = region.leader_store();
            self.failed = Some((region.meta.id, leader, why.to_owned()));
        }
    }

    fn fail_all(&mut self, regions: &[Region], why: &str) {
        regions.iter().for_each(|region| self.fail(region, why));
    }
}

/// Whether some store's progress can only be polled, so that polls must start before a flush is overdue. Such a poll lists most regions.
///
/// A sidecar without a stream is restarting or gone, and reports everything once it is subscribed to. The answers of a TiKV that does
/// not log the task, as one whose sidecar has ended, do not count.
pub(crate) fn needs_early_polls(
    stores: &BTreeMap<u64, StoreProgress>,
    speaks: &SpeaksSince,
) -> bool {
    stores
        .iter()
        .any(|(id, store)| !store.health.tells() && matches!(speaks.get(id), Some(Ok(_))))
}

/// Asks for `ranges`, whose regions are listed once for all of them.
pub async fn poll(
    pd: &PdClient,
    endpoints: &[Endpoint],
    registered: i64,
    speaks: &SpeaksSince,
    ranges: &[EncodedRange],
) -> Result<Polled, CoordinatorError> {
    let mut poller = Poller {
        security: pd.security(),
        endpoints,
        registered,
        speaks,
        clients: BTreeMap::new(),
        polled: Polled::default(),
    };
    let mut batches: BTreeMap<u64, Vec<Region>> = BTreeMap::new();
    let mut listing = RegionListing::new(ranges.to_vec());
    // Where PD has a hole, the next poll asks again.
    while let Some(page) = listing.next_page(pd).await? {
        for region in page.regions {
            let leader = region.leader_store();
            poller.polled.first.get_or_insert((region.meta.id, leader));
            let batch = batches.entry(leader).or_default();
            batch.push(region);
            if batch.len() == BATCH {
                let regions = std::mem::take(batch);
                poller.poll_batch(leader, &regions).await;
            }
        }
    }

    for (leader, regions) in batches {
        if !regions.is_empty() {
            poller.poll_batch(leader, &regions).await;
        }
    }
    Ok(poller.polled)
}

struct Poller<'a> {
    security: &'a Security,
    endpoints: &'a [Endpoint],
    registered: i64,
    speaks: &'a SpeaksSince,
    /// By store. After a call has failed, its error stands for the remaining batches, each of which might wait for a timeout.
    clients: BTreeMap<u64, Result<LogBackupClient<Channel>, String>>,
    polled: Polled,
}

impl Poller<'_> {
    async fn poll_batch(&mut self, leader: u64, regions: &[Region]) {
        let endpoint = self.endpoints.iter().find(|end| end.store_id == leader);
        let since = match speaks_since(self.speaks, leader, endpoint) {
            Ok(since) => since,
            Err(why) => return self.polled.fail_all(regions, why),
        };

        let security = self.security;
        let store = self
            .clients
            .entry(leader)
            .or_insert_with(|| match endpoint {
                Some(end) => client(security, &end.address).map_err(|error| error.to_string()),
                None => Err("it has no leader on a store that can be queried".to_owned()),
            });
        let answer = match store {
            Ok(client) => ask(client, self.registered, regions).await,
            Err(why) => Err(why.clone()),
        };
        match answer {
            Ok(answer) => read(regions, answer, since, &mut self.polled),
            Err(why) => {
                self.polled.fail_all(regions, &why);
                self.clients.insert(leader, Err(why));
            }
        }
    }
}

/// Behind which ts a store speaks of this registration; else why it does not.
fn speaks_since<'a>(
    speaks: &'a SpeaksSince,
    store_id: u64,
    endpoint: Option<&Endpoint>,
) -> Result<Ts, &'a str> {
    match speaks.get(&store_id) {
        Some(since) => since.as_ref().copied().map_err(String::as_str),
        // The store was found after its task coordinator had looked last.
        None if endpoint.is_some_and(|end| end.own_status_address.is_some()) => Err(NOT_KNOWN_YET),
        None => Ok(Ts::ZERO),
    }
}

/// One batch at one store.
async fn ask(
    client: &mut LogBackupClient<Channel>,
    registered: i64,
    regions: &[Region],
) -> Result<GetLastFlushTsOfRegionResponse, String> {
    let request = GetLastFlushTsOfRegionRequest {
        regions: regions.iter().map(identity).collect(),
    };
    let call = client.get_last_flush_ts_of_region(for_task(request, registered));
    match timeout(CALL, call).await {
        Ok(Ok(answer)) => Ok(answer.into_inner()),
        Ok(Err(status)) => Err(format!("{:?}: {}", status.code(), status.message())),
        Err(_) => Err("the store did not answer in time".to_owned()),
    }
}

fn identity(region: &Region) -> RegionIdentity {
    RegionIdentity {
        id: region.meta.id,
        epoch_version: region.version(),
    }
}

/// Takes over what the answer says of the regions that were asked for.
fn read(
    regions: &[Region],
    answer: GetLastFlushTsOfRegionResponse,
    since: Ts,
    polled: &mut Polled,
) {
    let mut asked: BTreeMap<u64, &Region> = regions.iter().map(|r| (r.meta.id, r)).collect();
    for checkpoint in answer.checkpoints {
        let Some(identity_of) = checkpoint.region else {
            continue;
        };
        let Some(region) = asked.remove(&identity_of.id) else {
            continue;
        };
        match checkpoint.err {
            Some(error) => polled.fail(region, &error.message),
            None if identity_of != identity(region) => {
                polled.fail(region, "the store responded for another version of it");
            }
            None if checkpoint.checkpoint <= since.get() => {
                polled.fail(region, "it was not flushed for this task yet");
            }
            None => {
                let ts = Ts::new(checkpoint.checkpoint);
                polled.told.push((region.range(), ts));
                polled.stores.insert(region.leader_store());
            }
        }
    }
    for region in asked.into_values() {
        polled.fail(region, "the store omitted it from its response");
    }
}

#[cfg(test)]
mod tests {
    use pitr_proto::logbackup::RegionCheckpoint;
    use pitr_proto::{errorpb, metapb};

    use super::*;
    use crate::status::StoreHealth;

    #[test]
    fn only_a_tikv_that_logs_the_task_without_a_stream_is_polled_early() {
        let is_early = |health: &StoreHealth, since: Option<Result<Ts, String>>| {
            let store = StoreProgress {
                address: "a:1".to_owned(),
                health: health.clone(),
                not_counted: String::new(),
            };
            let speaks: SpeaksSince = since.into_iter().map(|since| (1, since)).collect();
            needs_early_polls(&BTreeMap::from([(1, store)]), &speaks)
        };
        let failing = StoreHealth::Failing {
            reason: "connection refused".to_owned(),
        };

        assert!(is_early(&failing, Some(Ok(Ts::ZERO))));
        assert!(!is_early(&StoreHealth::Subscribed, Some(Ok(Ts::ZERO))));

        // A sidecar restarts: its stream fails, the TiKV is asked in its place, and the new one is subscribed to.
        assert!(!is_early(&failing, None));
        assert!(!is_early(
            &StoreHealth::Unsupported,
            Some(Err("no log".to_owned()))
        ));
        assert!(!is_early(&StoreHealth::Connecting, None));
    }

    #[test]
    fn a_stock_store_does_not_count_before_it_was_asked_what_it_logs() {
        let endpoint = |own_status_address| Endpoint {
            store_id: 1,
            address: "a:1".to_owned(),
            started: 7,
            own_status_address,
        };
        let (stock, sidecar) = (endpoint(Some("a:2".to_owned())), endpoint(None));
        let mut speaks = SpeaksSince::new();
        assert!(speaks_since(&speaks, 1, Some(&stock)).is_err());
        assert_eq!(speaks_since(&speaks, 1, Some(&sidecar)), Ok(Ts::ZERO));
        speaks.insert(1, Ok(Ts::new(9)));
        assert_eq!(speaks_since(&speaks, 1, Some(&stock)), Ok(Ts::new(9)));
        speaks.insert(1, Err("another task".to_owned()));
        assert_eq!(speaks_since(&speaks, 1, Some(&stock)), Err("another task"));
    }

    fn region(id: u64, version: u64) -> Region {
        let meta = metapb::Region {
            id,
            start_key: vec![id as u8].into(),
            end_key: vec![id as u8 + 1].into(),
            region_epoch: Some(metapb::RegionEpoch {
                conf_ver: 1,
                version,
            }),
            ..metapb::Region::default()
        };
        let leader = metapb::Peer {
            id: 9,
            store_id: 4,
            ..metapb::Peer::default()
        };
        Region::new(meta, Some(leader))
    }

    fn answer(id: u64, epoch_version: u64, checkpoint: u64) -> RegionCheckpoint {
        RegionCheckpoint {
            err: None,
            region: Some(RegionIdentity { id, epoch_version }),
            checkpoint,
        }
    }

    fn of(regions: &[Region], checkpoints: Vec<RegionCheckpoint>) -> Polled {
        let mut polled = Polled::default();
        let answer = GetLastFlushTsOfRegionResponse { checkpoints };
        read(regions, answer, Ts::new(39), &mut polled);
        polled
    }

    #[test]
    fn an_answer_in_any_order_counts_for_the_range_of_its_region() {
        let regions = [region(4, 5), region(6, 5)];
        let polled = of(&regions, vec![answer(6, 5, 60), answer(4, 5, 40)]);
        let expect = [
            (regions[1].range(), Ts::new(60)),
            (regions[0].range(), Ts::new(40)),
        ];
        assert_eq!(polled.told, expect);
        assert_eq!(polled.failures, 0);
    }

    #[test]
    fn what_is_not_said_of_the_region_and_version_asked_for_is_no_progress() {
        let refused = RegionCheckpoint {
            err: Some(errorpb::Error {
                message: "the region 7 isn't in the region_manager".to_owned(),
                ..errorpb::Error::default()
            }),
            ..answer(7, 1, 70)
        };
        let nameless = RegionCheckpoint {
            region: None,
            ..answer(4, 5, 40)
        };
        for wrong in [
            answer(4, 6, 40),
            answer(4, 5, 0),
            answer(4, 5, 39),
            answer(9, 5, 90),
            nameless,
        ] {
            let polled = of(&[region(4, 5)], vec![wrong]);
            assert_eq!((polled.told.len(), polled.failures), (0, 1));
        }
        let polled = of(&[region(7, 1)], vec![refused]);
        let (id, store, why) = polled.failed.unwrap();
        assert_eq!((id, store), (7, 4));
        assert!(why.contains("region_manager"));
    }

    #[test]
    fn a_region_that_is_answered_twice_counts_once() {
        let polled = of(&[region(4, 5)], vec![answer(4, 5, 40), answer(4, 5, 99)]);
        assert_eq!(polled.told, [(region(4, 5).range(), Ts::new(40))]);
    }
}
