//! Reads the keys in which changes below some paths can be.
//!
//! The inodes of a folder are scattered over the volume. A small subtree is therefore read inode by inode, and anything larger by one
//! pass over the keys of the volume. Then the missing names are looked up.

use std::collections::{BTreeSet, HashMap, HashSet};
use std::mem;

use pitr_failure::{Code, Failure, advice, command};
use pitr_format::Ts;
use pitr_notation::ranges::of_key;
use pitr_notation::time;
use pitr_queries::PastData;
use pitr_volume::keys::{self, Kind, ROOT_INODE};
use pitr_volume::path::VolumePath;
use pitr_volume::ranges::{RawRange, inode_range};

use super::activity::Activity;
use super::collector::{Collector, Purpose};
use crate::undo::UNDO_FOLDER;

/// Inodes whose ranges are held in memory.
const INODES_PER_SCAN: usize = 10_000;

/// Returns what happened after the first time and up to the second, at least at and below the paths.
pub(super) async fn activity(
    data: &PastData,
    volume: &str,
    paths: &[VolumePath],
    period: [Ts; 2],
) -> Result<Activity, Failure> {
    let reader = Reader {
        data,
        volume,
        period,
    };
    let (mut collector, unnamed) = match reader.subtrees(paths).await? {
        Some(found) => found,
        None => reader.whole_volume().await?,
    };
    collector = reader.add_names(collector, unnamed).await?;
    if collector.is_full() {
        let [from, to] = period.map(time::line);
        let what = format!("the volume {volume:?} has too many changes between {from} and {to}");
        return Err(Failure::new(Code::BadTime, what).action(advice![
            "search a smaller folder, or a shorter period that includes the start of the accident: ",
            command!["volumes history", "PATH --bursts --since TIME --until TIME", Archive]
        ]));
    }
    collector.activity.index();
    Ok(collector.activity)
}

/// What was read, and the inodes whose names are still needed.
type Changed = (Collector, HashSet<u64>);

struct Reader<'a> {
    data: &'a PastData,
    volume: &'a str,
    period: [Ts; 2],
}

