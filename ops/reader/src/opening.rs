//! Opens the state of a command's request, through the library's `open`.

use std::sync::Arc;

use futures::future::BoxFuture;
use pitr_archive::verdict::{Cause, Gap, Grade};
use pitr_catalog::states::choice;
use pitr_catalog::{When, doubts};
use pitr_failure::Failure;
use pitr_format::Ts;
use pitr_restore_worker::base::Base;
use pitr_restore_worker::open::{self, Begin, Request};

use crate::checked_state::CheckedState;
use crate::opener::{Opener, PlanCache};
use crate::request::{KeySelection, LogSource, Policy};
use crate::warning::Warning;

/// The result of [`LogSource::choose`].
pub struct Choice {
    /// The point in time.
    pub restored: Ts,
    /// The snapshot; `None` for the log alone.
    pub base: Option<Base>,
    /// Whether that is a long-term state, from which no log continues.
    pub is_long_term: bool,
    /// The warnings for the user.
    pub warnings: Vec<Warning>,
}

impl LogSource {
    /// Opens the state. Fails if it could be wrong, unless the policy accepts that risk.
    pub async fn open(&self) -> Result<CheckedState, Failure> {
        self.open_with(false, None).await
    }

    /// Like [`LogSource::open`], but reads only the metadata of the selected keys if the index allows that.
    pub async fn open_by_keys(&self) -> Result<CheckedState, Failure> {
        self.open_with(true, None).await
    }

    /// Opens the state with a cache of plans. It has no [`LogState`](crate::LogState) if its plan is from the cache.
    pub fn open_with<'a>(
        &'a self,
        by_keys: bool,
        cache: Option<&'a dyn PlanCache>,
    ) -> BoxFuture<'a, Result<CheckedState, Failure>> {
        Box::pin(async move {
            let opener = Opener::new(self, by_keys, cache);
            let request = self.request();
            let opening = open::open(self.timeline.archive(), &request, &opener);
            let (state, stale) = opener.run(opening).await?;
            opener.check(state, stale).await
        })
    }

    /// Returns what [`LogSource::open`] would begin with, without proving the log.
    pub fn choose(&self) -> BoxFuture<'_, Result<Choice, Failure>> {
        Box::pin(async move {
            let opener = Opener::new(self, false, None);
            let request = self.request();
            let choosing = open::choose(self.timeline.archive(), &request, &opener);
            let (start, stale) = opener.run(choosing).await?;
            let restored = start.window.restored;
            let mut warnings = opener.provenance(&start, stale).await?.warnings(restored);
            // No proof of the log can end these doubts.
            let is_blind =
                |gap: &&Gap| matches!(gap.cause, Cause::Unmonitored(_) | Cause::Unconfirmed);
            if let Some(gap) = start.recorded_verdict().gaps().find(is_blind) {
                let why = format!("because {}", doubts::describe(gap));
                warnings.push(Warning::UnknownCompleteness(why));
            }
            Ok(Choice {
                restored,
                is_long_term: start.origin.is_long_term,
                base: start.base,
                warnings,
            })
        })
    }

    /// Returns whether its time is that of a long-term state before the log. Fails for a time between such states.
    pub async fn is_before_log(&self) -> Result<bool, Failure> {
        if !matches!(self.policy.begin, Begin::Newest | Begin::Preferred(_)) {
            return Ok(false);
        }
        let state = choice::before_log(&self.timeline, &self.when).await?;
        Ok(state.is_some())
    }

    /// Opens the state of `failed` from other objects, if its snapshot was damaged and the archive has another complete way there.
    /// Returns `failure` otherwise.
    pub async fn reopen(
        &self,
        failed: CheckedState,
        failure: Failure,
    ) -> Result<CheckedState, Failure> {
        if !failed.found_damaged_snapshot() || matches!(self.policy.begin, Begin::Given(_)) {
            return Err(failure);
        }
        let policy = Policy {
            accept_destroyed: self.policy.accept_destroyed,
            accept_doubts: self.policy.accept_doubts,
            ignores_volumes: self.policy.ignores_volumes,
            ..Policy::default()
        };
        let when = When::at(failed.restored);
        let requested = failed.requested;
        // A `Progress` takes only one observer, so the new state has to use the same.
        let volumes = Arc::clone(failed.volumes());
        drop(failed);
        match LogSource::new(&self.timeline, &when, &self.keys, &policy)
            .open()
            .await
        {
            Ok(mut state) if !state.is_snapshot_in_doubt() => {
                state.requested = requested;
                state.volumes = volumes;
                Ok(state)
            }
            _ => Err(failure),
        }
    }

    fn request(&self) -> Request {
        Request {
            time: self.when.time(),
            keys: match &self.keys {
                KeySelection::Logged => None,
                KeySelection::Ranges(ranges) => Some(ranges.clone()),
                KeySelection::Volume(volume) => Some(vec![volume.source()]),
            },
            begin: self.policy.begin.clone(),
            // Commands deliver inexact data, with an exit code that says so.
            tolerance: if self.policy.accept_gaps {
                Grade::Refused
            } else {
                Grade::Inexact
            },
        }
    }
}

#[cfg(test)]
mod tests {
    use pitr_format::object_name::START_PROBE;
    use pitr_observer::{Env, Log};

    use super::*;
    use crate::{Writing, fixture};

    #[tokio::test]
    async fn all_keys_are_read_from_an_embedded_log_without_a_record_of_its_ranges() {
        let storage = fixture::storage();
        let mut log = Log::create(storage.clone(), Ts::new(1), Env::default())
            .await
            .unwrap();
        let pairs = [("a", Some("1")), ("m", Some("2")), ("z", Some("3"))];
        log.commit(Ts::new(5), pairs).await.unwrap();
        log.flush_until(Ts::new(9)).await.unwrap();
        storage.delete(START_PROBE).await.unwrap();
        let mut source = LogSource::whole(fixture::open(&storage).await);
        source.policy.begin = Begin::LogOnly;
        let temp = tempfile::tempdir().unwrap();

        let state = source.open().await.unwrap();

        let options = state.worker_options(temp.path().to_owned());
        let read = state.check_records(Writing::default(), options).await;
        assert_eq!(read.unwrap().report.expected_scan.count(), 3);
    }
}
