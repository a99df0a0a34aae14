//! The migration from archive format 1, which all releases up to 0.4.0 wrote.
//!
//! | Format 1 | Format 2 |
//! |---|---|
//! | pins and import notes as objects, with or without an entry in the catalog | only the catalog |
//! | findings also in `catalog-additions`, and in `findings/` of a copy | only the catalog |
//! | a difference also as an ingest that begins at the last TSO of a millisecond | only a finding |
//! | a guard for each snapshot that shares files | one [marker](pitr_format::catalog::MARKER) |
//! | the results of checks in `last-*.json`, and in the catalog's `audit` and `upkeep` | only the catalog's `evidence` and `damage` |
//! | the `doubt` of a long-term state, with or without `inherited` | only `inherited` |
//!
//! Every read of a catalog of format 1 applies [`adopt`] in memory. Until the migration, writers store the result under the old header,
//! which 0.3.0 and 0.4.0 can read. [`crate::catalog::migrate`] commits it under the new one, and then deletes the superseded objects.

mod results;

use bytes::Bytes;
use pitr_env::Clock;
use pitr_format::Ts;
use pitr_format::catalog::{Catalog, Form, HoldEntry, MARKER, UnloggedChange, UnloggedKind};
use pitr_format::finding::{Finding, FindingKind};
use pitr_format::ingested::Ingested;
use pitr_storage::{Storage, StorageError, empty_if_oversized, if_exists};
use serde::Deserialize;

use crate::fetch::{ATTEMPTS, get};
use crate::verdict::Inherited;

const PINS_DIR: &str = "tikv-pitr/holds/";
const NOTES_DIR: &str = "tikv-pitr/ingested/";
const FINDINGS_DIR: &str = "tikv-pitr/findings/";
const ADDITIONS: &str = "tikv-pitr/catalog-additions";
const GUARD_PREFIX: &str = "snapshot=";
const DIFFERENCE: &str = "the archive was found to differ from the cluster";

#[derive(Deserialize)]
struct StoredPin {
    at: u64,
    made: u64,
}

/// Adds to a catalog what format 1 stores beside it. Returns whether these objects show that the archive has had a catalog.
pub(crate) async fn adopt(
    storage: &dyn Storage,
    clock: &dyn Clock,
    catalog: &mut Catalog,
) -> Result<bool, StorageError> {
    let objects = Objects { storage, clock };
    let (pins, notes, additions, listing, restore, live) = tokio::try_join!(
        objects.read_folder(PINS_DIR),
        objects.read_folder(NOTES_DIR),
        objects.read(ADDITIONS),
        objects.read(results::LISTING),
        objects.read(results::RESTORE),
        objects.read(results::LIVE)
    )?;

    if catalog.generation == 0 && (!pins.is_empty() || !notes.is_empty() || additions.is_some()) {
        // A reader that creates the catalog must not migrate.
        catalog.form = Form::FirstWithoutFindings;
    }

    let is_incomplete = catalog.form == Form::FirstWithoutFindings;
    if let (true, Some(additions)) = (is_incomplete, &additions) {
        adopt_additions(catalog, additions);
        for (_, successor) in objects.read_folder(FINDINGS_DIR).await? {
            adopt_additions(catalog, &successor);
        }
    }
    for (name, bytes) in pins {
        adopt_pin(catalog, name, &bytes);
    }
    for (name, bytes) in notes {
        adopt_note(catalog, &name, &bytes);
    }
    adopt_differences(catalog);
    results::adopt_listing(catalog, listing);
    results::adopt_run(&mut catalog.evidence.restore, restore);
    results::adopt_run(&mut catalog.evidence.live, live);
    Ok(additions.is_some())
}

fn adopt_additions(catalog: &mut Catalog, bytes: &[u8]) {
    let Ok(additions) = Catalog::decode(bytes) else {
        return;
    };
    for finding in additions.findings() {
        catalog.put_finding(finding);
    }
    catalog.evidence.merge_audits(&additions.evidence);
    catalog.put_logged_ddl(&additions.logged_ddl);
    catalog.long_term = catalog.long_term.take().or(additions.long_term);
}

fn adopt_pin(catalog: &mut Catalog, name: String, bytes: &[u8]) {
    let stored = serde_json::from_slice::<StoredPin>(bytes).ok();
    let known = catalog.holds.iter_mut().find(|pin| pin.name == name);
    match (known, stored) {
        // The name was given again, to an earlier time.
        (Some(known), Some(pin)) if pin.made != known.made.get() && pin.at < known.at.get() => {
            known.at = Ts::new(pin.at);
            known.made = Ts::new(pin.made);
        }
        (Some(_), _) => {}
        // One that cannot be read retains the whole log, until its user releases it.
        (None, stored) => catalog.holds.push(HoldEntry {
            name,
            at: stored.as_ref().map_or(Ts::ZERO, |pin| Ts::new(pin.at)),
            made: stored.map_or(Ts::ZERO, |pin| Ts::new(pin.made)),
        }),
    }
}

