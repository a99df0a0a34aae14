//! The rule for every reader: only exact data is a success.
//!
//! | The data is | A reader | A command that changes or serves live data |
//! |---|---|---|
//! | exact | succeeds | proceeds |
//! | unproven | delivers it, and exits with 23 unless `--accept-doubts` was given | refuses without `--accept-doubts` |
//! | inexact | delivers it, and exits with 23 | refuses without `--accept-doubts` |
//!
//! No flag makes data `verified`.

use std::ops::Deref;

use pitr_archive::Archive;
use pitr_archive::verdict::{Cause, Gap, Grade, Verdict};
use pitr_catalog::doubts;
use pitr_failure::{Code, Exit, Failure, advice, command};
use pitr_format::catalog::UnloggedKind;

use crate::completeness::proof::LogProof;
use crate::tidb::report::DdlReport;

/// The risks that a user has accepted.
#[derive(Clone, Copy, Debug, Default)]
pub struct Consent {
    /// `--accept-gaps`.
    pub gaps: bool,
    /// `--accept-destroyed`.
    pub range_deletes: bool,
    /// `--accept-doubts`.
    pub doubts: bool,
}

impl Consent {
    fn covers_unproven(self, gap: &Gap) -> bool {
        self.doubts || (self.range_deletes && gap.cause.is_unlogged(UnloggedKind::RangeDelete))
    }
}

/// The verdict on some data, with the failures that report it.
pub struct Trust {
    verdict: Verdict,
    consent: Consent,
    /// What is known to be wrong.
    loss: Option<Failure>,
    /// Whether that is only a meta that is probably lost.
    is_loss_of_meta: bool,
    /// What has no proof, and was not accepted.
    doubt: Option<Failure>,
}

impl Deref for Trust {
    type Target = Verdict;

    fn deref(&self) -> &Verdict {
        &self.verdict
    }
}

impl Trust {
    /// Applies the rule to a verdict that is not refused; a snapshot that belongs to no log has no `archive`. Readers use
    /// [`CheckedState::trust`](crate::checked_state::CheckedState::trust).
    pub fn of(verdict: Verdict, archive: Option<&Archive>, consent: Consent) -> Self {
        let uri = archive.map_or("", |archive| &archive.info.uri);
        let doubt = verdict
            .findings()
            .iter()
            .find(|(grade, gap)| *grade == Grade::Unproven && !consent.covers_unproven(gap))
            .map(|(_, gap)| unproven(gap, archive).at(uri));
        Trust {
            loss: known_loss(&verdict, None).map(|loss| loss.at(uri)),
            is_loss_of_meta: is_loss_of_meta(&verdict, None),
            doubt,
            verdict,
            consent,
        }
    }

    /// Adds the gaps that a reader passes, and the DDL jobs that explain a loss. Without `is_at_end`, an earlier time than that of the
    /// proof is judged.
    pub(crate) fn with_log(
        mut self,
        uri: &str,
        proof: Option<&LogProof>,
        is_at_end: bool,
        ddl: Option<&DdlReport>,
    ) -> Self {
        let inexact = known_loss(&self.verdict, ddl).map(|loss| loss.at(uri));
        // The gaps of the proof may all lie after an earlier time.
        let mut gap = None;
        if is_at_end || self.grade == Grade::Refused {
            gap = proof.and_then(|proof| proof.require().err());
        }
        self.is_loss_of_meta = gap.is_none() && is_loss_of_meta(&self.verdict, ddl);
        self.loss = gap.or(inexact);
        // A stray log file is usually harmless, but it is more than a lack of proof.
        if let (Some(doubt), Some(proof)) = (&mut self.doubt, proof)
            && !proof.logs_without_meta.is_empty()
            && let Some(why) = proof.why_unknown()
        {
            doubt.what = format!("completeness is unknown {why}");
        }
        self
    }

    /// Returns whether the data is proven to equal the cluster. Commands report this as `verified`.
    pub fn is_exact(&self) -> bool {
        self.grade == Grade::Exact && self.loss.is_none()
    }

