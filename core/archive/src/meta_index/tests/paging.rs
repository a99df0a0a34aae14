//! Logs with more names than one page, and the requests of the work that follows every flush.

use std::sync::Arc;

use pitr_env::Env;
use pitr_format::catalog::CopyState;
use pitr_format::meta::outline;
use pitr_format::seal::{Counters, Round, StoreReading};
use pitr_storage::fault::{FaultPlan, FaultyStorage};

use super::log::{TestLog, begin, flushed, is_idle, log_of};
use crate::catalog;
use crate::coverage::prove;
use crate::open::Archive;
use crate::plan::{Window, plan_with_scope};
use crate::seals::Sealer;
use crate::truncation::Truncation;

/// Two pages of metas, and of log files.
const METAS: u64 = 18_600;

async fn open(log: &Arc<TestLog>) -> Archive {
    Archive::open(log.clone(), Env::default()).await.unwrap()
}

#[tokio::test]
async fn a_proof_and_a_truncation_see_every_page() {
    let log = Arc::new(TestLog::new(METAS).await);
    let archive = open(&log).await;
    let lost = log_of((METAS - 100..).find(|number| !is_idle(*number)).unwrap());
    log.removed.lock().unwrap().insert(lost.clone());
    let coverage = prove(&archive, log.checkpoint(), None).await.unwrap();
    assert_eq!(coverage.metas, METAS);
    assert_eq!(
        Vec::from_iter(coverage.damage.into_iter().map(|it| it.object)),
        [lost]
    );

    let expired = 0..METAS - 300;
    let truncation = Truncation::plan(&archive, flushed(expired.end - 1))
        .await
        .unwrap();
    let paths = expired.clone().map(|number| log.meta(number).0);
    assert!(paths.eq(truncation.metas));
    let logs = expired.filter(|number| !is_idle(*number)).count();
    assert_eq!(truncation.logs, logs as u64);
}

#[tokio::test]
async fn a_step_of_a_copy_has_the_same_plan_for_fewer_requests() {
    let log = Arc::new(TestLog::new(3000).await);
    let source = open(&log).await;
    let mut catalog = source.catalog().clone();
    catalog.copy = Some(CopyState::default());
    let copy = source.assuming(catalog, log.checkpoint());
    let window = Window {
        start: Some(flushed(2970)),
        restored: log.checkpoint(),
        ranges: Vec::new(),
        log_only: true,
    };

    let (expected, _) = plan_with_scope(&source, &window, None).await.unwrap();
    assert!(log.traffic().requests > 1000);
    let (plan, _) = plan_with_scope(&copy, &window, None).await.unwrap();
    assert!(log.traffic().requests < 150);
    assert!(plan.reads.iter().eq(expected.reads.iter()));
}

/// Lets each store flush for the `number`th time, and updates the round that follows.
async fn flush(log: &TestLog, number: u64, round: &mut Round) {
    log.grow_to(3 * number).await;
    for (reading, meta) in round.stores.iter_mut().zip(3 * (number - 1)..) {
        let counters = reading.counters.get_or_insert_default();
        for file in outline(&log.meta(meta).1).unwrap().1 {
            counters.files += 1;
            counters.bytes += file.size;
        }
    }
    (round.candidate, round.now) = (log.checkpoint(), flushed(3 * number - 1));
}

#[tokio::test]
async fn a_routine_seal_takes_three_listings_and_follows_the_seals_of_others() {
    let mut log = TestLog::new(0).await;
    log.has_chain = false;
    let (log, env) = (Arc::new(log), Env::default());
    let counted = FaultyStorage::new(log.clone(), FaultPlan::none());
    let mut sealer = Sealer::new(counted.clone(), env.clone());
    let stores = (1..=3).map(|store| StoreReading {
        store,
        baseline: Some(Counters::default()),
        ..StoreReading::default()
    });
    let mut round = Round {
        begin: begin(),
        stores: stores.collect(),
        ..Round::default()
    };
    for number in 1..=6 {
        flush(&log, number, &mut round).await;
        let before = counted.counters();
        assert_eq!(sealer.seal(&round).await.unwrap(), []);
        let after = counted.counters();
        let requests = (after.lists - before.lists, after.writes - before.writes);
        assert!(number == 1 || requests == (3, 2), "{requests:?}");
    }

    // Only the other sealer sees this loss.
    flush(&log, 7, &mut round).await;
    log.removed
        .lock()
        .unwrap()
        .extend((18..21).map(|number| log.meta(number).0));
    let mut other = Sealer::new(log.clone(), env.clone());
    let losses = other.seal(&round).await.unwrap();
    assert_ne!(losses, []);
    log.removed.lock().unwrap().clear();

    flush(&log, 8, &mut round).await;
    sealer.seal(&round).await.unwrap();
    let stored = catalog::read(log.as_ref(), env.clock.as_ref())
        .await
        .unwrap();
    let seals = stored.catalog.seals;
    assert_eq!((seals.until, seals.losses), (round.candidate, losses));
}
