//! What only S3 has: the headers that its options ask for, session tokens, and conditional writes that
//! a compatible server may not know. The rest is in `cloud_suite.rs`.

use std::time::Duration;

use axum::http::Method;
use bytes::Bytes;
use pitr_storage::cloud::{CloudAccess, Secret};
use pitr_storage::{Payload, SharedStorage, StorageErrorKind};

use crate::clouds::{CloudServer, Dialect, Mistake, Trouble, impatient, s3};
use crate::conformance::conformance;

async fn start() -> CloudServer {
    CloudServer::start(Dialect::S3).await
}

fn open(server: &CloudServer, more: &str) -> SharedStorage {
    server.open_with(&server.url("logs/a b", more), impatient())
}

#[tokio::test]
async fn requests_go_below_bucket_and_prefix_signed_and_with_the_options_asked_for() {
    let server = start().await;
    let more = "&storage_class=STANDARD_IA&sse=aws:kms&sse-kms-key-id=kms-1&session-token=tok";
    let storage = open(&server, more);
    storage.put("v1/x.log", "data".into()).await.unwrap();
    storage.put_new("v1/x.meta", "meta".into()).await.unwrap();
    assert_eq!(storage.get_range("v1/x.log", 1..3).await.unwrap(), "at");
    assert_eq!(server.keys(), ["logs/a b/v1/x.log", "logs/a b/v1/x.meta"]);

    let seen = server.seen();
    let header = |at: usize, name: &str| seen[at].header(name).to_owned();
    assert_eq!(seen[0].method, Method::PUT);
    assert_eq!(seen[0].target(), "/bucket/logs/a%20b/v1/x.log");
    assert_eq!(header(0, "x-amz-storage-class"), "STANDARD_IA");
    assert_eq!(header(0, "x-amz-server-side-encryption"), "aws:kms");
    let kms = "x-amz-server-side-encryption-aws-kms-key-id";
    assert_eq!(header(0, kms), "kms-1");
    assert_eq!(header(0, "x-amz-security-token"), "tok");
    assert_eq!(header(0, "if-none-match"), "");
    assert_eq!(header(1, "if-none-match"), "*");
    assert_eq!(header(2, "range"), "bytes=1-2");
    let signed = header(0, "authorization");
    for name in ["x-amz-server-side-encryption", "x-amz-storage-class"] {
        assert!(signed.contains(name), "{name} is not signed: {signed}");
    }
}

