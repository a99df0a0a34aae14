//! Raw keys on a store with API V1 (tikv/tikv `src/storage/mod.rs`), and what they do to change data
//! (`components/cdc/src/delegate.rs`).

use std::time::Duration;

use bytes::Bytes;
use pitr_proto::kvrpcpb::*;
use pitr_proto::metapb::Region;
use pitr_proto::rawkv::tikv_client::TikvClient;
use tonic::transport::Channel;

use super::cluster::{Stores, context};
use super::feed::{Feed, Item, MULTIPLEXED, register};
use super::system::encode;

async fn one_store() -> (Stores, u64) {
    let stores = Stores::start_with(|config| config.stores = 1).await;
    let store = *stores.channels.keys().next().unwrap();
    (stores, store)
}

/// The region that holds a stored key.
async fn region_of(stores: &Stores, stored: &[u8]) -> Region {
    let regions = stores.regions().await.into_iter();
    let found = regions.map(|(r, _)| r).rfind(|r| r.start_key <= stored);
    found.unwrap()
}

struct Raw {
    client: TikvClient<Channel>,
    context: Option<Context>,
}

impl Raw {
    async fn of(stores: &Stores, store: u64, stored: &[u8]) -> Raw {
        let region = region_of(stores, stored).await;
        Raw {
            client: TikvClient::new(stores.channels[&store].clone()),
            context: Some(context(&region, store)),
        }
    }

    async fn put(&self, key: &'static str, value: &'static str) -> RawPutResponse {
        let request = RawPutRequest {
            context: self.context.clone(),
            key: key.into(),
            value: value.into(),
            ..Default::default()
        };
        self.client
            .clone()
            .raw_put(request)
            .await
            .unwrap()
            .into_inner()
    }

    async fn get(&self, key: &'static str) -> RawGetResponse {
        let request = RawGetRequest {
            context: self.context.clone(),
            key: key.into(),
            ..Default::default()
        };
        self.client
            .clone()
            .raw_get(request)
            .await
            .unwrap()
            .into_inner()
    }

