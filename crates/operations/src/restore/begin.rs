//! With what a restore of a log begins: a snapshot, or the log alone.

use pitr_archive::Archive;
use pitr_archive::open::ArchiveInfo;
use pitr_format::Ts;
use pitr_restore_worker::base::Base;

use super::restored_ts;
use crate::base;
use crate::codes::Code;
use crate::failure::Failure;
use crate::ranges::RawRange;
use crate::recovery_window::{ArchiveFacts, DamagedSnapshot};
use crate::time::{self, Point};

/// How a restore of an archive is asked to begin.
pub struct Begin {
    /// A snapshot that was given; `None` = the newest in the archive that fits.
    pub base: Option<Base>,
    /// Without a snapshot.
    pub log_only: bool,
}

impl Begin {
    /// Resolves the moment that a restore of these keys goes to, and opens the snapshot with which it begins.
    pub async fn choose(
        self,
        archive: &Archive,
        ranges: &[RawRange],
        point: Option<&Point>,
        now: Ts,
    ) -> Result<(Ts, Option<Base>), Failure> {
        if self.log_only || self.base.is_some() {
            let given = self.base.as_ref().map(|base| base.ts);
            let restored = restored_ts(archive, given, point, now)?;
            return Ok((restored, self.base));
        }
        let (info, storage) = (&archive.info, archive.storage());
        // Which moment is the latest depends on the snapshots.
        let moment = point.and_then(|point| point.resolve(now, None).ok());
        let facts =
            ArchiveFacts::read_for_restore(storage, info, ranges, moment.unwrap_or(Ts::MAX))
                .await?;
        let window = facts.window();
        let newest = window.newest_snapshot();
        let restored = restored_ts(archive, newest, point, now)?;
        let doubtful = || facts.doubtful_snapshots.iter().rfind(|at| **at <= restored);
        let base = window
            .snapshot_for(restored)
            .or_else(|| doubtful().copied());
        let damaged = facts
            .damaged_snapshots
            .iter()
            .rfind(|snapshot| snapshot.at.tso <= restored.get());
        if let Some(newest) =
            newest.filter(|newest| *newest > restored && info.log_max < Some(restored))
        {
            return Err(between_log_and_snapshot(info, restored, newest));
        }
        match (base, damaged) {
            (Some(at), _) => Ok((restored, Some(base::open_at(storage, at).await?))),
            (None, Some(damaged)) if !info.proven_empty() => Err(no_usable_snapshot(info, damaged)),
            (None, None) if !info.proven_empty() && newest.is_some() => {
                let first = window.stretches().first().map(|(first, _)| *first);
                Err(before_first_snapshot(
                    info,
                    restored,
                    first.unwrap_or(restored),
                ))
            }
            (None, _) => Ok((restored, None)),
        }
    }
}

/// The changes between the end of the log and a later snapshot were never logged.
fn between_log_and_snapshot(info: &ArchiveInfo, restored: Ts, snapshot: Ts) -> Failure {
    let what = format!("{} lies behind the end of the log", time::line(restored));
    let end = info.log_max.map_or("nowhere".to_owned(), time::line);
    Failure::new(Code::OutsideWindow, what)
        .at(format!("{}, which reaches to {end}", info.uri))
        .effect("nothing was written")
        .action(format!(
            "the snapshot of {} can be restored by itself: `--restored-ts {snapshot}`",
            time::show(snapshot).local
        ))
}

/// The log began with data in the cluster, of which only a later snapshot knows.
fn before_first_snapshot(info: &ArchiveInfo, restored: Ts, first: Ts) -> Failure {
    let what = format!(
        "{} is before the first snapshot of the archive, and the log alone lacks older data",
        time::line(restored)
    );
    Failure::new(Code::NotProvenEmpty, what)
        .at(&info.uri)
        .effect("nothing was written")
        .action(format!(
            "the first moment that can be restored is {}: `--restored-ts {first}`",
            time::show(first).local
        ))
}

fn no_usable_snapshot(info: &ArchiveInfo, damaged: &DamagedSnapshot) -> Failure {
    let DamagedSnapshot { at, what } = damaged;
    let what = format!(
        "the log holds changes only, and no snapshot before that moment can be used: {what}"
    );
    Failure::new(Code::NotProvenEmpty, what)
        .at(format!("{}, the snapshot of {at}", info.uri))
        .effect("nothing was written")
        .action(
            "bring the object back from a copy or an older version of the bucket, or give a snapshot that lies elsewhere: \
             `--base URL`. While the cluster lives, the same `log start` again, with `--with-base`, takes a new one. With \
             `--log-only` the changes alone are restored, and older data stays missing",
        )
}
