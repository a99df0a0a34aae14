//! Compares the index with the metas themselves, as a part of `verify data`: both come in the order of names, so one of each is in memory.

use pitr_env::Env;
use pitr_format::meta_index::{IndexedMeta, PartReader};
use pitr_storage::{SharedStorage, StorageError};

use super::parts::{choose, list};
use crate::fetch::{ATTEMPTS, get};
use crate::open::{ArchiveInfo, Original};

/// The copies that were not compared yet.
pub(crate) struct Copies {
    storage: SharedStorage,
    env: Env,
    /// Names of objects; the last one is the next.
    parts: Vec<String>,
    open: Option<(String, PartReader)>,
    next: Option<IndexedMeta>,
}

impl Copies {
    /// All copies; none if no reader would use them.
    pub async fn open(
        storage: &SharedStorage,
        env: &Env,
        info: &ArchiveInfo,
    ) -> Result<Copies, StorageError> {
        let chosen = if info.migrations.is_empty() {
            choose(&list(storage).await?)
        } else {
            Vec::new()
        };
        let names = chosen.iter().rev();
        Ok(Copies {
            storage: storage.clone(),
            env: env.clone(),
            parts: names.map(|chosen| chosen.part.name.write()).collect(),
            open: None,
            next: None,
        })
    }

    /// Compares the copy of a meta, if there is one, and says what is wrong with the index. To be called in the order of names.
    pub async fn compare(&mut self, path: &str, original: &Original) -> Option<String> {
        loop {
            match self.next.take() {
                Some(copy) if *copy.path < *path => {}
                Some(copy) if copy.path == path => {
                    let content = copy.content.as_deref();
                    let sum = content.map(|bytes| Original::of(bytes).sum);
                    // One that was truncated or is larger than a copy may be is read from its own object.
                    let is_used = copy.size == original.size && sum.is_some();
                    let object = self.open.as_ref().map_or("", |(object, _)| object);
                    let is_wrong = is_used && sum != Some(original.sum);
                    return is_wrong
                        .then(|| useless(object, &format!("its copy of {path} differs")));
                }
                later @ Some(_) => {
                    self.next = later;
                    return None;
                }
                None => match self.read().await {
                    Ok(None) => return None,
                    Ok(read) => self.next = read,
                    Err(what) => return Some(what),
                },
            }
        }
    }

    async fn read(&mut self) -> Result<Option<IndexedMeta>, String> {
        loop {
            if let Some((object, metas)) = &mut self.open {
                match metas.next() {
                    Some(Ok(meta)) => return Ok(Some(meta)),
                    Some(Err(error)) => return Err(useless(object, &error)),
                    None => {}
                }
            }
            let Some(object) = self.parts.pop() else {
                return Ok(None);
            };
            let clock = self.env.clock.as_ref();
            match get(self.storage.as_ref(), clock, &object, ATTEMPTS).await {
                Ok(bytes) => match PartReader::new(bytes) {
                    Ok(metas) => self.open = Some((object, metas)),
                    Err(error) => return Err(useless(&object, &error)),
                },
                // It was merged into another one meanwhile.
                Err(_) => self.open = None,
            }
        }
    }
}

fn useless(object: &str, why: &dyn std::fmt::Display) -> String {
    format!("{object}: {why}. Delete this object: it contains only copies, and will be rebuilt")
}
