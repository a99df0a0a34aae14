//! Writes the log of one task at one store, in the order on which the safety of a restore rests:
//!
//! 1. seal a generation: the rows that were read, and the checkpoint that they prove;
//! 2. [`LogHost::authorize_flush`]: this process may still write for its store;
//! 3. flush: log objects first, then the meta that names them;
//! 4. [`LogHost::confirm_durable`]: the objects went into the archive of this cluster;
//! 5. raise this store's checkpoint by what the durable generation proves;
//! 6. publish it: to the coordinator first, into the archive last.
//!
//! [`FlushLoop`] decides when each happens. After an error that a retry cannot mend, drop the writer
//! and start a new one from the durable checkpoint.

use std::fmt::Display;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use pitr_env::Clock;
use pitr_format::Ts;

use crate::flush::flusher::{FlushError, Flusher};
use crate::flush::generation::{FlushedProof, Generation, SealError};
use crate::flush_loop::{Action, EndReason, FlushLoop, LogState};
use crate::observer::ObserverHandle;
use crate::publish::{PublishError, Published, Publisher};
use crate::schedule::FlushSchedule;
use crate::shard::Fault;

/// What a [`LogWriter`] needs from the process that runs it.
#[async_trait]
pub trait LogHost: Send {
    /// Why the host refuses.
    type Error: Display + Send;

    /// Returns a timestamp of now if this process may write for its store. Called before every
    /// attempt to make `generation` durable.
    async fn authorize_flush(
        &mut self,
        generation: &Generation,
    ) -> Result<Ts, StepError<Self::Error>>;

    /// The claim on the archive under which this process writes, which each meta names; zero without one.
    fn claim(&self) -> u64 {
        0
    }

    /// Checks that the flushed objects are in the archive in which the log began: an unmounted file
    /// system leaves an empty directory that accepts every write. After [`StepError::Retry`], the next step asks again and writes
    /// nothing anew. So a host whose later answer says nothing about this flush returns [`StepError::Restart`] if it cannot tell.
    async fn confirm_durable(
        &mut self,
        _proof: &FlushedProof,
    ) -> Result<(), StepError<Self::Error>> {
        Ok(())
    }

    /// Checks the same before a publication.
    async fn authorize_publish(&mut self) -> Result<(), StepError<Self::Error>> {
        Ok(())
    }
}

/// An error, and what to do about it.
#[derive(Debug)]
pub enum StepError<E> {
    /// Call [`LogWriter::step`] again.
    Retry(E),
    /// Start a new writer from the durable checkpoint.
    Restart(E),
}

impl<E> StepError<E> {
    /// Converts the error, and keeps what to do about it.
    pub fn map<F>(self, convert: impl FnOnce(E) -> F) -> StepError<F> {
        match self {
            StepError::Retry(error) => StepError::Retry(convert(error)),
            StepError::Restart(error) => StepError::Restart(convert(error)),
        }
    }

    /// Returns the error itself.
    pub fn into_inner(self) -> E {
        match self {
            StepError::Retry(error) | StepError::Restart(error) => error,
        }
    }
}

