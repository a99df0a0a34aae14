//! Whether the metas that a reader got are all there are, for readers that did not list them. Log objects are not looked for.

use pitr_format::Ts;
use pitr_storage::ObjectVersion;

use super::chains::Chains;
use super::map::CoverageMap;
use super::outline::Outline;
use super::{begin_of, ranges_of};
use crate::compacted::CompactedLog;
use crate::open::ArchiveInfo;

/// Takes the metas in the order of their names.
pub(crate) struct MetaProof {
    /// Begin of the log, or the end of what was truncated.
    begin: Ts,
    /// Start of the window, if the metas long before it are not added.
    snapshot: Option<Ts>,
    until: Ts,
    chains: Chains,
    map: CoverageMap,
}

impl MetaProof {
    /// A proof for the window from `start` to `until`, by the metas that were flushed since `first`, or else by all. `None` if the
    /// begin of the log is unknown.
    pub fn new(info: &ArchiveInfo, first: Option<Ts>, start: Ts, until: Ts) -> Option<Self> {
        let begin = begin_of(info)?;
        let from = begin.max(first.unwrap_or_default());
        Some(MetaProof {
            begin,
            snapshot: first.map(|_| start),
            until,
            chains: Chains::new(from, Vec::new()),
            map: CoverageMap::new(ranges_of(info), from),
        })
    }

    /// Adds the next meta. `false`: there will be no proof.
    pub fn add(&mut self, listed: ObjectVersion, content: &[u8]) -> bool {
        let outline = Outline::of(listed, content);
        let Ok(seen) =
            outline.and_then(|outline| outline.seen(self.begin, &CompactedLog::default()))
        else {
            return false;
        };
        let needs_older_metas = self.snapshot.is_some_and(|snapshot| {
            seen.note.is_none() || self.chains.may_be_by_a_stranger(&seen, snapshot)
        });
        if needs_older_metas || seen.link.is_none() || self.chains.is_by_a_stranger(&seen) {
            return false;
        }
        self.chains.add(&seen, &mut self.map);
        true
    }

    /// Whether none is missing that has records after `needed`.
    pub fn holds_after(mut self, needed: Ts) -> bool {
        let missing = self.chains.finish(self.until, &mut self.map);
        let (holes, unproven) = self.map.finish(self.until);
        missing.iter().all(|metas| metas.flush_ts <= needed)
            && holes
                .iter()
                .chain(&unproven)
                .all(|stretch| stretch.to <= needed)
    }
}
