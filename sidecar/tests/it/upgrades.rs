//! Who migrates an archive of format 1, and when.

use std::fs;

use pitr_format::catalog::{CURRENT, Catalog, Form, GENERATIONS_DIR, MARKER};

use crate::command::tikv_pitr;
use crate::encryption::files_below;
use crate::pauses::Keys;
use crate::system::{Client, Cluster, Sidecar, Storage, wait_until};

const OLDER_SERVE: &str = "/tikv-pitr/v1/tikv-log-coordinator/older";

fn announce_older_serve(cluster: &Cluster) {
    let member = br#"{"daemon":"older","host":"tikv-7","version":"0.4.0"}"#;
    Keys::of(cluster).put(OLDER_SERVE.to_owned(), member.to_vec());
}

fn catalog_of(archive: &Storage) -> Catalog {
    Catalog::decode(&fs::read(archive.dir().join(CURRENT)).unwrap()).unwrap()
}

fn store_as_format_1(archive: &Storage) {
    let mut catalog = catalog_of(archive);
    catalog.form = Form::First;
    let newest = files_below(&archive.dir().join(GENERATIONS_DIR))
        .into_iter()
        .max();
    for file in [newest.unwrap(), archive.dir().join(CURRENT)] {
        fs::write(file, catalog.encode()).unwrap();
    }
    fs::remove_file(archive.dir().join(MARKER)).unwrap();
}

#[test]
fn no_log_begins_in_a_new_archive_while_an_older_serve_runs() {
    let (cluster, archive) = (Cluster::start(), Storage::new());
    announce_older_serve(&cluster);
    let error = cluster.log_start(&archive.url()).error().clone();
    assert_eq!(error["code"], "PITR1331");
    assert!(error.to_string().contains("tikv-7"), "{error}");
    assert!(!archive.dir().join("backupmeta").exists());

    Keys::of(&cluster).delete(OLDER_SERVE);
    cluster.log_start(&archive.url()).json();
}

#[test]
fn the_log_advances_beside_an_older_serve_and_the_coordinator_migrates_once_that_is_gone() {
    let (cluster, archive) = (Cluster::start(), Storage::new());
    cluster.log_start(&archive.url()).json();
    store_as_format_1(&archive);
    announce_older_serve(&cluster);

    let client = Client::of(&cluster);
    let sidecar = Sidecar::start(&cluster);
    client.put(b"key", b"value");
    cluster.wait_checkpoint(client.now());
    wait_until("the coordinator has written the catalog", || {
        catalog_of(&archive).claim.is_some()
    });
    let url = archive.url();
    tikv_pitr(&["keep", "before", "--at", "latest", "-s", &url, "--json"]).json();
    assert!(catalog_of(&archive).is_outdated());

    Keys::of(&cluster).delete(OLDER_SERVE);
    wait_until("the archive is migrated", || {
        archive.dir().join(MARKER).exists()
    });
    announce_older_serve(&cluster);
    cluster
        .run(&["log", "status"])
        .fails_with(21, &["tikv-7", "older version"]);
    sidecar.stop();
    let catalog = catalog_of(&archive);
    assert_eq!(
        (catalog.is_outdated(), &catalog.holds[0].name[..]),
        (false, "before")
    );
}
