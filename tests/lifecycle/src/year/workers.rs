//! Restores into a cluster with a worker: after faults, and at the end of the year.

use std::future::pending;
use std::time::Duration;

use pitr_catalog::When;
use pitr_failure::Failure;
use pitr_format::Ts;
use pitr_reader::LogSource;

use super::{Run, later};
use crate::answers::{Answer, Data, text_of};
use crate::cluster::ClusterTarget;
use crate::steps::{Request, RequestedTime, Step, Time};
use crate::world::{in_time, real_time};
use crate::{Invariant, Violation, World};

/// Each restore starts a playground, so only a sample of the recoveries is restored.
const RESTORE_INTERVAL: Duration = Duration::from_secs(60 * 24 * 3600);

impl Run<'_> {
    /// Restores the time with which protection has just returned after a fault, if such a restore is due.
    pub(super) fn restore_recovery(&mut self, round: &str) -> Result<(), Violation> {
        let Some(at) = self.recovered.take() else {
            return Ok(());
        };
        let is_due = self.year.setup.has_target_cluster && self.next_worker_restore <= self.now();
        // A restore of a time without data is refused.
        if !is_due || self.world.model.at(at).is_empty() {
            return Ok(());
        }

        let target = ClusterTarget::start(&self.world.temp_dir());
        let (runtime, limit) = real_time();
        let checking = Box::pin(self.check_worker_restore(&target, at));
        runtime.block_on(in_time(round.to_owned(), limit, checking))?;

        self.report.restores_by_workers += u64::from(target.has_used_worker.get());
        self.next_worker_restore = later(self.now(), RESTORE_INTERVAL);
        Ok(())
    }

    async fn check_worker_restore(&self, target: &ClusterTarget, at: Ts) -> Result<(), Violation> {
        let answer = match Box::pin(self.restore_by_worker(target, at)).await {
            Ok(answer) => answer,
            Err(failure) => {
                return Invariant::RestorableIsRestored
                    .violated(format!("a worker does not restore {at}: {failure}"));
            }
        };
        let Data::Pairs(found) = answer.data else {
            panic!("a restore into a cluster returns its keys");
        };

        let truth = self.world.model.at(at);
        if answer.at != at || answer.is_inexact || found != truth {
            return Invariant::RestorableIsRestored.violated(format!(
                "a worker restores {at} with {} instead of {}: {:?}",
                text_of(found),
                text_of(truth),
                answer.warnings
            ));
        }
        Ok(())
    }

    /// It leaves no trace in the archive, so only the jobs can find a loss.
    async fn restore_by_worker(&self, target: &ClusterTarget, at: Ts) -> Result<Answer, Failure> {
        let fork = self.world.storage.fork();
        let options = pitr_restore::Options {
            temp_dir: self.world.temp_dir(),
            workers: Some(target.worker.source(self.world.keys.open(fork.clone()))),
            ..pitr_restore::Options::default()
        };

        let source = LogSource::at(self.world.timeline(fork).await?, When::at(at));
        target.restore(source, options, pending(), false).await
    }
}

/// Restores the latest time into a cluster. Returns whether a worker took part, as a count.
pub(super) fn restore_latest(world: &mut World) -> Result<u64, Violation> {
    while !world.offers_worker() {
        world.tick();
    }
    world.run(&[Step::Restore(Request {
        time: RequestedTime::At(Time::End),
        is_part: false,
        is_other_archive: false,
    })])?;
    Ok(world.counts.get_mut().steps["RestoreWorker"].0)
}
