//! Moments that are held against retention: `keep` and `release`. They are entries of the catalog, which stock `br log truncate` does not
//! read.

use pitr_archive::Archive;
pub use pitr_archive::catalog::LOST_CATALOG_PIN;
use pitr_archive::open::truncated_to;
use pitr_archive::verdict::{Cause, Grade};
use pitr_failure::{Code, Failure, advice, command};
use pitr_format::Ts;
use pitr_format::catalog::{Catalog, HoldEntry};
use pitr_foundation::time;
use pitr_storage::SharedStorage;
use schemars::JsonSchema;
use serde::Serialize;

use super::assessment::{self, Content};
use super::running::running;
use super::{Timeline, When, catalog, doubts, resolve};

/// How the name of the pin of a standby begins.
pub const STANDBY_PIN_PREFIX: &str = "standby-";

/// Explains the pin [`LOST_CATALOG_PIN`].
pub fn lost_catalog_notice() -> String {
    format!(
        "the catalog was lost with its pins, so the pin `{LOST_CATALOG_PIN}` retains the whole log. Check the pins with \
         `keep`, create the missing ones, and then run `release {LOST_CATALOG_PIN}`"
    )
}

/// Letters of a name at most.
const LONGEST: usize = 64;

/// A moment that is held.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, JsonSchema)]
pub struct Hold {
    /// What its user calls it.
    pub name: String,
    /// Every moment from here on stays restorable.
    pub at: time::Shown,
    /// When it was made.
    pub made: time::Shown,
}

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
    let mut facts = assessment::assess(&timeline, until, Content::AsLastRead)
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

/// Like [`keep`], for a reader that has the state at that time, and needs only the log since then.
pub async fn keep_log(archive: &Archive, name: &str, at: Ts) -> Result<Hold, Failure> {
    let (info, storage) = (&archive.info, archive.storage());
    if info.backup_meta.is_none() || at < info.log_min() {
        let what = format!(
            "{} cannot be protected: the log does not reach back to it",
            time::line(at)
        );
        return Err(Failure::new(Code::OutsideWindow, what).at(&info.uri));
    }
    check_name(name)?;
    let existing = list(archive).await?;
    if let Some(hold) = existing.into_iter().find(|hold| hold.name == name) {
        return covering(storage, hold, at);
    }

    refuse_truncation(archive).await?;
    let entry = HoldEntry {
        name: name.to_owned(),
        at,
        made: time::local_now(),
    };
    let add = |catalog: &mut Catalog| {
        if catalog.holds.iter().all(|hold| hold.name != name) {
            catalog.holds.push(entry.clone());
        }
    };
    let recorded = catalog::record(archive, add).await.map_err(|failure| {
        failure.effect(format!(
            "the pin {name} may exist, but it may not protect its time"
        ))
    })?;
    match recorded.holds.iter().find(|hold| hold.name == name) {
        Some(hold) if *hold == entry => {}
        // Another command has just created it.
        Some(hold) => return covering(storage, Hold::of(hold), at),
        None => {
            let what = "another log has begun in the storage meanwhile";
            return Err(Failure::new(Code::OutsideWindow, what)
                .at(&info.uri)
                .effect("no pin was created"));
        }
    }
    match confirm(archive, &recorded, &entry).await {
        Ok(()) => Ok(Hold::of(&entry)),
        Err(failure) => Err(undo(archive, name, failure).await),
    }
}

/// Fails if a truncation may have overlooked a pin that was just `recorded`.
async fn confirm(archive: &Archive, recorded: &Catalog, entry: &HoldEntry) -> Result<(), Failure> {
    // A truncation looks at what is held once it has its lock, so that one of the two sees the other.
    refuse_truncation(archive).await?;

    // One may have ended since the archive was opened.
    let stored = truncated_to(archive.storage().as_ref(), archive.env().clock.as_ref()).await?;
    let begin = recorded.truncated_to.max(stored);
    if entry.at < begin {
        let what = format!(
            "{} cannot be protected: the archive has just been truncated, and begins at {}",
            time::line(entry.at),
            time::line(begin)
        );
        return Err(Failure::new(Code::OutsideWindow, what).at(&archive.info.uri));
    }
    Ok(())
}

async fn refuse_truncation(archive: &Archive) -> Result<(), Failure> {
    let Some(truncation) = running(archive.storage()).await? else {
        return Ok(());
    };
    let who = truncation.who();
    let what =
        format!("the archive is being truncated by {who}, which may delete this point in time");
    Err(Failure::new(Code::TruncationRunning, what)
        .at(&archive.info.uri)
        .effect("no pin was created")
        .action(truncation.action()))
}

