//! Writes the results of checks into the catalog. A job has to store its results. A command needs no right to write, and stores them if it can.

use pitr_archive::catalog::{LOST_CATALOG_PIN, update};
use pitr_archive::verdict::Verdict;
use pitr_failure::{Code, Failure};
use pitr_format::catalog::evidence::{Evidence, Listing, Outcome};
use pitr_format::catalog::{Catalog, Form};
use pitr_format::object_name::BACKUP_LOCK;
use pitr_format::{Ts, lock};
use pitr_notation::time;
use tokio::time::timeout;

use crate::catalog::{self, READER_TIMEOUT};
use crate::snapshot_folders::read_optional;
use crate::timeline::Timeline;

impl Timeline {
    /// Returns the time by which results are dated.
    pub fn now(&self) -> Ts {
        self.job_time.unwrap_or_else(time::local_now)
    }

    /// Records something that is wrong with the archive. Fails only in a job.
    pub async fn record_finding(&self, change: impl Fn(&mut Catalog)) -> Result<(), Failure> {
        if self.job_time.is_some() {
            Box::pin(catalog::record_in_any_format(self.archive(), change)).await?;
        } else if !self.is_read_only {
            Box::pin(catalog::record_if_writable(self.archive(), change)).await;
        }
        Ok(())
    }

    /// Records the result of a check. Fails only in a job.
    pub async fn record_evidence(&self, change: impl Fn(&mut Evidence)) -> Result<(), Failure> {
        if self.job_time.is_some() {
            return self
                .record_finding(|catalog| change(&mut catalog.evidence))
                .await;
        }
        if !self.is_read_only {
            let recorded = timeout(READER_TIMEOUT, Box::pin(self.record_as_reader(change))).await;
            if !matches!(recorded, Ok(Ok(()))) {
                tracing::info!("cannot record the result in the catalog: {recorded:?}");
            }
        }
        Ok(())
    }

    async fn record_as_reader(&self, change: impl Fn(&mut Evidence)) -> Result<(), Failure> {
        // Without conditional writes, this one could undo a change by `serve`. Only a loss, or its end, is worth that risk.
        let mut changed = self.archive().catalog().evidence.clone();
        change(&mut changed);
        if losses(&changed) == losses(&self.archive().catalog().evidence)
            && self.has_single_writer().await?
        {
            return Ok(());
        }

        let apply = |catalog: &mut Catalog| {
            // A routine check must not migrate the archive of another program, nor claim to know how its log began.
            let was_lost = catalog.holds.iter().any(|pin| pin.name == LOST_CATALOG_PIN);
            if catalog.generation == 0 && !was_lost {
                catalog.form = Form::First;
            }
            change(&mut catalog.evidence);
        };
        let clock = self.archive().env().clock.as_ref();
        update(self.storage().as_ref(), clock, apply).await?;
        Ok(())
    }

    async fn has_single_writer(&self) -> Result<bool, Failure> {
        if self.archive().claim().is_none_or(|claim| claim.released) {
            return Ok(false);
        }
        let text = read_optional(self.storage(), BACKUP_LOCK).await?;
        Ok(text.is_some_and(|text| text == lock::SINGLE_WRITER_TEXT))
    }

    /// Records the times for which the proof of a restore to `until` lacks metadata. `failure` has another code if a truncation has
    /// removed it.
    pub async fn report_gaps(
        &self,
        verdict: &Verdict,
        until: Ts,
        failure: &Failure,
    ) -> Result<(), Failure> {
        let losses = verdict.gaps().filter(|gap| gap.cause.is_loss());
        let holes: Vec<_> = losses
            .map(|gap| (gap.after, gap.up_to.min(until)))
            .collect();
        if holes.is_empty()
            || !matches!(failure.code, Code::ArchiveDamaged | Code::ArchiveIncomplete)
        {
            return Ok(());
        }
        let listing = Listing::new("restore", self.now(), until, "gaps", &holes);
        self.record_evidence(|evidence| evidence.put_partial_listing(&listing))
            .await
    }
}

fn losses(evidence: &Evidence) -> (Vec<(Ts, Ts)>, [bool; 2]) {
    let missing = evidence.listing.iter().flat_map(Listing::missing);
    let runs = [&evidence.restore, &evidence.live];
    let has_failed = runs.map(|run| run.iter().any(|run| run.outcome == Outcome::Failed));
    (missing.collect(), has_failed)
}
