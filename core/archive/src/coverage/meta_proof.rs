//! Whether the metas that a reader got are all there are, for readers that did not list them. Log objects are only noted.

use pitr_format::catalog::MovedOut;
use pitr_format::chain::{ChainLink, ChainNote, CoveredRange};
use pitr_format::meta_index::key_section::ChainRun;
use pitr_format::object_name::MetaName;
use pitr_format::{EncodedRange, Ts};
use pitr_storage::{ObjectInfo, ObjectVersion, StorageError};

use super::bounds::{begin_of, ranges_of};
use super::chains::{Chains, SeenMeta};
use super::map::CoverageMap;
use super::outline::{NeededLogs, Outline};
use super::scope::ProofScope;
use super::seal_check::SealCheck;
use crate::compacted::CompactedLog;
use crate::open::Archive;

/// Takes the metas in the order of their names.
pub(crate) struct MetaProof {
    /// Begin of the log, or the end of what was truncated.
    begin: Ts,
    start: Ts,
    until: Ts,
    /// The metas long before the window are not added.
    is_partial: bool,
    moved_out: MovedOut,
    /// Where the metas begin that are added.
    first: Ts,
    /// Takes the place of the chains if the window is sealed.
    seals: Option<SealCheck>,
    chains: Chains,
    map: CoverageMap,
    pub metas: u64,
    /// The log objects with records of the window.
    logs: NeededLogs,
}

impl MetaProof {
    /// A proof for the window from `start` to `until`, by the metas that were flushed since `first`, or else by all. `None` if the
    /// begin of the log is unknown.
    pub fn new(archive: &Archive, first: Option<Ts>, start: Ts, until: Ts) -> Option<Self> {
        let info = &archive.info;
        let begin = begin_of(info)?;
        let from = begin.max(first.unwrap_or_default());
        Some(MetaProof {
            begin,
            start,
            until,
            is_partial: first.is_some(),
            moved_out: archive.catalog().moved_out.clone(),
            first: from,
            seals: SealCheck::new(archive).filter(|_| archive.catalog().seals.proves(start, until)),
            chains: Chains::new(from, Vec::new()),
            map: CoverageMap::new(ranges_of(info), from),
            metas: 0,
            logs: NeededLogs::default(),
        })
    }

    /// Requires only these ranges to be covered, if there are any, and reads as few seals as possible.
    pub fn for_keys(mut self, ranges: &[EncodedRange]) -> Self {
        if let Some(seals) = &mut self.seals {
            seals.use_sums(self.start, self.until);
        }
        if !ranges.is_empty() {
            self.map = CoverageMap::new(Some(ranges.to_vec()), self.first);
        }
        self
    }

    pub fn is_sealed(&self) -> bool {
        self.seals.is_some()
    }

    /// Adds the next meta. `false`: there will be no proof.
    pub fn add(&mut self, listed: ObjectVersion, content: &[u8]) -> bool {
        let Ok(outline) = Outline::of(listed, content) else {
            return false;
        };
        let Ok(seen) = outline.seen(self.begin, &CompactedLog::default()) else {
            return false;
        };
        if let Some(seals) = &mut self.seals {
            seals.add(&outline);
        }
        self.metas += 1;
        self.logs.add(&outline, self.start, self.until);
        self.add_to_chain(&seen)
    }

    /// Adds a meta of a key section to the comparison with the seals.
    pub fn add_sealed(&mut self, meta: &ObjectInfo, checksum: u64) {
        if let Some(seals) = &mut self.seals {
            seals.add_content(&meta.path, (meta.size, checksum));
        }
    }

    /// Adds the next run of a key section. `false`: there will be no proof.
    pub fn add_run(&mut self, run: &ChainRun, covered: Vec<CoveredRange>) -> bool {
        let (Some(link), Ok(Some(note))) = (ChainLink::of(&run.first), ChainNote::find(&run.note))
        else {
            return false;
        };
        let is_added = self.add_to_chain(&SeenMeta {
            name: MetaName::parse(&run.first).ok(),
            store_id: run.store_id,
            link: Some(link),
            note: Some(ChainNote { covered, ..note }),
            lost: None,
        });
        self.chains.advance(ChainLink {
            number: run.last_number,
            ..link
        });
        is_added
    }

    fn add_to_chain(&mut self, seen: &SeenMeta) -> bool {
        if seen.is_in(&self.moved_out) {
            return false;
        }
        if !self.is_sealed() {
            // Without a note, nothing says which metas came before it.
            let needs_older_metas = self.is_partial
                && (seen.note.is_none() || self.chains.may_be_by_a_stranger(seen, self.start));
            if needs_older_metas || seen.link.is_none() || self.chains.is_by_a_stranger(seen) {
                return false;
            }
            self.chains.add(seen, &mut self.map);
        }
        true
    }

    /// What is left to prove, if no meta is missing that has records after `needed`.
    pub async fn finish(mut self, needed: Ts) -> Result<Option<ProofScope>, StorageError> {
        let uncaptured = self.chains.uncaptured;
        let holds = if let Some(seals) = self.seals {
            seals.proves(needed.max(self.first), self.until).await?
        } else {
            let missing = self.chains.finish(self.until, &mut self.map);
            let (holes, unproven) = self.map.finish(self.until);
            let mut stretches = holes.iter().chain(&unproven);
            missing.iter().all(|metas| metas.flush_ts <= needed)
                && stretches.all(|stretch| stretch.to <= needed)
        };
        Ok(holds.then(|| {
            ProofScope::of_proven(self.start, self.until, self.metas, self.logs, uncaptured)
        }))
    }
}
