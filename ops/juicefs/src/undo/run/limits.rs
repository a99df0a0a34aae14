//! Checks that a plan fits into the volume, and names the quotas that were deleted with their folders.

use std::collections::BTreeMap;
use std::sync::Arc;

use pitr_buckets::storage::quoted;
use pitr_failure::Failure;
use pitr_format::Ts;
use pitr_volume::quota::{Owner, Quota, Usage};

use super::Run;
use crate::diff::Differences;
use crate::undo::changes::Changes;
use crate::undo::journal::{self, Undo};
use crate::undo::rounds::Draft;
use crate::undo::{space, staging, trash};

impl Run<'_> {
    /// Fails if not even the folder of a new undo would fit.
    pub(super) async fn check_space_for_journal(&self) -> Result<(), Failure> {
        let path = self.path.clone();
        let shortage = self.blocking(move |mount| {
            let home = journal::likely_home(mount, &path)?;
            space::shortage(mount, &home, space::overhead(0, 0), &[])
        });
        shortage.await?.map_or(Ok(()), Err)
    }

    /// Fails if the plan is to be applied and does not fit; otherwise it only warns.
    pub(super) async fn check_space(
        &self,
        log: &Differences,
        changes: &Arc<Changes>,
        draft: &Draft,
        undo: Option<&Undo>,
    ) -> Result<(), Failure> {
        let growing = (draft.growth.iter()).filter(|(_, it)| it.is_positive());
        let folders: Vec<_> = growing.map(|(folder, _)| *folder).collect();
        let found = self.quotas(log, &folders, log.moments()[1]).await?;
        let quotas: Vec<_> = (folders.into_iter().zip(found))
            .filter_map(|(folder, quota)| Some((folder, quota?, draft.growth[&folder].clone())))
            .collect();
        let (changes, needs, path) = (changes.clone(), draft.needs.clone(), self.path.clone());
        let home = undo.map(|undo| undo.home.clone());
        let (mut shortage, by_owner, in_trash) = self
            .blocking(move |mount| {
                let items = staging::missing_copies(mount, &changes, &needs)?;
                let in_trash = trash::find(mount, &changes, &items)?;
                let copied = items.into_iter().filter(|item| !in_trash.contains(item));
                let folders = changes
                    .folder_items()
                    .filter(|(item, _)| item.from.is_none());
                let overhead = space::overhead(changes.items.len(), folders.count());
                let copies = space::needs(mount, &changes, copied, overhead);
                let home = home.map_or_else(|| journal::likely_home(mount, &path), Ok)?;
                let shortage = space::shortage(mount, &home, copies.total, &quotas)?;
                Ok((shortage, copies.by_owner, in_trash.len()))
            })
            .await?;
        if shortage.is_none() {
            shortage = self.shortage_of_owners(log, by_owner).await?;
        }
        if in_trash > 0 {
            self.note(&format!("files to take from the trash: {in_trash}"));
        }
        match shortage {
            Some(failure) if self.request.applies => return Err(failure),
            Some(failure) => {
                let Failure {
                    what,
                    place,
                    action,
                    ..
                } = failure;
                self.warn(&format!(
                    "this plan will be refused: in {place}, {what}; {action}"
                ));
            }
            None => {}
        }
        Ok(())
    }

    /// Only a client of the metadata engine can set a quota, and a mount is none.
    pub(super) async fn name_lost_quotas(
        &self,
        log: &Differences,
        changes: &Changes,
    ) -> Result<(), Failure> {
        let (folders, paths): (Vec<_>, Vec<_>) = (changes.folder_items())
            .filter(|(item, _)| item.from.is_none())
            .filter_map(|(item, inode)| Some((inode, item.path()?)))
            .unzip();
        let quotas = self.quotas(log, &folders, log.moments()[0]).await?;
        for (path, quota) in paths.into_iter().zip(quotas) {
            if let Some(quota) = quota {
                let (word, options) = (quoted(&path.to_string()), quota.options());
                self.warn(&format!(
                    "the quota of {path} was deleted with it. After the undo, set it again with `juicefs quota set META-URL --path {word} {options}`"
                ));
            }
        }
        Ok(())
    }

    async fn shortage_of_owners(
        &self,
        log: &Differences,
        needs: BTreeMap<Owner, Usage>,
    ) -> Result<Option<Failure>, Failure> {
        let key = |owner: &Owner| (owner.quota_key(&self.search.volume), log.moments()[1]);
        let found = log.data().get_many(needs.keys().map(key).collect()).await?;
        Ok(needs
            .into_iter()
            .zip(found)
            .find_map(|((owner, needed), found)| {
                space::shortage_of_owner(owner, needed, Quota::parse(&found?.value?)?)
            }))
    }

    async fn quotas(
        &self,
        log: &Differences,
        folders: &[u64],
        at: Ts,
    ) -> Result<Vec<Option<Quota>>, Failure> {
        let keys = (folders.iter()).map(|folder| (Quota::key(&self.search.volume, *folder), at));
        let found = log.data().get_many(keys.collect()).await?;
        Ok((found.into_iter())
            .map(|found| Quota::parse(&found?.value?))
            .collect())
    }
}
