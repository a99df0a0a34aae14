//! Listing and visiting regions, against a PD whose pages have two regions.

use std::future::{pending, ready};
use std::ops::{ControlFlow, Range};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::SeqCst};
use std::time::Duration;

use bytes::Bytes;
use futures::stream::{self, BoxStream, StreamExt};
use pitr_cluster::kv::{BackupReply, BackupVisit, KvError, RegionVisit, RequestSize, Visited};
use pitr_cluster::pd::{PdClient, PdOptions, Region, RegionListing};
use pitr_cluster::stores::{StoreChannels, StoreError};
use pitr_format::key::first_user_key;
use pitr_format::{EncodedKey, EncodedRange};
use pitr_proto::backup::backup_server::{Backup, BackupServer};
use pitr_proto::backup::error::Detail;
use pitr_proto::backup::{self, BackupRequest, BackupResponse};
use pitr_proto::{kvrpcpb, metapb};
use tonic::transport::Server;
use tonic::{Request, Response, Status};

use crate::fake::{bind, serve};
use crate::pd::{Shared, cluster};

fn keys(range: Range<u8>) -> EncodedRange {
    EncodedRange::new(vec![range.start], vec![range.end])
}

/// A region whose ID is its first key.
fn region(range: Range<u8>, store_id: u64) -> metapb::Region {
    let leader = metapb::Peer {
        id: 1,
        store_id,
        ..Default::default()
    };
    metapb::Region {
        id: range.start.into(),
        start_key: vec![range.start].into(),
        end_key: vec![range.end].into(),
        peers: vec![leader],
        ..Default::default()
    }
}

/// Twenty regions of ten keys each, led by stores 1 and 2 in turn.
pub async fn twenty_regions() -> (Arc<Shared>, Arc<PdClient>) {
    let (shared, _) = cluster().await;
    let regions = (0..20u8).map(|n| region(n * 10..n * 10 + 10, u64::from(n % 2) + 1));
    *shared.regions.lock() = regions.collect();

    // No retry or refresh may change the counts of calls.
    let options = PdOptions {
        call_timeout: Duration::from_secs(60),
        deadline: Duration::from_secs(60),
        refresh: Duration::from_secs(3600),
        ..PdOptions::default()
    };
    let url = shared.urls.lock()[&0].clone();
    let pd = PdClient::connect_with(&[url], options).await.unwrap();
    (shared, pd)
}

/// The IDs of the regions, and the holes.
async fn list(pd: &PdClient, ranges: Vec<EncodedRange>) -> (Vec<u64>, Vec<EncodedRange>) {
    let mut listing = RegionListing::new(ranges);
    let (mut ids, mut holes) = (Vec::new(), Vec::new());
    while let Some(page) = listing.next_page(pd).await.unwrap() {
        ids.extend(page.regions.iter().map(|region| region.meta.id));
        holes.extend(page.holes);
    }
    (ids, holes)
}

/// Collects the keys of visited ranges.
fn note(visited: &mut Vec<u8>, range: EncodedRange) -> ControlFlow<()> {
    visited.extend(range.start[0]..range.end[0]);
    visited.sort_unstable();
    ControlFlow::Continue(())
}

#[tokio::test]
async fn scattered_ranges_cost_no_more_calls_than_their_hull() {
    // Two ranges in every other region, in descending order.
    let starts = (0..10u8).rev().flat_map(|n| [n * 20 + 5, n * 20 + 1]);
    let ranges: Vec<_> = starts.map(|start| keys(start..start + 2)).collect();
    let expected: Vec<u64> = (0..10).map(|n| n * 20).collect();

    for (has_batch_scan, calls) in [(true, (5, 0)), (false, (1, 10))] {
        let (shared, pd) = twenty_regions().await;
        shared.has_batch_scan.store(has_batch_scan, SeqCst);

        let (ids, holes) = list(&pd, ranges.clone()).await;
        assert_eq!(ids, expected);
        assert!(holes.is_empty(), "{holes:?}");
        let batch_scans = shared.batch_scan_calls.load(SeqCst);
        assert_eq!((batch_scans, shared.scan_calls.load(SeqCst)), calls);
    }
}

