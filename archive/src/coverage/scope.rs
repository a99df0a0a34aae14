//! What a proof is about: which time, and which metas may count for it.

use std::collections::HashSet;

use pitr_format::Ts;
use pitr_storage::ObjectInfo;

use super::outline::checksum;

/// What has to be there for one restore. [`plan_with_scope`](crate::plan::plan_with_scope) returns it.
#[derive(Clone, Debug)]
pub struct ProofScope {
    pub(super) after: Ts,
    pub(super) until: Ts,
    /// Checksums of the names from which a plan was made, unless their chain has proven that these are all.
    listed: Option<HashSet<u64>>,
}

impl ProofScope {
    /// The whole log up to `until`.
    pub fn up_to(until: Ts) -> Self {
        ProofScope::between(Ts::ZERO, until)
    }

    /// No change at all: for a restore to the moment of a snapshot.
    pub fn of_snapshot(at: Ts) -> Self {
        ProofScope::between(at, at)
    }

    /// The changes after `after` and up to `until`. Only for plans, which have looked for strangers among the writers before `after`.
    pub(crate) fn between(after: Ts, until: Ts) -> Self {
        ProofScope {
            after,
            until,
            listed: None,
        }
    }

    /// The same for a plan that was made of these metas. Others must not count: the restore will not read them, even if the index has
    /// a copy of them, or if a second listing shows them.
    pub(crate) fn limited_to<'a>(self, metas: impl Iterator<Item = &'a ObjectInfo>) -> Self {
        let names = metas.map(|meta| checksum(meta.path.as_bytes()));
        ProofScope {
            listed: Some(names.collect()),
            ..self
        }
    }

    pub(super) fn is_limited(&self) -> bool {
        self.listed.is_some()
    }

    pub(super) fn excludes(&self, meta: &ObjectInfo) -> bool {
        let listed = self.listed.as_ref();
        listed.is_some_and(|listed| !listed.contains(&checksum(meta.path.as_bytes())))
    }
}
