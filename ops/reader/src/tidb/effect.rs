//! What each kind of DDL job does besides transactions. Source: pingcap/tidb `pkg/ddl`.

use pitr_format::Ts;
use pitr_rows::job::JobKind;

/// From the submission of a job to its end, which is [`Ts::MAX`] while it is running.
pub type Period = (Ts, Ts);

/// See the module.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Effect {
    /// Everything that it writes to TiKV is in the log.
    Logged,
    /// It may ingest the entries of indexes.
    BuildsIndexes,
    /// Its parts decide.
    OfParts,
    /// It bypasses the log, or is not known not to.
    Unknown,
}

/// Returns the effect of a kind of job. Each number was checked in TiDB's source, so a new one is [`Effect::Unknown`].
pub(super) fn of(kind: JobKind) -> Effect {
    match kind {
        _ if kind.can_build_indexes() => Effect::BuildsIndexes,
        JobKind::MULTI_SCHEMA_CHANGE => Effect::OfParts,
        // The stores rewrite the keys without a transaction.
        JobKind::FLASHBACK_CLUSTER => Effect::Unknown,
        // They accompany an import or a restore by BR.
        JobKind::ALTER_TABLE_MODE | JobKind::REFRESH_META => Effect::Unknown,
        // Repartitioning copies rows and indexes in transactions. A table can be recovered only until GC destroys its keys, so every
        // snapshot before the recovery has them.
        JobKind(1..=45 | 47..=60 | 63..=65 | 67..=74 | 78 | 81..=84) => Effect::Logged,
        _ => Effect::Unknown,
    }
}
