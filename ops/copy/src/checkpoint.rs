//! Decides how far the log of the copy reaches, and publishes that.
//!
//! The checkpoint stops before the first hole, so that the objects can still arrive: the listing may have lagged, or the source may be
//! repaired. It passes a hole only if a snapshot of the copy follows, and then the catalog records the hole first.

use pitr_archive::coverage::{self, Coverage, PastLog, ProofScope};
use pitr_archive::open::{CHECKPOINT_TWIN_SUFFIX, truncated_to};
use pitr_archive::plan::plan_with_scope;
use pitr_archive::verdict::{Cause, Facts, Gap};
use pitr_archive::{Archive, Damage, PlanError, Window, inventory};
use pitr_catalog::repair::is_filled;
use pitr_catalog::{Timeline, doubts};
use pitr_failure::restore::plan_failure;
use pitr_failure::{Code, Failure};
use pitr_format::catalog::Catalog;
use pitr_format::object_name::{COPY_CHECKPOINT_PREFIX, copy_checkpoint_path};
use pitr_format::seal::SEALS_DIR;
use pitr_format::ts::{self, joined};
use pitr_format::{Ts, checkpoint_ts};
use pitr_notation::time;

use crate::destination::{Pair, open_copy, update_catalog};
use crate::log::LogPass;
use crate::transfer::{Transfer, Write};

/// After the first time, and up to the second.
type Times = (Ts, Ts);

/// Checkpoints that stay, for readers that have just listed them.
const RETAINED_CHECKPOINTS: usize = 3;
/// A copy also retains the seals that its source has merged, so it can have many more than this one page of a listing.
const LISTED_SEALS: usize = 1_000;
const MAX_CLOCK_SKEW_MS: u64 = 60_000;
pub(crate) const CHECKPOINT_REMEDY: &str = "replace `v1/global_checkpoint/` there with that of an intact copy, or of an older version of the bucket";

/// Returns the times that only the checkpoint of an archive claims.
pub(crate) async fn implausible_end(archive: &Archive) -> Result<Option<Gap>, Failure> {
    let mut facts = Facts::default();
    inventory::checkpoint::examine(archive, &mut facts).await?;
    Ok(facts.gaps().first().cloned())
}

/// Copies the seals that the source names. Before the metas, because the source deletes merged ones after an hour.
pub(crate) async fn copy_seals(transfer: &Transfer, pair: &Pair) -> Result<Vec<Damage>, Failure> {
    let (mut damage, parts) = (Vec::new(), &pair.source.catalog().seals.parts);
    if parts.is_empty() {
        return Ok(damage);
    }
    let copied = transfer
        .to
        .list_after(SEALS_DIR, SEALS_DIR, LISTED_SEALS)
        .await?;
    for part in parts {
        let path = part.path();
        let is_copied = if copied.len() < LISTED_SEALS {
            copied.iter().any(|listed| listed.object.path == path)
        } else {
            // A full pass checks those that the catalog names.
            pair.copy.catalog().seals.parts.contains(part)
                || transfer.to.head(&path).await?.is_some()
        };
        if is_copied {
            continue;
        }
        match transfer.get_seal(&transfer.from, part).await? {
            Ok(bytes) => transfer.put(&path, bytes.into(), Write::New).await?,
            Err(found) => damage.push(found),
        }
    }
    Ok(damage)
}

