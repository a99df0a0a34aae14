//! Pins a point in time after proving that it can be restored.

use pitr_archive::Archive;
use pitr_archive::verdict::{Cause, Grade};
use pitr_catalog::holds::{Hold, check_name, keep_log, list, undo};
use pitr_catalog::{Timeline, When, doubts};
use pitr_failure::{Code, Failure, advice, command};
use pitr_format::Ts;
use pitr_notation::time;
use pitr_reader::resolve;

use crate::assessment;

/// Pins a point in time, unless a restore to it would be refused. A name that pins an earlier time covers this one too, and stays as
/// it is; one that pins a later time is an error.
pub async fn keep(archive: &Archive, name: &str, at: Ts) -> Result<Hold, Failure> {
    check_name(name)?;
    let warning = require_restorable(archive, at).await?;
    let existed = list(archive).await?.iter().any(|hold| hold.name == name);
    let hold = keep_log(archive, name, at).await?;
    if !existed && let Err(failure) = Box::pin(check_again(archive, at)).await {
        return Err(undo(archive, name, failure).await);
    }
    if let Some(warning) = warning {
        tracing::warn!("{warning}");
    }
    Ok(hold)
}

/// Like [`keep`] for a time that the log has yet to reach. The pin is written first, and `wait` then gets its time. A new pin is removed
/// after a failure, so that the next attempt pins its own time.
pub async fn keep_ahead(
    archive: &Archive,
    name: &str,
    at: Ts,
    wait: impl AsyncFnOnce(Ts) -> Result<(), Failure>,
) -> Result<Hold, Failure> {
    let existed = list(archive).await?.iter().any(|hold| hold.name == name);
    let hold = keep_log(archive, name, at).await?;
    let checking = async {
        wait(hold.at.ts()).await?;
        check_again(archive, hold.at.ts()).await
    };
    let checked = Box::pin(checking).await;

    // The wait can take minutes, in which a user may give the name to another time.
    let pins = list(archive).await.map_err(|failure| {
        failure.effect(format!(
            "the pin {name} was written and may remain, but it may not protect its time"
        ))
    })?;
    if !pins
        .iter()
        .any(|pin| pin.name == name && pin.at.tso == hold.at.tso)
    {
        let what = format!("the pin {name} was released while this command waited");
        return Err(Failure::new(Code::ObjectNotFound, what)
            .at(&archive.info.uri)
            .effect(format!("it does not protect {}", time::line(hold.at.ts())))
            .action(advice![command!["keep", Archive], " lists the pins"]));
    }
    match checked {
        Ok(Some(warning)) => tracing::warn!("{warning}"),
        Ok(None) => {}
        Err(failure) if existed => return Err(failure.effect("the existing pin is unchanged")),
        Err(failure) => return Err(undo(archive, name, failure).await),
    }
    Ok(hold)
}

/// On a full storage, a truncation deletes expired data before it can write its lock. It stops only when it sees the pin.
async fn check_again(archive: &Archive, at: Ts) -> Result<Option<String>, Failure> {
    let current = Archive::open(archive.storage().clone(), archive.env().clone()).await?;
    require_restorable(&current, at).await
}

/// Fails if a restore to this time would be refused. Returns what the user should know about such a restore.
async fn require_restorable(archive: &Archive, at: Ts) -> Result<Option<String>, Failure> {
    let timeline = Timeline::of(archive.clone()).await?;
    let until = at
        .min(archive.info.log_max.unwrap_or_default())
        .max(archive.info.log_min());
    let mut facts = assessment::assess(&timeline, until)
        .await?
        .archive
        .inventory
        .facts;
    resolve(archive, &facts, &When::at(at))?;
    // An archive that has never had a snapshot is restored with an external one.
    let needs_external =
        !facts.starts_empty && archive.catalog().snapshots.is_empty() && facts.snapshots.is_empty();
    facts.starts_empty |= needs_external;
    match facts.judge(at).findings().first() {
        Some((Grade::Refused, gap)) => {
            let code = match gap.cause {
                Cause::OutsideLog | Cause::NoSnapshot => Code::OutsideWindow,
                _ => Code::ArchiveIncomplete,
            };
            let what = format!(
                "{} cannot be protected: {}",
                time::line(at),
                doubts::describe(gap)
            );
            Err(Failure::new(code, what)
                .at(&archive.info.uri)
                .effect("no pin was created")
                .action(advice![
                    "choose a time that ",
                    command!["gaps", Archive],
                    " shows as restorable; a pin also retains everything after its time"
                ]))
        }
        Some((_, gap)) => Ok(Some(format!(
            "a restore of the pinned time may be wrong: {}",
            doubts::describe(gap)
        ))),
        None => Ok(needs_external
            .then(|| "a restore of the pinned time needs an external snapshot".to_owned())),
    }
}

