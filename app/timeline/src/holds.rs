//! Moments that are held against retention: `keep` and `release`. Each is in the catalog, and in a small object for older
//! versions, named by its user:
//!
//! ```json
//! {"at":470630700887572481,"made":470630700887572481,"sha256":"…"}
//! ```
//!
//! Stock `br log truncate` does not know them. Objects of snapshots that refer to files of others lie beside them, and hold nothing here:
//! see [`references`].

use pitr_archive::Archive;
pub use pitr_archive::catalog::LOST_CATALOG_PIN;
use pitr_archive::open::truncated_to;
use pitr_archive::verdict::{Cause, Grade};
use pitr_failure::{Code, Failure, advice, command};
use pitr_format::Ts;
use pitr_format::catalog::{Catalog, HoldEntry, digest};
use pitr_format::object_name::HOLDS_DIR;
use pitr_foundation::{json, time};
use pitr_storage::{SharedStorage, StorageErrorKind};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::assessment::{self, Content};
use super::running::running;
use super::{Timeline, When, catalog, doubts, references, resolve};

/// How the name of the pin of a standby begins.
pub const STANDBY_PIN_PREFIX: &str = "standby-";

/// Explains the pin [`LOST_CATALOG_PIN`].
pub fn lost_catalog_notice() -> String {
    format!(
        "the catalog was lost, and pins may be missing, so the pin `{LOST_CATALOG_PIN}` retains the whole log. Check the pins with \
         `keep`, create the missing ones, and then run `release {LOST_CATALOG_PIN}`"
    )
}

/// Letters of a name at most.
const LONGEST: usize = 64;

#[derive(Serialize, Deserialize)]
struct Stored {
    at: u64,
    made: u64,
    /// Absent in the objects of 0.4.0 and earlier.
    sha256: Option<String>,
}

impl Stored {
    fn checksum(at: u64, made: u64) -> String {
        digest(format!("{at} {made}").as_bytes())
    }

