//! Copies the long-term states. The copy has its own index, from which a pass never removes anything.

use std::collections::BTreeMap;
use std::time::Duration;

use pitr_archive::inventory::gaps;
use pitr_archive::lineage::evidence::Depth;
use pitr_archive::snapshots::Snapshot;
use pitr_archive::{Archive, Damage};
use pitr_catalog::running::running;
use pitr_catalog::states::merging::merge;
use pitr_catalog::states::{Index, State, folder_of, record, store};
use pitr_failure::Failure;
use pitr_format::Ts;
use pitr_notation::time;
use pitr_storage::SharedStorage;
use tokio::time::sleep;

use crate::destination;
use crate::mirror::Mirror;
use crate::transfer::{Transfer, TransferError, Write, tolerate};

/// How long a pass waits for a truncation of the copy, in seconds.
const MAX_WAIT: u32 = 600;

/// Copies the states that the copy lacks and would retain, and adds the `damage` of the source that prevents that. Returns whether it
/// has copied any.
pub(crate) async fn copy_all(
    transfer: &Transfer,
    damage: &mut Vec<Damage>,
) -> Result<bool, Failure> {
    let mut source = store::read(&transfer.from).await?;
    if source.generation == 0 && source.states.is_empty() && store::is_unused(&transfer.to).await? {
        return Ok(false);
    }
    let pair = destination::prepare(transfer, false, Depth::Recent).await?;
    let checkpoint = pair.source.info.log_max.unwrap_or_default();
    let now = checkpoint.min(time::local_now());
    pass_on_findings(&pair.source, &pair.copy, &mut source.states);
    let index = store::update(&transfer.to, |index| {
        index
            .policy
            .raise(source.policy.counts(), &source.policy.timezone);
        for state in &source.states {
            merge(index, state, now);
        }
        pass_on_findings(&pair.source, &pair.copy, &mut index.states);
        Ok(())
    })
    .await?;
    let is_discarded =
        |state: &State| state.is_discarded(&pair.source) || state.is_discarded(&pair.copy);
    let mut has_copied = false;
    for state in &missing(&index, &source.states, now, is_discarded) {
        match tolerate(copy_one(transfer, state).await)? {
            Ok(()) => has_copied = true,
            Err(found) if store::contains(&transfer.from, state).await? => damage.push(found),
            Err(_) => {}
        }
    }
    if has_copied {
        wait_for_truncation(&transfer.to).await?;
    }
    Ok(has_copied)
}

/// The catalog of the destination adopts no findings from before its log, so the states of that time inherit them directly.
pub(crate) fn pass_on_findings(from: &Archive, to: &Archive, states: &mut [State]) {
    for state in states.iter_mut().filter(|it| it.at <= to.info.log_min()) {
        gaps::pass_on(from, state);
    }
}

/// Returns those of the `offered` states that `index` lacks and would retain, oldest first.
pub(crate) fn missing(
    index: &Index,
    offered: &[State],
    now: Ts,
    is_discarded: impl Fn(&State) -> bool,
) -> Vec<State> {
    let mut merged = index.clone();
    for state in offered {
        if index.state(&state.folder).is_none() && !is_discarded(state) {
            merged.insert(state.clone());
        }
    }
    let reasons = merged.reasons(now, is_discarded);
    (merged.states.into_iter().zip(reasons))
        .filter(|(state, reasons)| !reasons.is_empty() && index.state(&state.folder).is_none())
        .map(|(state, _)| state)
        .collect()
}

/// Copies a state and enters it. The caller checks its files afterwards, because a truncation may have been deleting shared ones.
pub(crate) async fn copy_one(transfer: &Transfer, state: &State) -> Result<(), TransferError> {
    let (folder, began) = (&state.folder, time::local_now());
    store::update(&transfer.to, |index| {
        if index.state(folder).is_none() {
            index.retired.remove(folder);
            (index.unfinished.entry(folder.clone())).or_insert(began.get());
        }
        Ok(())
    })
    .await?;

    let mut shared = BTreeMap::<String, u64>::new();
    let (mut mirror, snapshot) = (Mirror::new(transfer).await?, Snapshot::of_state(state));
    for file in mirror.complete(&snapshot, async { Ok(()) }).await? {
        if let Some(other) = folder_of(&file.path) {
            *shared.entry(other.to_owned()).or_default() += file.size;
        }
    }
    // Every file has matched its digest. The merge adds the names, which another state may have.
    let entry = State {
        names: Vec::new(),
        damage: None,
        ..state.clone()
    };
    let index = store::update(&transfer.to, |index| {
        if index.commit(&entry, None) {
            merge(index, state, Ts::ZERO);
        }
        for (other, bytes) in &shared {
            index.retire_shared(other, *bytes);
        }
        Ok(())
    })
    .await?;

    let Some(committed) = index.state(folder) else {
        let what = "a truncation of the destination removed it while it was being copied";
        return Err(Damage::new(folder, what).into());
    };
    let path = record::path(folder);
    let record = record::encode(committed, &index);
    Ok(transfer.put(&path, record.into(), Write::New).await?)
}

/// A truncation that began before a state was entered does not know which files that needs.
async fn wait_for_truncation(storage: &SharedStorage) -> Result<(), Failure> {
    let mut waited = 0;
    while let Some(truncation) = running(storage).await? {
        if waited == MAX_WAIT {
            return Err(truncation.refusal().at(storage.uri()));
        }
        sleep(Duration::from_secs(1)).await;
        waited += 1;
    }
    Ok(())
}
