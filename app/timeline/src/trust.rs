//! The verdict on a state that is being read, with the failure that reports it.

use std::ops::Deref;

use pitr_archive::verdict::{Cause, Gap, Grade, Judgement};
use pitr_failure::{Code, Failure};

use crate::doubts;
use crate::plan::RestorePlan;
use crate::tidb::DdlReport;

/// The result of [`CheckedState::trust`](crate::CheckedState::trust).
pub struct Trust {
    verdict: Judgement,
    failure: Option<Failure>,
}

impl Deref for Trust {
    type Target = Judgement;

    fn deref(&self) -> &Judgement {
        &self.verdict
    }
}

impl Trust {
    pub(super) fn new(verdict: Judgement, plan: &RestorePlan, ddl: Option<&DdlReport>) -> Self {
        // The remedies for these two are sufficient only if nothing else is wrong.
        let is_of_ddl = |gap: &Gap| ddl.is_some_and(|ddl| ddl.explains(gap));
        let rank = |gap: &&Gap| (is_of_ddl(gap), matches!(gap.cause, Cause::LostMeta(_)));
        let inexact = verdict.inexact_gaps(false).min_by_key(rank).map(|gap| {
            let failure = Failure::new(Code::RestoredAroundGaps, doubts::describe(gap));
            let failure = match ddl.and_then(DdlReport::failure) {
                Some(of_ddl) if is_of_ddl(gap) => of_ddl,
                _ if matches!(gap.cause, Cause::LostMeta(_)) => failure.action(doubts::remedy(gap)),
                _ => failure,
            };
            failure.at(&plan.slices.uri)
        });
        let failure = plan.refuse_gaps().err().or(inexact);
        Trust { verdict, failure }
    }

    /// Returns whether the state is proven to equal the cluster.
    pub fn is_exact(&self) -> bool {
        self.grade == Grade::Exact
    }

    /// Fails if the state is inexact, or has gaps that the user has accepted.
    pub fn require(&self) -> Result<(), Failure> {
        self.failure.clone().map_or(Ok(()), Err)
    }
}
