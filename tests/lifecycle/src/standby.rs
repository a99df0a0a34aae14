//! A standby. The product plans its steps, reads them and changes its state; the cluster is a map of versions.

use std::sync::Arc;

use async_trait::async_trait;
use parking_lot::Mutex;
use pitr_format::key_version::KeyVersion;
use pitr_format::{EncodedRange, Ts};
use pitr_operations::codes::Code;
use pitr_operations::failure::Failure;
use pitr_operations::timeline::{
    Begin, CheckedState, KeySelection, Policy, Timeline, When, Writing,
};
use pitr_restore_worker::RestoreOptions;
use pitr_restore_worker::restore::Versions;
use pitr_restore_worker::sst::{SstFile, Tables, visit_newest_versions};
use pitr_restore_worker::target::{Target, TargetError, TargetRegion};
use pitr_standby::plan::{self, Goal, Next};
use pitr_standby::state::{Compared, Cursor, State, Step, StepKind, take_overs};

use crate::answers::{require_cause, text_of};
use crate::model::Model;
use crate::steps::Time;
use crate::{Invariant, Violation, World};

/// More steps than any pass needs.
const MAX_STEPS: usize = 20;

/// See the module.
#[derive(Default)]
pub struct ModelStandby {
    /// What its PD has.
    pub state: Option<State>,
    data: Model,
}

impl World {
    pub(crate) async fn follow(
        &mut self,
        time: Time,
        killed_after: Option<u8>,
    ) -> Result<(), Violation> {
        let limit = self.resolve(time);
        self.follow_until(
            Goal {
                limit,
                waits_for_seals: true,
                damage: None,
            },
            killed_after,
        )
        .await
    }

    pub(crate) async fn promote(&mut self, time: Time) -> Result<(), Violation> {
        let limit = self.resolve(time);
        self.follow_until(
            Goal {
                limit,
                waits_for_seals: false,
                damage: None,
            },
            None,
        )
        .await?;
        let state = std::mem::take(&mut self.standby).state.unwrap_or_default();
        // Only a later time can replace what may be wrong.
        let must_wait = state.written_until() >= limit
            || state
                .stale
                .as_ref()
                .is_some_and(|stale| stale.after >= limit.get());
        if !self.was_harmed && !must_wait && self.is_clean(limit).await {
            return Invariant::StandbyEqualsSource.violated(format!(
                "{limit} can be restored, but the standby stays behind: {state:?}"
            ));
        }
        Ok(())
    }

    async fn is_clean(&self, at: Ts) -> bool {
        let Ok(timeline) = self.timeline(self.shared()).await else {
            return false;
        };
        let policy = Policy {
            begin: Begin::Newest,
            ..Policy::default()
        };
        let state = timeline
            .at(&When::at(at), &KeySelection::Logged, &policy)
            .await;
        state.is_ok_and(|state| state.is_exact())
    }

    async fn follow_until(
        &mut self,
        goal: Goal<'_>,
        killed_after: Option<u8>,
    ) -> Result<(), Violation> {
        let limit = self
            .standby
            .state
            .as_ref()
            .map_or(Ts::ZERO, State::written_until)
            .max(goal.limit);
        let mut damage = None;
        for _ in 0..MAX_STEPS {
            match self
                .advance(
                    Goal {
                        damage: damage.as_deref(),
                        ..goal
                    },
                    killed_after,
                )
                .await
            {
                Ok(true) => {}
                Ok(false) => return self.check_standby(limit),
                Err(failure) if failure.code == Code::ArchiveDamaged && damage.is_none() => {
                    damage = Some(failure.what)
                }
                Err(failure) => return require_cause(&failure),
            }
        }
        Invariant::NothingHangs.violated(format!(
            "the standby takes steps without end: {:?}",
            self.standby.state
        ))
    }