/// Why a step failed.
#[derive(Debug, thiserror::Error)]
pub enum WriteError<E: Display> {
    /// The host refused.
    #[error("{0}")]
    Host(E),
    /// The observer stopped.
    #[error(transparent)]
    Seal(#[from] SealError),
    /// The generation is not durable.
    #[error(transparent)]
    Flush(#[from] FlushError),
    /// The checkpoint is not published.
    #[error(transparent)]
    Publish(#[from] PublishError),
    /// The observer refused rows. This is the first of them; the checkpoint stays below it.
    #[error("a row was refused: {}", .0.reason)]
    RowRefused(Fault),
    /// Number of ranges whose scan started after their checkpoint, which stays.
    #[error("{0} ranges were read from too late")]
    ReadTooLate(usize),
}

/// What a step did.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    /// Nothing. The next action is due at this moment of the environment's clock.
    Idle(Duration),
    /// A generation became durable. The next step publishes it.
    Flushed,
    /// The checkpoint is published as far as it is known.
    Published(Published),
    /// The log ended.
    Ended(EndReason),
}

/// Writes the log of one task at one store.
pub struct LogWriter<H> {
    host: H,
    clock: Arc<dyn Clock>,
    observer: ObserverHandle,
    flusher: Flusher,
    publisher: Publisher,
    flush_loop: FlushLoop,
    /// Sealed, and not durable yet.
    generation: Option<Generation>,
    /// That generation is durable, and the host could not say yet in which archive.
    unconfirmed: Option<FlushedProof>,
}

impl<H: LogHost> LogWriter<H> {
    /// Combines an observer, a flusher and a publisher that were started for the same task.
    /// `schedule` uses the time of `clock`.
    pub fn new(
        host: H,
        clock: Arc<dyn Clock>,
        observer: ObserverHandle,
        mut flusher: Flusher,
        publisher: Publisher,
        schedule: FlushSchedule,
    ) -> Self {
        flusher.set_ranges(publisher.task_ranges());
        let (start_ts, end_ts) = publisher.task_bounds();
        LogWriter {
            host,
            clock,
            observer,
            flusher,
            publisher,
            flush_loop: FlushLoop::new(schedule, start_ts, end_ts),
            generation: None,
            unconfirmed: None,
        }
    }

    /// Carries out the next action: at most one flush or one publication. Not cancel-safe: a writer whose step was
    /// dropped has to be dropped too.
    pub async fn step(&mut self) -> Result<Step, StepError<WriteError<H::Error>>> {
        match self.flush_loop.next_action(&self.state()) {
            Action::Wait(until) => Ok(Step::Idle(until)),
            Action::End(reason) => Ok(Step::Ended(reason)),
            Action::Flush => match self.flush().await {
                Ok(()) => {
                    self.flush_loop.flush_succeeded(self.clock.now());
                    Ok(Step::Flushed)
                }
                Err(error) => {
                    self.flush_loop.flush_failed(self.clock.now());
                    Err(error)
                }
            },
            Action::Publish => match self.publish().await {
                Ok(published) => {
                    self.flush_loop.publish_succeeded();
                    Ok(Step::Published(published))
                }
                Err(error) => {
                    self.flush_loop.publish_failed(self.clock.now());
                    Err(error)
                }
            },
        }
    }

    fn state(&self) -> LogState {
        // Rows are refused for lack of memory, and a flush would free some.
        let buffered_bytes = if self.observer.is_starved() {
            u64::MAX
        } else {
            self.observer.buffered_bytes()
        };
        LogState {
            now: self.clock.now(),
            buffered_bytes,
            checkpoint: self.publisher.checkpoint(),
            published: self.publisher.published(),
        }
    }

    async fn flush(&mut self) -> Result<(), StepError<WriteError<H::Error>>> {
        let generation = match &mut self.generation {
            Some(sealed) => sealed,
            none => none.insert(self.observer.seal().await.map_err(restart)?),
        };
        let proof = match self.unconfirmed.take() {
            Some(proof) => proof,
            None => {
                let authorized = self.host.authorize_flush(generation).await;
                let flush_ts = authorized.map_err(|error| error.map(WriteError::Host))?;
                self.flusher.set_claim(self.host.claim());
                let flushed = self.flusher.flush(generation, flush_ts).await;
                flushed.map_err(after_failed_flush)?
            }
        };
        if let Err(error) = self.host.confirm_durable(&proof).await {
            self.unconfirmed = Some(proof);
            return Err(error.map(WriteError::Host));
        }
        let fault = generation.faults().first().cloned();
        self.generation = None;
        let absorbed = self.publisher.absorb_in_turn(&proof);
        if absorbed.gaps > 0 {
            return Err(StepError::Restart(WriteError::ReadTooLate(absorbed.gaps)));
        }
        match fault {
            Some(fault) => Err(StepError::Restart(WriteError::RowRefused(fault))),
            None => Ok(()),
        }
    }

    async fn publish(&mut self) -> Result<Published, StepError<WriteError<H::Error>>> {
        self.host
            .authorize_publish()
            .await
            .map_err(|error| error.map(WriteError::Host))?;
        let published = self
            .publisher
            .publish()
            .await
            .map_err(|error| StepError::Retry(error.into()))?;
        if let Some(global) = published.global {
            self.flusher.set_global_checkpoint(global);
        }
        Ok(published)
    }

    /// Learns the global checkpoint that PD holds. The next step writes it into the archive.
    pub fn learn_global_checkpoint(&mut self, global: Ts) {
        self.publisher.learn(global);
        self.flush_loop.request_publish(self.clock.now());
    }

    /// Like [`LogWriter::learn_global_checkpoint`], but leaves the write to another store. New subscriptions begin there.
    pub fn note_global_checkpoint(&mut self, global: Ts) {
        self.publisher.frontier().raise_all(global);
    }

    /// Requests that everything that was read until now is flushed, whatever the schedule says. Done
    /// when [`LogWriter::is_flush_requested`] returns false; a step that fails ends the request too.
    pub fn request_flush(&mut self) {
        self.flush_loop.request_flush(self.generation.is_some());
    }

    /// Returns whether a requested flush is still to be done.
    pub fn is_flush_requested(&self) -> bool {
        self.flush_loop.is_flush_requested()
    }

    /// Makes the next steps flush and publish everything that was read until now, and then return
    /// [`Step::Ended`], after `timeout` at the latest.
    pub fn start_drain(&mut self, timeout: Duration) {
        let now = self.clock.now();
        self.flush_loop
            .start_drain(now, now + timeout, self.generation.is_some());
    }

    /// Returns whether a flush or a publication failed and is to be repeated.
    pub fn is_retrying(&self) -> bool {
        self.flush_loop.is_retrying()
    }

    /// Returns when the flush or the publication that failed is repeated, by the clock of this writer; nothing if none failed.
    pub fn retry_at(&self) -> Option<Duration> {
        self.flush_loop.retry_at()
    }

    /// The observer whose rows are written.
    pub fn observer(&self) -> &ObserverHandle {
        &self.observer
    }

    /// The state of the publication.
    pub fn publisher(&self) -> &Publisher {
        &self.publisher
    }

    /// The host.
    pub fn host_mut(&mut self) -> &mut H {
        &mut self.host
    }
}

fn restart<E: Display>(error: impl Into<WriteError<E>>) -> StepError<WriteError<E>> {
    StepError::Restart(error.into())
}

fn after_failed_flush<E: Display>(error: FlushError) -> StepError<WriteError<E>> {
    match error {
        // An operator may repair any storage error, including a missing permission.
        FlushError::Storage { .. } | FlushError::Open(_) | FlushError::Incomplete(_) => {
            StepError::Retry(error.into())
        }
        FlushError::Spill { .. }
        | FlushError::OutOfOrder { .. }
        | FlushError::MetaCollision { .. } => restart(error),
    }
}
