//! Regions with keys that the change stream omits.

use pitr_format::r_keys;

use super::tests::{OWN, Rig, key, led_by, region};
use super::*;

const SUB: SubId = SubId(1);

/// A tracker of `wanted` that has just loaded one region, and its first actions.
fn tracking((start, end): (&str, &str), wanted: (&str, &str)) -> (Rig, Vec<String>) {
    let mut rig = Rig::new(8);
    rig.core.omitted = Some(r_keys::range());
    rig.core.wanted = [EncodedRange::new(key(wanted.0), key(wanted.1))].into();
    rig.step();
    rig.loaded(vec![led_by(OWN, region(4, 5, start, end))]);
    let actions = rig.step();
    (rig, actions)
}

fn polled(rig: &mut Rig, ts: u64) {
    rig.core
        .on_poll(SUB, PollEvent::Resolved(Ts::new(ts)), rig.now);
}

fn resolved(rig: &mut Rig) -> Vec<u64> {
    let ts = |event| match event {
        TrackerEvent::Resolved { ts, .. } => ts.get(),
        other => panic!("{other:?}"),
    };
    rig.core.events.drain(..).map(ts).collect()
}

/// Lets the region be loaded again after its subscription has ended.
fn reload(rig: &mut Rig, start: &str, end: &str) -> Vec<String> {
    rig.wait(9_000);
    rig.step();
    rig.loaded(vec![led_by(OWN, region(4, 5, start, end))]);
    rig.step()
}

#[test]
fn the_wanted_keys_of_a_region_decide_between_streaming_and_polling() {
    let (poll, isolate, stream) = ("poll 1 from 100", "isolate 4", "sub 1 region 4 from 100");
    for (region, wanted, expected) in [
        (("", "r"), ("", ""), vec![stream]),
        (("s", ""), ("", ""), vec![stream]),
        (("r", "s"), ("", ""), vec![poll]),
        (("", ""), ("ra", "rb"), vec![poll]),
        (("", ""), ("", ""), vec![poll, isolate, stream]),
        (("ra", "x"), ("t", "u"), vec![isolate, stream]),
    ] {
        let (_, actions) = tracking(region, wanted);
        assert_eq!(
            actions,
            [expected, vec!["started 1"]].concat(),
            "{region:?} {wanted:?}"
        );
    }
}

#[test]
fn a_region_with_two_sources_advances_and_resumes_with_the_slower_one() {
    let (mut rig, _) = tracking(("", ""), ("", ""));
    polled(&mut rig, 150);
    assert!(
        resolved(&mut rig).is_empty(),
        "the initial scan is not complete"
    );
    rig.initialized(1);
    rig.step();
    rig.safe_point(50);
    rig.resolved(&[1]);
    polled(&mut rig, 250);
    rig.cdc(CdcEvent::Resolved {
        subs: vec![SUB],
        ts: Ts::new(300),
    });
    assert_eq!(resolved(&mut rig), [150, 200, 250]);
    rig.ended(1, EndReason::new(EndKind::RegionNotFound, ""));
    assert!(rig.step().contains(&"stop polling 1".to_owned()));
    polled(&mut rig, 400);
    assert_eq!(reload(&mut rig, "", "")[0], "poll 2 from 250");
}

#[test]
fn a_failed_poll_ends_only_a_subscription_without_a_stream() {
    for (end, is_ended) in [("s", true), ("x", false)] {
        let (mut rig, _) = tracking(("r", end), ("", ""));
        let reason = EndReason::new(EndKind::NotLeader, "");
        rig.core
            .on_poll(SUB, PollEvent::Unavailable(reason), rig.now);
        assert_eq!(
            rig.step().contains(&"ended 1 NotLeader".to_owned()),
            is_ended
        );
        assert_eq!(rig.core.blocked_polls.is_empty(), is_ended);
    }
}

#[test]
fn gc_that_passes_the_last_poll_causes_a_gap() {
    let (mut rig, _) = tracking(("r", "s"), ("", ""));
    polled(&mut rig, 150);
    let safe_point = Ts::new(170);
    rig.core
        .on_poll(SUB, PollEvent::HistoryLost { safe_point }, rig.now);
    assert_eq!(reload(&mut rig, "r", "s"), ["gap 150 170"]);
}