#[cfg(test)]
mod tests {
    use pitr_catalog::catalog;
    use pitr_catalog::holds::release;
    use pitr_failure::Exit;
    use pitr_format::catalog::CATALOG_DIR;
    use pitr_format::lock::TRUNCATING;
    use pitr_storage::fault::{self, Call, Fault, FaultPlan, FaultyStorage, Rule};
    use pitr_storage::{SharedStorage, StorageErrorKind};

    use super::*;
    use crate::fixture;

    #[tokio::test]
    async fn a_pin_that_is_refused_or_not_written_does_not_exist() {
        let at = Ts::compose(5_000_000, 0);
        let denied = Fault::Error(fault::When::Before, StorageErrorKind::PermissionDenied);
        let denying = FaultPlan::none().with(Rule::always(Call::Delete, denied));
        let plain = fixture::log(at, true, Default::default()).await;
        let faulty = FaultyStorage::new(plain.clone(), denying.clone());
        let storage: SharedStorage = faulty.clone();
        let opened = catalog::open(&storage).await.unwrap();

        plain.put(TRUNCATING, "{}".into()).await.unwrap();
        let refused = keep_log(&opened, "audit", at).await.unwrap_err();
        assert_eq!(refused.code, Code::TruncationRunning);
        assert_eq!(list(&opened).await, Ok(Vec::new()));

        plain.delete(TRUNCATING).await.unwrap();
        let in_catalog = |path: &str| path.starts_with(CATALOG_DIR);
        faulty.set_plan(denying.with(Rule::always(Call::Write, denied).on_names(in_catalog)));
        let failed = keep_log(&opened, "audit", at).await.unwrap_err();
        assert_eq!(failed.code, Code::StorageDenied);
        assert_eq!(list(&opened).await, Ok(Vec::new()));
    }

    #[tokio::test]
    async fn a_name_holds_one_moment_until_it_is_released() {
        let (late, early) = (Ts::compose(9_000_000, 0), Ts::compose(5_000_000, 0));
        let storage = fixture::log(early, true, Default::default()).await;
        let opened = catalog::open(&storage).await.unwrap();
        keep_log(&opened, "before.json", late).await.unwrap();
        let first = keep_log(&opened, "audit_2026", early).await.unwrap();
        assert_eq!(keep_log(&opened, "audit_2026", late).await, Ok(first));
        let earlier = keep_log(&opened, "before.json", early).await.unwrap_err();
        assert_eq!(earlier.exit(), Exit::Conflict);
        let held = list(&opened).await.unwrap();
        let names: Vec<_> = held.iter().map(|hold| &hold.name[..]).collect();
        assert_eq!(names, ["audit_2026", "before.json"]);
        assert_eq!(held[0].at.tso, early.get());
        release(&opened, "audit_2026").await.unwrap();
        let gone = release(&opened, "audit_2026").await.unwrap_err();
        assert_eq!(gone.exit(), Exit::NotFound);
        for name in ["", "../claim", "a/b", ".hidden", &"x".repeat(65)] {
            let refused = keep_log(&opened, name, late).await.unwrap_err();
            assert_eq!(refused.exit(), Exit::Usage, "{name}");
        }
    }
}
