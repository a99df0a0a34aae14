//! `archive repair`: reads every object of an archive, and replaces those that are missing or damaged with checked ones from a copy.
//!
//! The digests of the archive decide what is right, wherever it still has them. Nothing is deleted, and nothing comes back that
//! retention or a take-over has removed.

mod head;
mod log;
mod snapshots;
mod states;

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use parking_lot::Mutex;
use pitr_archive::lineage::Lineage;
use pitr_archive::lineage::evidence::Depth;
use pitr_archive::stored::StoredObject;
use pitr_archive::{Archive, Damage};
use pitr_catalog::meanwhile::Watch;
use pitr_catalog::{Timeline, running};
use pitr_failure::{Advice, Code, Failure, NextCommand, advice};
use pitr_format::Ts;
use pitr_format::catalog::{Catalog, SEVERAL_OF_LOG};
use pitr_notation::time;
use pitr_recovery_window::assessment;
use pitr_storage::SharedStorage;
use schemars::JsonSchema;
use serde::Serialize;

use crate::report::{DamageReport, MAX_NAMED};
use crate::transfer::{Options, Progress, Transfer, Write, tolerate};
use crate::{checkpoint, forks};

/// What to repair.
pub struct Request {
    /// The damaged archive.
    pub archive: SharedStorage,
    /// Its copy; or its source, if the archive is the copy.
    pub from: SharedStorage,
    /// Limits.
    pub options: Options,
    /// Only report what would be replaced.
    pub is_dry_run: bool,
}

/// What was repaired.
#[derive(Clone, Debug, Default, PartialEq, Serialize, JsonSchema)]
pub struct RepairReport {
    /// The archive, without credentials.
    pub archive: String,
    /// The copy, without credentials.
    pub copy: String,
    /// Whether objects were written; otherwise this is the plan.
    pub done: bool,
    /// Bytes that were read from both.
    pub bytes_read: u64,
    /// How many objects were replaced.
    pub repaired_objects: u64,
    /// The first 1,000 of them.
    pub repaired: Vec<DamageReport>,
    /// Objects that the copy has no intact version of, at most 1,000.
    pub unrepaired: Vec<DamageReport>,
    /// Why changes are still missing, if they are.
    pub gap: Option<String>,
    /// What to do, if another copy would not help.
    #[serde(skip)]
    remedy: Option<Advice>,
}

impl RepairReport {
    /// Fails if the archive is still damaged.
    pub fn judge(&self) -> Result<(), Failure> {
        let advice = self.remedy.clone().unwrap_or(advice![
            "try another copy, or run ",
            NextCommand::snapshot_create(),
            ": later times do not need these objects"
        ]);
        let failure = match (self.unrepaired.first(), self.repaired.first(), &self.gap) {
            (Some(first), ..) => Failure::new(Code::ArchiveDamaged, &first.what)
                .at(format!("{} in {}", first.object, self.archive))
                .of_object(&first.object)
                .action(advice),
            (None, Some(first), _) if !self.done => Failure::new(Code::ArchiveDamaged, &first.what)
                .at(format!("{} in {}", first.object, self.archive))
                .of_object(&first.object)
                .action("run the command again without `--dry-run`"),
            (None, _, Some(gap)) => Failure::new(Code::ArchiveIncomplete, gap)
                .at(&self.archive)
                .action(advice),
            (None, _, None) => return Ok(()),
        };
        Err(failure.effect("a restore that needs what is missing will fail"))
    }
}

/// Repairs an archive. The caller [judges](RepairReport::judge) the report.
pub async fn run(request: Request, progress: Arc<Progress>) -> Result<RepairReport, Failure> {
    let Request {
        archive,
        from,
        options,
        is_dry_run,
    } = request;
    let env = options.env.clone();
    let report = RepairReport {
        archive: archive.uri(),
        copy: from.uri(),
        done: !is_dry_run,
        ..RepairReport::default()
    };
    let repair = Repair {
        copy: Archive::open(from.clone(), env.clone()).await?,
        transfer: Transfer::new(from, archive.clone(), options, progress),
        write: if is_dry_run {
            Write::Never
        } else {
            Write::Replace
        },
        report: Mutex::new(report),
    };
    if let Some(truncation) = running::running(&archive).await? {
        return Err(truncation.refusal().at(archive.uri()));
    }
    head::make_readable(&repair).await?;
    let mut opened = match Archive::open(archive.clone(), env.clone()).await {
        // The rest cannot be checked until the head is really back.
        Err(_) if is_dry_run && repair.report.lock().repaired_objects > 0 => {
            return Ok(repair.into_report());
        }
        opened => opened?,
    };
    let fork = Box::pin(repair.check_lineage(&opened)).await?;
    if fork.is_none() {
        head::repair_catalog(&repair).await?;
        opened = Archive::open(archive.clone(), env).await?;
    }
    let watch = Watch::of(&opened).await?;
    let states = Box::pin(states::repair(&repair, &opened, fork)).await?;
    Box::pin(snapshots::repair(&repair, &opened, &states)).await?;
    Box::pin(log::repair(&repair, &opened, fork)).await?;
    if !is_dry_run {
        Box::pin(states::replace_damaged(&repair, &opened, fork)).await?;
        Box::pin(repair.record_result()).await?;
    }
    let report = repair.into_report();
    // What a truncation has deleted meanwhile is not damage.
    match watch.explained(report.judge()).await {
        Err(failure) if failure.code == Code::TruncationRunning => Err(failure),
        _ => Ok(report),
    }
}

