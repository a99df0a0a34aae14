//! The check job. It renews the [evidence](pitr_format::catalog::evidence) of an archive, the oldest first.
//!
//! A damaged or unreadable object is a result, which the catalog records. A [`Step`] that fails for another reason is repeated, and
//! stops no other one. The quick steps also run while a slow one works, which may take days.

mod audit;
mod confirmation;
mod files;
mod key_parts;
mod keys;
mod listing;
mod states;
mod test_restore;

use std::collections::BTreeMap;
use std::time::Duration;

use pitr_failure::Failure;
use pitr_format::Ts;
use pitr_format::catalog::Catalog;
use pitr_notation::time;
use pitr_recovery_window::check_ages::{MAX_UNCONFIRMED, REREAD_AGE};
use tokio::sync::Notify;
use tokio::time::timeout;

pub(crate) use self::files::read_snapshot;
use crate::host::read_catalog;
use crate::{CHECK_INTERVAL, Host, Job, Routine, backoff};

/// The least time that the coordinator gets to record a range delete or an ingest during a snapshot.
const MIN_SETTLING_TIME: Duration = Duration::from_secs(300);
const MIN_AUDIT_PAUSE: Duration = Duration::from_secs(30);
/// A step that has failed this often in a row has no passing problem. Further attempts follow at growing intervals.
const MAX_ATTEMPTS: u32 = 3;

/// A kind of check.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Step {
    /// Lists the objects and proves the log, like `gaps`.
    Listing,
    /// Reads the log that was written since its last run.
    NewLog,
    /// Compares each new snapshot with its predecessor and the log.
    Audit,
    /// Test-restores a share of the keys, and compares it with the cluster.
    Keys,
    /// Test-restores all keys at a random point in time, on a fixed schedule.
    TestRestore,
    /// Compares all keys with the cluster, if nothing else has for too long.
    Comparison,
    /// Reads the older log and the snapshots.
    Files,
    /// Reads the long-term states.
    States,
}

/// See the module.
pub struct Check {
    routine: Routine,
    settling_time: Duration,
    quick: Lane,
    slow: Lane,
}

/// Steps that run one after the other.
#[derive(Default)]
struct Lane {
    steps: Vec<Step>,
    failures: BTreeMap<Step, StepFailure>,
    listing: listing::Schedule,
    states: states::Schedule,
}

struct StepFailure {
    count: u32,
    at: Ts,
    last: Failure,
}

/// What a step works with.
struct Context<'a, H> {
    host: &'a H,
    routine: Routine,
    settling_time: Duration,
    /// The catalog when the step began, and the time of PD.
    catalog: Catalog,
    now: Ts,
    /// How often it has just failed in a row.
    failures: u32,
}

impl<H> Context<'_, H> {
    /// Returns whether another failure shows that the problem stays.
    fn is_last_attempt(&self) -> bool {
        self.failures + 1 >= MAX_ATTEMPTS
    }
}

impl Check {
    /// Returns `None` if the settings turn all checks off. `unlogged_check_interval` is the time between two checks for range deletes
    /// and ingests.
    pub fn new(routine: Routine, unlogged_check_interval: Duration) -> Option<Self> {
        let cadence = routine.cadence();
        let has_schedule = cadence.reads_back && !(routine.by_need && routine.is_verify_default);
        let lane = |steps: &[(Step, bool)]| Lane {
            steps: steps.iter().filter(|it| it.1).map(|it| it.0).collect(),
            ..Lane::default()
        };
        let check = Check {
            routine,
            settling_time: MIN_SETTLING_TIME.max(2 * unlogged_check_interval),
            quick: lane(&[
                (Step::Listing, cadence.reads_back),
                (Step::NewLog, cadence.reads_back),
            ]),
            slow: lane(&[
                (Step::Audit, routine.audits),
                (Step::Keys, cadence.rotates),
                (Step::TestRestore, has_schedule),
                (Step::Comparison, routine.audits),
                (Step::Files, cadence.reads_back),
                // Without `storage.url`, a scheduled `log truncate` may create them, as it does under the operator.
                (
                    Step::States,
                    routine.audits || cadence.reads_back || routine.retention.is_some(),
                ),
            ]),
        };
        (!check.slow.steps.is_empty()).then_some(check)
    }

    /// Omits the steps for which `is_wanted` is false.
    #[must_use]
    pub fn with_steps(mut self, is_wanted: impl Fn(Step) -> bool) -> Self {
        for lane in [&mut self.quick, &mut self.slow] {
            lane.steps.retain(|step| is_wanted(*step));
        }
        self
    }
}

impl<H: Host> Job<H> for Check {
    const FAILURE: &'static str = "a check of the archive has failed";

    /// It keeps pace with frequent snapshots and test restores.
    fn pause(&self) -> Duration {
        let audits = (self.routine.snapshot_interval / 4).max(MIN_AUDIT_PAUSE);
        let pauses = [
            (!self.routine.snapshot_interval.is_zero()).then_some(audits),
            Some(self.routine.verify_interval / 4).filter(|pause| !pause.is_zero()),
        ];
        pauses
            .into_iter()
            .flatten()
            .fold(CHECK_INTERVAL, Duration::min)
    }

