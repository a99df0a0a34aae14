//! Whether two things have the same history: two archives, or an archive and a cluster, a standby, a restore or a cache.
//!
//! Clones and rolled-back disks share the cluster ID and the start of the log, so [`compare`] uses three more kinds of evidence:
//!
//! | Evidence | What it shows | Its limit |
//! |---|---|---|
//! | a take-over or a closed archive | which part of the history was discarded | only if an operator or a coordinator noticed |
//! | a [`Witness`]: the newest flush or snapshot of one side | whether the other side has it, or is complete without it | retention deletes it |
//! | the terms of the claim | a new writer began at an earlier checkpoint than one side has reached | 64 terms; a rollback need not begin one |
//!
//! This file does no I/O. [`evidence`] reads the witnesses.

pub mod evidence;

use std::collections::BTreeSet;

use pitr_format::Ts;
use pitr_format::claim::Term;
use serde::{Deserialize, Serialize};

use crate::open::Archive;

/// How one history relates to another.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Lineage {
    /// They are one history, and end at the same time.
    Same,
    /// The second continues the first.
    Behind,
    /// The first continues the second.
    Ahead,
    /// They are the same up to this time, and differ at a later one.
    ForkedAt(Ts),
    /// They belong to different clusters or logs.
    Other,
    /// They belong to the same log, but the evidence that would connect them is missing.
    Unknown,
}

impl Lineage {
    /// Returns whether data of both may be combined.
    pub fn is_one_history(self) -> bool {
        matches!(self, Lineage::Same | Lineage::Behind | Lineage::Ahead)
    }
}

/// What is known about a history. Standbys and unfinished restores store it. Times are TSOs.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct History {
    /// The cluster.
    pub cluster_id: Option<u64>,
    /// The start of the log.
    pub start: Option<u64>,
    /// How far it reaches.
    pub end: u64,
    /// The claims under which it was written, oldest first. BR and version `014bde40` write none.
    pub terms: Vec<Term>,
    /// The path of its newest meta.
    pub last_flush: Option<String>,
    /// The path of its newest meta that has records.
    pub last_change: Option<String>,
    /// The time and the folder of a snapshot that is newer than both.
    pub last_snapshot: Option<(u64, String)>,
    /// The result of [`take_overs`] when it was read. Standbys of version `f2dccb1b` have recorded nothing else.
    #[serde(skip)]
    pub take_overs: Option<u64>,
    #[serde(skip)]
    closed_at: Option<Ts>,
    /// The names of the terms that a take-over has removed.
    #[serde(skip)]
    discarded: BTreeSet<u64>,
}

/// What the second history shows about the newest flush or snapshot of the first. Their names contain TSOs, which PD does not repeat
/// after a rollback.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Witness {
    /// There is none, it was not looked up, or retention has deleted it.
    Unavailable,
    /// The second has it.
    Present,
    /// The second has a gap in its place, and the writer continued after that: only the archive was rolled back.
    Skipped,
    /// The second has lost it.
    Lost,
    /// The second ends before it.
    NotReached,
    /// The second continues without it, and has no proof for that time.
    Absent,
    /// Chains or seals prove that the second is complete without it. Both have the flushes up to this time.
    Contradicted(Ts),
}

impl History {
    /// A history of which only the identity is known.
    pub fn of_log(cluster_id: u64, start: Option<u64>) -> Self {
        History {
            cluster_id: Some(cluster_id),
            start,
            ..History::default()
        }
    }

    /// The history of an archive, without witnesses. It takes no request.
    pub fn of(archive: &Archive) -> Self {
        let head = archive.info.backup_meta.as_ref();
        let discarded = archive.catalog().moved_out.claims.clone();
        let mut terms = archive
            .claim()
            .map_or_else(Vec::new, |claim| claim.terms.clone());
        // An interrupted take-over has not replaced the claim yet.
        terms.retain(|term| !discarded.contains(&term.name));
        History {
            cluster_id: head.map(|head| head.cluster_id),
            start: head.map(|head| head.start_ts.get()),
            end: archive.info.log_max.map_or(0, Ts::get),
            terms,
            closed_at: archive.closed_at(),
            discarded,
            ..History::default()
        }
    }

    /// A history of which only the terms are known.
    pub fn of_terms(terms: &[Term]) -> Self {
        History {
            terms: terms.to_vec(),
            ..History::default()
        }
    }