fn adopt_note(catalog: &mut Catalog, name: &str, bytes: &[u8]) {
    let begin = Ts::new(name.parse().unwrap_or_default());
    // One that cannot be read may concern any key, until the coordinator ends it.
    let unreadable = || Ingested {
        begin,
        end: None,
        ranges: vec![(Bytes::new(), Bytes::new())],
        restore: format!("{NOTES_DIR}{name}.json"),
    };
    let note = Ingested::decode(bytes).ok();
    let intact = note.filter(|note| note.begin == begin);
    catalog.put_gap(&intact.unwrap_or_else(unreadable));
}

fn adopt_differences(catalog: &mut Catalog) {
    let entries = std::mem::take(&mut catalog.unlogged);
    for entry in entries {
        if !is_difference(&entry) {
            catalog.unlogged.push(entry);
            continue;
        }

        // An entry has no keys, so it counts only if its finding is gone.
        let is_its_finding = |finding: &Finding| {
            finding.kind == FindingKind::Difference
                && finding.to == entry.to
                && finding
                    .from
                    .physical_ms()
                    .abs_diff(entry.from.physical_ms())
                    <= 2
        };
        if !catalog.findings().iter().any(is_its_finding) {
            let times = (entry.from, entry.to);
            catalog.put_finding(&Finding::new(FindingKind::Difference, times, DIFFERENCE));
        }
    }
}

fn is_difference(entry: &UnloggedChange) -> bool {
    entry.kind == UnloggedKind::Ingest
        && entry.from == Ts::compose(entry.from.physical_ms(), u64::MAX)
        && entry.from < entry.to
}

/// Deletes the objects of the pins that a change of an unmigrated catalog releases. The next read would adopt them again.
pub(crate) async fn delete_released_pins(
    storage: &dyn Storage,
    before: &Catalog,
    after: &Catalog,
) -> Result<(), StorageError> {
    for pin in &before.holds {
        let path = format!("{PINS_DIR}{}.json", pin.name);
        let is_released = after.holds.iter().all(|other| other.name != pin.name);
        if is_released && storage.head(&path).await?.is_some() {
            storage.delete(&path).await?;
        }
    }
    Ok(())
}

/// Brings a catalog to the current format, after [`adopt`].
pub(crate) fn complete(catalog: &mut Catalog) {
    if catalog.is_outdated() {
        // The audit of 0.3.0 pinned the log, and an upgrade may have interrupted it.
        catalog
            .holds
            .retain(|pin| pin.name != format!("serve-audit-{}", pin.at));
        catalog.make_current();
    }
}

/// Deletes the objects that a catalog of the current format has superseded. Readers ignore those that remain.
pub(crate) async fn delete_superseded(storage: &dyn Storage) -> Result<(), StorageError> {
    for prefix in [PINS_DIR, NOTES_DIR, FINDINGS_DIR] {
        let listed = if_exists(storage.list(prefix).await)?.unwrap_or_default();
        for object in listed.iter().filter(|object| object.path != MARKER) {
            storage.delete(&object.path).await?;
        }
    }
    for path in [ADDITIONS, results::LISTING, results::RESTORE, results::LIVE] {
        if storage.head(path).await?.is_some() {
            storage.delete(path).await?;
        }
    }
    Ok(())
}

/// The members of a long-term state that say why it may differ from the cluster, in either format.
#[derive(Deserialize)]
struct StoredDefects {
    doubt: Option<String>,
    #[serde(default)]
    inherited: Vec<Inherited>,
}

/// Reads the defects of a long-term state. Version 0.3.0 stored only a description.
pub(crate) fn read_defects<'de, D: serde::Deserializer<'de>>(
    from: D,
) -> Result<Vec<Inherited>, D::Error> {
    let StoredDefects {
        doubt,
        mut inherited,
    } = StoredDefects::deserialize(from)?;
    if inherited.is_empty() {
        inherited.extend(doubt.as_deref().map(Inherited::of_doubt));
    }
    for change in inherited.iter_mut().filter_map(Inherited::divergence_mut) {
        if is_difference(change) {
            change.kind = UnloggedKind::Difference;
        }
    }
    Ok(inherited)
}

struct Objects<'a> {
    storage: &'a dyn Storage,
    clock: &'a dyn Clock,
}

impl Objects<'_> {
    /// Returns the content of each object, by its name without `.json`.
    async fn read_folder(&self, folder: &str) -> Result<Vec<(String, Bytes)>, StorageError> {
        let mut found = Vec::new();
        for object in if_exists(self.storage.list(folder).await)?.unwrap_or_default() {
            let file = object.path.trim_start_matches(folder);
            if object.path == MARKER || file.starts_with(GUARD_PREFIX) {
                continue;
            }

            let name = file.strip_suffix(".json").unwrap_or(file).to_owned();
            found.extend(self.read(&object.path).await?.map(|bytes| (name, bytes)));
        }
        Ok(found)
    }

    /// An object that is too large, or in a tier that cannot be read, counts as empty.
    async fn read(&self, path: &str) -> Result<Option<Bytes>, StorageError> {
        match empty_if_oversized(get(self.storage, self.clock, path, ATTEMPTS).await) {
            Err(error) if error.is_archived() => Ok(Some(Bytes::new())),
            read => if_exists(read),
        }
    }
}
