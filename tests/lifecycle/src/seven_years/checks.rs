//! Compares an archive or its copy with the [`Expected`] states.

use std::collections::BTreeMap;
use std::sync::Arc;

use pitr_catalog::base::{Snapshot, read_list};
use pitr_catalog::states::store::{self, INDEX_DIR};
use pitr_catalog::states::{self, Index, STATES_DIR, names};
use pitr_catalog::{catalog, snapshot_folders};
use pitr_failure::{Code, Failure};
use pitr_format::Ts;
use pitr_format::object_name::snapshot_file;
use pitr_reader::Begin;
use pitr_storage::SharedStorage;

use super::expected::Expected;
use crate::answers::{Answer, Data, text_of};
use crate::oracle::{Quality, Selection};
use crate::storage::ModelStorage;
use crate::{Invariant, Violation, World};

/// Nothing may fail while no fault is active.
pub(super) fn succeed<T>(ended: Result<T, Failure>) -> Result<T, Violation> {
    ended.or_else(|failure| Invariant::JobsConverge.violated(failure.to_string()))
}

/// An archive of a world, or its copy.
pub(super) struct Checks<'a> {
    pub world: &'a World,
    pub storage: Arc<ModelStorage>,
}

impl Checks<'_> {
    fn shared(&self) -> SharedStorage {
        self.world.keys.open(self.storage.clone())
    }

    pub async fn index(&self) -> Result<Index, Violation> {
        succeed(store::read(&self.shared()).await)
    }

    /// The index has the expected policy, and exactly the expected states, all sound.
    pub async fn require_states(&self, expected: &Expected) -> Result<(), Violation> {
        let index = self.index().await?;
        let policy = &index.policy;
        let counts = (policy.weekly, policy.monthly, policy.yearly);
        let times = index.states.iter().map(|state| &state.at);
        if counts == (expected.weekly, expected.monthly, expected.yearly)
            && times.eq(expected.states.keys())
            && index.states.iter().all(|state| state.is_sound())
        {
            return Ok(());
        }

        let found: Vec<_> = index
            .states
            .iter()
            .map(|state| (state.at, &state.periods, &state.names, state.is_sound()))
            .collect();
        Invariant::StatesFollowCalendar.violated(format!(
            "expected {expected:?}, but found {} and {found:?}",
            index.policy
        ))
    }

    async fn restore(&self, at: Ts) -> Result<Answer, Failure> {
        let question = self.world.question(&self.storage, Some(at), Selection::All);
        self.world
            .restore(self.storage.fork(), &question, Begin::Newest)
            .await
    }

    pub async fn require_exact(&self, at: Ts) -> Result<(), Violation> {
        let answer = self.restore(at).await.or_else(|refusal| {
            Invariant::NothingPromisedIsDeleted.violated(format!("{at} is refused: {refusal}"))
        })?;
        if answer.quality() != Quality::Exact {
            return Invariant::NoFalseAlarm.violated(format!("{at}: {:?}", answer.warnings));
        }

        let truth = self.world.model.at(at);
        let found = match answer.data {
            Data::Pairs(found) if answer.at == at && found == truth => return Ok(()),
            Data::Pairs(found) => text_of(found),
            Data::Digest(digest) => digest,
        };
        Invariant::RightOrRefused.violated(format!(
            "{at} is {} with {found} instead of {}",
            answer.at,
            text_of(truth)
        ))
    }

    /// Every name resolves, every state is exact, and the second after it is refused if its log is gone.
    pub async fn require_restores(&self, expected: &Expected) -> Result<(), Violation> {
        let archive = succeed(catalog::open(&self.shared()).await)?;
        for (name, at) in expected.names() {
            let found = succeed(names::resolve(&archive, &name).await)?;
            if found != Some(at) {
                return Invariant::StatesFollowCalendar
                    .violated(format!("`{name}` is {found:?} instead of {at}"));
            }
        }

        for &at in expected.states.keys() {
            self.require_exact(at).await?;

            let later = Ts::compose(at.physical_ms() + 1000, 0);
            if later >= archive.info.log_min() {
                continue;
            }
            let refusal = self.restore(later).await.err();
            if refusal.as_ref().map(|refusal| refusal.code) != Some(Code::OutsideWindow) {
                return Invariant::RightOrRefused
                    .violated(format!("{later} is between states, but got {refusal:?}"));
            }
        }
        Ok(())
    }

    /// The paths of the files of all states, each with the times of the states that need it.
    pub async fn files(&self) -> Result<BTreeMap<String, Vec<Ts>>, Violation> {
        let (storage, mut files) = (self.shared(), BTreeMap::<String, Vec<Ts>>::new());
        for state in self.index().await?.states {
            for file in succeed(read_list(&storage, &Snapshot::of_state(&state)).await)?
                .meta
                .files
            {
                let path = snapshot_file(&state.folder, &file.name);
                files.entry(path).or_default().push(state.at);
            }
        }
        Ok(files)
    }

    /// The states have all their files and no others, and no snapshot is older than `log_start`.
    pub async fn require_nothing_else(&self, log_start: Ts) -> Result<(), Violation> {
        let (index, files) = (self.index().await?, self.files().await?);
        let contents = self.storage.contents();
        let is_lost =
            |path: &&String| !path.starts_with(STATES_DIR) || !contents.objects.contains_key(*path);
        if let Some(path) = files.keys().find(is_lost) {
            return Invariant::NothingPromisedIsDeleted
                .violated(format!("{path} is missing, or outside of the states"));
        }

        let is_needed = |path: &String| match states::folder_of(path) {
            Some(_) if path.ends_with(".sst") => files.contains_key(path),
            Some(folder) => index.state(folder).is_some(),
            None if path.starts_with(STATES_DIR) => path.starts_with(INDEX_DIR),
            None => snapshot_folders::folder_of(path).is_none_or(|(at, _)| at >= log_start),
        };
        let paths = contents.objects.keys();
        let left: Vec<_> = paths.filter(|path| !is_needed(path)).collect();
        if !left.is_empty() || !index.unfinished.is_empty() {
            return Invariant::RetentionConverges.violated(format!(
                "nothing needs {left:?}, or the unfinished {:?}",
                index.unfinished
            ));
        }
        Ok(())
    }

    /// Only the newest two generations of the index remain.
    pub async fn require_two_generations(&self) -> Result<(), Violation> {
        let newest = self.index().await?.generation;
        let allowed = [newest.saturating_sub(1), newest]
            .map(|generation| store::INDEX.paths(generation))
            .concat();
        let contents = self.storage.contents();
        let mut paths = contents.objects.keys();
        match paths.find(|path| path.starts_with(INDEX_DIR) && !allowed.contains(*path)) {
            Some(path) => Invariant::RetentionConverges.violated(format!("{path} remains")),
            None => Ok(()),
        }
    }
}