    /// The history of a running cluster, for a comparison with `archive`. PD records only the names of its `own` terms.
    pub fn of_cluster(own: &[u64], archive: &History) -> Self {
        let unplaced = |name: &u64| Term {
            name: *name,
            from: Ts::ZERO,
        };
        let mut terms = match archive
            .terms
            .iter()
            .rposition(|term| own.contains(&term.name))
        {
            Some(last) => archive.terms[..=last].to_vec(),
            // No term has this name. Without any term, the cluster would pass for a writer that does not use claims.
            None => vec![unplaced(&0)],
        };
        terms.extend(
            own.iter()
                .filter(|name| archive.discarded.contains(name))
                .map(unplaced),
        );
        History {
            end: u64::MAX,
            terms,
            ..History::default()
        }
    }

    /// The part that a reader of the time `until` depends on. It does not change as the archive grows.
    pub fn up_to(mut self, until: Ts) -> Self {
        self.end = self.end.min(until.get());
        self.terms.retain(|term| term.from.get() < self.end);
        History {
            closed_at: None,
            discarded: BTreeSet::new(),
            ..self
        }
    }

    /// Returns the time after which `other` has explicitly discarded this history.
    pub fn discarded_by(&self, other: &History) -> Option<Ts> {
        let removed = self
            .terms
            .iter()
            .find(|term| other.discarded.contains(&term.name));
        removed
            .map(|term| term.from)
            .or(other.closed_at.filter(|end| end.get() < self.end))
    }
}

/// A number that changes whenever `log start --take-over` removes a part of the archive.
pub fn take_overs(archive: &Archive) -> u64 {
    let moved_out = &archive.catalog().moved_out;
    (moved_out.claims.len() + moved_out.snapshots.len()) as u64
}

/// Decides how `first` relates to `second`. Stronger evidence overrides weaker evidence.
pub fn compare(first: &History, second: &History, witness: Witness) -> Lineage {
    if differ(first.cluster_id, second.cluster_id) || differ(first.start, second.start) {
        return Lineage::Other;
    }
    if let Some(at) = first.discarded_by(second).or(second.discarded_by(first)) {
        return Lineage::ForkedAt(at);
    }
    if let (Some(at), None) = (first.closed_at, second.closed_at) {
        return Lineage::ForkedAt(at);
    }
    if differ(first.take_overs, second.take_overs) {
        return Lineage::Unknown;
    }
    let by_end = match first.end.cmp(&second.end) {
        std::cmp::Ordering::Less => Lineage::Behind,
        std::cmp::Ordering::Equal => Lineage::Same,
        std::cmp::Ordering::Greater => Lineage::Ahead,
    };
    match (witness, compare_terms(first, second)) {
        // A term also begins too early if the archive had lost its checkpoints.
        (Witness::Present | Witness::Skipped, _) => by_end,
        (_, Terms::ForkedAt(at)) | (Witness::Contradicted(at), _) => Lineage::ForkedAt(at),
        (Witness::Lost, _) | (Witness::Unavailable, Terms::Compatible) => by_end,
        (Witness::NotReached, Terms::Compatible) => Lineage::Ahead,
        (Witness::Absent, _) | (_, Terms::Unrelated) => Lineage::Unknown,
    }
}

/// What the terms alone show.
enum Terms {
    Compatible,
    ForkedAt(Ts),
    Unrelated,
}

fn compare_terms(first: &History, second: &History) -> Terms {
    if first.terms.is_empty() || second.terms.is_empty() || first.end == 0 {
        return Terms::Compatible;
    }
    let successors = first
        .terms
        .iter()
        .enumerate()
        .rev()
        .find_map(|(index, term)| {
            // A coordinator that takes the claim again repeats its name.
            let shared = second.terms.iter().rposition(|other| other == term)?;
            Some((first.terms.get(index + 1), second.terms.get(shared + 1)))
        });
    let fork = match successors {
        None => return Terms::Unrelated,
        Some((Some(own), Some(other))) => own.from.min(other.from),
        Some((None, Some(other))) => other.from,
        Some((Some(own), None)) if own.from.get() < second.end => own.from,
        Some((_, None)) => return Terms::Compatible,
    };
    if fork.get() < first.end {
        Terms::ForkedAt(fork)
    } else {
        Terms::Compatible
    }
}

fn differ(first: Option<u64>, second: Option<u64>) -> bool {
    first
        .zip(second)
        .is_some_and(|(first, second)| first != second)
}

#[cfg(test)]
mod tests;