impl Reader<'_> {
    async fn whole_volume(&self) -> Result<Changed, Failure> {
        let empty = Collector::new(self.period[0], Purpose::Changes);
        let mut collector = self.scan(empty, &[inode_range(self.volume)]).await?;
        collector.activity.sort_files();
        let activity = &collector.activity;
        let mut unnamed = HashSet::new();
        for links in activity.links.chunk_by(|a, b| a.folder == b.folder) {
            unnamed.insert(links[0].folder);
        }
        unnamed.extend(activity.edits.iter().map(|edit| edit.inode));
        unnamed.retain(|inode| activity.file(*inode).created.is_zero());
        Ok((collector, unnamed))
    }

    /// Returns `None` if they are too large.
    async fn subtrees(&self, paths: &[VolumePath]) -> Result<Option<Changed>, Failure> {
        let mut names: Vec<_> = paths.iter().map(VolumePath::names).collect();
        if names.iter().any(Vec::is_empty) {
            return Ok(None);
        }
        let undo_folders = undo_folders_above(&names);
        names.extend(undo_folders);
        let (mut collector, mut level) = self.find_tops(&names).await?;
        let mut seen = HashSet::new();
        while !level.is_empty() && !collector.is_full() {
            level.retain(|inode| seen.insert(*inode));
            let known = collector.activity.links.len();
            collector = self
                .scan_inodes(collector, level, keys::range_of_inode)
                .await?;
            let found = &collector.activity.links[known..];
            level = found.iter().map(|link| link.inode).collect();
        }
        if collector.is_full() {
            return Ok(None);
        }
        // The other side of a rename may be outside.
        collector.activity.sort_files();
        let activity = &collector.activity;
        let moved = activity.links.iter().filter(|link| {
            let is_new = link.from > activity.start;
            link.has_ended() || (is_new && link.from != activity.file(link.inode).created)
        });
        let unnamed = moved.map(|link| link.inode).collect();
        Ok(Some((collector, unnamed)))
    }

    /// Returns the inodes that the paths may have stood for.
    async fn find_tops(&self, paths: &[Vec<&[u8]>]) -> Result<(Collector, Vec<u64>), Failure> {
        let mut collector = Collector::new(self.period[0], Purpose::Subtree);
        let mut tops = Vec::new();
        // A folder, and the names that are left below it.
        let mut steps: Vec<_> = paths.iter().map(|names| (ROOT_INODE, &names[..])).collect();
        while !steps.is_empty() && !collector.is_full() {
            let mut entries: Vec<_> = steps
                .iter()
                .map(|(folder, names)| of_key(&keys::entry_key(self.volume, *folder, names[0])))
                .collect();
            entries.sort();
            entries.dedup();
            let known = collector.activity.links.len();
            collector = self.scan(collector, &entries).await?;

            let mut inodes = HashMap::<_, Vec<u64>>::new();
            for (position, link) in collector.activity.links.iter().enumerate().skip(known) {
                let entry = (link.folder, collector.activity.name(position).to_vec());
                inodes.entry(entry).or_default().push(link.inode);
            }
            for (folder, names) in mem::take(&mut steps) {
                let found = inodes.get(&(folder, names[0].to_vec()));
                for inode in found.into_iter().flatten() {
                    match &names[1..] {
                        [] => tops.push(*inode),
                        rest => steps.push((*inode, rest)),
                    }
                }
            }
            steps.sort_unstable();
            steps.dedup();
        }
        Ok((collector, tops))
    }

    /// Adds every name of the inodes, and of the folders above them. JuiceFS stores only the folder of an inode, so that is searched.
    async fn add_names(
        &self,
        mut collector: Collector,
        mut wanted: HashSet<u64>,
    ) -> Result<Collector, Failure> {
        let named: HashSet<_> = collector
            .activity
            .links
            .iter()
            .filter(|link| link.kind == Kind::Folder)
            .map(|link| link.inode)
            .collect();
        wanted.retain(|inode| *inode > ROOT_INODE);
        let (mut level, mut folders) = (Vec::from_iter(wanted.iter().copied()), HashSet::new());
        collector.purpose = Purpose::Parents;
        while !level.is_empty() {
            collector = self.scan_inodes(collector, level, range_of_parents).await?;
            level = mem::take(&mut collector.parents)
                .into_iter()
                .filter(|folder| {
                    folders.insert(*folder) && !named.contains(folder) && wanted.insert(*folder)
                })
                .collect();
        }
        collector.purpose = Purpose::Names(wanted);
        self.scan_inodes(collector, Vec::from_iter(folders), keys::entry_range)
            .await
    }

    async fn scan_inodes(
        &self,
        mut collector: Collector,
        mut inodes: Vec<u64>,
        range: fn(&str, u64) -> RawRange,
    ) -> Result<Collector, Failure> {
        inodes.sort_unstable_by_key(|inode| inode.swap_bytes());
        for part in inodes.chunks(INODES_PER_SCAN) {
            let ranges: Vec<_> = part.iter().map(|it| range(self.volume, *it)).collect();
            collector = self.scan(collector, &ranges).await?;
        }
        Ok(collector)
    }

    async fn scan(&self, collector: Collector, ranges: &[RawRange]) -> Result<Collector, Failure> {
        if collector.is_full() {
            return Ok(collector);
        }
        let mut collector = self
            .data
            .visit_versions(ranges, self.period, collector)
            .await?;
        // A collector that has stopped within an inode must remain full.
        if !collector.is_full() {
            collector.flush();
        }
        Ok(collector)
    }
}

/// They show when an undo was running. Each user has one in the highest folder that they can write.
fn undo_folders_above<'a>(paths: &[Vec<&'a [u8]>]) -> Vec<Vec<&'a [u8]>> {
    let folders: BTreeSet<_> = paths
        .iter()
        .flat_map(|names| (0..names.len()).map(move |depth| &names[..depth]))
        .collect();
    let mut found = Vec::new();
    for folder in folders {
        let mut names = folder.to_vec();
        names.push(UNDO_FOLDER.as_bytes());
        found.push(names);
    }
    found
}

/// The attributes of an inode, and the folders of its hard links.
fn range_of_parents(volume: &str, inode: u64) -> RawRange {
    let (_, end) = keys::parent_range(volume, inode);
    (keys::attributes_key(volume, inode).into(), end)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_folder_of_undos_is_read_once_in_each_folder_above_the_paths() {
        let paths = ["/home/ann/a", "/home/ann/b"].map(|it| VolumePath::parse(it.as_bytes()));
        let names: Vec<_> = paths.iter().map(VolumePath::names).collect();
        let found: Vec<_> = undo_folders_above(&names)
            .iter()
            .map(|names| VolumePath::of_names(names).to_string())
            .collect();
        let expected = ["", "/home", "/home/ann"].map(|it| format!("{it}/{UNDO_FOLDER}"));
        assert_eq!(found, expected);
    }
}
