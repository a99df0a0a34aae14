//! Uploads where the line is slow or one request gets lost. Times and rates are those of an uplink of 200 kB/s and of a
//! time-out of two minutes, both some 100 times as fast.

use std::time::Duration;

use axum::http::Method;
use bytes::Bytes;
use futures::future::join_all;
use pitr_storage::SharedStorage;
use pitr_storage::cloud::CloudAccess;

use crate::clouds::{CloudServer, DIALECTS, Dialect, Trouble};

const TIME_OUT: Duration = Duration::from_secs(2);

fn open(server: &CloudServer) -> SharedStorage {
    let mut options = CloudAccess::default();
    options.limits.request_timeout = TIME_OUT;
    options.limits.retry_timeout = TIME_OUT / 2;
    server.open_with(&server.url("p", ""), options)
}

fn object() -> Bytes {
    vec![7; (16 << 20) + 5].into()
}

/// All parts together need longer than the time-out, each alone does not.
async fn gets_through(dialect: Dialect) {
    let server = CloudServer::start(dialect).await;
    server.take_at_most(22_000_000);
    let storage = open(&server);
    let mut left: Vec<_> = (0..4).map(|i| format!("{i}.log")).collect();
    let mut rounds = 0;
    // As a flush does it: what is there is not sent again.
    while !left.is_empty() {
        rounds += 1;
        assert!(rounds < 8, "{dialect:?}: {left:?} do not get through");
        let sent = left.iter().map(|name| storage.put(name, object().into()));
        let sent = join_all(sent).await;
        let failed = left.into_iter().zip(sent).filter(|(_, sent)| sent.is_err());
        left = failed.map(|(name, _)| name).collect();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_backlog_gets_through_a_line_that_is_too_slow_for_all_of_it_at_once() {
    join_all(DIALECTS.map(gets_through)).await;
}

async fn sends_one_part_again(dialect: Dialect) {
    let server = CloudServer::start(dialect).await;
    let storage = open(&server);
    server.fail(&[Method::PUT], Trouble::Silence, 1);
    storage.put("a.log", object().into()).await.unwrap();
    assert!(storage.get("a.log").await.unwrap() == object());
    let parts = server
        .seen()
        .into_iter()
        .filter(|asked| asked.query("partNumber").is_some() || asked.query("blockid").is_some());
    assert_eq!(
        parts.count(),
        4,
        "{dialect:?}: three parts, one of them twice"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_part_that_gets_lost_is_sent_again_and_the_others_are_not() {
    join_all(DIALECTS.map(sends_one_part_again)).await;
}
