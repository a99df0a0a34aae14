//! Moments that are held against retention: `keep` and `release`. They are entries of the catalog, which stock `br log truncate` does not
//! read.

use pitr_archive::Archive;
pub use pitr_archive::catalog::LOST_CATALOG_PIN;
use pitr_archive::open::truncated_to;
use pitr_failure::{Code, Failure, advice, command};
use pitr_format::Ts;
use pitr_format::catalog::{Catalog, HoldEntry};
use pitr_notation::time;
use pitr_storage::SharedStorage;
use schemars::JsonSchema;
use serde::Serialize;

use super::catalog;
use super::running::running;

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
pub async fn undo(archive: &Archive, name: &str, failure: Failure) -> Failure {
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

/// Fails unless `name` is a valid name for a pin.
pub fn check_name(name: &str) -> Result<(), Failure> {
    if is_name(name) {
        return Ok(());
    }
    let what = format!("`{name}` is not a valid pin name: {}", name_rule());
    Err(Failure::new(Code::BadArguments, what))
}
