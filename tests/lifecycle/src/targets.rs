//! Restores into a target that outlasts an interruption: a directory or a cluster. Others may change it before the next attempt, which
//! may have other arguments or another archive.

use std::fs;
use std::future::pending;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use pitr_format::Ts;
use pitr_format::key::DATA_PREFIX;
use pitr_operations::codes::Code;
use pitr_operations::failure::Failure;
use pitr_operations::restore::{self, directory};
use pitr_operations::time::Point;
use pitr_operations::timeline::{Begin, LogSource, When};
use pitr_restore_worker::engine::rocks::RocksEngine;
use pitr_restore_worker::engine::{Engine, EngineCf, EngineOp};

use crate::cluster::ClusterTarget;
use crate::model::State;
use crate::readers::{part_of, part_selection, require_cause, text_of, visible};
use crate::steps::{Change, Request, RequestedTime, Time};
use crate::storage::Kill;
use crate::writer::records_of;
use crate::{Invariant, Violation, World};

/// Inside of the keys of every restore, and in no archive.
pub(crate) const FOREIGN_KEY: &str = "b-foreign";
/// An interruption after more reads than this comes after the first ingest into a cluster.
const LAST_INTERRUPTED_READ: u8 = 3;

/// What is known about the target.
#[derive(Default)]
pub(crate) struct Target {
    /// Started when a step needs it, if the sequence restores into a cluster.
    pub cluster: Option<ClusterTarget>,
    /// The restores that may have begun in it, oldest first.
    unfinished: Vec<Attempt>,
    /// Something else than one interrupted restore has happened to it or to the archive, so a repetition may be refused.
    pub may_refuse: bool,
}

/// A command, and the time that it meant.
#[derive(Clone)]
struct Attempt {
    request: Request,
    when: When,
    at: Ts,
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
            RequestedTime::At(Time::End) => (None, self.world_of(request).checkpoint),
            RequestedTime::At(time) => (Some(Point::Tso(self.resolve(time))), self.resolve(time)),
            RequestedTime::SecondsAgo(seconds) => {
                let at = Ts::compose(self.now_ms - 1000 * u64::from(seconds), 0);
                (Some(Point::Ago(Duration::from_secs(seconds.into()))), at)
            }
        };
        let now = Ts::compose(self.now_ms, 0);
        let when = When { point, now };
        self.attempt(Attempt { request, when, at }, reads)
            .await
            .map(drop)
    }

    /// Repeats the only restore that was interrupted: it must finish if its time can be restored.
    pub(crate) async fn finish_restore(&mut self) -> Result<(), Violation> {
        let [attempt] = &self.target.unfinished[..] else {
            return Ok(());
        };
        let (attempt, may_refuse) = (attempt.clone(), self.target.may_refuse);
        let (world, at) = (self.world_of(attempt.request), attempt.at);
        let is_restorable = world.probe(at, Begin::Newest).await?.is_ok();
        match self.attempt(attempt, None).await? {
            Err(failure) if is_restorable && !may_refuse => {
                Invariant::AdviceWorks.violated(format!("the restore does not resume: {failure}"))
            }
            _ => Ok(()),
        }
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

    /// The inner error is a refusal or an interruption.
    async fn attempt(
        &mut self,
        attempt: Attempt,
        reads: Option<u8>,
    ) -> Result<Result<(), Failure>, Violation> {
        let (at, found) = match Box::pin(self.write_target(&attempt, reads)).await {
            Ok(restored) => restored,
            Err(failure) => {
                require_cause(&failure)?;
                self.target.may_refuse |= failure.code != Code::Interrupted;
                self.target.unfinished.push(attempt);
                return Ok(Err(failure));
            }
        };
        // The same command keeps its time, although "the end" and "some seconds ago" have moved on.
        let is_meant = (self.target.unfinished.iter().chain([&attempt]))
            .any(|other| other.is_same_command(&attempt) && other.at == at);
        let world = self.world_of(attempt.request);
        // A snapshot may be later than the log, and damage may make the log end earlier.
        let is_other_end =
            attempt.when.point.is_none() && (at > world.checkpoint || world.was_harmed);
        let mut expected = world.model.at(at);
        if attempt.request.is_part {
            expected = part_of(expected);
        }
        if !(is_meant || is_other_end) || found != expected {
            return Invariant::RightOrRefused.violated(format!(
                "asked for {}, got {at} with {} instead of {}",
                attempt.at,
                text_of(found),
                text_of(expected)
            ));
        }
        let _ = fs::remove_dir_all(self.directory());
        self.used_clusters.extend(self.target.cluster.take());
        self.target = Target::default();
        Ok(Ok(()))
    }

    /// Returns the restored time, and what the target holds.
    async fn write_target(
        &self,
        attempt: &Attempt,
        reads: Option<u8>,
    ) -> Result<(Ts, State), Failure> {
        let world = self.world_of(attempt.request);
        let timeline = world.timeline(world.shared()).await?;
        let mut source = LogSource::at(timeline, attempt.when.clone());
        if attempt.request.is_part {
            source.keys = part_selection();
        }
        let options = restore::Options {
            temp_dir: self.temp_dir(),
            ..restore::Options::default()
        };
        world.storage.contents().kill = reads.map(Kill::AfterRangeReads);
        let killed = async {
            match reads {
                Some(_) => world.storage.killed().await,
                None => pending().await,
            }
        };
        let restored = if let Some(cluster) = &self.target.cluster {
            let stops_at_ingest = reads > Some(LAST_INTERRUPTED_READ);
            match cluster
                .restore(source, options, killed, stops_at_ingest)
                .await
            {
                Ok(at) => Ok((at, cluster.read().await)),
                Err(failure) => Err(failure),
            }
        } else {
            let directory = self.directory();
            tokio::select! {
                biased;
                () = killed => Err(Failure::new(Code::Interrupted, "killed")),
                restored = Box::pin(directory::restore(source, &directory, &options, Arc::default())) => {
                    restored.map(|restored| (Ts::new(restored.restored.tso), read_directory(&directory)))
                }
            }
        };
        world.storage.contents().kill = None;
        restored
    }

    fn world_of(&self, request: Request) -> &World {
        let other = self.other.as_deref().filter(|_| request.is_other_archive);
        other.unwrap_or(self)
    }

    fn directory(&self) -> PathBuf {
        self.folder("restored")
    }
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
