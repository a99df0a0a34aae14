//! Finds metas that are probably lost in a period without a proof, by the log files that they have left behind.

use pitr_format::Ts;
use pitr_format::object_name::{Generation, META_DIR, MetaName, oldest_change};
use pitr_storage::StorageError;

use super::gaps::of_stretch;
use crate::coverage::Proof;
use crate::open::Archive;
use crate::strays;
use crate::verdict::{Cause, Facts, Gap, Grade, Origin};

/// TiKV takes the time in the name of a meta before it closes the files of that flush, so their records may be later.
const FLUSH_MARGIN_MS: u64 = 60 * 1000;

/// Returns the log files after `origin` that begin in an unproven interval, and that no meta can refer to. Adds a gap for the first one
/// after each snapshot, if it is older than the supervision by `serve`.
///
/// Such a period is never proven, so a doubt would not distinguish this evidence of a loss. Under `serve`, chains and seals find a
/// lost meta, and the usual cause is a store that was killed during a flush. Other stores then log its changes again, which the
/// names of their metas do not show.
pub async fn add(
    archive: &Archive,
    proof: &Proof,
    facts: &mut Facts,
    origin: Origin,
) -> Result<Vec<String>, StorageError> {
    let until = proof.objects.until;
    let unproven: Vec<_> = proof
        .objects
        .unproven
        .iter()
        .map(|stretch| of_stretch(stretch, Cause::Unsealed))
        .filter(|gap| facts.concerns(&gap.keys) && gap.effect(&origin, until) > Grade::Exact)
        .collect();
    let logs = find_logs(archive, &unproven, origin.at).await?;

    let supervised = supervised_since(archive).unwrap_or(Ts::MAX);
    let mut dated: Vec<_> = logs
        .iter()
        .filter_map(|log| Some((oldest_change(log)?, log)))
        .collect();
    dated.sort();
    dated.dedup_by_key(|(at, _)| facts.snapshots.partition_point(|origin| origin.at < *at));
    dated.retain(|(at, _)| *at <= supervised);
    if !dated.is_empty() && has_meta_of_another_writer(archive).await? {
        return Ok(logs);
    }
    for (at, log) in dated {
        let cause = Cause::LostMeta(log.clone());
        facts.gaps.push(Gap::new((at.prev(), at), cause));
    }
    Ok(logs)
}

/// Returns whether a meta has a name that TiKV never writes. A search by time misses it, and it may refer to any log file.
async fn has_meta_of_another_writer(archive: &Archive) -> Result<bool, StorageError> {
    let is_foreign = |path: &str| match MetaName::parse(path) {
        Ok(name) => name.generation < Generation::G2 && path.starts_with(&format!("{META_DIR}00")),
        Err(_) => path.ends_with(".meta"),
    };
    let metas = archive.storage().list(META_DIR).await?;
    Ok(metas.iter().any(|meta| is_foreign(&meta.path)))
}

/// Returns when `serve` began to supervise the log; `None` if it never has.
pub fn supervised_since(archive: &Archive) -> Option<Ts> {
    let seals = &archive.catalog().seals;
    if seals.is_empty() {
        // Sidecars write no seals. A claim without terms does not record when it was first taken.
        let first = archive.claim()?.terms.first();
        return Some(first.map_or(Ts::ZERO, |term| term.from));
    }
    Some(seals.from)
}

async fn find_logs(
    archive: &Archive,
    unproven: &[Gap],
    after: Ts,
) -> Result<Vec<String>, StorageError> {
    let widened: Vec<_> = unproven
        .iter()
        .map(|gap| (gap.after.earlier(FLUSH_MARGIN_MS), gap.up_to))
        .collect();
    let is_needed = |oldest: Ts| {
        let includes = |gap: &Gap| gap.after < oldest && oldest <= gap.up_to;
        oldest > after && unproven.iter().any(includes)
    };
    let mut logs = strays::logs_without_meta(archive, &widened).await?;
    logs.retain(|log| oldest_change(log).is_none_or(is_needed));
    Ok(logs)
}
