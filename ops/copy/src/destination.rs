//! Makes sure that a storage is the copy of an archive, and copies what describes the archive as a whole.

use pitr_archive::coverage::PastLog;
use pitr_archive::encryption::key_rings;
use pitr_archive::fetch::FetchError;
use pitr_archive::lineage::evidence::Depth;
use pitr_archive::lineage::{self, History, Lineage, Witness};
use pitr_archive::open::StandingClaim;
use pitr_archive::{Archive, ArchiveError};
use pitr_buckets::storage::is_inside;
use pitr_catalog::catalog::refuse_lost_ranges;
use pitr_catalog::truncation_point;
use pitr_failure::{Code, Failure, NextCommand, advice};
use pitr_format::catalog::{Catalog, CopyState, LogStart, SnapshotEntry, UnloggedChange};
use pitr_format::claim::{self, Claim};
use pitr_format::finding::{Finding, FindingKind};
use pitr_format::ingested::Ingested;
use pitr_format::key_ring::KeyRing;
use pitr_format::object_name::{
    BACKUP_LOCK, BACKUP_META, CHECKPOINT_DIR, COPY_CHECKPOINT_PREFIX, RAW_KEYS, START_PROBE,
    TRUNCATE_SAFEPOINT,
};
use pitr_format::{Ts, backup_meta, start_probe, truncate_safepoint};
use pitr_notation::time;

use crate::forks;
use crate::transfer::{Transfer, Write};

/// Both archives as they were at one time.
pub(crate) struct Pair {
    pub source: Archive,
    pub copy: Archive,
}

/// Opens both, and updates everything of the copy that does not depend on its log. `may_begin`: an empty storage becomes a copy.
pub(crate) async fn prepare(
    transfer: &Transfer,
    may_begin: bool,
    depth: Depth,
) -> Result<Pair, Failure> {
    let (from, to) = (transfer.from.uri(), transfer.to.uri());
    if from == to || is_inside(&to, &from) || is_inside(&from, &to) {
        return Err(refusal(
            transfer,
            "the copy and the archive must not contain each other",
        ));
    }
    let source = Archive::open(transfer.from.clone(), transfer.options.env.clone()).await?;
    let Some(head) = &source.info.backup_meta else {
        return Err(Failure::new(Code::NoBackupMeta, "the storage holds no archive")
            .at(from)
            .effect("the copy is unchanged")
            .action("check the URL, and that the storage is mounted. If the archive is lost, restore from the copy"));
    };
    refuse_lost_ranges(&source).await?;
    let start = LogStart {
        cluster_id: head.cluster_id,
        start_ts: head.start_ts,
        probe: source.info.start_probe.clone(),
    };
    if is_empty(transfer).await? {
        if !may_begin {
            return Err(Failure::new(Code::NoBackupMeta, "the copy has disappeared").at(to).action("check that its storage is mounted; to begin a new copy, start this process again"));
        }
        let truncated_to = Box::pin(truncation_point::for_new_catalog(&source)).await?;
        // First, so that an interrupted copy is recognized.
        let begin = |catalog: &mut Catalog| {
            if catalog.generation == 0 {
                (catalog.start, catalog.truncated_to) = (Some(start.clone()), truncated_to);
                catalog.copy = Some(CopyState {
                    source: from.clone(),
                    ..CopyState::default()
                });
            }
        };
        update_catalog(transfer, begin).await?;
    }
    let copy = open_or_recover(transfer, &source).await?;
    require_copy(transfer, &copy).await?;
    let copy = close_if_discarded(transfer, &source, copy).await?;
    check_lineage(transfer, &source, &copy, depth).await?;
    if depth == Depth::Full || copy.catalog().is_outdated() {
        let clock = transfer.options.env.clock.as_ref();
        Box::pin(pitr_archive::catalog::migrate(transfer.to.as_ref(), clock)).await?;
    }
    copy_head(transfer, &source, &copy, depth).await?;
    let notes = PastLog::of(&source).await?.ingested;
    let ring = copy_key_rings(transfer, &copy).await?;
    update_catalog(transfer, |catalog| {
        catalog.start = Some(start.clone());
        catalog.copy.get_or_insert_with(|| CopyState {
            source: from.clone(),
            ..CopyState::default()
        });
        ring.iter().for_each(|ring| catalog.put_key_ring(ring));
        adopt_take_overs(catalog, &source);
        mirror_open_findings(catalog, source.catalog());

        adopt_gaps(catalog, source.catalog(), &notes);
    })
    .await?;
    let copy = open_copy(transfer).await?;
    copy_claim(transfer, &source).await?;
    Ok(Pair { source, copy })
}

