//! Explains why a restore is refused.

use pitr_archive::verdict::{Cause, Gap};
use pitr_catalog::doubts;
use pitr_failure::{Code, Failure, NextCommand, advice, command};
use pitr_notation::plural::counted;
use pitr_notation::time;

use crate::completeness::proof::LogProof;

/// Gaps that a message names.
const MAX_NAMED_GAPS: usize = 3;

impl LogProof {
    /// Fails if the restore lacks changes.
    pub fn require(&self) -> Result<(), Failure> {
        if self.refusal.is_none() {
            return Ok(());
        }
        Err(self
            .damage_failure()
            .or_else(|| self.missing_failure())
            .unwrap_or_else(|| self.origin_failure()))
    }

    fn damage_failure(&self) -> Option<Failure> {
        let is_needed = |gap: &&Gap| gap.up_to > self.needed_after();
        let gap = self.damage.iter().find(is_needed)?;
        let failure = Failure::new(Code::ArchiveDamaged, describe_damage(gap)).at(&self.archive);
        Some(match &gap.cause {
            Cause::Damaged(damage) if damage.is_foreign() => {
                failure.action("delete the object, and run the command again")
            }
            Cause::Damaged(damage) => failure.of_object(&damage.object),
            _ => failure,
        })
    }

    fn missing_failure(&self) -> Option<Failure> {
        let mut needed = self
            .missing
            .iter()
            .filter(|interval| interval.up_to > self.needed_after());
        let first = needed.next()?;
        let what = match needed.count() {
            0 => "changes are missing".to_owned(),
            more => format!("changes are missing (and {})", counted(more, "more gap")),
        };
        let complete_until = time::show(self.complete_until).local;
        Some(
            Failure::new(Code::ArchiveIncomplete, what)
                .at(format!("{}: {first}", self.archive))
                .effect(format!("the archive is complete up to {complete_until}")),
        )
    }

    /// The log is intact, but the restore has nothing to begin with.
    fn origin_failure(&self) -> Failure {
        if let Some(snapshot) = &self.unusable_snapshot {
            let what = format!(
                "no snapshot can be used, and the log holds changes only: {}",
                snapshot.what
            );
            return Failure::new(Code::ArchiveDamaged, what)
                .at(format!(
                    "{}, the snapshot of {}",
                    self.archive, snapshot.at.local
                ))
                .effect("nothing can be restored without an external snapshot")
                .action(advice![
                    "recover the object with ",
                    NextCommand::archive_repair(),
                    " and run ",
                    command!["verify data", Archive],
                    ", or take a new snapshot: ",
                    NextCommand::snapshot_create()
                ]);
        }

        if self.start.is_none() {
            let what = "the start of the log is unknown: `backupmeta` is missing";
            return Failure::new(Code::ArchiveIncomplete, what)
                .at(&self.archive)
                .action(advice![
                    "recover `backupmeta` with ",
                    NextCommand::archive_repair()
                ]);
        }

        let named = self.findings.gaps().take(MAX_NAMED_GAPS);
        let causes: Vec<_> = named.map(doubts::describe).collect();
        let failure = Failure::new(Code::ArchiveIncomplete, causes.join("; ")).at(&self.archive);
        match &self.refusal {
            Some(gap) if gap.cause == Cause::ImplausibleCheckpoint => {
                failure.action(doubts::remedy(gap))
            }
            _ => failure,
        }
    }
}

/// Describes an entry of [`LogProof::damage`].
pub fn describe_damage(gap: &Gap) -> String {
    match &gap.cause {
        Cause::Damaged(damage) => damage.to_string(),
        cause => format!("{cause}. `verify data` lists them; run it again after they are repaired"),
    }
}
