//! The first step of a standby, which is an ordinary restore.

use pitr_catalog::{Timeline, When};
use pitr_failure::{Code, Failure};
use pitr_format::{Ts, tidb_keys};
use pitr_notation::{ranges, time};
use pitr_queries::Access;
use pitr_queries::key_reader::KeyReader;
use pitr_reader::{CheckedState, KeySelection, LogSource};
use tokio::time::Instant;

use super::{Executor, finish_pass, position_of};
use crate::cluster::Loaded;
use crate::state::{Cause, Step, StepKind};
use crate::{LoadOptions, Standby, plan};

impl Executor<'_> {
    pub(super) async fn load(
        &mut self,
        timeline: &Timeline,
        first: &CheckedState,
    ) -> Result<(), Failure> {
        let (at, began) = (first.restored, Instant::now());
        let options = LoadOptions {
            is_first_attempt: self.seat.state().data.step().is_none(),
            ..self.load.clone()
        };
        if options.is_first_attempt && !self.load.accept_tidb && !first.is_empty() {
            refuse_tidb(self.standby, timeline, at).await?;
        }
        let step = Step {
            kind: StepKind::Load,
            to: position_of(timeline, first).await?,
        };
        let Some(writer) = self.writer(&step).await? else {
            return Ok(());
        };
        tracing::info!(to = time::line(at), "loading the standby");
        writer.begin().await?;
        let loaded = match writer
            .lease
            .load(timeline, at, &self.standby.temp_dir, &options)
            .await
        {
            // For example, the restore was complete when the follower was killed.
            Err(failure)
                if matches!(
                    failure.code,
                    Code::TargetNotEmpty
                        | Code::OtherRestoreBegun
                        | Code::ArchiveDamaged
                        | Code::VolumeReplaced
                ) =>
            {
                return self.abandon_load(&failure.one_line()).await;
            }
            Ok(Some(Loaded {
                problem: Some(problem),
                ..
            })) => return self.abandon_load(&problem.one_line()).await,
            Ok(Some(loaded)) if plan::snapshot_of(&loaded.state) != step.to.since => {
                return self
                    .abandon_load("it has used another snapshot than planned")
                    .await;
            }
            loaded => loaded?,
        };
        let keys = loaded.as_ref().map_or(0, |loaded| loaded.keys);
        let compared = self
            .compared_now(keys, began.elapsed().as_millis() as u64)
            .await?;
        self.seat
            .update(|state| {
                if let Some(loaded) = &loaded {
                    state.volumes.extend(
                        loaded
                            .volumes
                            .iter()
                            .map(|path| (path.clone(), loaded.state.volumes().id_of(path))),
                    );
                }
                finish_pass(state, step, compared);
            })
            .await
    }

    /// Lets a reload complete what the restore has left.
    async fn abandon_load(&self, why: &str) -> Result<(), Failure> {
        self.seat
            .update(|state| {
                state.data.add_doubt(
                    Cause::IncompleteLoad,
                    format!("the first load did not complete: {why}"),
                    Ts::ZERO,
                );
                state.data.abandon_step();
            })
            .await
    }
}

async fn refuse_tidb(standby: &Standby, timeline: &Timeline, at: Ts) -> Result<(), Failure> {
    let key = tidb_keys::schema_version();
    if !ranges::overlap(timeline.ranges(), &ranges::of_key(&key)) {
        return Ok(());
    }
    let source = LogSource {
        keys: KeySelection::key(&key),
        ..LogSource::at(timeline.clone(), When::at(at))
    };
    let options = pitr_queries::Options {
        temp_dir: standby.temp_dir.clone(),
        cache_bytes: 0,
        access: Access::Scan,
        index_dir: None,
    };
    let data = KeyReader::open(source, options).await?;
    match data.get(&key).await? {
        Some(_) => Err(
            Failure::new(Code::StandbyOfTidb, "the archive contains TiDB data")
                .at(&timeline.info().uri),
        ),
        None => Ok(()),
    }
}