#[tokio::test]
async fn a_listing_reports_holes_and_continues_behind_them() {
    for has_batch_scan in [true, false] {
        let (shared, pd) = twenty_regions().await;
        shared.has_batch_scan.store(has_batch_scan, SeqCst);
        shared.regions.lock().retain(|region| region.id != 10);

        let ranges = vec![keys(5..15), keys(12..25), keys(195..210), keys(220..230)];
        let (ids, holes) = list(&pd, ranges).await;
        assert_eq!(ids, [0, 20, 190]);
        assert_eq!(holes, [keys(10..20), keys(200..210), keys(220..230)]);
    }
}

#[tokio::test]
async fn each_key_is_visited_once_while_regions_split_merge_and_move() {
    let (shared, pd) = twenty_regions().await;
    let calls = AtomicUsize::new(0);
    let visit = |listed: Region, part: EncodedRange| {
        let mut regions = shared.regions.lock();
        if calls.fetch_add(1, SeqCst) == 1 {
            *regions = vec![region(0..4, 2), region(4..95, 3), region(95..200, 1)];
        }

        // At most seven keys per call.
        let (start, end) = (part.start[0], part.end[0]);
        let result = if !regions.contains(&listed.meta) {
            Visited::Retry("epoch not match".to_owned())
        } else if end - start > 7 {
            Visited::Until(Bytes::from(vec![start + 7]), keys(start..start + 7))
        } else {
            Visited::Done(part)
        };
        ready(Ok(result))
    };

    let mut visited = Vec::new();
    let mut regions = RegionVisit::new([keys(0..200)]);
    let run = regions.run(&pd, "Test", visit, |range| note(&mut visited, range));
    run.await.unwrap();
    assert_eq!(visited, Vec::from_iter(0..200));
    assert!(regions.remaining().is_empty());
}

#[tokio::test]
async fn a_failed_visit_resumes_with_the_remaining_regions() {
    let (_shared, pd) = twenty_regions().await;
    let calls = AtomicUsize::new(0);
    let visit = |_: Region, part: EncodedRange| {
        let refusal = KvError::Refused {
            call: "Test",
            text: String::new(),
        };
        let fails = calls.fetch_add(1, SeqCst) == 12;
        ready(if fails {
            Err(refusal)
        } else {
            Ok(Visited::Done(part))
        })
    };

    let mut visited = Vec::new();
    let mut regions = RegionVisit::new([keys(0..200)]).with_limits(1, 1);
    let run = regions.run(&pd, "Test", &visit, |range| note(&mut visited, range));
    run.await.unwrap_err();
    assert_eq!(visited.len(), 120);

    let run = regions.run(&pd, "Test", &visit, |range| note(&mut visited, range));
    run.await.unwrap();
    assert_eq!(visited, Vec::from_iter(0..200));
    assert_eq!(calls.load(SeqCst), 21);
}

#[tokio::test]
async fn a_store_that_hangs_occupies_only_its_own_slots() {
    let (_shared, pd) = twenty_regions().await;
    let hanging = &AtomicUsize::new(0);
    let visit = move |region: Region, _: EncodedRange| async move {
        if region.leader_store() == 1 {
            hanging.fetch_add(1, SeqCst);
            pending::<()>().await;
        }
        Ok(Visited::Done(()))
    };
    let mut done = 0;
    let collect = |(): ()| {
        done += 1;
        if done == 10 {
            ControlFlow::Break(())
        } else {
            ControlFlow::Continue(())
        }
    };

    let mut regions = RegionVisit::new([keys(0..200)]).with_limits(3, 2);
    regions.run(&pd, "Test", visit, collect).await.unwrap();
    assert_eq!(hanging.load(SeqCst), 2);
    let of_store_1: Vec<_> = (0..10u8).map(|n| keys(n * 20..n * 20 + 10)).collect();
    assert_eq!(regions.remaining(), of_store_1);
}

#[tokio::test]
async fn a_store_that_fails_is_not_called_for_each_of_its_regions() {
    let (shared, pd) = twenty_regions().await;
    let (failures, successes) = (AtomicUsize::new(0), AtomicUsize::new(0));
    let visit = |region: Region, part: EncodedRange| {
        if region.leader_store() == 1 {
            failures.fetch_add(1, SeqCst);
            return ready(Ok(Visited::Retry("connection refused".to_owned())));
        }

        // The other store takes over once its own regions are done.
        if successes.fetch_add(1, SeqCst) == 9 {
            for region in shared.regions.lock().iter_mut() {
                region.peers[0].store_id = 2;
            }
        }
        ready(Ok(Visited::Done(part)))
    };

    let mut visited = Vec::new();
    let mut regions = RegionVisit::new([keys(0..200)]).with_limits(2, 1);
    let run = regions.run(&pd, "Test", visit, |range| note(&mut visited, range));
    run.await.unwrap();
    assert_eq!(visited, Vec::from_iter(0..200));
    assert_eq!(failures.load(SeqCst), 4);
}