    fn is_intact(&self) -> bool {
        let expected = Stored::checksum(self.at, self.made);
        self.sha256.as_ref().is_none_or(|sum| *sum == expected)
    }
}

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
    path(name)?;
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
    let listing = async {
        list(&Archive::open(archive.storage().clone(), archive.env().clone()).await?).await
    };
    let pins = listing.await.map_err(|failure| {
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
    match facts.judge(at).findings.first() {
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
    let there = list(archive).await?;
    let is_taken = there.iter().any(|hold| hold.name == name);
    if let Some(hold) = there
        .into_iter()
        .find(|hold| hold.name == name && hold.at.tso <= at.get())
    {
        catalog::reconcile(archive).await?;
        return Ok(hold);
    }
    if is_taken {
        return Err(holds_later_time(storage, name));
    }
    // Before anything is written, because the storage may not allow deleting it again.
    refuse_truncation(archive).await?;
    let entry = write(storage, name, at).await?;
    match confirm(archive, &entry).await {
        Ok(()) => Ok(Hold::of(&entry)),
        Err(failure) => Err(undo(archive, name, failure).await),
    }
}

/// Records a pin whose object was just written, and fails if a truncation may have overlooked it.
async fn confirm(archive: &Archive, entry: &HoldEntry) -> Result<(), Failure> {
    let add = |catalog: &mut Catalog| {
        catalog.holds.retain(|hold| hold.name != entry.name);
        catalog.holds.push(entry.clone());
    };
    let recorded = catalog::record(archive, add).await?;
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
    let mut old = with_prefix(archive, prefix).await?;
    old.retain(|pin| pin.name != name);
    // Where pins cannot be deleted, no more are added.
    for pin in old.iter().skip(1) {
        release(archive, &pin.name).await?;
    }
    if archive.catalog().holds.iter().all(|pin| pin.name != name) {
        keep_log(archive, &name, at).await?;
    }
    match old.first() {
        Some(pin) => release(archive, &pin.name).await,
        None => Ok(()),
    }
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

fn holds_later_time(archive: &SharedStorage, name: &str) -> Failure {
    Failure::new(
        Code::ObjectExists,
        format!("the pin {name} already protects a later point in time"),
    )
    .at(archive.uri())
    .effect("nothing was changed")
    .action("choose another name, or release that pin first")
}

async fn write(archive: &SharedStorage, name: &str, at: Ts) -> Result<HoldEntry, Failure> {
    let made = time::local_now();
    let entry = HoldEntry {
        name: name.to_owned(),
        at,
        made,
    };
    let written = archive.put_new(&path(name)?, encode(&entry).into()).await;
    written.map_err(|error| match error.kind {
        StorageErrorKind::AlreadyExists => holds_later_time(archive, name),
        _ => error.into(),
    })?;
    Ok(entry)
}

fn encode(hold: &HoldEntry) -> Vec<u8> {
    let (at, made) = (hold.at.get(), hold.made.get());
    let sha256 = Some(Stored::checksum(at, made));
    json::encode(&Stored { at, made, sha256 })
}

/// Lets go of a moment.
pub async fn release(archive: &Archive, name: &str) -> Result<(), Failure> {
    let is_recorded = archive.catalog().holds.iter().any(|hold| hold.name == name);
    if archive.storage().head(&path(name)?).await?.is_none() && !is_recorded {
        return Err(Failure::new(
            Code::ObjectNotFound,
            format!("there is no pin named {name}"),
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

/// The object first: the catalog would adopt it again.
async fn remove(archive: &Archive, name: &str) -> Result<(), Failure> {
    let (storage, path) = (archive.storage(), path(name)?);
    storage.delete(&path).await?;
    let remove = |catalog: &mut Catalog| catalog.holds.retain(|hold| hold.name != name);
    catalog::record(archive, remove).await?;

    // `rewrite_missing` may have written it again in between.
    if storage.head(&path).await?.is_some() {
        storage.delete(&path).await?;
    }
    Ok(())
}

/// All that are held, earliest first. The catalog has the time of a pin, unless an object shows that the name was given again, to an earlier
/// time. An object that cannot be read and that the catalog does not know is an error: what it holds must not go.
pub async fn list(archive: &Archive) -> Result<Vec<Hold>, Failure> {
    let mut holds = archive.catalog().holds.clone();
    for (name, stored) in stored(archive.storage()).await? {
        match (holds.iter_mut().find(|hold| hold.name == name), stored) {
            (Some(recorded), Ok(stored))
                if stored.made != recorded.made && stored.at < recorded.at =>
            {
                *recorded = stored;
            }
            (Some(_), _) => {}
            (None, stored) => holds.push(stored?),
        }
    }
    holds.sort_by_key(|hold| hold.at);
    Ok(holds.iter().map(Hold::of).collect())
}

/// The paths of the objects that cannot be decoded or have a wrong time, with the content that the catalog has.
pub(super) async fn damaged(archive: &Archive) -> Result<Vec<(String, bytes::Bytes)>, Failure> {
    let objects = stored(archive.storage()).await?;
    let mut damaged = Vec::new();
    for hold in &archive.catalog().holds {
        let is_damaged = match objects.iter().find(|(name, _)| *name == hold.name) {
            // One that was made at another time is a new pin of this name.
            Some((_, Ok(found))) => found.made == hold.made && found.at != hold.at,
            Some((_, Err(_))) => true,
            None => false,
        };
        if is_damaged {
            damaged.push((path(&hold.name)?, encode(hold).into()));
        }
    }
    Ok(damaged)
}

/// Writes the objects of the pins that only the catalog has. Returns their paths, and whether each was written.
pub(super) async fn rewrite_missing(archive: &Archive) -> Result<Vec<(String, bool)>, Failure> {
    let (storage, clock) = (archive.storage(), archive.env().clock.as_ref());
    let mut missing = Vec::new();
    for hold in &archive.catalog().holds {
        // The catalog adopts objects of any name.
        let Ok(path) = path(&hold.name) else {
            continue;
        };
        if storage.head(&path).await?.is_some() {
            continue;
        }

        // The object would bring back a pin that is released before or while it is written.
        let read_catalog = || pitr_archive::catalog::read(storage.as_ref(), clock);
        if !read_catalog().await?.catalog.holds.contains(hold) {
            continue;
        }

        let is_written = storage.put_new(&path, encode(hold).into()).await.is_ok();
        if read_catalog().await?.catalog.holds.contains(hold) {
            missing.push((path, is_written));
        } else if is_written {
            storage.delete(&path).await?;
        }
    }
    Ok(missing)
}

/// The name of each object, and its content.
pub(super) async fn stored(
    archive: &SharedStorage,
) -> Result<Vec<(String, Result<HoldEntry, Failure>)>, Failure> {
    let mut holds = Vec::new();
    for object in archive.list(HOLDS_DIR).await? {
        if references::is_guard(&object.path) {
            continue;
        }
        let Some(found) = json::read::<Stored>(archive, &object.path).await? else {
            // It was released since the listing.
            continue;
        };
        let damaged = |what: String| {
            Failure::new(Code::ArchiveDamaged, what)
                .at(format!("{}/{}", archive.uri(), object.path))
                .action("delete the object if the pin is not needed")
        };
        let file = object.path.trim_start_matches(HOLDS_DIR);
        let name = file.strip_suffix(".json").unwrap_or(file).to_owned();
        let entry = |stored: Stored| HoldEntry {
            name: name.clone(),
            at: Ts::new(stored.at),
            made: Ts::new(stored.made),
        };
        let content = match found {
            Ok(stored) if stored.is_intact() => Ok(entry(stored)),
            Ok(_) => Err(damaged("the pin does not match its checksum".to_owned())),
            Err(error) => Err(damaged(error.to_string())),
        };
        holds.push((name, content));
    }
    Ok(holds)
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

fn path(name: &str) -> Result<String, Failure> {
    if is_name(name) {
        return Ok(format!("{HOLDS_DIR}{name}.json"));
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
    use pitr_storage::fault::{self, Call, Fault, FaultPlan, FaultyStorage, Rule};

    #[tokio::test]
    async fn a_refused_pin_is_reported_truthfully_where_deletions_are_denied() {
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
        assert!(failed.effect.contains("was written"), "{failed}");
        assert_eq!(list(&opened).await.unwrap().len(), 1);
    }

    #[tokio::test]
    async fn no_flipped_bit_changes_the_time_of_a_pin() {
        let at = Ts::compose(5_000_000, 7);
        let storage = fixture::log(at, true, Default::default()).await;
        let before = catalog::open(&storage).await.unwrap();
        let pin = keep_log(&before, "audit", at).await.unwrap();
        let recorded = catalog::open(&storage).await.unwrap();

        let path = path("audit").unwrap();
        let current = storage.get(&path).await.unwrap().to_vec();
        let released = format!(r#"{{"at":{at},"made":{}}}"#, pin.made.tso).into_bytes();
        // `before` has a catalog without the pin, so only the checksum protects it.
        for (archive, intact) in [
            (&recorded, &released),
            (&recorded, &current),
            (&before, &current),
        ] {
            for bit in 0..intact.len() * 8 {
                let mut flipped = intact.clone();
                flipped[bit / 8] ^= 1 << (bit % 8);
                storage.put(&path, flipped.into()).await.unwrap();
                match list(archive).await {
                    Ok(pins) => assert_eq!(pins, std::slice::from_ref(&pin), "bit {bit}"),
                    Err(failure) => {
                        assert_eq!(failure.code, Code::ArchiveDamaged);
                        assert_eq!(archive.catalog().holds, []);
                    }
                }
            }
        }
    }

    #[tokio::test]
    async fn a_name_holds_one_moment_until_it_is_released() {
        let archive = pitr_storage::open_url("memory://").unwrap();
        let (late, early) = (Ts::compose(9_000_000, 0), Ts::compose(5_000_000, 0));
        write(&archive, "before.json", late).await.unwrap();
        write(&archive, "audit_2026", early).await.unwrap();
        let again = write(&archive, "audit_2026", late).await.unwrap_err();
        assert_eq!(again.exit(), Exit::Conflict);
        let opened = catalog::open(&archive).await.unwrap();
        let held = list(&opened).await.unwrap();
        let names: Vec<_> = held.iter().map(|hold| &hold.name[..]).collect();
        assert_eq!(names, ["audit_2026", "before.json"]);
        assert_eq!(held[0].at.tso, early.get());
        release(&opened, "audit_2026").await.unwrap();
        let gone = release(&opened, "audit_2026").await.unwrap_err();
        assert_eq!(gone.exit(), Exit::NotFound);
        for name in ["", "../claim", "a/b", ".hidden", &"x".repeat(65)] {
            let refused = write(&archive, name, late).await.unwrap_err();
            assert_eq!(refused.exit(), Exit::Usage, "{name}");
        }
    }
}