/// What buckets with object lock refuse to do without: the SHA-256 of each body.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_write_into_a_locked_bucket_has_a_checksum() {
    let server = start().await;
    let big: Bytes = vec![7; (16 << 20) + 5].into();
    let storage = open(&server, "&object-lock-enabled=true");
    storage.put("small", "abc".into()).await.unwrap();
    storage.put_new("new", "abc".into()).await.unwrap();
    storage.put("big", big.clone().into()).await.unwrap();
    assert!(storage.get("big").await.unwrap() == big);
    let seen = server.seen();
    let writes: Vec<_> = seen.iter().filter(|r| r.method == Method::PUT).collect();
    assert_eq!(writes.len(), 2 + 3, "two objects and three parts");
    let checksum = |at: usize| writes[at].header("x-amz-checksum-sha256");
    assert_eq!(checksum(0), "ungWv48Bz+pBQUDeXa4iI7ADYaOWF3qctBD/YfIAFa0=");
    assert!((0..writes.len()).all(|at| !checksum(at).is_empty()));

    open(&server, "").put("other", "abc".into()).await.unwrap();
    let other = server.seen();
    assert_eq!(other.last().unwrap().header("x-amz-checksum-sha256"), "");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cancelled_upload_is_aborted() {
    let big: Bytes = vec![7; (16 << 20) + 5].into();
    for dialect in [Dialect::S3, Dialect::Gcs] {
        let server = CloudServer::start(dialect).await;
        let storage = server.open_with(&server.url("p", ""), CloudAccess::default());
        server.fail(&[Method::PUT], Trouble::Status(503), 1000);
        let data = big.clone();
        let put = tokio::spawn(async move { storage.put("big.log", data.into()).await });
        // Before it sends a part, the client may not know the id of the upload, and could not abort it.
        while !server
            .seen()
            .iter()
            .any(|asked| asked.method == Method::PUT)
        {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
        assert_eq!(server.unfinished_uploads(), 1);
        put.abort();
        let end = tokio::time::Instant::now() + Duration::from_secs(10);
        while server.unfinished_uploads() > 0 {
            assert!(
                tokio::time::Instant::now() < end,
                "{dialect:?} was not aborted"
            );
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    }
}

/// A look before a write would be no lock: the server's "no" is passed on.
#[tokio::test]
async fn a_server_without_conditional_writes_is_told_and_not_worked_around() {
    let server = start().await;
    let storage = open(&server, "");
    server.fail(&[Method::PUT], Trouble::Status(501), 100);
    let error = storage.put_new("a", Payload::default()).await.unwrap_err();
    assert_eq!(error.kind, StorageErrorKind::InvalidConfig, "{error}");
    assert_eq!(server.keys(), [""; 0]);
}

/// It has no way to replace an object on a condition either, which is told.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn alibabas_oss_keeps_every_promise_with_a_header_of_its_own() {
    let server = start().await;
    server.be_oss();
    conformance(open(&server, "")).await;
    assert_eq!(server.keys(), [""; 0], "its probe is gone");
}

#[tokio::test]
async fn a_server_that_refuses_its_own_quoted_etag_still_replaces_conditionally() {
    let server = start().await;
    server.be_ceph();
    let storage = open(&server, "");
    storage.put("claim", "first".into()).await.unwrap();

    let replace = |new: &'static str| storage.replace("claim", b"first", new.into());
    let (a, b) = tokio::join!(replace("a"), replace("b"));

    let (winner, refusal) = if a.is_ok() { ("a", b) } else { ("b", a) };
    assert_eq!(refusal.unwrap_err().kind, StorageErrorKind::AlreadyExists);
    assert_eq!(storage.get("claim").await.unwrap(), winner);
    let seen = server.seen();
    let mut replacements = seen.iter().filter(|it| it.method == Method::PUT).skip(1);
    assert!(replacements.all(|it| !it.header("if-match").is_empty()));
}

/// A server that ignores OSS's header as any other would lose an object without a sign.
#[tokio::test]
async fn a_header_that_is_ignored_is_not_relied_on() {
    let server = start().await;
    server.be_oss();
    server.make(Mistake::ConditionIgnored);
    let storage = open(&server, "");
    let error = storage.put_new("a", "x".into()).await.unwrap_err();
    assert_eq!(error.kind, StorageErrorKind::InvalidConfig, "{error}");
    assert!(error.to_string().contains("versioning"), "{error}");
    assert_eq!(server.keys(), [""; 0]);

    // An archive that has begun continues.
    storage.put("backup.lock", "".into()).await.unwrap();
    storage.put_new("a", "x".into()).await.unwrap();
    let error = storage.put_new("a", "y".into()).await.unwrap_err();
    assert_eq!(error.kind, StorageErrorKind::AlreadyExists, "{error}");
    assert_eq!(storage.get("a").await.unwrap(), "x");
}

#[tokio::test]
async fn a_server_that_ignores_if_match_replaces_nothing() {
    let server = start().await;
    server.make(Mistake::ConditionIgnored);
    let storage = open(&server, "");
    storage.put("claim", "first".into()).await.unwrap();

    let replaced = storage.replace("claim", b"first", "second".into()).await;

    assert_eq!(replaced.unwrap_err().kind, StorageErrorKind::InvalidConfig);
    assert_eq!(storage.get("claim").await.unwrap(), "first");
    assert_eq!(server.keys(), ["logs/a b/claim"]);
}

#[tokio::test]
async fn credentials_of_the_caller_are_used_where_the_place_has_none() {
    let server = start().await;
    let url = format!("s3://bucket?endpoint={}", server.endpoint);
    let mut options = impatient();
    options.s3_access_key = Some(Secret::new(s3::KEY_ID.into()));
    options.s3_secret_access_key = Some(Secret::new(s3::SECRET.into()));
    let storage = server.open_with(&url, options.clone());
    storage.put("a", "x".into()).await.unwrap();
    assert_eq!(server.keys(), ["a"]);
    // Those of the place win: wrong ones are not replaced by good ones of the caller.
    let wrong = format!("{url}&access-key={}&secret-access-key=wrong", s3::KEY_ID);
    let error = server
        .open_with(&wrong, options)
        .get("a")
        .await
        .unwrap_err();
    assert_eq!(error.kind, StorageErrorKind::PermissionDenied, "{error}");
}

#[tokio::test]
async fn no_error_shows_what_a_server_repeats_of_a_session_token() {
    let server = start().await;
    let storage = open(&server, "&session-token=toktoktok");
    server.fail(&[Method::GET], Trouble::Status(403), 100);
    let error = storage.get("a").await.unwrap_err();
    let text = format!("{error} {error:?} {}", storage.uri());
    assert!(text.contains("the server says redacted"), "{text}");
    assert!(
        !text.contains("canary42") && !text.contains("toktoktok"),
        "{text}"
    );
}

/// A clock that is wrong by more than a quarter of an hour, another region: the server's refusals
/// reach the user as refusals, not as something to wait for.
#[tokio::test]
async fn a_signature_for_another_region_is_refused_for_good() {
    let server = start().await;
    let storage = open(&server, "&region=eu-north-1");
    let error = storage.put("a", "x".into()).await.unwrap_err();
    assert_eq!(error.kind, StorageErrorKind::PermissionDenied, "{error}");
    assert_eq!(server.requests(), 1);
}