    /// Returns the outcome of a reader that has delivered the data.
    pub fn require(&self) -> Result<(), Failure> {
        match self.loss.clone().or_else(|| self.doubt.clone()) {
            None => Ok(()),
            Some(failure) if failure.exit() == Exit::Unverified => Err(failure),
            // The user has accepted this refusal, so the data was delivered.
            Some(gap) => Err(Failure::new(Code::RestoredAroundGaps, gap.what).at(gap.place)),
        }
    }

    /// Fails if a command must not change or serve live data on this basis. No exit code can undo that afterwards.
    pub fn require_before_use(&self) -> Result<(), Failure> {
        let is_accepted_gap = |(grade, gap): &(Grade, Gap)| {
            *grade == Grade::Refused || matches!(gap.cause, Cause::DoubtfulSnapshot(_))
        };
        let has_accepted_gaps = self.consent.gaps && self.findings().iter().any(is_accepted_gap);
        if self.consent.doubts || has_accepted_gaps {
            return Ok(());
        }
        self.require().map_err(|failure| {
            failure
                .effect("nothing was changed or served")
                .action(advice![
                    "add `--accept-doubts` to use this point in time anyway, or choose another: ",
                    command!["gaps", Archive],
                    " lists what is in doubt"
                ])
        })
    }

    /// Fails only if the data is known to be wrong. For the checks of `serve`, to which a lack of proof is not a new finding.
    pub fn require_no_known_loss(&self) -> Result<(), Failure> {
        self.loss.clone().map_or(Ok(()), Err)
    }

    /// Returns the known loss, if its only cause is a meta that is probably lost.
    pub fn lost_meta(&self) -> Option<Failure> {
        self.loss.clone().filter(|_| self.is_loss_of_meta)
    }

    /// Returns the outcome of a reader that has found nothing. In data that is not exact, `absent` may be wrong.
    pub fn absence(&self, absent: Failure) -> Failure {
        match self.require() {
            Ok(()) => absent,
            Err(failure) => Failure {
                what: format!("{}; {}", absent.what, failure.what),
                ..failure
            },
        }
    }
}

/// Returns the gap that a failure names. The remedies for a DDL job and for a lost meta are sufficient only if nothing else is wrong.
fn reported_gap<'a>(verdict: &'a Verdict, ddl: Option<&DdlReport>) -> Option<&'a Gap> {
    let rank = |gap: &&Gap| (is_of_ddl(gap, ddl), matches!(gap.cause, Cause::LostMeta(_)));
    verdict.inexact_gaps(false).min_by_key(rank)
}

fn is_of_ddl(gap: &Gap, ddl: Option<&DdlReport>) -> bool {
    ddl.is_some_and(|ddl| ddl.explains(gap))
}

fn is_loss_of_meta(verdict: &Verdict, ddl: Option<&DdlReport>) -> bool {
    reported_gap(verdict, ddl).is_some_and(|gap| matches!(gap.cause, Cause::LostMeta(_)))
}

fn known_loss(verdict: &Verdict, ddl: Option<&DdlReport>) -> Option<Failure> {
    let gap = reported_gap(verdict, ddl)?;
    let failure = Failure::new(Code::RestoredAroundGaps, doubts::describe(gap));
    Some(match ddl.and_then(DdlReport::failure) {
        Some(of_ddl) if is_of_ddl(gap, ddl) => of_ddl,
        _ if matches!(gap.cause, Cause::LostMeta(_)) => failure.action(doubts::remedy(gap)),
        _ => failure,
    })
}

fn unproven(gap: &Gap, archive: Option<&Archive>) -> Failure {
    let described = doubts::describe(gap);
    let what = match (&gap.cause, archive) {
        (Cause::Unsealed, Some(archive)) => format!(
            "nothing is known to be wrong, but {described}: {}",
            doubts::why_unproven(archive, (gap.after, gap.up_to))
        ),
        (Cause::Unsealed | Cause::Unmonitored(_), _) => {
            format!("nothing is known to be wrong, but {described}")
        }
        _ => format!("the data may differ from the cluster: {described}"),
    };
    Failure::new(Code::Unproven, what).action(advice![
        "use the result if you accept that risk; with `--accept-doubts`, the exit code is 0. ",
        command!["gaps", Archive],
        " lists what is in doubt"
    ])
}
