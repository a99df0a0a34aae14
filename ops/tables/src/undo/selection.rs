//! The changes that are undone.

use std::collections::BTreeSet;

use pitr_failure::{Code, Failure};
use pitr_format::Ts;

use crate::changes::TransactionId;

/// A transaction, as the user names it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Commit {
    /// When it was committed.
    pub committed: Ts,
    /// When it began. It is needed if another one has the same commit.
    pub started: Option<Ts>,
}

impl Commit {
    fn matches(&self, id: &TransactionId) -> bool {
        id.committed == self.committed && self.started.is_none_or(|it| it == id.started)
    }
}

/// See the module.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Selection {
    /// Those of at least one transaction.
    Transactions(Vec<Commit>),
    /// All after the first time, up to and including the second.
    Period([Ts; 2]),
}

impl Selection {
    /// The time whose rows are restored, and that of the last change that is undone.
    pub fn period(&self) -> [Ts; 2] {
        match self {
            Selection::Transactions(commits) => {
                let times = || commits.iter().map(|it| it.committed);
                let [first, last] = [times().min(), times().max()].map(Option::unwrap_or_default);
                [first.prev(), last]
            }
            Selection::Period(period) => *period,
        }
    }

    /// Empty for a period.
    pub(super) fn commits(&self) -> &[Commit] {
        match self {
            Selection::Transactions(commits) => commits,
            Selection::Period(_) => &[],
        }
    }

    pub(super) fn contains(&self, id: TransactionId) -> bool {
        match self {
            Selection::Transactions(commits) => commits.iter().any(|it| it.matches(&id)),
            Selection::Period([since, until]) => *since < id.committed && id.committed <= *until,
        }
    }

    /// Fails if the user's words fit more than one of these transactions.
    pub(super) fn require_distinct(&self, found: &BTreeSet<TransactionId>) -> Result<(), Failure> {
        for commit in self.commits() {
            let mut starts = found
                .iter()
                .filter(|id| commit.matches(id))
                .map(|id| id.started);
            if let (Some(first), Some(second)) = (starts.next(), starts.next()) {
                let committed = commit.committed;
                let what = format!("more than one transaction was committed at {committed}");
                return Err(Failure::new(Code::BadArguments, what).action(format!(
                    "add the start of one, which `tables history` shows: `--transaction {committed}/{first}` or `--transaction {committed}/{second}`"
                )));
            }
        }
        Ok(())
    }

    /// Fails if a transaction is not among these. Undoing only the others would look like success.
    pub(super) fn require_found(&self, found: &BTreeSet<TransactionId>) -> Result<(), Failure> {
        let is_missing = |commit: &&Commit| !found.iter().any(|id| commit.matches(id));
        let Some(missing) = self.commits().iter().find(is_missing) else {
            return Ok(());
        };
        let committed = missing.committed;
        let what = format!("no transaction that was committed at {committed} changed these tables");
        Err(Failure::new(Code::NoChangedRows, what))
    }
}