#[tokio::test(flavor = "multi_thread")]
async fn one_list_serves_all_stores_until_one_of_them_fails() {
    let (shared, pd) = twenty_regions().await;
    let store = |id| metapb::Store {
        id,
        address: format!("store-{id}.invalid:20160"),
        ..Default::default()
    };
    *shared.stores.lock() = vec![store(1), store(2)];
    let channels = StoreChannels::new(pd);
    channels.of(1).await.unwrap();

    // Only the first list has store 2.
    shared.stores.lock().clear();
    channels.of(2).await.unwrap();

    channels.forget(2);
    let unknown = channels.of(2).await;
    assert!(matches!(unknown, Err(StoreError::Unknown { store_id: 2 })));
}

/// Answers for each key of a request, as if the leaders of all its regions had just moved here. Key 5 may be locked.
struct EagerStore {
    is_locked: Arc<AtomicBool>,
}

#[tonic::async_trait]
impl Backup for EagerStore {
    type backupStream = BoxStream<'static, Result<BackupResponse, Status>>;

    async fn backup(
        &self,
        request: Request<BackupRequest>,
    ) -> Result<Response<Self::backupStream>, Status> {
        let (request, is_locked) = (request.into_inner(), self.is_locked.load(SeqCst));
        let respond = move |key: u8| {
            let lock = kvrpcpb::KeyError {
                locked: Some(kvrpcpb::LockInfo {
                    key: vec![key].into(),
                    ..Default::default()
                }),
                ..Default::default()
            };
            let error = backup::Error {
                detail: Some(Detail::KvError(lock)),
                ..Default::default()
            };
            BackupResponse {
                error: (is_locked && key == 5).then_some(error),
                start_key: vec![key].into(),
                end_key: vec![key + 1].into(),
                ..Default::default()
            }
        };
        let responses = stream::iter(request.start_key[0]..request.end_key[0]).map(respond);
        Ok(Response::new(responses.map(Ok).boxed()))
    }
}

#[tokio::test]
async fn a_backup_reports_each_key_once_and_repeats_only_the_locked_region() {
    let (shared, pd) = twenty_regions().await;
    let encoded = |key: u8| EncodedKey::encode(&[key]).into_bytes();
    let regions = (1..9u8).map(|key| metapb::Region {
        start_key: encoded(key),
        end_key: encoded(key + 1),
        ..region(key..key + 1, u64::from(key % 2) + 1)
    });
    *shared.regions.lock() = regions.collect();

    let is_locked = Arc::new(AtomicBool::new(true));
    for id in [1, 2] {
        let (listener, address) = bind().await;
        let service = BackupServer::new(EagerStore {
            is_locked: is_locked.clone(),
        });
        serve(listener, Server::builder().add_service(service));
        shared.stores.lock().push(metapb::Store {
            id,
            address,
            ..Default::default()
        });
    }

    let regions = RegionVisit::new([EncodedRange::new(encoded(1), encoded(9))]);
    let mut visit = BackupVisit::new(StoreChannels::new(pd), regions, Duration::from_secs(600));
    let template = BackupRequest::default();
    let (mut planned, mut done, mut locked) = (Vec::new(), Vec::new(), Vec::new());
    while let Some(plan) = visit.next_pass(RequestSize::Regions(32)).await.unwrap() {
        planned.push(plan.regions);
        while let Some(reply) = visit.next_reply(&template).await {
            match reply {
                BackupReply::Done(range, _) => done.push(first_user_key(&range.start)[0]),
                BackupReply::Locked(key) => locked.push(key[0]),
                BackupReply::Failed(reason) => panic!("{reason}"),
            }
        }
        is_locked.store(false, SeqCst);
    }

    done.sort_unstable();
    assert_eq!(done, Vec::from_iter(1..9));
    assert_eq!((planned, locked), (vec![8, 1], vec![5, 5]));
}
