//! Which gaps concern which kind of reader.

use pitr_format::Ts;
use pitr_format::catalog::UnloggedKind::{Ingest, SchemaChange};

use super::gap::{Cause, Gap, Grade, Origin};

/// An ingest that comes later after a schema change is not taken for the build of an index.
const MAX_INDEX_BUILD_MS: u64 = 24 * 60 * 60 * 1000;

/// What a point in time is read for.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum Purpose {
    /// All keys and values.
    #[default]
    Keys,
    /// The rows of TiDB's tables, which DDL jobs write in transactions. An ingest that overlaps one of these jobs is probably that of
    /// an index, but the stores do not report its keys, so it leaves the rows unproven.
    Rows(Vec<(Ts, Ts)>),
    /// TiDB's catalog, which neither range deletes nor ingests change.
    Schema,
    /// A restore by BR, which replays the schema and rebuilds ingested indexes.
    Br {
        /// The intervals in which the schema has changed.
        schema_changes: Vec<(Ts, Ts)>,
        /// Until this time, the log lacks the rows that DDL jobs have rewritten.
        has_rewrites_since: Ts,
    },
    /// Keeping a standby up to date. It stops only for what a reload corrects, and its promotion reports the rest.
    Standby,
}

impl Purpose {
    /// Returns the effect of a gap whose effect on all keys is `grade`.
    pub(super) fn effect(&self, grade: Grade, gap: &Gap, origin: &Origin, time: Ts) -> Grade {
        let cause = &gap.cause;
        let is_of_schema = cause.is_unlogged(SchemaChange);
        let is_irrelevant = match self {
            Purpose::Keys => false,
            _ if matches!(cause, Cause::Ddl(_)) => true,
            Purpose::Rows(index_builds) if gap.is_ingest_of(index_builds) => {
                return grade.min(Grade::Unproven);
            }
            Purpose::Rows(_) => is_of_schema,
            Purpose::Schema => matches!(cause, Cause::Unlogged(_)),
            Purpose::Br {
                has_rewrites_since, ..
            } if is_of_schema => time <= gap.after || gap.up_to > *has_rewrites_since,
            Purpose::Br { schema_changes, .. } => {
                // A difference may be a range delete, which also changes what a running backup reads.
                let overlaps_read = origin.at < gap.up_to && gap.after < origin.read_until;
                if overlaps_read && matches!(cause, Cause::Diverged(_)) {
                    return grade.max(Grade::Unproven);
                }
                let earliest = gap.up_to.earlier(MAX_INDEX_BUILD_MS);
                let precedes = |(from, to): &(Ts, Ts)| *from <= gap.up_to && earliest <= *to;
                cause.is_lack_of_proof()
                    || (cause.is_unlogged(Ingest) && schema_changes.iter().any(precedes))
            }
            Purpose::Standby => {
                matches!(cause, Cause::LostMeta(_))
                    || (cause.is_lack_of_proof() && grade == Grade::Unproven)
            }
        };
        if is_irrelevant { Grade::Exact } else { grade }
    }
}
