//! Harms objects and caches, and lets listings lag.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use pitr_catalog::catalog;
use pitr_format::catalog::CATALOG_DIR;
use pitr_format::meta_index::key_section::Directory;
use pitr_format::object_name::{LOG_SUFFIX, META_INDEX_DIR, checkpoint_path};

use crate::World;
use crate::steps::Harm;
use crate::storage::OVERSIZED;

/// The newest objects, which a listing that lags does not have.
const LAGGING_OBJECTS: usize = 4;

impl World {
    /// Harms one object. Each kind of object is as likely as any other, however many there are of it.
    pub(crate) async fn damage(&mut self, harm: Harm, kind: u8, object: u8, place: u16) {
        if !self.catch_up().await {
            return;
        }
        let spared = self.unprovable_objects(harm == Harm::Lost);
        let contents = self.storage.contents();
        // The catalog has two copies, so it survives any one fault.
        let is_catalog_harmed = contents
            .harmed
            .keys()
            .any(|path| path.starts_with(CATALOG_DIR));
        let mut kinds = BTreeMap::<String, Vec<&String>>::new();
        for (path, object) in &contents.objects {
            let is_spared =
                is_catalog_harmed && path.starts_with(CATALOG_DIR) || spared.contains(path);
            if !is_spared && (harm != Harm::Outdated || object.older.is_some()) {
                kinds.entry(kind_of(path)).or_default().push(path);
            }
        }
        let Some(paths) = kinds.values().nth(usize::from(kind) % kinds.len().max(1)) else {
            return;
        };
        let path = paths[usize::from(object) % paths.len()].clone();
        drop(contents);
        self.harm(&path, harm, place);
    }

    pub(crate) fn harm(&mut self, path: &str, harm: Harm, place: u16) {
        let mut contents = self.storage.contents();
        let (object, place) = (&contents.objects[path], usize::from(place));
        let mut bytes = object.bytes.to_vec();
        let position = place % bytes.len().max(1);
        let wrong = match harm {
            Harm::Lost => None,
            Harm::Outdated => object.older.clone(),
            Harm::Cut => Some(object.bytes.slice(..position)),
            Harm::Oversized => Some(OVERSIZED),
            Harm::Changed => {
                bytes
                    .iter_mut()
                    .skip(position)
                    .take(1)
                    .for_each(|byte| *byte ^= 1 << (place % 3));
                Some(bytes.into())
            }
        };
        contents.harm(path, wrong);
        (self.was_harmed, self.target.may_refuse) = (true, true);
        self.has_silent_damage |= harm != Harm::Lost;
    }

    pub(crate) fn damage_index(&mut self, place: u16) {
        let mut contents = self.storage.contents();
        let mut objects = contents
            .objects
            .iter()
            .filter(|(path, _)| path.starts_with(META_INDEX_DIR));
        let found = objects.find_map(|(path, object)| {
            let end = Directory::read(&object.bytes)
                .ok()??
                .blocks
                .last()?
                .range()
                .end;
            Some((
                path.clone(),
                object.bytes.to_vec(),
                object.bytes.len().min(end as usize),
            ))
        });
        if let Some((path, mut bytes, end)) = found {
            bytes[usize::from(place) % end] ^= 1;
            contents.harm(&path, Some(bytes.into()));
            self.was_harmed = true;
        }
    }

    pub(crate) fn lose_checkpoint(&mut self) {
        self.lose_newest(|path| path == checkpoint_path(1));
    }

    pub(crate) async fn lose_log_file(&mut self) {
        if self.catch_up().await {
            self.lose_newest(|path| path.ends_with(LOG_SUFFIX));
        }
    }

    /// Returns whether there was such an object.
    pub(crate) fn lose_newest(&mut self, is_wanted: impl Fn(&str) -> bool) -> bool {
        let Some(path) = self.storage.contents().newest(is_wanted) else {
            return false;
        };
        self.harm(&path, Harm::Lost, 0);
        true
    }

    /// Lets the coordinator adopt what the catalog does not know yet. Returns whether it knows everything.
    pub(crate) async fn catch_up(&mut self) -> bool {
        if self.is_ahead_of_catalog {
            let reconciled =
                async { catalog::reconcile(&catalog::open(&self.shared()).await?).await };
            self.is_ahead_of_catalog = reconciled.await.is_err();
        }
        !self.is_ahead_of_catalog
    }

    pub(crate) fn repair(&mut self) {
        self.storage.contents().repair();
    }

    /// Hides the newest objects from listings, until [`World::end_lag`].
    pub(crate) async fn begin_lag(&mut self) {
        if !self.catch_up().await {
            return;
        }
        let spared = self.unprovable_objects(true);
        let mut contents = self.storage.contents();
        if contents
            .harmed
            .keys()
            .all(|path| !path.starts_with(CATALOG_DIR))
        {
            let mut newest: Vec<_> = contents
                .objects
                .iter()
                .filter(|(path, _)| !spared.contains(*path))
                .map(|(path, object)| (object.version, path.clone()))
                .collect();
            newest.sort();
            contents.unlisted = newest
                .into_iter()
                .rev()
                .take(LAGGING_OBJECTS)
                .map(|(_, path)| path)
                .collect();
        }
    }

    pub(crate) fn end_lag(&mut self) {
        self.storage.contents().unlisted.clear();
    }

    pub(crate) fn damage_cache(&self, place: u16) {
        let files = files_below(&self.folder("cache"));
        let place = usize::from(place);
        if let Some(file) = files.get(place % files.len().max(1)) {
            let mut bytes = fs::read(file).unwrap();
            let position = place / files.len() % bytes.len().max(1);
            bytes
                .iter_mut()
                .skip(position)
                .take(1)
                .for_each(|byte| *byte ^= 1);
            fs::write(file, bytes).unwrap();
        }
    }
}

/// The path without the parts that differ between objects of one kind.
fn kind_of(path: &str) -> String {
    let is_fixed = |part: &&str| !part.contains(|c: char| c.is_ascii_digit());
    let extension = path.rsplit_once('.').map_or("", |(_, extension)| extension);
    path.split('/')
        .filter(is_fixed)
        .chain([extension])
        .collect()
}

pub(crate) fn files_below(dir: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(dir)
        .into_iter()
        .flatten()
        .map(|entry| entry.unwrap().path());
    let mut files: Vec<_> = entries
        .flat_map(|path| {
            if path.is_dir() {
                files_below(&path)
            } else {
                vec![path]
            }
        })
        .collect();
    files.sort();
    files
}
