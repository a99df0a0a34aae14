//! Restores into a target that outlasts an interruption: a directory or a cluster. Others may change it before the next attempt, which
//! may have other arguments or another archive.

use std::fs;
use std::future::{pending, poll_fn};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use futures::future::LocalBoxFuture;
use pitr_catalog::When;
use pitr_failure::{Code, Failure};
use pitr_format::Ts;
use pitr_format::key::DATA_PREFIX;
use pitr_notation::time::Point;
use pitr_reader::LogSource;
use pitr_restore::directory;
use pitr_restore_worker::engine::rocks::RocksEngine;
use pitr_restore_worker::engine::{Engine, EngineCf, EngineOp};

use crate::answers::{Answer, Data, reports_loss, require_cause, state_of};
use crate::cluster::ClusterTarget;
use crate::map_target::visible;
use crate::model::State;
use crate::oracle::Selection;
use crate::readers::{part_of, part_selection};
use crate::steps::{Change, Request, RequestedTime, Time};
use crate::storage::Kill;
use crate::writer::records_of;
use crate::{Bug, Invariant, Violation, World};

/// Inside of the keys of every restore, and in no archive.
pub(crate) const FOREIGN_KEY: &str = "b-foreign";
/// Marks a directory whose restore is not finished.
const NOTE: &str = "unfinished-restore.json";
/// An interruption after more reads than this comes after the first ingest.
const LAST_INTERRUPTED_READ: u8 = 3;

/// What is known about the target.
#[derive(Default)]
pub(crate) struct Target {
    /// Started when a step needs it, if the sequence restores into a cluster.
    pub cluster: Option<ClusterTarget>,
    /// The restores that may have begun in it, oldest first.
    pub unfinished: Vec<Attempt>,
    /// Something else than one interrupted restore has happened to it or to the archive, so a repetition may be refused.
    pub may_refuse: bool,
    /// A restore was interrupted only while it read its keys back. They stay when other keys are restored next to them.
    has_unverified_restore: bool,
}

/// A command, and the time that it meant.
#[derive(Clone)]
pub(crate) struct Attempt {
    request: Request,
    when: When,
    at: Ts,
    /// The times that "latest" could mean when it ran; more than one only with damage.
    latest: Vec<Ts>,
}

impl Attempt {
    fn is_same_command(&self, other: &Attempt) -> bool {
        let keys = |attempt: &Attempt| (attempt.request.is_part, attempt.request.is_other_archive);
        keys(self) == keys(other) && self.when.point == other.when.point
    }
}

impl World {
    /// Restores into the target. It is interrupted after so many `reads` of records, if it makes more.
    pub(crate) async fn restore_target(
        &mut self,
        request: Request,
        reads: Option<u8>,
    ) -> Result<(), Violation> {
        let (point, at) = match request.time {
            RequestedTime::At(Time::End) => {
                let world = self.world_of(request);
                let latest = world
                    .model
                    .oracle
                    .latest(keys_of(request), &Default::default());
                (None, latest.unwrap_or(world.checkpoint))
            }
            RequestedTime::At(time) => (Some(Point::Tso(self.resolve(time))), self.resolve(time)),
            RequestedTime::SecondsAgo(seconds) => {
                let at = Ts::compose(self.now_ms - 1000 * u64::from(seconds), 0);
                (Some(Point::Ago(Duration::from_secs(seconds.into()))), at)
            }
        };
        let now = Ts::compose(self.now_ms, 0);
        let when = When { point, now };
        self.attempt(
            Attempt {
                request,
                when,
                at,
                latest: Vec::new(),
            },
            reads,
        )
        .await
    }

    /// Repeats the only restore that was interrupted.
    pub(crate) async fn finish_restore(&mut self) -> Result<(), Violation> {
        match &self.target.unfinished[..] {
            [attempt] => self.attempt(attempt.clone(), None).await,
            _ => Ok(()),
        }
    }