/// Removes a pin that was not confirmed. Returns `failure`, with an effect that says whether the pin is gone.
async fn undo(archive: &Archive, name: &str, failure: Failure) -> Failure {
    match remove(archive, name).await {
        Ok(()) => failure.effect("no pin was created"),
        Err(removal) => failure.effect(format!(
            "the pin {name} was written and may remain, but it may not protect its time. Removing it failed: {}",
            removal.what
        )),
    }
}

/// Returns the pins whose names begin with `prefix`, earliest first.
pub async fn with_prefix(archive: &Archive, prefix: &str) -> Result<Vec<Hold>, Failure> {
    let mut pins = list(archive).await?;
    pins.retain(|pin| pin.name.starts_with(prefix));
    Ok(pins)
}

/// Replaces the pins whose names begin with `prefix` by one at `at`. The log is pinned throughout.
pub async fn move_pin(archive: &Archive, prefix: &str, at: Ts) -> Result<(), Failure> {
    let name = format!("{prefix}{at}");
    if archive.catalog().holds.iter().all(|pin| pin.name != name) {
        keep_log(archive, &name, at).await?;
    }
    let is_replaced = |pin: &HoldEntry| pin.name.starts_with(prefix) && pin.name != name;
    let remove = |catalog: &mut Catalog| catalog.holds.retain(|pin| !is_replaced(pin));
    catalog::record(archive, remove).await.map(drop)
}

impl Hold {
    fn of(entry: &HoldEntry) -> Self {
        Hold {
            name: entry.name.clone(),
            at: time::show(entry.at),
            made: time::show(entry.made),
        }
    }
}

/// Returns an existing pin if it also covers `at`.
fn covering(storage: &SharedStorage, hold: Hold, at: Ts) -> Result<Hold, Failure> {
    if hold.at.ts() <= at {
        return Ok(hold);
    }
    let what = format!(
        "the pin {} already protects a later point in time",
        hold.name
    );
    Err(Failure::new(Code::ObjectExists, what)
        .at(storage.uri())
        .effect("nothing was changed")
        .action("choose another name, or release that pin first"))
}

/// Lets go of a moment.
pub async fn release(archive: &Archive, name: &str) -> Result<(), Failure> {
    if list(archive).await?.iter().all(|hold| hold.name != name) {
        check_name(name)?;
        return Err(Failure::new(
            Code::ObjectNotFound,
            format!("there is no pin named {name}: it was released already, has expired, or never existed"),
        )
        .at(&archive.info.uri)
        .action(advice![command!["keep", Archive], " lists the pins"]));
    }
    remove(archive, name).await.map_err(|failure| {
        let failure = failure.effect(format!("the pin {name} may remain, and retain data"));
        if failure.code == Code::StorageDenied {
            return failure
                .action("allow this process to write and delete objects under the prefix");
        }
        failure
    })
}

async fn remove(archive: &Archive, name: &str) -> Result<(), Failure> {
    let remove = |catalog: &mut Catalog| catalog.holds.retain(|hold| hold.name != name);
    catalog::record(archive, remove).await.map(drop)
}

/// Returns the pins that the archive has now, earliest first.
pub async fn list(archive: &Archive) -> Result<Vec<Hold>, Failure> {
    let clock = archive.env().clock.as_ref();
    let stored = pitr_archive::catalog::read(archive.storage().as_ref(), clock).await?;
    let mut holds = stored.catalog.holds;
    holds.sort_by_key(|hold| hold.at);
    Ok(holds.iter().map(Hold::of).collect())
}

/// Whether a text has the syntax of the names of pins and long-term states.
pub fn is_name(text: &str) -> bool {
    let is_plain = |c: char| c.is_ascii_alphanumeric() || "-_.".contains(c);
    (1..=LONGEST).contains(&text.len()) && !text.starts_with('.') && text.chars().all(is_plain)
}

/// Describes that syntax.
pub(crate) fn name_rule() -> String {
    format!("use at most {LONGEST} letters, digits, `-`, `_` and `.`")
}

fn check_name(name: &str) -> Result<(), Failure> {
    if is_name(name) {
        return Ok(());
    }
    let what = format!("`{name}` is not a valid pin name: {}", name_rule());
    Err(Failure::new(Code::BadArguments, what))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixture;
    use pitr_failure::Exit;
    use pitr_format::catalog::CATALOG_DIR;
    use pitr_format::lock::TRUNCATING;
    use pitr_storage::StorageErrorKind;
    use pitr_storage::fault::{self, Call, Fault, FaultPlan, FaultyStorage, Rule};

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
