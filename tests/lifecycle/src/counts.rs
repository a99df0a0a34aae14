//! Counts answers and effective steps, so that a run in which little was checked does not pass unnoticed.

use std::collections::BTreeMap;
use std::fmt;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher, Hash};

use pitr_failure::Failure;

use crate::faults::files_below;
use crate::oracle::Quality;
use crate::steps::Command;
use crate::{Step, World};

/// The totals of one or more sequences.
#[derive(Clone, Debug, Default)]
pub struct Counts {
    /// Answers that equal the model, without a warning.
    pub exact: u64,
    /// Answers with a justified warning.
    pub warned: u64,
    /// Justified refusals.
    pub refused: u64,
    /// For each kind of step, how often it had an effect, and how often it ran.
    pub steps: BTreeMap<String, (u64, u64)>,
}

impl Counts {
    /// Adds the totals of other sequences.
    pub fn add(&mut self, other: Counts) {
        self.exact += other.exact;
        self.warned += other.warned;
        self.refused += other.refused;
        for (kind, (effective, all)) in other.steps {
            let sum = self.steps.entry(kind).or_default();
            *sum = (sum.0 + effective, sum.1 + all);
        }
    }

    /// The kinds of steps that never had an effect.
    pub fn ineffective(&self) -> Vec<&str> {
        self.steps
            .iter()
            .filter(|(_, (effective, _))| *effective == 0)
            .map(|(kind, _)| kind.as_str())
            .collect()
    }

    pub(crate) fn add_answer(&mut self, answer: &Result<Quality, Failure>) {
        match answer {
            Ok(Quality::Exact) => self.exact += 1,
            Ok(_) => self.warned += 1,
            Err(_) => self.refused += 1,
        }
    }

    pub(crate) fn add_step(&mut self, kind: &str, had_effect: bool) {
        let (effective, all) = self.steps.entry(kind.to_owned()).or_default();
        *effective += u64::from(had_effect);
        *all += 1;
    }
}

impl fmt::Display for Counts {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{} exact, {} warned and {} refused answers",
            self.exact, self.warned, self.refused
        )
    }
}

impl Step {
    /// Its name, with that of its command, reader or other variant.
    pub(crate) fn kind(self) -> String {
        let has_variants = matches!(
            self,
            Step::Run(_)
                | Step::Read(..)
                | Step::Disturb(_)
                | Step::Promote(..)
                | Step::Damage(..)
                | Step::CopyArchive(_)
                | Step::FlushSealed(_)
        );
        let text = format!("{self:?}");
        text.split(['(', ',', ')'])
            .take(1 + usize::from(has_variants))
            .collect::<Vec<_>>()
            .join(" ")
    }
}

impl World {
    /// A digest of the state that a step is meant to change.
    pub(crate) fn observe(&self, step: Step) -> u64 {
        match step {
            Step::Write(_) | Step::BeginLongTransaction(_) | Step::Days(_) | Step::Minutes(_) => {
                self.now_ms
            }
            Step::Flush | Step::FlushSealed(_) | Step::RollBack => self.checkpoint.get(),
            Step::Restart => self.writer.is_some().into(),
            Step::SaveDisks => self.saved_disks.is_some().into(),
            Step::Snapshot
            | Step::SnapshotDuringBypass
            | Step::ResumeSnapshot
            | Step::SnapshotJob
            | Step::Run(Command::MakeBase(_) | Command::DeriveJob) => {
                digest(self.model.oracle.bases.len())
            }
            Step::SnapshotElsewhere => digest(self.elsewhere.len()),
            Step::Bypass | Step::DeleteRange | Step::FindUncapturedKey | Step::FindDifference => {
                digest(self.model.oracle.bypasses.len())
            }
            Step::Run(
                Command::TruncateUntil(_)
                | Command::Retain(_)
                | Command::RetainForBr(_)
                | Command::KeepDaily(_)
                | Command::KeepDailyAndSince(..),
            ) => digest(
                self.storage
                    .contents()
                    .objects
                    .keys()
                    .filter(|path| path.ends_with(".log"))
                    .count(),
            ),
            Step::Gaps | Step::Read(..) | Step::ReadWithLag(_) | Step::Restore(_) => {
                self.counts.borrow().exact
            }
            Step::ChangeVolume(_) | Step::ChangeTable(_) => self.now_ms,
            Step::ExportTable(_) | Step::UndoTable(_) | Step::Rewind(..) => {
                self.counts.borrow().exact
            }
            Step::ReadVolume(_) | Step::ReadStates => self.counts.borrow().exact,
            Step::InterruptRestore(..) => digest(self.target.unfinished.len()),
            Step::ChangeTarget(_) => self.target.may_refuse.into(),
            Step::DamageCache(_) => digest(Vec::from_iter(
                files_below(&self.folder("cache"))
                    .iter()
                    .map(|file| std::fs::read(file).ok()),
            )),
            Step::CopyArchive(_) | Step::RetainCopy(_) | Step::LoseInCopy(..) => {
                self.second_copy.contents().fingerprint()
            }
            Step::Repair | Step::RepairFromCopy => digest(self.storage.contents().harmed.len()),
            Step::Follow(..) | Step::Disturb(_) => {
                digest(format!("{:?}", self.standby.cluster.lock()))
            }
            Step::Promote(..) => self.standby.promotions,
            Step::SwitchKey | Step::RotateKey => {
                digest(self.keys.masters.first().and_then(|key| key.file()))
            }
            _ => self.storage.contents().fingerprint(),
        }
    }
}

fn digest(value: impl Hash) -> u64 {
    BuildHasherDefault::<DefaultHasher>::default().hash_one(value)
}
