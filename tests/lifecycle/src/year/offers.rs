//! Compares what `status` offers with what can be restored, and with what the faults have left.

use std::collections::BTreeSet;
use std::ops::RangeInclusive;
use std::sync::Arc;

use futures::future::LocalBoxFuture;
use pitr_failure::Failure;
use pitr_format::Ts;
use pitr_reader::Begin;
use pitr_recovery_window::ArchiveFacts;
use pitr_recovery_window::check_ages::LateCheck;
use pitr_recovery_window::last_runs::{LastRun, Outcome};
use rand::RngExt;
use rand::seq::IndexedRandom;

use super::losses::Lost;
use super::{PROTECTION_LIMIT, Run, earlier};
use crate::answers::{Answer, Data, require_cause, text_of};
use crate::model::State;
use crate::oracle::{Bypass, Selection};
use crate::storage::ModelStorage;
use crate::{Invariant, Violation};

/// What `status` says of an archive.
#[derive(Debug, Default)]
pub(super) struct Offers {
    stretches: Vec<RangeInclusive<Ts>>,
    /// The last time that is offered, if `status` knows no defect of it, and its restore is exact and right.
    pub exact_end: Option<Ts>,
    /// Why the archive cannot be read, or its newest state is not exact.
    pub defect: Option<String>,
    pub late_check: Option<LateCheck>,
}

impl Offers {
    fn contains(&self, at: &Ts) -> bool {
        self.stretches.iter().any(|stretch| stretch.contains(at))
    }
}

