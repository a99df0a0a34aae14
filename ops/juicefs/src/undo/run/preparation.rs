//! Checks the contents that a plan needs, and stages what it restores.

use std::collections::HashSet;
use std::sync::Arc;

use pitr_buckets::storage::quoted;
use pitr_failure::{Failure, advice, command};
use pitr_notation::time;

use super::Run;
use crate::contents::check::State;
use crate::diff::Differences;
use crate::undo::changes::Changes;
use crate::undo::contents::Copies;
use crate::undo::journal::{Target, Undo};
use crate::undo::plan::{Change, Problem};
use crate::undo::planner::{Need, Staged};
use crate::undo::{Event, Tally, staging, trash};

impl Run<'_> {
    fn missing_change(&self, changes: &Changes, item: usize) -> Change {
        let item = &changes.items[item];
        let before = changes.object(item).before.as_ref();
        let mut change = item.change(before.map_or(0, |version| version.stamp.length));
        self.spell(&mut change);
        change
    }

    /// `None` if nothing is copied.
    pub(super) async fn check<'c>(
        &'c self,
        log: &'c Differences,
        changes: &Changes,
        items: Vec<usize>,
    ) -> Result<Option<Copies<'c>>, Failure> {
        if items.is_empty() {
            return Ok(None);
        }
        let volume = &self.search.volume;
        let checking = Copies::check(self.request, log, volume, changes, items, self.events);
        Box::pin(checking).await.map(Some)
    }

    /// Reports contents that are not in the bucket, without counting them.
    pub(super) fn name_missing(
        &self,
        target: &Target,
        changes: &Changes,
        items: &[(usize, State)],
    ) {
        for (item, state) in items {
            let change = self.missing_change(changes, *item);
            (self.events)(Event::Change(&change, Some(&Problem::Contents(*state))));
        }
        if items.iter().any(|(_, state)| *state == State::Hidden) {
            let (path, volume) = (
                quoted(&self.request.path.to_string()),
                quoted(&self.search.volume),
            );
            let at = time::argument(target.period()[0]);
            self.note(&advice![
                "the bucket retains the `hidden` contents. `--yes` undeletes them for the time of the copy, like ",
                command!["volumes undelete", "{path} --volume {volume} --at {at}", Archive]
            ]);
        }
    }

    /// Returns `staged` with each of `needs`.
    pub(super) async fn stage(
        &mut self,
        log: &Differences,
        undo: &Undo,
        changes: &Arc<Changes>,
        needs: Vec<Need>,
        mut staged: Staged,
    ) -> Result<Staged, Failure> {
        let (shared, wanted) = (changes.clone(), needs.clone());
        let (dir, mut items) = self
            .blocking(move |mount| {
                let items = staging::missing_copies(mount, &shared, &wanted)?;
                Ok((staging::folder(mount)?, items))
            })
            .await?;
        let (mut copied, mut unusable) = (Tally::default(), Vec::new());
        if let Some(mut copies) = self.check(log, changes, items.clone()).await? {
            unusable = copies.unusable();
            self.name_missing(undo.target(), changes, &unusable);
            // A file in the trash is unreadable too if its objects are not in the bucket.
            let missing: HashSet<_> = unusable.iter().map(|(item, _)| *item).collect();
            items.retain(|item| !missing.contains(item));
            let (shared, target) = (changes.clone(), dir.clone());
            let (taken, waiting) = self
                .blocking(move |mount| trash::take(mount, &target, &shared, &items))
                .await?;
            staged.extend(waiting);
            if copies.omit(&taken) {
                let to = (&*dir, undo.identity.reader.as_str());
                let copying = copies.copy(
                    self.request,
                    changes,
                    to,
                    &mut staged,
                    &mut copied,
                    self.events,
                );
                Box::pin(copying).await?;
            }
        }
        let paths: Vec<_> = (unusable.iter())
            .map(|it| self.missing_change(changes, it.0).path)
            .collect();
        self.named.extend(paths);
        let shared = changes.clone();
        let (staged, without_attributes) = self
            .blocking(move |mount| {
                let without_attributes = staging::complete(mount, &shared, &needs, &mut staged)?;
                Ok((staged, without_attributes))
            })
            .await?;
        self.tally.without_attributes += copied.without_attributes + without_attributes;
        Ok(staged)
    }
}