pub(crate) async fn open_copy(transfer: &Transfer) -> Result<Archive, Failure> {
    Ok(Archive::open(transfer.to.clone(), transfer.options.env.clone()).await?)
}

pub(crate) async fn update_catalog(
    transfer: &Transfer,
    change: impl Fn(&mut Catalog),
) -> Result<(), Failure> {
    pitr_archive::catalog::update(
        transfer.to.as_ref(),
        transfer.options.env.clock.as_ref(),
        change,
    )
    .await?;
    Ok(())
}

/// Adds the changes that bypassed the log, according to another catalog and its `notes`.
pub(crate) fn adopt_gaps(catalog: &mut Catalog, other: &Catalog, notes: &[Ingested]) {
    for note in notes {
        let is_same = |known: &Ingested| {
            (&known.restore, &known.ranges) == (&note.restore, &note.ranges)
                && known.begin <= note.begin
                && known.end.is_none_or(|end| note.begin < end)
        };
        if let Some(known) = catalog
            .gaps
            .iter_mut()
            .find(|known| is_same(known) || **known == *note)
        {
            known.end = known.end.or(note.end);
            continue;
        }
        // A catalog identifies gaps by their beginning, and those of BR may share one.
        let mut note = note.clone();
        while catalog.gaps.iter().any(|known| known.begin == note.begin) && !note.begin.is_zero() {
            note.begin = note.begin.prev();
        }
        catalog.gaps.push(note);
    }
    for finding in other.findings().iter().filter(|found| !found.is_open()) {
        let mut finding = finding.clone();
        // A copy may lack the snapshot that has ended it, so only its source can show that.
        if catalog.copy.is_some() && is_inherited(&finding, other, catalog.truncated_to) {
            finding.to = finding.to.max(catalog.truncated_to.next());
        }
        if finding.to > catalog.truncated_to {
            catalog.put_finding(&finding);
        }
    }
    for change in &other.unlogged {
        let covers = |known: &UnloggedChange| {
            known.kind == change.kind && known.from <= change.from && change.to <= known.to
        };
        if change.to > catalog.truncated_to && !catalog.unlogged.iter().any(covers) {
            catalog.put_unlogged(*change);
        }
    }
    catalog.put_logged_ddl(&other.logged_ddl);
    let mut audits = other.evidence.clone();
    if catalog.copy.is_none() {
        // An archive may be able to compare a snapshot that its copy had to skip.
        audits.examined = audits.examined.min(audits.confirmed().max(audits.differed));
    }
    catalog.evidence.merge_audits(&audits);
}

/// Returns whether a difference reaches a log that begins at `start`, by a snapshot that was derived before it was found.
fn is_inherited(finding: &Finding, source: &Catalog, start: Ts) -> bool {
    let ends_it = |entry: &SnapshotEntry| {
        !entry.read_until.is_zero() && (finding.to..=start).contains(&entry.at)
    };
    finding.kind == FindingKind::Difference
        && finding.to > source.truncated_to
        && !source.snapshots.iter().any(ends_it)
}

/// The source may still end or withdraw these findings, so the copy has exactly those that are open there.
fn mirror_open_findings(catalog: &mut Catalog, source: &Catalog) {
    let is_open_there = |finding: &Finding| source.findings().contains(finding);
    // The source repeats an audit that could not compare, once the objects are back.
    let is_withdrawn = |finding: &Finding| {
        finding.kind == FindingKind::Uncompared
            && (source.truncated_to.next()..=source.evidence.examined).contains(&finding.to)
    };
    catalog.retain_findings(|finding| {
        !(finding.is_open() || is_withdrawn(finding)) || is_open_there(finding)
    });
    for finding in source.findings().iter().filter(|finding| finding.is_open()) {
        catalog.put_finding(finding);
    }
}

fn refusal(transfer: &Transfer, what: &str) -> Failure {
    Failure::new(Code::NotACopy, what).at(transfer.to.uri())
}