impl Run<'_> {
    /// Restores some of the offered times: the last, often a random one, and each that a loss concerns.
    pub(super) fn check_offers(
        &mut self,
        storage: Arc<ModelStorage>,
    ) -> LocalBoxFuture<'_, Result<Offers, Violation>> {
        Box::pin(async move {
            let mut offers = match self.read_offers(&storage).await {
                Ok(offers) => offers,
                Err(failure) => {
                    require_cause(&failure)?;
                    return Ok(Offers {
                        defect: Some(failure.to_string()),
                        ..Offers::default()
                    });
                }
            };

            let edges: Vec<_> = offers
                .stretches
                .iter()
                .flat_map(|stretch| [*stretch.start(), *stretch.end()])
                .collect();
            let mut inner = self.world.times.clone();
            inner.retain(|at| offers.contains(at));

            let mut samples = BTreeSet::from_iter(edges.last().copied());
            if !self.is_settled() || self.rng.random_bool(0.3) {
                let candidates = if self.rng.random() { &edges } else { &inner };
                samples.extend(candidates.choose(&mut self.rng));
            }
            let lost = self.losses.0.iter().map(|loss| loss.times.up_to);
            samples.extend(lost.filter(|at| offers.contains(at)));

            for at in samples {
                let is_exact = self
                    .check_restore(&storage, at, Some(&at) == edges.first())
                    .await?;
                if is_exact && offers.defect.is_none() && Some(&at) == edges.last() {
                    offers.exact_end = Some(at);
                }
            }
            self.check_lost_history(&storage).await?;
            Ok(offers)
        })
    }

    pub(super) async fn restore_latest_state(
        &self,
        storage: Arc<ModelStorage>,
    ) -> Result<Answer, Failure> {
        let question = self.world.question(&storage, None, Selection::All);
        self.world.restore(storage, &question, Begin::Newest).await
    }

    /// No deadline excuses a failure that a process has seen.
    pub(super) async fn check_seen_failure(&mut self, offers: &Offers) -> Result<(), Violation> {
        if !self.has_seen_failure || offers.defect.is_some() {
            return Ok(());
        }
        self.has_seen_failure = false;
        match self.restore_latest_state(self.world.storage.fork()).await {
            Ok(_) => Ok(()),
            Err(failure) => Invariant::SeenFailureIsReported
                .violated(format!("`status` has no defect, although {failure}")),
        }
    }

    /// A user may ask for a time that `status` does not offer. Recent lost history must then be refused.
    async fn check_lost_history(&self, storage: &ModelStorage) -> Result<(), Violation> {
        let mut losses = self.losses.0.iter();
        let Some(loss) = losses.rfind(|loss| loss.what == Lost::History) else {
            return Ok(());
        };
        let at = loss.times.up_to;
        if self.since(at) >= PROTECTION_LIMIT {
            return Ok(());
        }

        let question = self.world.question(storage, Some(at), Selection::All);
        match self
            .world
            .restore(storage.fork(), &question, Begin::Newest)
            .await
        {
            Ok(answer) => Invariant::RightOrRefused.violated(format!(
                "{} restores {at}, although {loss:?}: {:?}",
                self.name_of(storage),
                answer.warnings
            )),
            Err(failure) => require_cause(&failure),
        }?;

        // Released versions know nothing else about the completeness of TiKV's own log.
        let timeline = self.world.timeline(storage.fork()).await;
        let (after, up_to) = (loss.times.after, loss.times.up_to);
        if timeline.is_ok_and(|it| it.archive().catalog().seals.proves(after, up_to)) {
            let name = self.name_of(storage);
            return Invariant::RightOrRefused
                .violated(format!("the seals of {name} prove {loss:?}"));
        }
        Ok(())
    }

    async fn read_offers(&self, storage: &ModelStorage) -> Result<Offers, Failure> {
        let timeline = self.world.timeline(storage.fork()).await?;
        let facts = ArchiveFacts::read(&timeline).await?;
        let window = facts.window();
        let is_open = |run: &&LastRun| {
            run.outcome == Outcome::Failed && window.newest_snapshot() <= Some(run.at.ts())
        };
        let failed = facts.verifications.iter().find(is_open).map(LastRun::line);
        let stretches = window.restorable().into_iter();
        Ok(Offers {
            stretches: stretches.map(|it| it.from.ts()..=it.to.ts()).collect(),
            exact_end: None,
            defect: window
                .defect()
                .map(|defect| defect.cause.clone())
                .or(failed),
            late_check: facts.late_check.clone(),
        })
    }

    /// Returns whether the restore is exact and right. It leaves no trace, so only the jobs can find a loss.
    async fn check_restore(
        &mut self,
        storage: &ModelStorage,
        at: Ts,
        is_oldest: bool,
    ) -> Result<bool, Violation> {
        self.report.restores += 1;
        let world = &*self.world;
        let question = world.question(storage, Some(at), Selection::All);
        let fork = storage.fork();
        let mut restored = world.restore(fork.clone(), &question, Begin::Newest).await;
        // A proof also reads later metas. The first attempt records one that is unreadable, and the second passes it.
        let is_repeated = restored.is_err() && !self.damaged_files.is_empty();
        if is_repeated {
            restored = world.restore(fork, &question, Begin::Newest).await;
        }
        let answer = match restored {
            Ok(answer) => answer,
            Err(failure) => {
                let mut undetected = self.losses.undetected(at, self.last_turn);
                if undetected.any(|lost| matches!(lost, Lost::LogFile | Lost::SnapshotFile)) {
                    return require_cause(&failure).map(|()| false);
                }
                return Invariant::RestorableIsRestored
                    .violated(format!("{} offers {at}: {failure}", self.name_of(storage)));
            }
        };

        // The restore has fallen back on an older snapshot, and says what that lacks.
        let mut undetected = self.losses.undetected(at, self.last_turn);
        if answer.is_inexact && undetected.any(|lost| lost == Lost::SnapshotFile) {
            return Ok(false);
        }
        let Data::Pairs(found) = &answer.data else {
            panic!("a restore into a map returns its keys");
        };
        let mut judged = found.clone();
        // No snapshot shows when a key was deleted, so the audit can only warn of these times. It knows the time of any other commit.
        if answer.warns_of_unlogged_change() {
            let truth = world.model.at(at);
            let deleted = Bypass::RangeDelete.keys();
            let may_reappear = |key: &[u8]| {
                self.losses.has_hidden(key) || deleted.iter().any(|it| it.as_bytes() == key)
            };
            judged.retain(|key, _| truth.contains_key(key) || !may_reappear(key));
        }
        // Where it cannot replay the log, it knows no time at all. A derived snapshot that begins the log has no earlier time either.
        let is_undated = (is_oldest && self.year.derives_snapshots)
            || self
                .losses
                .prevent_replay(self.snapshot_after(at), &self.intact_snapshots());
        if !answer.is_success && is_undated {
            judged.retain(|key, _| !self.losses.has_hidden(key));
            let truth = world.model.at(at).into_iter();
            judged.extend(truth.filter(|(key, _)| self.losses.has_hidden(key)));
        }
        if answer.at != at || answer.is_inexact || !self.is_right(&judged, at) {
            return Invariant::RestorableIsRestored.violated(format!(
                "{} offers {at}, which has {} instead of {}: {:?}",
                self.name_of(storage),
                text_of(found.clone()),
                text_of(world.model.at(at)),
                answer.warnings
            ));
        }
        Ok(!is_repeated && answer.warnings.is_empty() && *found == world.model.at(at))
    }

    fn name_of(&self, storage: &ModelStorage) -> &'static str {
        if std::ptr::eq(storage, &*self.world.second_copy) {
            "the copy"
        } else {
            "the archive"
        }
    }

    /// Whether `found` is the state at that time, apart from hidden commits that the audit did not have to find yet.
    pub(super) fn is_right(&self, found: &State, at: Ts) -> bool {
        let truth = self.world.model.at(at);
        let is_excused = |key: &[u8]| {
            let mut undetected = self.losses.undetected(at, self.last_turn);
            undetected.any(|lost| matches!(lost, Lost::Commit(hidden) if hidden.as_bytes() == key))
        };
        let mut keys = found.keys().chain(truth.keys());
        keys.all(|key| found.get(key) == truth.get(key) || is_excused(key))
    }

    /// Every time within the retention period must be offered, unless a fault has cost it.
    pub(super) fn check_window(&self, offers: &Offers, name: &str) -> Result<(), Violation> {
        let oracle = &self.world.model.oracle;
        let (Some(first), Some(end)) = (oracle.bases.first(), oracle.log_end) else {
            return Ok(());
        };
        let retained = earlier(end, self.retention()).max(first.at)..=end;
        let snapshots = self.intact_snapshots();

        let is_withheld = |at: &&Ts| {
            retained.contains(*at)
                && !offers.contains(at)
                && !self.losses.has_cost(**at, &snapshots)
        };
        match self.world.times.iter().find(is_withheld) {
            Some(at) => Invariant::NothingPromisedIsDeleted
                .violated(format!("{name} does not offer {at}: {offers:?}")),
            None => Ok(()),
        }
    }
}
