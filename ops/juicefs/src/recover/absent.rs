//! Gives each of several paths that did not exist at the chosen point in time the one before its own loss.
//!
//! Bursts before the chosen one do not change, so a resumed recovery finds the same times again.

use std::collections::HashMap;

use pitr_failure::Failure;
use pitr_format::Ts;
use pitr_reader::LogSource;
use pitr_volume::path::VolumePath;

use super::list::Listed;
use super::selection::{BATCH_PATHS, Mounts, is_internal};
use super::{Event, Request};
use crate::bursts::{self, OwnLosses, Start};
use crate::diff::Differences;
use crate::model::lifetimes::Lifetime;
use crate::model::lookup::LastLink;
use crate::model::tree::Tree;
use crate::search::Archived;

/// The points in time of paths that were lost in another burst.
pub(super) type OtherTimes = HashMap<Listed, Ts>;

/// A listed path, and the typed paths that it may mean.
type Absent<'a> = (&'a Listed, Vec<VolumePath>);

/// Returns the times, and a log that has them too. The archive is only read again if a path is absent at `at`.
pub(super) async fn search(
    request: &Request,
    source: &LogSource,
    volume: &str,
    at: Ts,
    log: Differences,
    events: &dyn Fn(Event<'_>),
) -> Result<(OtherTimes, Differences), Failure> {
    let finding = find_absent(request, &log, volume, at);
    let absent = log.data().while_read(finding).await?;
    if absent.is_empty() {
        return Ok((OtherTimes::new(), log));
    }
    let searching = async {
        let archived = Archived::read(source).await?;
        let longer = open_longer(request, &archived, &log).await?;
        let searched = longer.as_ref().unwrap_or(&log);
        let start = archived.start_of(searched, archived.first());
        let finding = find_losses(searched, start, volume, at, &absent);
        let (listed, losses) = searched.data().while_read(finding).await?;
        Ok::<_, Failure>((listed, losses, longer))
    };
    let searched = Box::pin(searching).await;
    let (listed, losses, longer) = match searched {
        Ok(searched) => searched,
        // The other paths can still be recovered, and these are reported as not found.
        Err(failure) => {
            events(Event::Warning(&format!(
                "paths that were lost at other times could not be searched: {}",
                failure.what
            )));
            return Ok((OtherTimes::new(), log));
        }
    };
    for note in &losses.notes {
        events(Event::Note(note));
    }
    for warning in &losses.warnings {
        events(Event::Warning(warning));
    }
    let times: OtherTimes = listed
        .into_iter()
        .zip(losses.times)
        .filter_map(|(listed, time)| Some((listed, time?)))
        .collect();
    let log = longer.filter(|_| !times.is_empty()).unwrap_or(log);
    Ok((times, log))
}

async fn find_absent<'a>(
    request: &'a Request,
    log: &Differences,
    volume: &str,
    at: Ts,
) -> Result<Vec<Absent<'a>>, Failure> {
    let (tree, latest) = (Tree::new(log.data(), volume, at), log.moments()[1]);
    let mounts = Mounts::of(&tree.setting_for(latest).await?).await;
    let all: Vec<_> = request.selection.without_time().collect();
    let mut absent = Vec::new();
    for batch in all.chunks(BATCH_PATHS) {
        let meanings: Vec<_> = batch.iter().map(|it| mounts.meanings(it)).collect();
        let asked = meanings.iter().flatten().map(|path| (at, path.clone()));
        let asked: Vec<_> = asked.collect();
        let mut nodes = tree.find_many(&asked).await?.into_iter();
        for (listed, meanings) in batch.iter().zip(meanings) {
            let exact = nodes.by_ref().take(meanings.len()).flatten().count();
            if exact == 0
                && !is_internal(listed, &meanings)
                && !has_any(&tree, &meanings, at, latest).await?
            {
                absent.push((*listed, meanings));
            }
        }
    }
    Ok(absent)
}

/// Whether a typed path stood for anything at `at`, the time of the tree.
async fn has_any(
    tree: &Tree<'_>,
    meanings: &[VolumePath],
    at: Ts,
    latest: Ts,
) -> Result<bool, Failure> {
    for path in meanings {
        let results = tree.search(path, LastLink::Keep, latest).await?;
        if results.found.iter().any(|it| it.lifetime.from == at) {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Opens the log as far back as the volume has no gap; `None` if that adds nothing to `log`.
async fn open_longer(
    request: &Request,
    archived: &Archived,
    log: &Differences,
) -> Result<Option<Differences>, Failure> {
    let ([from, to], first) = (log.moments(), archived.first());
    if first >= from || archived.end < to {
        return Ok(None);
    }
    let longer = archived.open_since(first, &request.options).await?;
    Ok((longer.moments()[0] < from).then_some(longer))
}

/// Returns the paths that have ended in the time of the log, in the order of [`OwnLosses::times`].
async fn find_losses(
    log: &Differences,
    start: Start,
    volume: &str,
    at: Ts,
    absent: &[Absent<'_>],
) -> Result<(Vec<Listed>, OwnLosses), Failure> {
    let [from, to] = log.moments();
    let tree = Tree::new(log.data(), volume, from);
    let (mut ended, mut lost) = (Vec::new(), Vec::<Lifetime>::new());
    for (listed, meanings) in absent {
        for path in meanings {
            let found = tree.search(path, LastLink::Keep, to).await?.found;
            let last = found
                .into_iter()
                .filter(|it| it.lifetime.until < to)
                .max_by_key(|it| (!it.is_renamed, it.lifetime.until < at, it.lifetime.until));
            if let Some(last) = last {
                ended.push(Listed::clone(listed));
                lost.push(last.lifetime);
                break;
            }
        }
    }
    if lost.is_empty() {
        return Ok((ended, OwnLosses::default()));
    }
    let mut paths: Vec<_> = lost.iter().map(|it| it.path.clone()).collect();
    paths.sort();
    paths.dedup();
    let found = Box::pin(bursts::find(log, volume, &paths)).await?;
    Ok((ended, bursts::own_losses(&found, &lost, start)))
}