    fn pause_after_failures(&self, _: u32) -> Duration {
        Job::<H>::pause(self)
    }

    async fn run(&mut self, host: &H) -> Result<(), Failure> {
        let settings = (self.routine, self.settling_time, Job::<H>::pause(self));
        // What it finds may explain a failure of the other steps, or prevent it.
        self.quick.run(host, settings).await?;

        let has_ended = Notify::new();
        let slow = async {
            let ended = self.slow.run(host, settings).await;
            has_ended.notify_one();
            ended
        };
        let meanwhile = async {
            while timeout(CHECK_INTERVAL, has_ended.notified()).await.is_err() {
                if let Err(failure) = self.quick.run(host, settings).await {
                    tracing::warn!(reason = failure.one_line(), "the quick checks did not run");
                }
            }
        };
        tokio::join!(Box::pin(slow), Box::pin(meanwhile)).0?;

        // The comparison also fails while the log is unconfirmed, which another failure may explain.
        let failures = self.quick.failures.iter().chain(&self.slow.failures);
        match failures.min_by_key(|(step, _)| **step == Step::Comparison) {
            Some((_, failure)) => Err(failure.last.clone()),
            None => Ok(()),
        }
    }
}

impl Lane {
    /// Fails only if no step can begin.
    async fn run<H: Host>(
        &mut self,
        host: &H,
        (routine, settling_time, pause): (Routine, Duration, Duration),
    ) -> Result<(), Failure> {
        if self.steps.is_empty() {
            return Ok(());
        }
        let mut catalog = read_catalog(host).await?;
        let mut steps = self.steps.clone();
        steps.sort_by_key(|step| deadline(*step, &catalog, routine));

        for step in steps {
            let now = host.now().await?;
            let previous = self.failures.get(&step);
            let is_retest = matches!(step, Step::Keys | Step::TestRestore)
                && key_parts::is_retest_due(&catalog, now);
            if !is_retest && previous.is_some_and(|failure| failure.must_wait(step, now, pause)) {
                continue;
            }

            let failures = previous.map_or(0, |failure| failure.count);
            let context = Context {
                host,
                routine,
                settling_time,
                catalog,
                now,
                failures,
            };
            let ended = Box::pin(self.run_step(step, &context)).await;
            catalog = match ended {
                Ok(false) => context.catalog,
                _ => read_catalog(host).await?,
            };
            self.failures.remove(&step);
            if let Err(last) = ended {
                tracing::debug!(?step, reason = last.one_line(), "a check has failed");
                let count = failures.saturating_add(1);
                self.failures.insert(
                    step,
                    StepFailure {
                        count,
                        at: now,
                        last,
                    },
                );
            }
        }
        Ok(())
    }

    /// Returns whether anything was due.
    async fn run_step<H: Host>(
        &mut self,
        step: Step,
        context: &Context<'_, H>,
    ) -> Result<bool, Failure> {
        match step {
            Step::Listing => Box::pin(self.listing.run(context)).await,
            Step::NewLog => Box::pin(files::read_new_log(context)).await,
            Step::Audit => Box::pin(audit::run(context)).await,
            Step::Keys => Box::pin(keys::run(context)).await,
            Step::TestRestore => Box::pin(test_restore::run(context)).await,
            Step::Comparison => Box::pin(confirmation::run(context)).await,
            Step::Files => Box::pin(files::read_retained(context)).await,
            Step::States => Box::pin(self.states.run(context)).await,
        }
    }
}

impl StepFailure {
    fn must_wait(&self, step: Step, now: Ts, pause: Duration) -> bool {
        // This report costs nothing, and has to end as soon as an audit confirms the log.
        let is_report = step == Step::Comparison && confirmation::is_report(&self.last);
        self.count >= MAX_ATTEMPTS
            && !is_report
            && time::lag(now, self.at) < backoff(pause, self.count + 1 - MAX_ATTEMPTS)
    }
}

/// Returns when the oldest evidence of a step expires, in milliseconds.
fn deadline(step: Step, catalog: &Catalog, routine: Routine) -> u128 {
    let evidence = &catalog.evidence;
    let (time, lifetime) = match step {
        Step::Listing | Step::NewLog | Step::Audit => (evidence.examined, Duration::ZERO),
        Step::Keys => (evidence.keys.oldest("", "").restored, keys::ROTATION),
        Step::TestRestore => {
            let last = evidence.restore.as_ref();
            (last.map_or(Ts::ZERO, |run| run.at), routine.verify_interval)
        }
        // A pending audit may make it unnecessary.
        Step::Comparison => (evidence.confirmed().max(evidence.examined), MAX_UNCONFIRMED),
        Step::Files => {
            let began = evidence.snapshots.values().map(|reading| reading.began);
            (began.fold(evidence.log_read_at, Ts::min), REREAD_AGE)
        }
        // Their evidence is in their index, and lasts for a month.
        Step::States => (Ts::MAX, Duration::ZERO),
    };
    let start = catalog.start.as_ref().map_or(Ts::ZERO, |it| it.start_ts);
    u128::from(time.max(start).physical_ms()) + lifetime.as_millis()
}
