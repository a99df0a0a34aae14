//! What an archive lacks, and the effect of that on one restore.

use std::fmt;

use pitr_format::catalog::{UnloggedChange, UnloggedKind};
use pitr_format::finding::{Finding, FindingKind};
use pitr_format::{EncodedRange, Ts, r_keys};

use crate::damage::Damage;

/// How far the result of a restore can be trusted, from best to worst.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[cfg_attr(
    feature = "json",
    derive(serde::Serialize, serde::Deserialize, schemars::JsonSchema),
    serde(rename_all = "lowercase")
)]
pub enum Grade {
    /// It equals the cluster at that point in time.
    Exact,
    /// Nothing is known to be wrong, but there is no proof.
    Unproven,
    /// It differs from the cluster, which was changed without logging.
    Inexact,
    /// The archive lacks data that the restore needs.
    Refused,
}

/// Why a restore is not exact.
#[derive(Clone, Debug, PartialEq, Eq)]
#[cfg_attr(not(feature = "exhaustive-causes"), non_exhaustive)]
pub enum Cause {
    /// No meta covers the changes.
    Missing,
    /// An object is missing, or its metadata cannot be read.
    Damaged(Damage),
    /// A check of every byte has found damaged records, which the metadata does not show.
    Corrupt,
    /// Another tool has removed the changes from the log, or a copy has missed them.
    Removed,
    /// A registered restore or import wrote the keys without logging.
    Imported,
    /// A range delete, an ingest or a schema change occurred at some point in the interval.
    Unlogged(UnloggedChange),
    /// The log was found to lack transactions of the cluster.
    Diverged(UnloggedChange),
    /// Neither a chain nor a seal proves the log.
    Unsealed,
    /// A detector of unlogged changes was blind, or an audit could not compare, for this reason.
    Unmonitored(String),
    /// The writer of the log may not have received the changes ([`r_keys`]).
    Uncaptured,
    /// The snapshot was derived from such a log.
    UncapturedInSnapshot,
    /// The log contains only changes, and no usable snapshot precedes the point in time.
    NoSnapshot,
    /// The point in time is before the start of the log or after its checkpoint.
    OutsideLog,
    /// The log is known to extend further than any of its checkpoints.
    NoCheckpoint,
    /// The checkpoint, which has no checksum, is much later than the last flush.
    ImplausibleCheckpoint,
    /// The cluster has not confirmed the log since several audits found differences.
    Unconfirmed,
    /// No meta refers to this log file, and nothing proves its time.
    LostMeta(String),
    /// A DDL job of TiDB was running, or has written data that the log lacks.
    Ddl(String),
    /// The snapshot may have other data than the cluster had, for this reason.
    DoubtfulSnapshot(String),
}

impl Cause {
    /// Returns whether objects are missing or damaged, so that a repair can help.
    pub fn is_loss(&self) -> bool {
        matches!(self, Cause::Missing | Cause::Damaged(_) | Cause::Corrupt)
    }

    /// Returns whether the log may be complete, but has no proof.
    pub fn is_lack_of_proof(&self) -> bool {
        self.is_uncaptured()
            || matches!(
                self,
                Cause::Unsealed | Cause::Unmonitored(_) | Cause::Unconfirmed
            )
    }

    /// Returns whether changes to keys that begin with `r` may be missing.
    pub fn is_uncaptured(&self) -> bool {
        matches!(self, Cause::Uncaptured | Cause::UncapturedInSnapshot)
    }

    /// Returns whether it is a change of this kind that has bypassed the log.
    pub fn is_unlogged(&self, kind: UnloggedKind) -> bool {
        matches!(self, Cause::Unlogged(change) if change.kind == kind)
    }

    /// Returns the catalog entry of a change whose keys are not known.
    pub fn change(&self) -> Option<UnloggedChange> {
        match self {
            Cause::Unlogged(change) | Cause::Diverged(change) => Some(*change),
            _ => None,
        }
    }
}

impl fmt::Display for Cause {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Cause::Damaged(damage) => return write!(f, "{}: {}", damage.object, damage.what),
            Cause::LostMeta(log) => return write!(f, "a meta is probably lost: no meta refers to the log file {log}"),
            Cause::Unmonitored(reason) | Cause::Ddl(reason) | Cause::DoubtfulSnapshot(reason) => reason,
            Cause::ImplausibleCheckpoint => "the checkpoint is probably damaged: no store has flushed the log",
            Cause::Unconfirmed => "audits keep finding changes that the log lacks, and none has confirmed the log",
            Cause::Missing => "changes are missing from the archive",
            Cause::Corrupt => "a restore or `verify data` found damaged records in the log",
            Cause::Removed => "changes were removed from the log, or were not copied",
            Cause::Imported => "an import or a restore bypassed the log",
            Cause::Unlogged(_) => "a range delete, an ingest or a schema change bypassed the log",
            Cause::Diverged(_) => "the log lacks changes of the cluster",
            Cause::Unsealed => "the log has no proof of completeness",
            Cause::Uncaptured => "an older version wrote the log, and its sidecars did not capture keys that begin with `r`",
            Cause::UncapturedInSnapshot => "an older version created the snapshot from a log that may lack changes to keys that begin with `r`",
            Cause::NoSnapshot => "the log holds changes only, and there is no usable snapshot",
            Cause::OutsideLog => "the point in time is outside the log",
            Cause::NoCheckpoint => "the log has changes that no checkpoint covers",
        })
    }
}