/// Advances the checkpoint towards that of the source. Returns the holes on the way. `is_full`: recorded holes are examined again.
pub(crate) async fn advance(
    transfer: &Transfer,
    pair: &Pair,
    pass: &LogPass,
    of_source: &PastLog,
    is_full: bool,
) -> Result<Vec<Times>, Failure> {
    let Some(target) = pair.source.info.log_max else {
        return Ok(Vec::new());
    };
    // A checkpoint is never lowered, so the copy would not advance until then. One in the past is copied, and has the same verdict there.
    if target.earlier(MAX_CLOCK_SKEW_MS) > time::local_now()
        && let Some(gap) = implausible_end(&pair.source).await?
    {
        return Err(
            Failure::new(Code::ArchiveIncomplete, doubts::describe(&gap))
                .at(&pair.source.info.uri)
                .effect("the checkpoint of the copy has not advanced")
                .action(CHECKPOINT_REMEDY),
        );
    }
    let copy = open_copy(transfer).await?;
    let (begin, copied) = (copy.info.log_min(), copy.info.log_max);
    let reached = copied.unwrap_or(begin).max(begin);
    let truncated = truncated_to(transfer.from.as_ref(), copy.env().clock.as_ref())
        .await?
        .max(pair.source.info.truncate_safepoint);
    let recorded = missed(copy.catalog());
    let rechecks = is_full && recorded.iter().any(|(_, to)| *to > begin);
    if is_full && Some(target) == copied {
        // One of its two objects may be lost.
        publish(transfer, target).await?;
    }
    if target < reached || (Some(target) == copied && !rechecks) {
        return Ok(Vec::new());
    }
    // Seals are dropped by the truncation point of the catalog, not by the safepoint.
    let mut seals = pair.source.catalog().seals.for_copy(
        pair.source.catalog().truncated_to,
        &copy.catalog().seals,
        reached,
    );
    seals.truncate(copy.catalog().truncated_to);
    let mut catalog = copy.catalog().clone();
    catalog.seals.clone_from(&seals);
    catalog
        .copy
        .iter_mut()
        .filter(|_| rechecks)
        .for_each(|state| state.missed.clear());
    let assumed = copy.assuming(catalog, target);
    let mut filled = Vec::new();
    // Proving a log without chains and seals would read all of its metas, to no effect.
    let (found, unproven) = if pass.is_unchained && seals.is_empty() {
        (Vec::new(), vec![(Ts::ZERO, Ts::MAX)])
    } else {
        let coverage = prove(
            transfer,
            &assumed,
            copied.filter(|_| !rechecks).map(|_| reached),
            target,
        )
        .await?;
        filled.extend(
            recorded
                .iter()
                .copied()
                .filter(|times| rechecks && is_filled(*times, &coverage)),
        );
        (
            holes_of(&assumed, &coverage).await?,
            coverage
                .unproven
                .iter()
                .map(|it| (it.from, it.to))
                .collect(),
        )
    };
    let suspects = pass.lacking.iter().copied().chain([(reached, truncated)]);
    let suspected = suspects.flat_map(|suspect| {
        unproven
            .iter()
            .map(move |times| (suspect.0.max(times.0), suspect.1.min(times.1)))
    });
    let holes = joined(
        found
            .into_iter()
            .chain(suspected)
            .chain(removed_from(of_source, &assumed, reached).await?)
            .map(|(from, to)| (from.max(begin), to.min(target)))
            .filter(|(from, to)| from < to && reached < *to),
    );

    let mut checkpoint = target;
    if !holes.is_empty() {
        let mut facts = Timeline::of(assumed).await?.inventory(None).await?.facts;
        facts.starts_empty = true;

        facts.add_gaps(holes.iter().map(|times| Gap::new(*times, Cause::Missing)));
        let verdict = facts.judge(target);
        checkpoint = verdict
            .gaps()
            .find(|gap| gap.cause == Cause::Missing && holes.contains(&(gap.after, gap.up_to)))
            .map_or(target, |gap| gap.after);
    }
    let advances = checkpoint > reached || (copied.is_none() && checkpoint == target);
    if !advances && !rechecks {
        return Ok(holes);
    }
    let passed = holes
        .iter()
        .filter(|(from, _)| advances && *from < checkpoint);
    update_catalog(transfer, |catalog| {
        if advances && catalog.seals.until <= seals.until {
            catalog.seals.clone_from(&seals);
        }
        let mut known = missed(catalog);
        known.retain(|times| !filled.contains(times));
        known.extend(passed.clone());
        set_missed(catalog, known);
    })
    .await?;
    if advances {
        publish(transfer, checkpoint).await?;
    }
    Ok(holes)
}

