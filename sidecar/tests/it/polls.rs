//! What the coordinator's poll of lagging ranges costs PD.

use pitr_coordinator::poll::poll;
use pitr_format::{EncodedKey, EncodedRange};

use crate::recorder::Recorder;
use crate::system::{Client, Cluster};
use crate::troubles::split;

#[test]
fn a_poll_of_many_scattered_ranges_costs_one_listing() {
    let mut cluster = Cluster::start();
    let cuts: Vec<_> = (0..40).map(|n| format!("k{n:02}")).collect();
    let cuts: Vec<_> = cuts.iter().map(String::as_str).collect();
    split(&cluster, &cuts);
    let recorder = Recorder::before(&mut cluster);
    let client = Client::of(&cluster);

    // Every other region lags.
    let key = |cut: &str| EncodedKey::encode(cut.as_bytes()).into_bytes();
    let lagging: Vec<_> = cuts
        .chunks(2)
        .map(|pair| EncodedRange::new(key(pair[0]), key(pair[1])))
        .collect();
    let calls = ["pdpb.PD/BatchScanRegions", "pdpb.PD/ScanRegions"];
    let listings = || calls.map(|call| recorder.count(call));
    assert_eq!(listings(), [0, 0]);

    let polled =
        client.ask(|pd| async move { poll(&pd, &[], 0, &Default::default(), &lagging).await });

    // Without endpoints, each listed region counts as a failure.
    assert_eq!(polled.unwrap().failures, 20);
    // A PD without the first call is asked with the second.
    assert!(matches!(listings(), [1, 0 | 1]), "{:?}", listings());
}
