//! The load that a tracker of a large task puts on PD.

use bytes::Bytes;

use super::tests::{OWN, Rig, led_by, region};
use super::*;
use crate::regions::hints::{HINTS_PER_SECOND, MAX_QUEUED_HINTS};

/// A tracker whose first listing runs.
fn large() -> Rig {
    let mut rig = Rig::new(8);
    rig.core.audit_interval = Duration::from_secs(300);
    assert_eq!(rig.step(), ["load all"]);

    rig.core.on_too_large(rig.now);
    assert_eq!(rig.step(), ["list"]);
    rig
}

/// Answers a listing of 30,000 regions, of which these are left after filtering.
fn listed(rig: &mut Rig, regions: Vec<Region>) {
    let mut list = StoreRegionList::new(OWN, rig.core.wanted.clone());
    for region in regions {
        list.add(region);
    }
    list.received = 30_000;
    let safe_point = Ts::new(50);
    rig.core.on_listed(Ok(Listed { list, safe_point }), rig.now);
}

fn fail(rig: &mut Rig) {
    let failed = LoadFailed {
        permanent: false,
        text: "status 503".to_owned(),
    };
    rig.core.on_listed(Err(failed), rig.now);
}

fn disconnect(rig: &mut Rig, subs: Vec<SubId>) {
    let reason = EndReason::new(EndKind::Stream, "");
    rig.cdc(CdcEvent::Disconnected { subs, reason });
}

fn hint(rig: &mut Rig, region_id: u64) -> Vec<String> {
    let hint = Hint::Leads {
        store_id: OWN,
        region_id,
    };
    rig.core.on_hint(hint, rig.now);
    rig.step()
}

/// Advances to the next wake-up, and returns the wait and the steps.
fn wake(rig: &mut Rig) -> (Duration, Vec<String>) {
    let wait = rig.core.next_wake().unwrap() - rig.now;
    rig.now += wait;
    (wait, rig.step())
}

#[test]
fn one_listing_runs_at_a_time_and_a_slow_one_is_followed_by_as_long_a_pause() {
    let mut rig = large();
    for _ in 0..400 {
        disconnect(&mut rig, Vec::new());
        rig.wait(1_000);
        assert!(rig.step().is_empty());
    }
    assert_eq!(rig.core.next_wake(), None);

    listed(&mut rig, Vec::new());
    let (wait, steps) = wake(&mut rig);
    assert_eq!(wait, Duration::from_secs(400));
    assert_eq!(steps, ["list"]);
}

#[test]
fn the_end_of_another_sidecar_causes_no_listing_before_the_regular_one() {
    let mut rig = large();
    listed(&mut rig, Vec::new());
    rig.core.on_hint(Hint::LookAtAll, rig.now);

    let (wait, steps) = wake(&mut rig);
    assert!((150..=300).contains(&wait.as_secs()), "{wait:?}");
    assert_eq!(steps, ["list"]);
}

#[test]
fn after_a_broken_stream_the_next_listing_finds_the_new_leaders() {
    let mut rig = large();
    listed(&mut rig, vec![led_by(OWN, region(4, 5, "", "m"))]);
    assert_eq!(rig.step(), ["sub 1 region 4 from 100", "started 1"]);

    disconnect(&mut rig, vec![SubId(1)]);
    rig.wait(14_000);
    assert_eq!(rig.step(), ["ended 1 Stream"]);
    rig.wait(1_000);
    assert_eq!(rig.step(), ["list"]);

    let swapped = vec![
        led_by(2, region(4, 5, "", "m")),
        led_by(OWN, region(6, 5, "m", "")),
    ];
    listed(&mut rig, swapped);
    assert_eq!(
        rig.step(),
        [
            "sub 2 region 6 from 100",
            "region 4 moved to 2",
            "started 2"
        ]
    );
}

#[test]
fn a_listing_that_replaces_loads_is_repeated_when_their_backoff_ends() {
    let mut rig = large();
    listed(&mut rig, Vec::new());
    rig.wait(20_000);

    let backoff = Duration::from_secs(25);
    for at in 0..PENDING {
        let range = EncodedRange::new(format!("{at:04}"), format!("{:04}", at + 1));
        rig.core.load_at(range, rig.now + backoff);
    }
    rig.core.load_at(EncodedRange::new("a", "b"), rig.now);
    assert_eq!(rig.step(), ["list"]);

    listed(&mut rig, Vec::new());
    assert_eq!(wake(&mut rig), (backoff, vec!["list".to_owned()]));

    listed(&mut rig, Vec::new());
    assert!(wake(&mut rig).0 >= Duration::from_secs(150));
}

#[test]
fn each_minute_of_failures_allows_one_listing_of_all_regions() {
    let mut rig = large();
    for round in 0..4 {
        let since = rig.now;
        loop {
            fail(&mut rig);
            let steps = wake(&mut rig).1;
            if rig.now - since >= Duration::from_secs(60) {
                assert_eq!(steps, ["list or scan"]);
                break;
            }
            assert_eq!(steps, ["list"]);
        }

        // Failures before a success do not count.
        if round == 1 {
            fail(&mut rig);
            assert_eq!(wake(&mut rig).1, ["list"]);
            listed(&mut rig, Vec::new());
            assert_eq!(wake(&mut rig).1, ["list"]);
        }
    }
}

#[test]
fn failed_listings_back_off_and_are_reported_until_one_succeeds() {
    let mut rig = large();
    for least_ms in [500, 1_000, 2_000, 4_000, 8_000] {
        fail(&mut rig);
        let (wait, steps) = wake(&mut rig);
        assert!((least_ms..=2 * least_ms).contains(&wait.as_millis()));
        assert_eq!(steps, ["list"]);
        assert_eq!(rig.core.listing_failure.as_deref(), Some("status 503"));
    }

    listed(&mut rig, Vec::new());
    assert_eq!(rig.core.listing_failure, None);
    assert_eq!(wake(&mut rig).1, ["list"]);
}

#[test]
fn hints_beyond_the_rate_wait_and_a_flood_becomes_one_listing() {
    let mut rig = large();
    listed(&mut rig, Vec::new());
    rig.wait(20_000);

    let at_once = (0..100).flat_map(|id| hint(&mut rig, id)).count();
    assert_eq!(at_once, HINTS_PER_SECOND);
    assert_eq!(wake(&mut rig).1.len(), 100 - HINTS_PER_SECOND);

    let flood = 1_000..1_000 + 4 * MAX_QUEUED_HINTS as u64;
    let steps: Vec<_> = flood.flat_map(|id| hint(&mut rig, id)).collect();
    assert_eq!(steps.iter().filter(|step| *step == "list").count(), 1);
    assert!(steps.len() <= HINTS_PER_SECOND);
}

#[test]
fn a_tracked_region_does_not_retain_the_buffer_of_its_message() {
    let mut rig = large();
    let mut meta = region(4, 5, "a", "m");
    let page = Bytes::from([&meta.start_key[..], &meta.end_key[..]].concat());
    let middle = meta.start_key.len();
    meta.start_key = page.slice(..middle);
    meta.end_key = page.slice(middle..);

    listed(&mut rig, vec![led_by(OWN, meta)]);
    assert_eq!(rig.step(), ["sub 1 region 4 from 100", "started 1"]);
    assert!(page.is_unique());
}