    /// Whether this repeats the only restore that was interrupted, and nothing stands in its way.
    async fn must_resume(&self, attempt: &Attempt) -> Result<bool, Violation> {
        let [first] = &self.target.unfinished[..] else {
            return Ok(false);
        };
        let world = self.world_of(attempt.request);
        // A restore of a time without data is refused, interrupted or not.
        let has_data = !state_of(&world.model, keys_of(first.request), first.at).is_empty();
        let mut must = has_data && !self.target.may_refuse && first.is_same_command(attempt);
        for at in [first.at, attempt.at] {
            must = must && world.probe(at).await?.is_ok();
        }
        Ok(must)
    }

    pub(crate) async fn change_target(&mut self, change: Change) {
        if self.target.unfinished.is_empty() {
            return;
        }
        self.target.may_refuse = true;
        if let Some(cluster) = &self.target.cluster {
            return cluster.change(change).await;
        }
        if !self.directory().exists() {
            return;
        }
        // A thread of the killed restore may still have it open.
        let Ok(engine) = RocksEngine::open(&self.directory()) else {
            return;
        };
        let cf = EngineCf::Write;
        let change = match change {
            Change::Remove => {
                let first = engine.scan(cf, &[], &[]).next();
                first.map(|pair| EngineOp::Delete {
                    cf,
                    key: pair.unwrap().0.into(),
                })
            }
            Change::Add => {
                let (_, record) =
                    records_of(FOREIGN_KEY.as_ref(), Some(b"x"), Ts::new(1), Ts::new(2));
                Some(EngineOp::Put {
                    cf,
                    key: [&[DATA_PREFIX], &record.key[..]].concat(),
                    value: record.value.into(),
                })
            }
        };
        engine.write(change.as_slice()).unwrap();
    }

    async fn attempt(&mut self, mut attempt: Attempt, reads: Option<u8>) -> Result<(), Violation> {
        let must_resume = reads.is_none() && self.must_resume(&attempt).await?;
        let (world, keys) = (self.world_of(attempt.request), keys_of(attempt.request));
        let mut question = world.question(
            &world.storage,
            attempt.when.point.is_some().then_some(attempt.at),
            keys,
        );
        if question.time.is_none() {
            let times = world
                .times
                .iter()
                .flat_map(|at| [at.prev(), *at])
                .chain(question.wrong_checkpoint);
            attempt.latest = times
                .filter(|at| world.is_latest(&world.model, &question, *at))
                .collect();
        }
        let mut answer = match self.write_target(&attempt, reads).await {
            Ok(restored) => restored,
            Err(failure) if must_resume => {
                return Invariant::AdviceWorks
                    .violated(format!("the restore does not resume: {failure}"));
            }
            Err(failure) => {
                let is_first_attempt = reads.is_none()
                    && self.target.unfinished.is_empty()
                    && !self.target.has_unverified_restore;
                if is_first_attempt && !state_of(&world.model, keys, attempt.at).is_empty() {
                    world.judge(&question, Err(failure.clone())).map(drop)?;
                }
                self.target.has_unverified_restore |= failure.code == Code::ProofNotMade;
                // Any other refusal must leave the target as it was.
                if failure.code == Code::Interrupted || self.target.may_refuse {
                    self.target.unfinished.push(attempt);
                }
                if self.bug == Some(Bug::TargetLosesIdentity) {
                    let _ = fs::remove_file(self.directory().join(NOTE));
                }
                return require_cause(&failure);
            }
        };
        // The same command keeps its time, although "the end" and "some seconds ago" have moved on.
        let mut attempts = self.target.unfinished.iter().chain(Some(&attempt));
        if attempts.any(|other| {
            other.is_same_command(&attempt)
                && (other.at == answer.at || other.latest.contains(&answer.at))
        }) {
            question.time = Some(answer.at);
        }
        if attempt.request.is_part
            && self.target.has_unverified_restore
            && let Data::Pairs(found) = answer.data
        {
            answer.data = Data::Pairs(part_of(found));
        }
        world.judge(&question, Ok(answer)).map(drop)?;
        let _ = fs::remove_dir_all(self.directory());
        self.used_clusters.extend(self.target.cluster.take());
        self.target = Target::default();
        Ok(())
    }