/// A repair in progress.
struct Repair {
    copy: Archive,
    transfer: Transfer,
    write: Write,
    report: Mutex<RepairReport>,
}

impl Repair {
    /// Returns the time after which the two have different histories, if they do.
    async fn check_lineage(&self, archive: &Archive) -> Result<Option<Ts>, Failure> {
        let (first, second) = if archive.catalog().copy.is_some() {
            (archive, &self.copy)
        } else {
            (&self.copy, archive)
        };
        match forks::compare(first, second, Depth::Full).await? {
            found if found.is_one_history() => Ok(None),
            Lineage::ForkedAt(at) => {
                tracing::warn!(
                    after = time::line(at),
                    "the archive and the copy have different histories; only the common part is repaired"
                );
                Ok(Some(at))
            }
            _ => Err(Failure::new(
                Code::NotACopy,
                "nothing shows that the archive and the copy have the same history",
            )
            .at(&self.copy.info.uri)
            .effect("the log and the snapshots are unchanged")
            .action(advice![
                "restore the earlier times from the copy, and run ",
                NextCommand::snapshot_create(),
                " for the later ones"
            ])),
        }
    }

    /// Checks an object, and replaces it if it is damaged. The inner error is that of an object which stays damaged.
    async fn object(&self, object: &StoredObject) -> Result<Result<(), Damage>, Failure> {
        let Err(damage) = tolerate(self.transfer.check_destination(object).await)? else {
            return Ok(Ok(()));
        };
        Ok(
            match tolerate(self.transfer.object(object, self.write).await)? {
                Ok(()) => {
                    self.note_repaired(damage);
                    Ok(())
                }
                Err(in_copy) => Err(with_state_in_copy(damage, &in_copy)),
            },
        )
    }

    /// Replaces a small object with that of the copy, if `check` accepts that.
    async fn replace(
        &self,
        damage: Damage,
        check: impl FnOnce(&[u8]) -> bool,
    ) -> Result<(), Failure> {
        let path = &damage.object;
        let in_copy = match tolerate(self.transfer.get(&self.transfer.from, path).await)? {
            Ok(bytes) if check(&bytes) => {
                self.transfer.put(path, bytes.into(), self.write).await?;
                self.note_repaired(damage);
                return Ok(());
            }
            Ok(_) => Damage::new(path, "it is damaged, or another version"),
            Err(in_copy) => in_copy,
        };
        self.note_unrepaired(with_state_in_copy(damage, &in_copy));
        Ok(())
    }

    fn note_repaired(&self, damage: Damage) {
        let mut report = self.report.lock();
        report.repaired_objects += 1;
        if report.repaired.len() < MAX_NAMED {
            report.repaired.push(damage.into());
        }
    }

    fn note_unrepaired(&self, damage: Damage) {
        let mut report = self.report.lock();
        if report.unrepaired.len() < MAX_NAMED {
            report.unrepaired.push(damage.into());
        }
    }

    /// Lets restores and `status` use the repaired objects again, and finds the gaps that remain.
    async fn record_result(&self) -> Result<(), Failure> {
        let archive =
            Archive::open(self.transfer.to.clone(), self.transfer.options.env.clone()).await?;
        pitr_catalog::repair::repair(&archive).await?;
        let (timeline, report) = (
            Timeline::of(pitr_catalog::repair::close_filled_gaps(archive).await?).await?,
            self.report.lock().clone(),
        );
        let is_complete = report.repaired_objects > 0 && report.unrepaired.is_empty();
        let is_repaired = |object: &str| {
            report
                .repaired
                .iter()
                .any(|repaired| repaired.object == object)
                || (is_complete && object == SEVERAL_OF_LOG)
        };
        timeline
            .report_reads(is_repaired, &[], &[], timeline.now())
            .await?;
        if report.repaired_objects > 0 {
            timeline.record_finding(Catalog::reopen_audits).await?;
        }
        let Some(until) = timeline.info().log_max else {
            return Ok(());
        };
        // Damage that digests do not show stays on record until `verify data` has looked again.
        let assessed = assessment::assess(&timeline, until).await?;
        if is_complete && timeline.known_damage().is_empty() {
            assessed.record(&timeline, "verify data", false).await?;
        }
        let refusal = assessed.completeness.require().err();
        if refusal.is_some()
            && report.unrepaired.is_empty()
            && checkpoint::implausible_end(timeline.archive())
                .await?
                .is_some()
        {
            self.report.lock().remedy = Some(checkpoint::CHECKPOINT_REMEDY.into());
        }
        self.report.lock().gap = refusal.map(|failure| failure.what);
        Ok(())
    }

    fn into_report(self) -> RepairReport {
        let mut report = self.report.into_inner();
        report.bytes_read = self.transfer.progress.bytes_read.load(Relaxed);
        for objects in [&mut report.repaired, &mut report.unrepaired] {
            objects.sort_by(|a, b| a.object.cmp(&b.object));
        }
        report.unrepaired.dedup();
        report
    }
}

fn with_state_in_copy(damage: Damage, in_copy: &Damage) -> Damage {
    Damage::new(
        damage.object,
        format!("{}; in the copy: {}", damage.what, in_copy.what),
    )
}
