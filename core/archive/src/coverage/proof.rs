//! The result of checking whether a log is complete.

use pitr_format::Ts;
use pitr_format::ingested::Ingested;

use super::chains::MissingMetas;
use super::map::Stretch;
use crate::damage::Damage;

/// The verdict on an archive.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[cfg_attr(
    feature = "json",
    derive(serde::Serialize, schemars::JsonSchema),
    serde(rename_all = "lowercase"),
    schemars(rename = "Verdict")
)]
pub enum Completeness {
    /// The metadata proves that every change is there.
    Proven,
    /// A part was written by somebody who leaves no proof. Nothing is known to be missing.
    Unknown,
    /// Changes are missing.
    Gaps,
}

impl Completeness {
    /// Returns its name in JSON documents.
    pub fn as_str(self) -> &'static str {
        match self {
            Completeness::Proven => "proven",
            Completeness::Unknown => "unknown",
            Completeness::Gaps => "gaps",
        }
    }
}

/// What the metas of an archive cover.
#[derive(Clone, Debug, Default)]
pub struct Coverage {
    /// Begin of the log, or where it was truncated; `None` if no object says it.
    pub start: Option<Ts>,
    /// Up to where it was looked.
    pub until: Ts,
    /// Metas that were looked at.
    pub metas: u64,
    /// Keys and times of which records may be missing, earliest first.
    pub holes: Vec<Stretch>,
    /// Keys and times that only writers without a proof have covered.
    pub unproven: Vec<Stretch>,
    /// Metas that are gone, as far as others name them.
    pub missing: Vec<MissingMetas>,
    /// Metas and notes that cannot be read, and log objects that are gone.
    pub damage: Vec<Damage>,
    /// For each of them, when the records were committed that it holds: after the first and up to the second moment.
    pub damage_times: Vec<(Ts, Ts)>,
    /// What restores put into the cluster past the log; holes too.
    pub ingested: Vec<Ingested>,
}

impl Coverage {
    /// The verdict.
    pub fn completeness(&self) -> Completeness {
        if !self.holes.is_empty() || !self.damage.is_empty() || self.start.is_none() {
            return Completeness::Gaps;
        }
        match self.unproven.is_empty() {
            true => Completeness::Proven,
            false => Completeness::Unknown,
        }
    }

    /// Up to here nothing is missing.
    pub fn complete_until(&self) -> Ts {
        let first = self.holes.first().map(|hole| hole.from);
        first.unwrap_or(self.until)
    }
}

/// The result of [`examine`](super::examine).
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct Proof {
    /// Whether the archive has everything that its writers wrote.
    pub objects: Coverage,
    /// Keys and times whose changes the writers may not have received ([`pitr_format::r_keys`]).
    pub uncaptured: Vec<Stretch>,
}