    /// Returns the restored time, and what the target holds.
    fn write_target<'a>(
        &'a self,
        attempt: &'a Attempt,
        reads: Option<u8>,
    ) -> LocalBoxFuture<'a, Result<Answer, Failure>> {
        Box::pin(async move {
            let world = self.world_of(attempt.request);
            let timeline = world.timeline(world.shared()).await?;
            let mut source = LogSource::at(timeline, attempt.when.clone());
            if attempt.request.is_part {
                source.keys = part_selection();
            }
            let mut options = pitr_restore::Options {
                temp_dir: self.temp_dir(),
                ..pitr_restore::Options::default()
            };
            world.storage.contents().kill = reads.map(Kill::AfterRangeReads);
            let killed = async {
                match reads {
                    Some(_) => world.storage.killed().await,
                    None => pending().await,
                }
            };
            let stops_at_ingest = reads > Some(LAST_INTERRUPTED_READ);
            let restored = if let Some(cluster) = &self.target.cluster {
                let has_worker = !attempt.request.is_part && self.offers_worker();
                options.workers = has_worker.then(|| cluster.worker.source(world.shared()));
                let restored = cluster
                    .restore(source, options, killed, stops_at_ingest)
                    .await;
                self.counts
                    .borrow_mut()
                    .add_step("RestoreWorker", cluster.has_used_worker.take());
                restored
            } else {
                restore_directory(source, &self.directory(), &options, killed, stops_at_ingest)
                    .await
            };
            world.storage.contents().kill = None;
            restored
        })
    }

    /// Whether the next restore into a cluster has a worker. The attempts of one restore may differ in this.
    pub(crate) fn offers_worker(&self) -> bool {
        !(self.times.len() + self.target.unfinished.len()).is_multiple_of(3)
    }

    fn world_of(&self, request: Request) -> &World {
        let other = self.other.as_deref().filter(|_| request.is_other_archive);
        other.unwrap_or(self)
    }

    fn directory(&self) -> PathBuf {
        self.folder("restored")
    }
}

/// Restores into a directory until `killed` completes. With `stops_at_end`, it leaves what a process leaves that is killed before its
/// last step: all data, and the note.
async fn restore_directory(
    source: LogSource,
    directory: &Path,
    options: &pitr_restore::Options,
    killed: impl Future<Output = ()>,
    stops_at_end: bool,
) -> Result<Answer, Failure> {
    let interrupted = || Failure::new(Code::Interrupted, "killed");
    let mut restoring = Box::pin(directory::restore(
        source,
        directory,
        options,
        Arc::default(),
    ));
    let mut note = None;
    let watched = poll_fn(|context| {
        if stops_at_end && let Ok(bytes) = fs::read(directory.join(NOTE)) {
            note = Some(bytes);
        }
        restoring.as_mut().poll(context)
    });
    let restored = tokio::select! {
        biased;
        () = killed => return Err(interrupted()),
        restored = watched => restored?,
    };
    if let Some(note) = note {
        fs::write(directory.join(NOTE), note).unwrap();
        return Err(interrupted());
    }
    Ok(Answer {
        at: restored.restored.ts(),
        data: Data::Pairs(read_directory(directory)),
        warnings: restored.warnings.into_iter().map(String::from).collect(),
        is_inexact: reports_loss(restored.problem.as_ref()),
        is_success: restored.problem.is_none(),
    })
}

fn read_directory(directory: &Path) -> State {
    let engine = RocksEngine::open(directory).unwrap();
    let families = [EngineCf::Default, EngineCf::Write].map(|cf| {
        let pairs = engine.scan(cf, &[], &[]).map(Result::unwrap);
        pairs
            .map(|(key, value)| (key[1..].to_vec(), value.into()))
            .collect()
    });
    visible(&families)
}

fn keys_of(request: Request) -> Selection {
    if request.is_part {
        Selection::Part
    } else {
        Selection::All
    }
}