    fn check_standby(&self, limit: Ts) -> Result<(), Violation> {
        let state = self.standby.state.as_ref().unwrap();
        if state.written_until() > limit {
            return Invariant::StandbyEqualsSource
                .violated(format!("it has passed {limit}: {state:?}"));
        }
        let Some(at) = state.at().filter(|_| state.doubts().is_empty()) else {
            return Ok(());
        };
        // What clients would read after a promotion; an open step is undone first.
        let found = self
            .standby
            .data
            .at(if state.step.is_some() { at } else { Ts::MAX });
        if found != self.model.at(at) {
            return Invariant::StandbyEqualsSource.violated(format!(
                "at {at} it has {} instead of {}: {state:?}",
                text_of(found),
                text_of(self.model.at(at))
            ));
        }
        Ok(())
    }

    /// Returns whether the follower continues.
    async fn advance(&mut self, goal: Goal<'_>, killed_after: Option<u8>) -> Result<bool, Failure> {
        let timeline = self.timeline(self.shared()).await?;
        let mut state = self
            .standby
            .state
            .clone()
            .map_or_else(|| State::new(&timeline), Ok)?;
        self.standby.state = Some(state.clone());
        let (read, kind) = match plan::next(&timeline, &state, goal).await? {
            Next::Idle | Next::Blocked(_) => return Ok(false),
            Next::Invalidate(reason) => {
                state.mark_stale(reason, state.written_until());
                self.standby.state = Some(state);
                return Ok(true);
            }
            Next::Load(first) => (first, StepKind::Load),
            Next::Changes(step) => (step, StepKind::Changes),
            Next::Reload(newer, reason) => {
                let since = plan::snapshot_of(&newer);
                (
                    newer,
                    StepKind::Reload {
                        reason,
                        since,
                        cursor: Cursor::default(),
                    },
                )
            }
        };
        let to = read.restored;
        let mut versions = self.read_versions(&timeline, &read).await?;
        if matches!(kind, StepKind::Reload { .. }) {
            let mut values: std::collections::BTreeMap<_, _> = self
                .standby
                .data
                .at(to)
                .into_keys()
                .map(|key| (key.into(), None))
                .collect();
            values.extend(
                versions
                    .into_iter()
                    .map(|version| (version.key, version.value)),
            );
            versions = values
                .into_iter()
                .map(|(key, value)| KeyVersion {
                    key,
                    value,
                    start_ts: to.prev(),
                    commit_ts: to,
                })
                .collect();
        }
        let count = killed_after.map_or(usize::MAX, usize::from);
        for version in versions.iter().take(count) {
            self.standby.data.set(
                &version.key,
                version.commit_ts,
                version.value.clone().map(Into::into),
            );
        }
        state.step = Some(Step {
            kind: kind.clone(),
            to: to.get(),
            take_overs: take_overs(&timeline),
        });
        let is_complete = versions.len() <= count;
        if is_complete && kind == StepKind::Changes {
            state.finish_changes(to, plan::why_unproven(&read));
        } else if is_complete {
            state.finish_load(plan::position_of(&timeline, &read), Compared::default());
        }
        self.standby.state = Some(state);
        Ok(is_complete)
    }

    async fn read_versions(
        &self,
        timeline: &Timeline,
        read: &CheckedState,
    ) -> Result<Vec<KeyVersion>, Failure> {
        let target = Collector {
            tables: timeline.tables.clone(),
            versions: Mutex::default(),
        };
        let options = RestoreOptions::new(
            self.temp_dir(),
            timeline.tables.writer.clone(),
            self.process.env(),
        );
        let writing = Writing {
            versions: Versions::All,
            ..Writing::default()
        };
        read.write_to(&target, writing, options, Arc::default())
            .await?;
        Ok(target.versions.into_inner())
    }
}

struct Collector {
    tables: Tables,
    versions: Mutex<Vec<KeyVersion>>,
}

#[async_trait]
impl Target for Collector {
    async fn regions(&self, _: &EncodedRange) -> Result<Vec<TargetRegion>, TargetError> {
        Ok(vec![TargetRegion {
            range: EncodedRange::ALL,
            handle: Arc::new(()),
        }])
    }

    async fn ingest(&self, _: &TargetRegion, ssts: &[SstFile]) -> Result<(), TargetError> {
        let collect = |version| {
            self.versions.lock().push(version);
            true
        };
        visit_newest_versions(self.tables.reader.as_ref(), ssts, collect).unwrap();
        Ok(())
    }
}
