//! When a folder was last complete, for `diff --deleted`. A rename of the folder counts as a deletion, because it may have been deleted
//! under its new name.

use std::cmp::Reverse;
use std::slice;

use pitr_failure::{Code, Failure, advice, command};
use pitr_notation::time;
use pitr_volume::path::VolumePath;

use super::choice::MAX_ALTERNATIVES;
use super::{Burst, Removal, find, stored_paths};
use crate::diff::Differences;
use crate::model::volumes;

/// See [`find_deletions`]. Each burst follows the name of its volume.
pub struct Deletions {
    /// The most likely accident among the deletions.
    pub found: (String, Burst),
    /// The next most likely ones, oldest first.
    pub others: Vec<(String, Burst)>,
    /// A more likely accident in the same volume that has deleted nothing.
    pub without_deletions: Option<Burst>,
    /// How the path was understood.
    pub notes: Vec<String>,
}

impl Burst {
    /// The names that it has deleted, or taken away with the searched path.
    pub fn deleted_names(&self) -> u64 {
        if self.removal == Some(Removal::Renamed) {
            self.names
        } else {
            self.counts.deleted.files
        }
    }
}

/// Finds the bursts that have deleted something at or below a typed path. `volume`: the one that it is in; any if `None`.
pub async fn find_deletions(
    log: &Differences,
    path: &VolumePath,
    volume: Option<&str>,
) -> Result<Deletions, Failure> {
    let searching = async {
        let volumes = match volume {
            Some(volume) => vec![volume.to_owned()],
            None => volumes::find(log.data(), log.changed_ranges(), log.moments()[1]).await?,
        };
        let (mut found, mut not_found) = (Vec::new(), None);
        for volume in volumes {
            match stored_paths(log, &volume, slice::from_ref(path)).await {
                Ok((paths, notes)) => {
                    found.push((find(log, &volume, &paths).await?, volume, notes))
                }
                Err(failure) if failure.code == Code::KeyNotInLog => not_found = Some(failure),
                Err(failure) => return Err(failure),
            }
        }
        not_found
            .filter(|_| found.is_empty())
            .map_or(Ok(found), Err)
    };
    let (mut by_volume, mut notes) = (Vec::new(), Vec::new());
    for (mut bursts, volume, own_notes) in log.data().while_read(searching).await? {
        let other = bursts.first().filter(|it| it.deleted_names() == 0).cloned();
        bursts.retain(|burst| burst.deleted_names() > 0);
        if !bursts.is_empty() {
            by_volume.push((bursts, volume, other));
        }
        notes.extend(own_notes);
    }
    by_volume
        .sort_by_key(|(bursts, ..)| Reverse((!bursts[0].is_routine, bursts[0].deleted_names())));
    let without_deletions = by_volume.first_mut().and_then(|(.., other)| other.take());

    // The best of each volume comes before the second best of any.
    let mut ranked = Vec::<(usize, (String, Burst))>::new();
    for (bursts, volume, _) in by_volume {
        let named = bursts.into_iter().map(|burst| (volume.clone(), burst));
        ranked.extend(named.enumerate());
    }
    ranked.sort_by_key(|(position, _)| *position);
    let mut candidates = ranked.into_iter().map(|(_, candidate)| candidate);
    let found = candidates
        .next()
        .ok_or_else(|| nothing_deleted(log, path))?;
    let mut others: Vec<_> = candidates.take(MAX_ALTERNATIVES).collect();
    others.sort_by_key(|(_, burst)| burst.first);
    Ok(Deletions {
        found,
        others,
        without_deletions,
        notes,
    })
}

fn nothing_deleted(log: &Differences, path: &VolumePath) -> Failure {
    let [from, to] = log.moments().map(time::line);
    let what = format!("nothing was deleted from {path} between {from} and {to}");
    Failure::new(Code::KeyNotInLog, what)
        .at(&log.data().plan().slices.uri)
        .effect("the deletion happened elsewhere, or at another time")
        .action(advice![
            "search from an earlier point in time. ",
            command!["volumes history", "--bursts", Archive],
            " also lists files that were overwritten or renamed"
        ])
}
