//! The restores that each damaged object may affect. An object of a kind that is not named here must affect none.

use pitr_catalog::snapshot_folders::folder_of;
use pitr_format::Ts;
use pitr_format::key_ring::KEYS_DIR;
use pitr_format::object_name::{
    BACKUP_META, CHECKPOINT_DIR, REFERRING_SNAPSHOTS_DIR, SNAPSHOT_HEAD, START_PROBE,
    TRUNCATE_SAFEPOINT,
};
use pitr_format::seal::SEALS_DIR;
use serde_json::Value;

use crate::World;
use crate::oracle::{Base, Interval};
use crate::storage::{Contents, ModelStorage, is_stray_meta};

/// The effect of all objects of a storage that are damaged, or missing from its listings.
#[derive(Clone, Debug, Default)]
pub(crate) struct Faults {
    pub affects_everything: bool,
    pub affects_checkpoint: bool,
    /// The commits that depend on damaged log files and metas.
    pub log: Vec<Interval>,
    /// One of them exists with other content.
    pub has_changed_log: bool,
    /// The times that damaged seals may prove.
    pub seals: Vec<Interval>,
    /// Derived snapshots whose head, which has no checksum, now reads like that of a version that did not log every key.
    pub older_heads: Vec<Ts>,
    snapshots: Vec<Ts>,
}

impl Faults {
    pub fn is_empty(&self) -> bool {
        !self.affects_everything
            && self.log.is_empty()
            && self.seals.is_empty()
            && self.snapshots.is_empty()
    }

    /// Whether anything is damaged that a restore of `time` could need.
    pub fn begins_by(&self, time: Ts) -> bool {
        self.affects_everything
            || self.log.iter().any(|commits| commits.after < time)
            || self.snapshots.iter().any(|at| *at <= time)
    }

    pub fn affects(&self, base: &Base) -> bool {
        let Some(folder) = &base.folder else {
            return false;
        };
        let refers_to_older = folder.starts_with(REFERRING_SNAPSHOTS_DIR);
        self.snapshots
            .iter()
            .any(|at| *at == base.at || refers_to_older && *at < base.at)
    }
}

impl World {
    pub(crate) fn faults(&self, storage: &ModelStorage) -> Faults {
        let contents = storage.contents();
        self.faults_of(&contents, contents.harmed.keys())
    }

    /// Includes the files and metas that were repaired since the last `verify data`.
    pub(crate) fn past_faults(&self, storage: &ModelStorage) -> Faults {
        let contents = storage.contents();
        let recordable = contents
            .once_harmed
            .iter()
            .filter(|path| self.commits_by_object.contains_key(*path) || folder_of(path).is_some());
        self.faults_of(&contents, contents.harmed.keys().chain(recordable))
    }

    fn faults_of<'a>(
        &'a self,
        contents: &'a Contents,
        harmed: impl Iterator<Item = &'a String>,
    ) -> Faults {
        let mut faults = Faults::default();
        let foreign = self
            .foreign_metas
            .iter()
            .filter(|path| contents.objects.contains_key(*path));
        for path in harmed.chain(&contents.unlisted).chain(foreign) {
            if let Some(commits) = self.commits_by_object.get(path) {
                faults.log.push(*commits);
                faults.has_changed_log |=
                    contents.harmed.contains_key(path) && contents.objects.contains_key(path);
            } else if let Some((at, _)) = folder_of(path) {
                faults.snapshots.push(at);
                if path.ends_with(SNAPSHOT_HEAD)
                    && contents
                        .objects
                        .get(path)
                        .is_some_and(|head| is_head_of_older_version(&head.bytes))
                {
                    faults.older_heads.push(at);
                }
            } else if is_stray_meta(path) {
                // Its name does not show which commits it has.
                faults.affects_everything = true;
            } else if path.starts_with(SEALS_DIR) {
                faults.seals.push(Interval::new(Ts::ZERO, Ts::MAX));
                // Only the seals show that such a meta has come back.
                faults.log.extend(
                    self.tikv
                        .recorded_losses
                        .iter()
                        .filter_map(|meta| self.commits_by_object.get(meta)),
                );
            } else {
                faults.affects_checkpoint |= path.starts_with(CHECKPOINT_DIR);
                faults.affects_everything |= [
                    BACKUP_META,
                    CHECKPOINT_DIR,
                    KEYS_DIR,
                    START_PROBE,
                    TRUNCATE_SAFEPOINT,
                ]
                .iter()
                .any(|prefix| path.starts_with(prefix));
            }
        }
        faults
    }
}

fn is_head_of_older_version(bytes: &[u8]) -> bool {
    serde_json::from_slice::<Value>(bytes)
        .is_ok_and(|head| !head["made_from"].is_null() && head["proves_r_keys"].is_null())
}
