//! Files of older snapshots to which newer ones refer. They stay while one does, in the folder where they lie.
//!
//! [`References`] reads them from the lists of the snapshots, so retention needs nothing else.

use std::collections::{BTreeMap, BTreeSet};

use pitr_failure::{Code, Failure, NextCommand, advice};
use pitr_format::catalog::Catalog;
use pitr_storage::{ObjectVersion, SharedStorage};

use crate::base;
use crate::snapshot_folders::{finished, is_referring, list_path};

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

    /// Number and size of the files below these folders.
    pub fn below(&self, folders: &[String]) -> (u64, u64) {
        let is_below = |path: &str| folders.iter().any(|folder| path.starts_with(&folder[..]));
        let below = self.0.iter().filter(|(path, _)| is_below(path));
        below.fold((0, 0), |(files, bytes), (_, size)| {
            (files + 1, bytes + size)
        })
    }
}