async fn is_empty(transfer: &Transfer) -> Result<bool, Failure> {
    let first = match transfer.to.head(BACKUP_META).await {
        Ok(Some(_)) => return Ok(false),
        Err(error) if !error.is_not_found() => return Err(error.into()),
        _ => transfer.to.list_after("", "", 1).await,
    };
    match first {
        Err(error) if error.is_not_found() => Ok(true),
        listed => Ok(listed?.is_empty()),
    }
}

/// Opens the copy. If a truncated `backupmeta` prevents that, it is written again first.
async fn open_or_recover(transfer: &Transfer, source: &Archive) -> Result<Archive, Failure> {
    let (to, env) = (transfer.to.as_ref(), &transfer.options.env);
    match Archive::open(transfer.to.clone(), env.clone()).await {
        Err(ArchiveError::Damage(_)) => {}
        opened => return Ok(opened?),
    }
    let catalog = pitr_archive::catalog::read(to, env.clock.as_ref())
        .await?
        .catalog;
    let own = catalog
        .copy
        .and(catalog.start)
        .map(|start| History::of_log(start.cluster_id, Some(start.start_ts.get())));
    if own.is_some_and(|own| is_same_log(&own, &History::of(source))) {
        transfer.optional(BACKUP_META).await?;
    }
    open_copy(transfer).await
}

pub(crate) fn is_same_log(first: &History, second: &History) -> bool {
    lineage::compare(first, second, Witness::Unavailable) != Lineage::Other
}

/// Fails unless `archive copy` has written the storage.
async fn require_copy(transfer: &Transfer, copy: &Archive) -> Result<(), Failure> {
    if copy.catalog().copy.is_none() {
        // Its catalog may have been lost. The archive itself, under another URL, has the checkpoints of its stores.
        let checkpoints = transfer.to.list(CHECKPOINT_DIR).await?;
        // One that `archive repair` has given the checkpoint of its copy still has the claim of its writer.
        if checkpoints.is_empty()
            || copy.info.backup_meta.is_none()
            || copy.claim().is_some_and(|claim| !claim.holder.is_empty())
            || checkpoints
                .iter()
                .any(|object| !object.path.starts_with(COPY_CHECKPOINT_PREFIX))
        {
            return Err(refusal(
                transfer,
                "the storage is not empty, and `archive copy` has not written it",
            ));
        }
    }
    Ok(())
}

/// Ends the copy before the changes of a clone that the source has discarded. After a rollback it stays as it is, because it is the
/// only record of what the cluster had.
async fn close_if_discarded(
    transfer: &Transfer,
    source: &Archive,
    copy: Archive,
) -> Result<Archive, Failure> {
    let (own, other) = (History::of(&copy), History::of(source));
    match own.discarded_by(&other) {
        Some(end) if is_same_log(&own, &other) => {
            update_catalog(transfer, |catalog| {
                catalog.close(end);
                adopt_take_overs(catalog, source);
            })
            .await?;
            open_copy(transfer).await
        }
        _ => Ok(copy),
    }
}

fn adopt_take_overs(catalog: &mut Catalog, source: &Archive) {
    if let Some(end) = source.closed_at() {
        catalog.close(end);
    }
    let moved_out = source.catalog().moved_out.clone();
    catalog.moved_out.claims.extend(moved_out.claims);
    catalog.moved_out.snapshots.extend(moved_out.snapshots);
}

async fn check_lineage(
    transfer: &Transfer,
    source: &Archive,
    copy: &Archive,
    depth: Depth,
) -> Result<(), Failure> {
    let begin_again =
        "copy the archive to an empty storage, and keep this copy for the times that it has";
    let found = forks::compare(copy, source, depth).await?;
    if matches!(found, Lineage::ForkedAt(_) | Lineage::Unknown) {
        forks::record(transfer, copy).await?;
    }
    let (what, action) = match found {
        Lineage::Same | Lineage::Behind => return Ok(()),
        Lineage::Other => {
            return Err(refusal(
                transfer,
                "the storage contains the copy of another log",
            ));
        }
        Lineage::Ahead => (
            "the copy reaches further than the archive does".to_owned(),
            advice![
                "if the archive has lost objects, recover them with ",
                NextCommand::archive_repair(),
                "; if the cluster was rolled back too, copy the archive to an empty storage"
            ],
        ),
        Lineage::ForkedAt(at) => (
            format!(
                "the history of the archive after {} was replaced by a rollback or a take-over",
                time::line(at)
            ),
            begin_again.into(),
        ),
        _ => (
            "nothing shows that the archive continues the history of the copy".to_owned(),
            begin_again.into(),
        ),
    };
    Err(refusal(transfer, &what).action(action))
}