/// The state to which a restore applies the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Origin {
    /// Its point in time.
    pub at: Ts,
    /// Whether it is a snapshot.
    pub is_snapshot: bool,
    /// The time of the cluster snapshot on which it is based. This is earlier than `at` if it was derived from the archive.
    pub based_on: Ts,
    /// When the cluster was last read for it. Range deletes and ingests bypass transactions, so they show in it until then.
    pub read_until: Ts,
    /// See [`Cause::UncapturedInSnapshot`].
    pub may_lack_r_keys: bool,
    /// Whether it is a long-term state, which no log continues.
    pub is_long_term: bool,
}

impl Origin {
    /// The empty start of a log, or a state that the reader already has.
    pub fn state(at: Ts) -> Self {
        Origin {
            at,
            is_snapshot: false,
            based_on: at,
            read_until: Ts::ZERO,
            may_lack_r_keys: false,
            is_long_term: false,
        }
    }

    /// A snapshot of the cluster.
    pub fn snapshot(at: Ts, read_until: Ts) -> Self {
        Origin {
            is_snapshot: true,
            read_until: read_until.max(at),
            ..Origin::state(at)
        }
    }
}

/// Changes of some keys in an interval that the archive lacks, or may lack.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Gap {
    /// The keys.
    pub keys: EncodedRange,
    /// The last time before the interval.
    pub after: Ts,
    /// The last time in the interval; [`Ts::MAX`] if it has not ended.
    pub up_to: Ts,
    /// The cause.
    pub cause: Cause,
}

impl Gap {
    /// A gap in all keys.
    pub fn new((after, up_to): (Ts, Ts), cause: Cause) -> Self {
        Gap {
            keys: EncodedRange::ALL,
            after,
            up_to,
            cause,
        }
    }

    /// A gap in all keys, at all times.
    pub fn always(cause: Cause) -> Self {
        Gap::new((Ts::ZERO, Ts::MAX), cause)
    }

    /// The gap that a catalog entry describes.
    pub fn of_change(change: UnloggedChange) -> Self {
        if r_keys::is_loss(&change) {
            Gap {
                keys: r_keys::range(),
                ..Gap::new((change.to.prev(), change.to), Cause::Diverged(change))
            }
        } else {
            Gap::new((change.from, change.to), Cause::Unlogged(change))
        }
    }

    /// The gap that a finding describes.
    pub fn of_finding(finding: &Finding) -> Self {
        let cause = match &finding.kind {
            FindingKind::Difference => Cause::Diverged(UnloggedChange {
                kind: UnloggedKind::Difference,
                from: finding.from,
                to: finding.to,
            }),
            FindingKind::HistoryLost => Cause::Missing,
            FindingKind::Unmonitored | FindingKind::Uncompared => {
                Cause::Unmonitored(finding.detail.clone())
            }
            kind => Cause::Unmonitored(format!(
                "a newer version of tikv-pitr has recorded a finding of the kind {:?}",
                String::from(kind.clone())
            )),
        };
        Gap {
            keys: finding.keys(),
            ..Gap::new((finding.from, finding.to), cause)
        }
    }

    /// Returns the effect on a restore of its keys from `origin` to `time`. A later time never has a better result, except
    /// that [`Cause::Ddl`] concerns only the time that was examined.
    pub fn effect(&self, origin: &Origin, time: Ts) -> Grade {
        let has_begun = self.after < time;
        let has_ended = self.up_to <= time;
        let is_replayed = has_begun && origin.at < time;
        let overlaps_read = self.after < origin.read_until;
        let began_during_read = overlaps_read && origin.at <= self.after;
        match self.cause {
            Cause::DoubtfulSnapshot(_) => Grade::Inexact,
            Cause::Ddl(_) if time == self.up_to => Grade::Inexact,
            Cause::Ddl(_) => Grade::Exact,
            // A derived snapshot inherits what the log lacked.
            Cause::Diverged(_) if self.up_to <= origin.based_on || !has_begun => Grade::Exact,
            Cause::Diverged(_) if has_ended => Grade::Inexact,
            Cause::Diverged(_) => Grade::Unproven,
            _ if self.up_to <= origin.at => Grade::Exact,
            Cause::Unlogged(_)
                if has_ended || began_during_read || self.up_to <= origin.read_until =>
            {
                Grade::Inexact
            }
            Cause::Unlogged(_) if has_begun => Grade::Unproven,
            Cause::Imported if is_replayed || began_during_read => Grade::Refused,
            // An import can run for days, during which snapshots are all there is.
            Cause::Imported if overlaps_read && self.up_to == Ts::MAX => Grade::Unproven,
            Cause::Imported if overlaps_read => Grade::Refused,
            // A snapshot may have been derived before these were recorded.
            Cause::Unmonitored(_) | Cause::Unconfirmed if has_begun && origin.based_on < time => {
                Grade::Unproven
            }
            _ if !is_replayed => Grade::Exact,
            Cause::LostMeta(_) => Grade::Inexact,
            _ if self.cause.is_lack_of_proof() => Grade::Unproven,
            _ => Grade::Refused,
        }
    }

    /// Returns whether it is an ingest that the stores have counted during one of these DDL jobs.
    pub fn is_ingest_of(&self, jobs: &[(Ts, Ts)]) -> bool {
        let overlaps = |(start, end): &(Ts, Ts)| *start <= self.up_to && self.after <= *end;
        self.cause.is_unlogged(UnloggedKind::Ingest) && jobs.iter().any(overlaps)
    }

    /// Returns the times at which its [effect](Gap::effect) can change, apart from the one after the origin.
    pub(super) fn boundaries(&self) -> [Ts; 2] {
        match self.cause {
            Cause::Ddl(_) => [self.up_to, self.up_to.next()],
            _ => [self.after.next(), self.up_to],
        }
    }
}

impl fmt::Display for Gap {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{} (after TSO {}, up to {})",
            self.cause, self.after, self.up_to
        )
    }
}
