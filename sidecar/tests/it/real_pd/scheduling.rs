//! The region label with which a restore pauses the scheduling of a real PD.

use pitr_cluster::etcd::EtcdClient;
use pitr_test_support::pd_servers::PdServers;
use tokio::runtime::Runtime;

use crate::system::{Client, Cluster, Sidecar, Storage, load};
use crate::troubles::assert_restores;

/// Returns how often PD has stored or deleted a label rule of a restore.
fn label_changes(pd: &PdServers) -> usize {
    const END: &str = "/pd/end-of-test";
    Runtime::new().unwrap().block_on(async {
        let etcd = EtcdClient::new(&pd.urls()).unwrap();
        etcd.put(END, "").await.unwrap();
        let mut history = etcd.watch_prefix(b"/pd/", 1).await.unwrap();
        let mut changes = 0;
        loop {
            for event in history.next().await.unwrap().events {
                let key = String::from_utf8_lossy(&event.kv.unwrap().key).into_owned();
                if key == END {
                    return changes;
                }
                changes += usize::from(key.contains("/region_label/tikv-pitr-"));
            }
        }
    })
}

#[test]
#[ignore = "needs pd"]
fn a_restore_sets_and_removes_its_label_unless_that_would_stop_the_repair_of_replicas() {
    let (source, archive) = (Cluster::start(), Storage::new());
    source.log_start(&archive.url()).json();
    let sidecar = Sidecar::start(&source);
    let client = Client::of(&source);
    client.write(&load(0));
    source.wait_checkpoint(client.now());
    sidecar.stop();

    for (version, is_labeled) in [("6.5.2", false), ("6.5.3", true)] {
        let pd = PdServers::start(1);
        let target = Cluster::start_with(|config| {
            config.real_pd = pd.urls();
            config.store_version = version.to_owned();
        });
        assert_restores(&source, &archive, &target);
        assert_eq!(label_changes(&pd) > 0, is_labeled, "{version}");
        let rules = pd.page("/pd/api/v1/config/region-label/rules").to_string();
        assert!(!rules.contains("tikv-pitr-"), "{rules}");
    }
}