/// `backupmeta` comes last. Both it and the probe are written as readers understood them, in case the objects are damaged.
async fn copy_head(
    transfer: &Transfer,
    source: &Archive,
    copy: &Archive,
    depth: Depth,
) -> Result<(), Failure> {
    if depth == Depth::Recent && !copy.info.lacks_head() {
        return Ok(());
    }
    if let Some(probe) = &source.info.start_probe {
        let bytes = start_probe::encode(probe).map_err(Failure::internal)?;
        transfer.complete(START_PROBE, bytes).await?;
    }
    if !copy.info.truncate_safepoint.is_zero() {
        let text = truncate_safepoint::encode(copy.info.truncate_safepoint);
        transfer.complete(TRUNCATE_SAFEPOINT, text.into()).await?;
    }
    for path in [RAW_KEYS, BACKUP_LOCK] {
        transfer.optional(path).await?;
    }
    match source
        .info
        .backup_meta
        .as_ref()
        .filter(|_| source.info.lacks_head())
    {
        Some(head) => {
            transfer
                .complete(BACKUP_META, backup_meta::encode(head))
                .await
        }
        None => transfer.optional(BACKUP_META).await,
    }
}

/// Returns the newest key ring of the source.
async fn copy_key_rings(transfer: &Transfer, copy: &Archive) -> Result<Option<KeyRing>, Failure> {
    let known = copy.catalog().key_ring.as_ref();
    let newest = match key_rings(transfer.from.as_ref(), transfer.options.env.clock.as_ref()).await
    {
        Err(FetchError::Damage(_)) if known.is_some() => None,
        rings => rings?.into_iter().next(),
    };
    if let Some((known, newest)) = known.zip(newest.as_ref())
        && known.key_id != newest.key_id
    {
        return Err(refusal(
            transfer,
            "the key ring of the archive was lost, and the new one has another data key",
        )
        .action(
            "copy the archive to an empty storage, and keep this copy for the older snapshots",
        ));
    }
    if let Some(ring) = &newest {
        transfer.complete(&ring.path(), ring.encode()).await?;
    }
    Ok(newest)
}

/// Readers need to know who wrote the log, and whether it was closed. Renewals are not copied.
async fn copy_claim(transfer: &Transfer, source: &Archive) -> Result<(), Failure> {
    let Some(claim) = source.claim() else {
        return Ok(());
    };
    let copied = StandingClaim::read(transfer.to.as_ref()).await?;
    let essence = |claim: &Claim| {
        (
            claim.by_stores,
            claim.closed,
            claim.terms.clone(),
            claim.pd.clone(),
        )
    };
    if copied
        .as_ref()
        .is_some_and(|copied| essence(&copied.claim) == essence(claim))
    {
        return Ok(());
    }

    let previous = StandingClaim::newest(transfer.to.as_ref()).await?;
    let released = Claim {
        holder: String::new(),
        released: true,
        ..claim.clone()
    };
    let path = claim::path(previous.map_or(1, |version| version + 1));
    transfer
        .put(
            &path,
            claim::encode(&released).map_err(Failure::internal)?.into(),
            Write::New,
        )
        .await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_truncated_copy_adopts_a_difference_unless_a_snapshot_of_the_cluster_has_ended_it() {
        let at = |ms| Ts::compose(ms, 0);
        let mut source = Catalog::default();
        source.put_finding(&Finding::new(FindingKind::Difference, (at(10), at(20)), ""));
        for (time, read_until) in [(10, 11), (30, 0), (40, 41)] {
            source.put_snapshot(SnapshotEntry {
                at: at(time),
                folder: time.to_string(),
                read_until: at(read_until),
                ..SnapshotEntry::default()
            });
        }

        for (start, end) in [(10, Some(at(20))), (30, Some(at(30).next())), (40, None)] {
            let mut copy = Catalog::default();
            copy.copy = Some(CopyState::default());
            copy.truncated_to = at(start);
            adopt_gaps(&mut copy, &source, &[]);
            assert_eq!(copy.findings().first().map(|found| found.to), end);
        }
    }
}
