//! The part of an undo that needs no mount: which burst it selects, and what the archive says about its files. The life-cycle test
//! compares this with its model.

use std::slice;

use pitr_failure::Failure;
use pitr_format::Ts;
use pitr_reader::{KeySelection, LogSource};
use pitr_tikv::juicefs::range_of;
use pitr_volume::path::VolumePath;

use super::changes::{Object, Version};
use super::search::{self, Search};
use super::{Mode, Request, archive};
use crate::bursts;
use crate::search::Archived;

/// See [`preview`].
#[derive(Clone, Debug)]
pub struct Preview {
    /// The last point in time before the burst, and its last commit.
    pub period: [Ts; 2],
    /// The end of the archive.
    pub end: Ts,
    /// Up to when later work was looked for.
    pub read_until: Ts,
    /// What an undo would warn of.
    pub warnings: Vec<String>,
    /// Sorted by inode.
    pub files: Vec<AffectedFile>,
}

/// A file or folder of a burst.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AffectedFile {
    /// Which one.
    pub inode: u64,
    /// What is restored.
    pub before: Option<FileState>,
    /// What the burst left.
    pub after: Option<FileState>,
    /// The burst changed its contents in place.
    pub is_overwritten: bool,
    /// Other work changed its contents or extended attributes, so it is not displaced.
    pub has_other_changes: bool,
    /// Its change time at [`Preview::read_until`]. A live file with another one is not displaced either.
    pub changed: Option<(i64, u32)>,
}

/// A file or folder at a point in time.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FileState {
    /// Its names.
    pub paths: Vec<VolumePath>,
    /// Its permissions.
    pub mode: u32,
    /// 0 unless it is a regular file.
    pub length: u64,
    /// Seconds since 1970, and nanoseconds.
    pub modified: (i64, u32),
}

/// Reads from the archive what the first undo with this request would read.
pub async fn preview(request: &Request, volume: &str) -> Result<Preview, Failure> {
    let source = LogSource {
        keys: KeySelection::of(vec![range_of(volume)]),
        ..request.source.clone()
    };
    let end = Archived::read(&source).await?.end;
    let search = Search {
        request,
        source,
        volume: volume.to_owned(),
        end,
        interval: search::interval(request, end)?,
        paths: vec![request.path.to_string()],
    };
    let (target, doubts) = if request.mode == Mode::Exact {
        (Box::pin(search.rollback(&[])).await?.0, Vec::new())
    } else {
        let choice = Box::pin(search.choose()).await?;
        (search.target(&choice.burst), choice.warnings)
    };
    let (log, warnings) = Box::pin(search.open_log(&target)).await?;
    let reading = Box::pin(async {
        let (paths, _) = bursts::stored_paths(&log, volume, slice::from_ref(&request.path)).await?;
        archive::read(&log, volume, &target, &paths, Ts::MAX).await
    });
    let (changes, _) = log.data().while_read(reading).await?;
    let mut files: Vec<_> = changes.objects.iter().map(describe).collect();
    files.sort_by_key(|file| file.inode);
    Ok(Preview {
        period: target.period(),
        end,
        read_until: log.moments()[1],
        warnings: [doubts, warnings].concat(),
        files,
    })
}

fn describe(object: &Object) -> AffectedFile {
    let state = |version: &Version| FileState {
        paths: version.names.iter().map(|name| name.path.clone()).collect(),
        mode: version.stamp.mode,
        length: version.stamp.length,
        modified: version.stamp.modified,
    };
    AffectedFile {
        inode: object.inode,
        before: object.before.as_ref().map(state),
        after: object.after.as_ref().map(state),
        is_overwritten: object.is_overwritten,
        has_other_changes: object.has_other_changes,
        changed: object.changed,
    }
}
