//! The results of checks, which format 1 stores in objects of their own. One that cannot be decoded is ignored, as its writers did.

use bytes::Bytes;
use pitr_format::Ts;
use pitr_format::catalog::evidence::{Listing, Run};
use pitr_format::catalog::{Catalog, DamagedObject, MAX_DAMAGED_OBJECTS, SEVERAL_OF_LOG};
use pitr_format::object_name::SNAPSHOTS_DIR;
use serde::Deserialize;

pub(super) const LISTING: &str = "tikv-pitr/last-proof.json";
pub(super) const RESTORE: &str = "tikv-pitr/last-verify-restore.json";
pub(super) const LIVE: &str = "tikv-pitr/last-verify-live.json";

#[derive(Deserialize)]
struct StoredListing {
    #[serde(flatten)]
    listing: Listing,
    #[serde(default)]
    damaged_snapshots: Vec<u64>,
    damaged_time: Option<(u64, u64)>,
}

pub(super) fn adopt_run(known: &mut Option<Run>, bytes: Option<Bytes>) {
    let stored = bytes.and_then(|bytes| serde_json::from_slice::<Run>(&bytes).ok());
    if stored.as_ref().map(|run| run.at) > known.as_ref().map(|run| run.at) {
        *known = stored;
    }
}

pub(super) fn adopt_listing(catalog: &mut Catalog, bytes: Option<Bytes>) {
    let stored = bytes.and_then(|bytes| serde_json::from_slice::<StoredListing>(&bytes).ok());
    let known = catalog.evidence.listing.as_ref().map(|listing| listing.at);
    let Some(stored) = stored.filter(|stored| Some(stored.listing.at) > known) else {
        return;
    };

    // The interval counts only if the catalog does not name all of its objects. The oldest versions recorded only the outcome.
    let has_objects = catalog.damage.len() < MAX_DAMAGED_OBJECTS
        && catalog.damage.iter().any(|it| !it.log_until.is_zero());
    let undated = (stored.listing.outcome == Listing::DAMAGED).then_some((0, stored.listing.until));
    if let Some((after, until)) = stored.damaged_time.or(undated).filter(|_| !has_objects) {
        catalog.put_damage(&DamagedObject {
            object: SEVERAL_OF_LOG.to_owned(),
            what: "`verify data` found damaged records".to_owned(),
            log_after: Some(after),
            log_until: Ts::new(until),
            ..DamagedObject::default()
        });
    }

    for at in stored.damaged_snapshots.into_iter().map(Ts::new) {
        let entry = catalog.snapshots.iter().find(|entry| entry.at == at);
        let folder = entry.map_or(format!("{SNAPSHOTS_DIR}{at}/"), |entry| {
            entry.folder.clone()
        });
        let uses = entry.map_or(&[][..], |entry| &entry.uses);
        let is_of_it = |known: &DamagedObject| {
            (uses.iter().chain([&folder])).any(|folder| known.object.starts_with(folder))
        };
        if !catalog.damage.iter().any(is_of_it) {
            catalog.put_damage(&DamagedObject {
                object: folder,
                what: "`verify data` found a damaged file in it".to_owned(),
                ..DamagedObject::default()
            });
        }
    }
    catalog.evidence.listing = Some(stored.listing);
}

#[cfg(test)]
mod tests {
    use pitr_format::catalog::evidence::Outcome;

    use super::*;

    #[test]
    fn the_damage_of_the_last_check_is_adopted_once() {
        let text = r#"{"verb":"verify data","at":50,"until":40,"outcome":"damaged","holes":[[1,2]],
            "damaged_snapshots":[7],"damaged_time":[20,30]}"#;
        let mut catalog = Catalog::default();
        adopt_listing(&mut catalog, Some(text.into()));

        assert_eq!(catalog.evidence.listing.as_ref().unwrap().holes, [(1, 2)]);
        assert_eq!(
            catalog.damage[0].log_times(),
            Some((Ts::new(20), Ts::new(30)))
        );
        assert!(catalog.damage[1].covers("bases/7/1/write.sst"));

        catalog.damage.clear();
        adopt_listing(&mut catalog, Some(text.into()));
        assert_eq!(catalog.damage, []);
    }

    #[test]
    fn only_a_newer_run_replaces_the_known_one() {
        let mut known = None;
        for (at, outcome) in [(20, "failed"), (10, "passed")] {
            let text = format!(
                r#"{{"at":{at},"moment":5,"milliseconds":1,"outcome":"{outcome}","keys":0}}"#
            );
            adopt_run(&mut known, Some(text.into()));
        }
        adopt_run(&mut known, Some("{".into()));
        assert_eq!(known.unwrap().outcome, Outcome::Failed);
    }
}
