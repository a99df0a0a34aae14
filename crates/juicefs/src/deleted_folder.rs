//! The last moment at which a folder of a JuiceFS volume was complete. `rm -rf` deletes the files first.

use std::ops::ControlFlow;

use pitr_archive::Damage;
use pitr_archive::inspect::{self, Findings, InspectError, Keys, Record, Span, Wanted};
use pitr_format::Ts;

use super::diff::Differences;
use super::folder_paths::FolderPaths;
use crate::folder_deletions::{FolderDeletions, is_near};
use pitr_operations::codes::Code;
use pitr_operations::failure::Failure;

/// A folder that was deleted with what was in it, or emptied.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DeletedFolder {
    /// The volume, by the path in its metadata URL.
    pub volume: String,
    /// When the first thing in it was deleted.
    pub first: Ts,
    /// When the last thing in it was deleted, or the folder itself.
    pub last: Ts,
    /// The folder is still there.
    pub is_left: bool,
    /// More of it may have been deleted before the first of the two moments.
    pub may_begin_before: bool,
}

impl DeletedFolder {
    /// The last moment at which everything in it was there.
    pub fn whole_until(&self) -> Ts {
        self.first.prev()
    }
}

impl Differences {
    /// Finds the last time that the folder at this path was deleted or emptied. `volume`: the one that it is in; any if `None`.
    pub async fn find_deleted(
        &self,
        path: &str,
        volume: Option<&str>,
    ) -> Result<DeletedFolder, Failure> {
        let uri = &self.data().plan().slices.uri;
        let path = path.trim_matches('/');
        let (parent, name) = path.rsplit_once('/').unwrap_or(("", path));
        let deletions = self.read_deletions(name).await?;
        if deletions.is_cut() {
            let what = "too much was deleted between the two moments to find the first deletion in one folder";
            return Err(Failure::new(Code::BadTime, what)
                .at(uri)
                .action("give a shorter time"));
        }
        let is_wanted = |of: &str| volume.is_none_or(|volume| volume == of);
        let search = async {
            let mut found = Vec::new();
            for folder in deletions.found() {
                if folder.name == name && is_wanted(&folder.volume) {
                    let before = folder.deleted.prev();
                    let mut paths = FolderPaths::new(self.data(), &folder.volume, before);
                    let held_in = paths.of_inode(folder.parent).await?;
                    if held_in.is_some_and(|held_in| held_in.trim_matches('/') == parent) {
                        found.push((folder.volume, folder.first, folder.deleted, false));
                    }
                }
            }
            for volume in deletions.volumes().filter(|volume| is_wanted(volume)) {
                let paths = FolderPaths::new(self.data(), volume, self.moments()[1]);
                if let Some(folder) = paths.folder_at(path).await?
                    && let Some((first, last)) = deletions.in_folder(volume, folder)
                {
                    found.push((volume.to_owned(), first, last, true));
                }
            }
            Ok::<_, Failure>(found)
        };
        let found = self.data().while_read(search).await?;
        let newest = found.into_iter().max_by_key(|(_, _, last, _)| *last);
        let Some((volume, first, last, is_left)) = newest else {
            let what = format!("nothing was deleted from a folder /{path} between the two moments");
            return Err(Failure::new(Code::KeyNotInLog, what)
                .at(uri)
                .effect("what is missing there was deleted before, or has never been there")
                .action("check the path, which begins at the root of the volume, and search from an earlier moment"));
        };
        Ok(DeletedFolder {
            volume,
            first,
            last,
            is_left,
            may_begin_before: is_near(self.moments()[0], first),
        })
    }

    /// Reads every deletion between the two moments.
    async fn read_deletions(&self, name: &str) -> Result<FolderDeletions, Failure> {
        let [from, to] = self.moments();
        let plan = self.data().plan();
        let mut reader = Reader {
            deletions: FolderDeletions::with(name.as_bytes().to_vec()),
            damage: None,
        };
        let wanted = Wanted {
            keys: Keys::With(Vec::new()),
            span: Span {
                from: from.next(),
                to,
            },
        };
        let searched = inspect::search(&plan.storage, &plan.env, &wanted, &mut reader).await;
        searched.map_err(|error| match error {
            InspectError::Archive(error) => error.into(),
            InspectError::Storage(error) => error.into(),
            other => Failure::from_error(Code::Internal, &other),
        })?;
        match reader.damage {
            Some(damage) => Err(Failure::from_error(Code::ArchiveDamaged, &damage)
                .at(&plan.slices.uri)
                .effect("the first deletion may be among what cannot be read")),
            None => Ok(reader.deletions),
        }
    }
}

struct Reader {
    deletions: FolderDeletions,
    damage: Option<Damage>,
}

impl Findings for Reader {
    fn record(&mut self, record: &Record<'_>) -> ControlFlow<()> {
        if let Some(write) = &record.write {
            self.deletions.add(&record.key, write, record.ts);
        }
        ControlFlow::Continue(())
    }

    fn damage(&mut self, damage: Damage) {
        self.damage.get_or_insert(damage);
    }

    fn meta(&mut self) -> ControlFlow<()> {
        if self.damage.is_some() {
            return ControlFlow::Break(());
        }
        ControlFlow::Continue(())
    }
}
