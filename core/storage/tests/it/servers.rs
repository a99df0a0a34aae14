//! The promises of a storage on real servers: MinIO, fake-gcs-server, Azurite; on a good line and on a bad one.

use std::time::Duration;

use bytes::Bytes;
use pitr_storage::cloud::{CloudAccess, Secret};
use pitr_storage::{Location, SharedStorage, StorageErrorKind};
use pitr_test_support::proxy::{Line, Proxy};
use pitr_test_support::storage_servers::{ENDED_SIGNATURE, KEY, Peer, SIGNATURE, StorageServer};

use crate::clouds::gcs;
use crate::conformance::conformance;

const LATENCY: Duration = Duration::from_millis(50);

fn open(url: &str) -> SharedStorage {
    let mut options = CloudAccess::default();
    options.gcs_credentials = Some(Secret::new(gcs::account_key().to_owned()));
    options.open(&Location::parse(url).unwrap()).unwrap()
}

fn start(peer: Peer) -> StorageServer {
    tokio::task::block_in_place(|| StorageServer::start(peer))
}

async fn conforms(peer: Peer) {
    let server = start(peer);
    conformance(open(&server.url("some/prefix"))).await;
    conformance(open(&server.url(""))).await;
}

/// `busy` is the status by which the cloud asks for patience.
async fn conforms_on_a_bad_line(peer: Peer, busy: u16) {
    let server = start(peer);
    let line = Line {
        latency: LATENCY,
        throttled: Some((busy, 5)),
        cut: Some(7),
        ..Line::default()
    };
    let proxy = Proxy::start(server.port, line).await.unwrap();
    conformance(open(&server.url_through(proxy.port, "p"))).await;
    let (throttled, cut) = proxy.troubles();
    assert!(
        throttled > 10 && cut > 5,
        "{throttled} throttled, {cut} cut"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs minio"]
async fn the_conformance_suite_holds_on_a_real_minio() {
    conforms(Peer::Minio).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs gcs"]
async fn the_conformance_suite_holds_on_fake_gcs_server() {
    conforms(Peer::Gcs).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs azurite"]
async fn the_conformance_suite_holds_on_azurite() {
    conforms(Peer::Azurite).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs minio"]
async fn it_holds_on_a_bad_line_to_minio() {
    conforms_on_a_bad_line(Peer::Minio, 503).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs gcs"]
async fn it_holds_on_a_bad_line_to_fake_gcs_server() {
    conforms_on_a_bad_line(Peer::Gcs, 429).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs azurite"]
async fn it_holds_on_a_bad_line_to_azurite() {
    conforms_on_a_bad_line(Peer::Azurite, 503).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs minio, gcs, azurite"]
async fn an_object_of_many_parts_is_whole_and_ranges_of_it_are_exact() {
    for peer in Peer::ALL {
        let server = start(peer);
        let storage = open(&server.url("big"));
        let bytes: Bytes = (0..40_000_007u32).map(|i| (i % 251) as u8).collect();
        storage.put("a.log", bytes.clone().into()).await.unwrap();
        assert!(storage.get("a.log").await.unwrap() == bytes, "{peer:?}");
        let middle = storage.get_range("a.log", 16_777_210..16_777_230).await;
        assert_eq!(middle.unwrap(), bytes.slice(16_777_210..16_777_230));
    }
}

/// MinIO compares the checksums with what it got.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs minio"]
async fn the_conformance_suite_holds_with_the_checksums_that_object_lock_wants() {
    let server = start(Peer::Minio);
    let url = format!("{}&object-lock-enabled=true", server.url("locked"));
    conformance(open(&url)).await;
    let big: Bytes = vec![7; 20 << 20].into();
    open(&url).put("big", big.clone().into()).await.unwrap();
    assert!(open(&url).get("big").await.unwrap() == big);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs minio"]
async fn wrong_credentials_and_a_missing_bucket_are_told_apart_without_a_secret() {
    let minio = start(Peer::Minio);
    let wrong = minio.url("x").replace(
        &format!("secret-access-key={KEY}"),
        "secret-access-key=nottherightone",
    );
    let refused = open(&wrong).get("a.log").await.unwrap_err();
    assert_eq!(
        refused.kind,
        StorageErrorKind::PermissionDenied,
        "{refused}"
    );
    assert!(!refused.to_string().contains("nottherightone"), "{refused}");
    let nowhere = minio.url("x").replace("s3://logs/", "s3://missing/");
    let refused = open(&nowhere).put("a.log", "x".into()).await.unwrap_err();
    assert_ne!(refused.kind, StorageErrorKind::Transient, "{refused}");
    assert!(!refused.to_string().contains(KEY), "{refused}");
}

/// Azurite looks at the end of a signature; MinIO lends no keys for less than a quarter of an hour.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs azurite"]
async fn a_signature_that_has_ended_is_a_refusal_and_nothing_to_wait_for() {
    let azurite = start(Peer::Azurite);
    let good = azurite.url_with_signature("x", SIGNATURE);
    open(&good).put("a.log", "x".into()).await.unwrap();
    let ended = azurite.url_with_signature("x", ENDED_SIGNATURE);
    let refused = open(&ended).get("a.log").await.unwrap_err();
    let kind = StorageErrorKind::PermissionDenied;
    assert_eq!(refused.kind, kind, "{refused}");
    assert!(!refused.to_string().contains("y%2B%2FB4ecr"), "{refused}");
}
