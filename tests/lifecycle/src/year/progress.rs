//! What must have happened by now without a command.

use std::time::Duration;

use pitr_catalog::catalog;
use pitr_format::Ts;
use pitr_format::catalog::MARKER;
use pitr_format::claim::CLAIM_DIR;
use pitr_format::finding::{Finding, FindingKind};
use pitr_format::object_name::{LOG_SUFFIX, META_DIR};
use pitr_standby::status::StandbyStatus;

use super::losses::{Loss, Lost};
use super::offers::Offers;
use super::{DAY, HOUR, LONG_STEP, PROTECTION_LIMIT, Run, SHORT_STEP, WEEK, later};
use crate::answers::text_of;
use crate::{Invariant, Violation};

impl Run<'_> {
    /// The cluster is protected if the last flush is recent, and its restore is offered, exact and right.
    pub(super) fn check_protection(&mut self, offers: &Offers) -> Result<(), Violation> {
        let is_protected = offers
            .exact_end
            .is_some_and(|end| self.since(end) < SHORT_STEP);
        let since_fault = self.since(self.last_fault);

        if is_protected {
            if let Some(fault) = self.unprotected_since.take() {
                let (lasted, report) = (self.since(fault), &mut self.report);
                // Only the snapshot that reveals a hidden commit is a later event than the fault.
                let longest = if fault < self.last_fault {
                    &mut report.longest_after_hidden_commit
                } else {
                    &mut report.longest_unprotected
                };
                *longest = lasted.max(*longest);
                self.recovered = offers.exact_end.filter(|_| self.report.faults > 0);
            }
            return Ok(());
        }

        self.unprotected_since.get_or_insert(self.last_fault);
        let limit = if self.losses.hidden_keys().next().is_some() || self.failed_audits >= 2 {
            self.year.snapshot_interval() + LONG_STEP + PROTECTION_LIMIT
        } else if !self.damaged_files.is_empty() {
            // Its own check has the deadline.
            Duration::MAX
        } else {
            PROTECTION_LIMIT
        };
        if since_fault >= limit {
            return Invariant::ProtectionReturns.violated(format!(
                "not protected {since_fault:?} after the last fault: {offers:?}"
            ));
        }
        Ok(())
    }

    /// The manual promises a check for gaps twice a day. A late check must be reported whatever has stopped it, and no other.
    pub(super) fn check_late_checks(&self, offers: &Offers) -> Result<(), Violation> {
        let has_stopped = self.world.checkpoint > later(self.last_check, 2 * DAY);
        let has_recovered = self.is_settled() && self.since(self.last_fault) > 2 * WEEK;
        match &offers.late_check {
            None if has_stopped && offers.defect.is_none() => Invariant::LateCheckIsReported
                .violated(format!("no check has run since {}", self.last_check)),
            Some(late) if has_recovered && self.world.bug.is_none() => {
                Invariant::NoFalseAlarm.violated(format!("{late:?}"))
            }
            _ => Ok(()),
        }
    }

    /// The catalog must have each loss that leaves no trace in the archive, and nothing else. Other snapshots must confirm the log.
    pub(super) async fn check_findings(&self) -> Result<(), Violation> {
        let archive = match catalog::open(&self.world.shared()).await {
            Ok(archive) => archive,
            Err(failure) => return self.check_job(Err(failure)),
        };
        let (findings, losses) = (archive.catalog().findings(), &self.losses.0);

        let snapshots = self.intact_snapshots();
        let is_unfounded = |found: &&Finding| match found.kind {
            FindingKind::Uncompared => !self.losses.prevent_replay(found.to, &snapshots),
            _ => !losses
                .iter()
                .any(|loss| describes(found, loss, self.year.setup.is_encrypted)),
        };
        if let Some(found) = findings.iter().find(is_unfounded) {
            return Invariant::NoFalseAlarm.violated(format!("nothing has caused {found:?}"));
        }

        let is_overlooked = |loss: &&Loss| {
            matches!(loss.what, Lost::History | Lost::Commit(_))
                && loss.deadline <= self.last_turn
                && !self.losses.is_behind_lost_history(loss, &snapshots)
                && self.since(loss.times.up_to) < self.retention()
                && !findings
                    .iter()
                    .any(|found| describes(found, loss, self.year.setup.is_encrypted))
        };
        if let Some(loss) = losses.iter().find(is_overlooked) {
            return Invariant::LossesAreRecorded
                .violated(format!("{loss:?} is not in {findings:?}"));
        }

        let mut snapshots = snapshots;
        snapshots.retain(|at| *at > self.last_fault && self.since(*at) >= HOUR);
        let confirmed = archive.catalog().evidence.confirmed();
        if let [.., _, newest] = snapshots[..]
            && confirmed < newest
            && self.is_settled()
        {
            return Invariant::JobsConverge.violated(format!(
                "the snapshot of {newest} has not confirmed the log; the last was {confirmed}"
            ));
        }
        Ok(())
    }

    /// Every small object must have been written again. A lost claim may be followed by one with another name.
    pub(super) fn check_repairs(&self) -> Result<(), Violation> {
        let contents = self.world.storage.contents();
        let is_small = |path: &&String| {
            let is_lost_claim =
                path.starts_with(CLAIM_DIR) && !contents.objects.contains_key(*path);
            // Only its existence matters.
            let is_cut_marker = *path == MARKER && contents.objects.contains_key(*path);
            !is_lost_claim
                && !is_cut_marker
                && !path.starts_with(META_DIR)
                && !path.ends_with(LOG_SUFFIX)
                && !path.ends_with(".sst")
        };
        match contents.harmed.keys().find(is_small) {
            Some(path) if self.is_settled() => {
                Invariant::JobsConverge.violated(format!("{path} was not written again"))
            }
            _ => Ok(()),
        }
    }

    pub(super) async fn check_standby(&self) -> Result<(), Violation> {
        let standby = &self.world.standby;
        let state = standby.state().await;
        let status = StandbyStatus::read(&standby.cluster).await;
        let is_in_order = state.data.step().is_none()
            && status.is_ok_and(|status| status.divergence.is_none() && status.problem.is_none());

        if let Some(at) = state.at().filter(|_| is_in_order) {
            let found = standby.cluster.lock().data.at(Ts::MAX);
            if !self.is_right(&found, at) {
                return Invariant::StandbyEqualsSource.violated(format!(
                    "at {at} it has {} instead of {}: {state:?}",
                    text_of(found),
                    text_of(self.world.model.at(at))
                ));
            }
        }

        let has_caught_up = is_in_order && state.at() >= Some(self.world.checkpoint);
        if self.is_settled() && !has_caught_up {
            return Invariant::StandbyEqualsSource
                .violated(format!("it has not caught up: {state:?}"));
        }
        Ok(())
    }

    /// Runs a pass of the second copy and its retention, and checks it like the archive.
    pub(super) async fn copy(&mut self) -> Result<(), Violation> {
        let copying = async {
            self.copier.run().await?;
            self.copier.apply_retention(self.retention()).await
        };
        self.check_job(Box::pin(copying).await)?;

        let offers = self.check_offers(self.world.second_copy.clone()).await?;
        if !self.is_settled() {
            return Ok(());
        }
        if offers.exact_end < Some(self.world.checkpoint) {
            return Invariant::CopyOnlyAdds.violated(format!("it has not caught up: {offers:?}"));
        }
        self.check_window(&offers, "the copy")
    }
}

/// Whether a finding has the kind, the keys and the times of a loss. An encrypted archive records only a range around the key.
fn describes(found: &Finding, loss: &Loss, is_encrypted: bool) -> bool {
    let has_key = |key: &str| found.start <= key && (found.end.is_empty() || found.end > key);
    match loss.what {
        Lost::History => {
            found.kind == FindingKind::HistoryLost
                && found.from <= loss.times.after
                && loss.times.up_to <= found.to
        }
        Lost::Commit(key) if found.kind == FindingKind::Uncompared => {
            has_key(key) && found.from < loss.times.up_to && loss.times.up_to <= found.to
        }
        Lost::Commit(key) => {
            found.kind == FindingKind::Difference
                && (found.start == key || (is_encrypted && has_key(key)))
                && (loss.times.after..loss.times.up_to).contains(&found.from)
                && loss.times.up_to <= found.to
        }
        Lost::Range | Lost::LogFile | Lost::SnapshotFile => false,
    }
}
