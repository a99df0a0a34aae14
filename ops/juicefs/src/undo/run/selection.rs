//! Selects the burst of a command, and names the other ones that the user may have to undo.

use pitr_failure::{Code, Failure, advice, command};
use pitr_format::Ts;
use pitr_notation::time;

use super::Run;
use crate::bursts::Choice;
use crate::undo::Mode;
use crate::undo::journal::{Target, Undo};

/// The later bursts that are named.
const MAX_LATER_BURSTS: usize = 5;

impl Run<'_> {
    /// Returns the burst, and the latest undo of it.
    pub(super) async fn select(&self) -> Result<(Target, Option<Undo>), Failure> {
        let (search, undos) = (&self.search, &self.undos);
        if self.request.mode == Mode::Exact {
            return Box::pin(search.rollback(undos)).await;
        }
        let earlier = match search.obvious(undos) {
            Some(undo) => undo,
            None => match search.choose().await {
                Ok(choice) => {
                    self.explain(&choice);
                    match search.earlier(undos, &choice.burst) {
                        Some(undo) => undo,
                        None => {
                            let target = Target {
                                gap_end: choice.gap_end.map(Ts::get),
                                ..search.target(&choice.burst)
                            };
                            return Ok((target, None));
                        }
                    }
                }
                Err(failure) if failure.code == Code::KeyNotInLog => {
                    search.candidates(undos).first().copied().ok_or(failure)?
                }
                Err(failure) => return Err(failure),
            },
        };
        Ok((earlier.target().clone(), Some(earlier.clone())))
    }

    fn explain(&self, choice: &Choice) {
        let Choice { burst, reason, .. } = choice;
        let first = time::show(burst.first).to_second();
        self.note(&format!("the burst of {first} was chosen because {reason}"));
        for other in &choice.alternatives {
            let first = time::show(other.first).to_second();
            let arguments = self.search.arguments([other.before(), other.last]);
            self.note(&advice![
                "another burst, which is not undone: {other}, from {first}: ",
                command!["volumes undo", "{arguments}", Archive]
            ]);
        }
        for warning in &choice.warnings {
            self.warn(warning);
        }
        for part in burst.divisions.iter().flatten() {
            let (counts, arguments) = (part.counts, self.search.arguments(part.period));
            self.note(&advice![
                "to undo only a part ({counts}): ",
                command!["volumes undo", "{arguments}", Archive]
            ]);
        }
    }

    /// An accident may consist of several bursts. The result of this undo does not depend on the search for them.
    pub(super) async fn name_later_bursts(&self, target: &Target) {
        let bursts = match self.search.later(&self.undos, target, &self.kept).await {
            Ok(bursts) => bursts,
            // The path does not exist after the burst.
            Err(failure) if failure.code == Code::KeyNotInLog => return,
            Err(failure) => {
                let what = failure.what;
                return self.warn(&format!(
                    "it is not known whether a later burst has changed the kept files: {what}"
                ));
            }
        };
        for burst in bursts.iter().take(MAX_LATER_BURSTS) {
            let first = time::show(burst.first).to_second();
            let arguments = self.search.arguments([burst.before(), burst.last]);
            self.warn(&advice![
                "a later burst has changed files that are kept: {burst}, from {first}. If it is a part of the accident, undo it with ",
                command!["volumes undo", "{arguments}", Archive],
                ", and then run this command again"
            ]);
        }
    }
}
