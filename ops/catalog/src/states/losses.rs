//! Notices states that are lost together with their entries. The catalog is outside of their folder, so it lists their times.

use pitr_archive::states::{STATES_DIR, State};
use pitr_archive::{Archive, catalog};
use pitr_env::SystemClock;
use pitr_failure::{Advice, Code, Failure, NextCommand, advice, command};
use pitr_format::Ts;
use pitr_format::catalog::Catalog;
use pitr_notation::time;
use pitr_storage::SharedStorage;

use crate::states::index::Index;

/// Records the states and the policy of an index in the catalog. A failure is only logged, because the next change tries again.
pub async fn register(storage: &SharedStorage, index: &Index) {
    let change = |catalog: &mut Catalog| {
        if catalog.start.is_some() && index.generation > 0 {
            let known = catalog.long_term.get_or_insert_default();
            known.times.retain(|at| is_lost(index, *at));
            known
                .times
                .extend(index.states.iter().map(|it| it.at.get()));
            known.counts = index.policy.counts();
            known.timezone.clone_from(&index.policy.timezone);
        }
    };
    if let Err(error) = catalog::update(storage.as_ref(), &SystemClock::new(), change).await {
        tracing::info!(%error, "cannot record the long-term states in the catalog");
    }
}

/// Takes the policy from the catalog if neither an index nor a state has it.
pub async fn recover_policy(storage: &SharedStorage, index: &mut Index) -> Result<(), Failure> {
    if index.generation == 0 && index.states.is_empty() {
        let stored = catalog::read(storage.as_ref(), &SystemClock::new()).await?;
        if let Some(known) = stored.catalog.long_term {
            index.policy.raise(known.counts, &known.timezone);
        }
    }
    Ok(())
}

/// Returns the times of the lost states. The archive must have been opened before the index was read.
pub fn times(archive: &Archive, index: &Index) -> impl Iterator<Item = Ts> {
    let known = archive.catalog().long_term.iter().flat_map(|it| &it.times);
    known.copied().filter(|at| is_lost(index, *at)).map(Ts::new)
}

/// Fails if there are such [`times`].
pub fn check(archive: &Archive, index: &Index) -> Result<(), Failure> {
    let mut lost = times(archive, index);
    let Some(first) = lost.next() else {
        return Ok(());
    };
    let (time, count) = (time::line(first), lost.count() + 1);
    let what = format!(
        "the long-term state of {time} is missing, with its entry in the index ({count} in all)"
    );
    Err(Failure::new(Code::ArchiveDamaged, what)
        .at(format!("{STATES_DIR} in {}", archive.info.uri))
        .of_object(STATES_DIR)
        .action(advice(&first.to_string())))
}

/// Returns what to do about a lost state.
pub fn advice(tso: &str) -> Advice {
    advice![
        "recover the folder with ",
        NextCommand::archive_repair(),
        " or from an older version of the bucket, or give the state up with ",
        command!["release", "{tso}", Archive]
    ]
}

/// Gives up the lost state whose TSO is `name`. Returns false if there is none.
pub async fn release(archive: &Archive, index: &Index, name: &str) -> Result<bool, Failure> {
    let Some(at) = times(archive, index).find(|at| at.to_string() == name) else {
        return Ok(false);
    };
    let forget = |catalog: &mut Catalog| {
        if let Some(known) = &mut catalog.long_term {
            known.times.remove(&at.get());
        }
    };
    crate::catalog::record(archive, forget).await.map(|_| true)
}

fn is_lost(index: &Index, at: u64) -> bool {
    let prefix = format!("{STATES_DIR}{at}-");
    let folders = index.states.iter().map(|state| &state.folder);
    !folders
        .chain(&index.expired)
        .any(|folder| folder.starts_with(&prefix))
}

pub(super) fn discarded(archive: &Archive, state: &State) -> Failure {
    let what = format!(
        "the long-term state of {} belongs to a history that the archive has discarded",
        time::line(state.at)
    );
    Failure::new(Code::OutsideWindow, what)
        .at(&archive.info.uri)
        .action(advice![
            "choose another point in time; ",
            command!["keep", Archive],
            " lists the long-term states"
        ])
}
