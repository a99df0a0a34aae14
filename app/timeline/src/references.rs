//! Files of older snapshots to which newer ones refer. They stay while one does, in the folder where they lie.
//!
//! [`References`] reads them from the lists of the snapshots, so retention needs nothing else. Released versions do not know these lists.
//! For them, each referring snapshot has a *guard* among the objects of `keep`, which they cannot read, and then they remove nothing.

use std::collections::{BTreeMap, BTreeSet};

use pitr_failure::{Code, Failure, NextCommand, advice};
use pitr_format::Ts;
use pitr_format::catalog::Catalog;
use pitr_format::object_name::HOLDS_DIR;
use pitr_foundation::storage::if_exists;
use pitr_foundation::time;
use pitr_storage::{ObjectVersion, SharedStorage};
use serde_json::json;

use crate::base;
use crate::snapshot_folders::{finished, is_referring, list_path};

/// What the names of guards begin with. No name that a user chose has a `=`.
const GUARD: &str = "snapshot=";

/// Paths and sizes of the files to which other snapshots refer.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct References(BTreeMap<String, u64>);

impl References {
    /// Reads those of all snapshots but the ones in these folders, which are about to go.
    pub async fn read(
        archive: &SharedStorage,
        catalog: &Catalog,
        listed: &[ObjectVersion],
        going: &BTreeSet<&str>,
    ) -> Result<Self, Failure> {
        let mut references = References::default();
        // A listing may lag.
        let recorded = catalog.snapshots.iter().map(|entry| entry.folder.clone());
        let finished = finished(listed).into_iter().map(|(_, folder)| folder);
        for folder in finished.chain(recorded).collect::<BTreeSet<_>>() {
            if !is_referring(&folder) || going.contains(&folder[..]) {
                continue;
            }
            let entry = catalog.snapshot(&folder);
            let is_described = entry.is_some_and(|entry| entry.list_digest.is_some());
            let snapshot = match base::open(archive, &folder).await {
                // Removed since the listing, lost or damaged. The list may come back, and then needs its files.
                Err(failure)
                    if failure.code == Code::NoBackupMeta
                        || failure.code == Code::NotASnapshot && is_described =>
                {
                    let used = entry.map_or(&[][..], |entry| &entry.uses);
                    let objects = listed.iter().map(|listed| &listed.object);
                    let files = objects.filter(|object| {
                        object.path.ends_with(".sst")
                            && used.iter().any(|folder| object.path.starts_with(folder))
                    });
                    references
                        .0
                        .extend(files.map(|object| (object.path.clone(), object.size)));
                    continue;
                }
                // What it refers to is not known, so nothing may go.
                Err(failure) => {
                    let action = advice![
                        format!("recover `{}` with ", list_path(&folder)),
                        NextCommand::archive_repair(),
                        ", or delete it, which loses the snapshot"
                    ];
                    return Err(failure.effect("nothing was removed").action(action));
                }
                Ok(snapshot) => snapshot,
            };
            let files = snapshot.files.iter();
            let paths = files.map(|file| (snapshot.path_of(file), file.size));
            let of_others = paths.filter(|(path, _)| !path.starts_with(&folder));
            references.0.extend(of_others);
        }
        Ok(references)
    }

    /// Whether a snapshot refers to this object.
    pub fn contains(&self, path: &str) -> bool {
        self.0.contains_key(path)
    }

    /// Whether a text names one of them.
    pub fn are_in(&self, text: &str) -> bool {
        self.0.keys().any(|path| text.contains(&path[..]))
    }

    /// Number and size of the files below these folders.
    pub fn below(&self, folders: &[String]) -> (u64, u64) {
        let is_below = |path: &str| folders.iter().any(|folder| path.starts_with(&folder[..]));
        let below = self.0.iter().filter(|(path, _)| is_below(path));
        below.fold((0, 0), |(files, bytes), (_, size)| {
            (files + 1, bytes + size)
        })
    }
}

/// Makes released versions refuse to remove anything, because of the snapshot of this moment.
pub async fn guard(archive: &SharedStorage, at: Ts) -> Result<(), Failure> {
    // They expect a number, and show the text instead.
    let note = json!({
        "at": format!(
            "the snapshot of {} needs files of older ones, which this version of tikv-pitr would remove: do not delete this object, use \
             a newer version",
            time::line(at)
        ),
        "made": time::local_now().get(),
    });
    let text = note.to_string().into_bytes();
    Ok(archive.put(&path_of_guard(at), text.into()).await?)
}

/// Whether the guard of the snapshot of this moment is there.
pub async fn is_guarded(archive: &SharedStorage, at: Ts) -> Result<bool, Failure> {
    Ok(archive.head(&path_of_guard(at)).await?.is_some())
}

/// Moments of the snapshots that have a guard, finished or not.
pub async fn guarded(archive: &SharedStorage) -> Result<Vec<Ts>, Failure> {
    let listed = if_exists(archive.list(HOLDS_DIR).await)?.unwrap_or_default();
    let moment = |path: &str| {
        let name = path.strip_prefix(HOLDS_DIR)?.strip_prefix(GUARD)?;
        name.strip_suffix(".json")?.parse().ok().map(Ts::new)
    };
    Ok(listed.iter().filter_map(|o| moment(&o.path)).collect())
}

/// Whether an object among those of `keep` is a guard.
pub fn is_guard(path: &str) -> bool {
    let name = path.strip_prefix(HOLDS_DIR);
    name.is_some_and(|name| name.starts_with(GUARD))
}

/// Path of the guard of the snapshot of this moment.
pub fn path_of_guard(at: Ts) -> String {
    format!("{HOLDS_DIR}{GUARD}{at}.json")
}