    async fn scan(&self, start: &'static str, end: &'static str, reverse: bool) -> RawScanResponse {
        let request = RawScanRequest {
            context: self.context.clone(),
            start_key: start.into(),
            end_key: end.into(),
            limit: 3,
            reverse,
            ..Default::default()
        };
        self.client
            .clone()
            .raw_scan(request)
            .await
            .unwrap()
            .into_inner()
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_raw_scan_shows_what_no_transaction_reads() {
    let (stores, store) = one_store().await;
    let region = region_of(&stores, b"a").await;
    let prewrite = async |op: Op, key: &'static [u8], in_one_phase| {
        let request = PrewriteRequest {
            context: Some(context(&region, store)),
            mutations: vec![Mutation {
                op: op.into(),
                key: key.into(),
                ..Default::default()
            }],
            primary_lock: key.into(),
            start_version: stores.now(),
            lock_ttl: 3000,
            try_one_pc: in_one_phase,
            use_async_commit: in_one_phase,
            ..Default::default()
        };
        let answer = stores.kv(store).kv_prewrite(request).await.unwrap();
        assert_eq!(answer.into_inner().errors, []);
    };
    prewrite(Op::Put, b"a", true).await;
    prewrite(Op::Del, b"a", true).await;
    prewrite(Op::Put, b"b", false).await;
    let show = async |cf: &str| {
        let request = RawScanRequest {
            context: Some(context(&region, store)),
            cf: cf.to_owned(),
            limit: 9,
            ..Default::default()
        };
        let mut client = TikvClient::new(stores.channels[&store].clone());
        client.raw_scan(request).await.unwrap().into_inner().kvs
    };
    let writes = show("write").await;
    // The newest first: a delete, then the put.
    let kinds: Vec<_> = writes.iter().map(|pair| pair.value[0]).collect();
    assert_eq!(kinds, *b"DP");
    assert!(writes[0].key.starts_with(&encode(b"a")), "{writes:?}");
    let locks = show("lock").await;
    assert_eq!((locks.len(), &locks[0].key[..]), (1, &encode(b"b")[..]));
    let refused = show("raft").await.remove(0).error.unwrap();
    assert_eq!(refused.abort, "Error(InvalidCf(\"raft\"))");
    stores.stop().await;
}

fn keys(answer: RawScanResponse) -> Vec<Bytes> {
    assert_eq!(answer.region_error, None);
    answer.kvs.into_iter().map(|pair| pair.key).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn raw_keys_are_kept_as_they_are_and_found_between_bare_bounds() {
    let (stores, store) = one_store().await;
    let raw = Raw::of(&stores, store, b"b").await;
    for key in ["a", "b", "bb", "c", "d"] {
        assert_eq!(raw.put(key, key).await, RawPutResponse::default());
    }
    assert_eq!(raw.get("bb").await.value, "bb");
    assert!(raw.get("bbb").await.not_found);
    assert_eq!(keys(raw.scan("b", "", false).await), ["b", "bb", "c"]);
    assert_eq!(keys(raw.scan("b", "c", false).await), ["b", "bb"]);
    assert_eq!(keys(raw.scan("", "b", false).await), ["a"]);
    assert_eq!(keys(raw.scan("c", "", true).await), ["bb", "b", "a"]);
    assert_eq!(keys(raw.scan("c", "bb", true).await), ["bb"]);
    assert_eq!(keys(raw.scan("", "", true).await), [""; 0]);
    let delete = RawDeleteRequest {
        context: raw.context.clone(),
        key: "bb".into(),
        ..Default::default()
    };
    let deleted = raw.client.clone().raw_delete(delete).await.unwrap();
    assert_eq!(deleted.into_inner(), RawDeleteResponse::default());
    assert!(raw.get("bb").await.not_found);
    // No transaction sees any of it.
    assert_eq!(stores.get_at(store, b"b").await.unwrap(), "");
    stores.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn raw_keys_belong_to_the_region_whose_bounds_hold_their_very_bytes() {
    let (stores, store) = one_store().await;
    // Between the key itself and its encoded form lies the bound of the region of `r`.
    let bound = encode(b"r\0\0\0");
    assert!(b"r"[..] < bound[..]);
    let raw = Raw::of(&stores, store, b"r").await;
    let written = raw.put("r", "\0").await;
    assert_eq!(written, RawPutResponse::default());
    let outside = raw.put("s", "1").await.region_error.unwrap();
    assert!(outside.key_not_in_region.is_some(), "{outside:?}");
    let outside = raw.scan("s", "", false).await.region_error.unwrap();
    assert!(outside.key_not_in_region.is_some(), "{outside:?}");
    let outside = raw.get("s").await;
    assert!(outside.error.contains("is out of"), "{outside:?}");
    let refused = |request: RawPutRequest| {
        let (mut client, context) = (raw.client.clone(), raw.context.clone());
        let request = RawPutRequest { context, ..request };
        async move { client.raw_put(request).await.unwrap().into_inner().error }
    };
    let long = RawPutRequest {
        key: vec![b'a'; 8193].into(),
        ..Default::default()
    };
    let error = refused(long).await;
    assert_eq!(error, "max key size exceeded, size: 8193, limit: 8192");
    let ending = RawPutRequest {
        key: "a".into(),
        ttl: 1,
        ..Default::default()
    };
    assert!(refused(ending).await.contains("ttl is not enabled"));
    stores.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_short_raw_key_in_a_subscribed_region_ends_the_store_until_it_is_started_again() {
    let (stores, store) = one_store().await;
    let raw = Raw::of(&stores, store, b"a").await;
    // Nobody watches: nothing happens.
    assert_eq!(raw.put("brief", "1").await, RawPutResponse::default());
    let region = region_of(&stores, b"a").await;
    let first = register(stores.playground.cluster_id(), &region, 1, 1);
    let subscribe = async || {
        let channel = &stores.channels[&store];
        let feed = Feed::open(channel, MULTIPLEXED, vec![first.clone()]).await;
        let mut feed = feed.unwrap();
        feed.wait_initialized(1).await;
        feed
    };
    let mut feed = subscribe().await;
    // Long enough for a timestamp: a row that says nothing.
    assert_eq!(raw.put("long enough", "2").await, RawPutResponse::default());
    loop {
        if let Item::Rows { rows, .. } = feed.next().await {
            assert_eq!((rows.len(), &rows[0].key[..]), (1, &b""[..]), "{rows:?}");
            break;
        }
    }
    // The write itself may be answered or not.
    let request = RawPutRequest {
        context: raw.context.clone(),
        key: "brief".into(),
        ..Default::default()
    };
    let _ = raw.client.clone().raw_put(request).await;
    while !matches!(
        feed.next_within(Duration::from_secs(10)).await,
        Some(Err(_))
    ) {}
    for _ in 0..500 {
        if !stores.playground.store().is_up() {
            break;
        }
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    let reason = stores.playground.panic_of(store).unwrap();
    assert!(reason.contains("KeyLength"), "{reason}");
    stores.command(move |p| p.start_store(store)).await.unwrap();
    assert_eq!(stores.playground.panic_of(store), None);
    subscribe().await;
    stores.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn transactions_on_keys_with_r_end_the_subscriptions_of_their_region() {
    let (stores, store) = one_store().await;
    stores.put(b"r1", b"before").await;
    let (region, _) = stores.region_of(b"r1").await;
    let first = register(stores.playground.cluster_id(), &region, 1, 1);
    let channel = &stores.channels[&store];
    let mut feed = Feed::open(channel, MULTIPLEXED, vec![first]).await.unwrap();
    feed.wait_initialized(1).await;
    stores.put(b"r1", b"while somebody watches").await;
    let (_, id, error) = feed.next_error().await;
    assert_eq!(error.region_not_found.unwrap().region_id, id);
    stores.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn who_looks_at_locks_from_the_future_ends_the_store() {
    let (stores, store) = one_store().await;
    let (region, _) = stores.region_of(b"a").await;
    let look = async |max_version| {
        let request = ScanLockRequest {
            context: Some(context(&region, store)),
            max_version,
            ..Default::default()
        };
        stores.kv(store).kv_scan_lock(request).await
    };
    look(stores.now()).await.unwrap();
    look(u64::MAX).await.unwrap();
    // A second ahead of PD's clock.
    let ahead = stores.now() + (1000 << 18);
    assert!(look(ahead).await.is_err());
    let reason = stores.playground.panic_of(store).unwrap();
    assert!(reason.starts_with("invalid max_ts update"), "{reason}");
    stores.stop().await;
}