/// The holes that the catalog of a copy has recorded.
pub(crate) fn missed(catalog: &Catalog) -> Vec<Times> {
    let stored = catalog.copy.iter().flat_map(|state| &state.missed);
    stored.map(|&(from, to)| (from.into(), to.into())).collect()
}

/// Replaces the recorded holes.
pub(crate) fn set_missed(catalog: &mut Catalog, holes: Vec<Times>) {
    if let Some(state) = &mut catalog.copy {
        state.missed = joined(holes.iter().map(|(from, to)| (from.get(), to.get())));
    }
}

/// Proves the log `after` a time as a restore would, or all of it.
async fn prove(
    transfer: &Transfer,
    assumed: &Archive,
    after: Option<Ts>,
    until: Ts,
) -> Result<Coverage, Failure> {
    let mut scope = ProofScope::up_to(until);
    if after.is_some() {
        let window = Window {
            start: after,
            restored: until,
            ranges: Vec::new(),
            log_only: true,
        };
        match plan_with_scope(assumed, &window, Some(&transfer.options.temp_dir)).await {
            Ok((_, planned)) => scope = planned,
            Err(PlanError::Storage(error)) => return Err(error.into()),
            Err(error @ PlanError::TempDir { .. }) => return Err(plan_failure(error)),
            // The proof of the whole log says which times are concerned.
            Err(_) => {}
        }
    }
    Ok(coverage::examine(assumed, &scope, None).await?.objects)
}

/// The times for which objects are missing. Those that the catalog already reports as gaps lack none.
pub(crate) async fn holes_of(
    assumed: &Archive,
    coverage: &Coverage,
) -> Result<Vec<Times>, Failure> {
    let known = joined(
        PastLog::of(assumed)
            .await?
            .stretches(Ts::ZERO)
            .iter()
            .map(|it| (it.from, it.to)),
    );
    let holes = coverage
        .holes
        .iter()
        .flat_map(|hole| ts::without((hole.from, hole.to), &known));
    Ok(holes.chain(coverage.damage_times.iter().copied()).collect())
}

/// The times whose records were taken out of the source's log before they were copied.
async fn removed_from(
    source: &PastLog,
    copy: &Archive,
    reached: Ts,
) -> Result<Vec<Times>, Failure> {
    if source.compactions.is_empty() && source.moved.is_empty() {
        return Ok(Vec::new());
    }
    let own = PastLog::of(copy).await?.compactions;
    let compacted = source
        .compactions
        .iter()
        .filter(|compaction| !own.contains(compaction))
        .map(|compaction| &compaction.times);
    Ok(compacted
        .chain(source.moved.iter().map(|(_, times)| times))
        .map(|times| (times.from.max(reached), times.to))
        .collect())
}

pub(crate) async fn publish(transfer: &Transfer, checkpoint: Ts) -> Result<(), Failure> {
    let bytes = checkpoint_ts::encode(checkpoint).to_vec();
    for suffix in ["", CHECKPOINT_TWIN_SUFFIX] {
        transfer
            .complete(
                &(copy_checkpoint_path(checkpoint) + suffix),
                bytes.clone().into(),
            )
            .await?;
    }
    let listed = transfer.to.list(COPY_CHECKPOINT_PREFIX).await?;
    for old in &listed[..listed.len().saturating_sub(2 * RETAINED_CHECKPOINTS)] {
        // A bucket may forbid this for a while. Readers only read the newest one.
        if let Err(error) = transfer.to.delete(&old.path).await {
            tracing::debug!(%error, "cannot delete an old checkpoint of the copy");
            break;
        }
    }
    Ok(())
}
