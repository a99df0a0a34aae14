//! Moments that are held against retention: `keep` and `release`. Each is a small object in the archive, named by its user:
//!
//! ```json
//! {"at":470630700887572481,"made":470630700887572481}
//! ```
//!
//! Stock `br log truncate` does not know them. Objects of snapshots that refer to files of others lie beside them, and hold nothing here:
//! see [`references`].

use pitr_archive::Archive;
use pitr_archive::open::truncated_to;
use pitr_format::Ts;
use pitr_format::object_name::HOLDS_DIR;
use pitr_storage::{SharedStorage, StorageErrorKind};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::codes::Code;
use crate::failure::Failure;
use crate::retention::references;
use crate::{retention, time};

/// Letters of a name at most.
const LONGEST: usize = 64;

#[derive(Serialize, Deserialize)]
struct Stored {
    at: u64,
    made: u64,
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

/// Holds a moment that can still be restored. A name that holds an earlier one already holds this one too, and stays as it
/// is; one that holds a later moment is an error.
pub async fn keep(archive: &Archive, name: &str, at: Ts) -> Result<Hold, Failure> {
    let (info, storage) = (&archive.info, archive.storage());
    let window = info.recoverable().ok_or_else(|| {
        Failure::new(Code::NoCheckpoint, "the archive has no checkpoint").at(&info.uri)
    })?;
    if at < window.from || at > window.to {
        let what = format!(
            "{} cannot be held: the archive reaches from {} to {}",
            time::line(at),
            time::line(window.from),
            time::line(window.to)
        );
        return Err(Failure::new(Code::OutsideWindow, what).at(&info.uri));
    }
    let there = list(storage).await?;
    if let Some(hold) = there
        .into_iter()
        .find(|hold| hold.name == name && hold.at.tso <= at.get())
    {
        return Ok(hold);
    }
    let hold = write(storage, name, at).await?;
    // A truncation looks at what is held once it has its lock, so that one of the two sees the other.
    if let Some(truncation) = retention::running(storage).await? {
        release(storage, name).await?;
        let who = truncation.who();
        let what =
            format!("the archive is being truncated by {who}, and what is to be held may go");
        return Err(Failure::new(Code::TruncationRunning, what)
            .at(&info.uri)
            .effect("nothing is held")
            .action(truncation.action()));
    }
    // One may have ended since the archive was opened.
    let begin = truncated_to(storage.as_ref(), archive.env().clock.as_ref()).await?;
    if at < begin {
        release(storage, name).await?;
        let what = format!(
            "{} cannot be held: the archive has just been truncated, and begins at {}",
            time::line(at),
            time::line(begin)
        );
        return Err(Failure::new(Code::OutsideWindow, what)
            .at(&info.uri)
            .effect("nothing is held"));
    }
    Ok(hold)
}

async fn write(archive: &SharedStorage, name: &str, at: Ts) -> Result<Hold, Failure> {
    let made = time::local_now();
    let stored = Stored {
        at: at.get(),
        made: made.get(),
    };
    // Numbers always have a JSON form.
    let text = serde_json::to_vec(&stored).unwrap_or_default();
    let written = archive.put_new(&path(name)?, text.into()).await;
    written.map_err(|error| match error.kind {
        StorageErrorKind::AlreadyExists => Failure::new(
            Code::ObjectExists,
            format!("{name} holds a later moment already"),
        )
        .at(archive.uri())
        .effect("nothing was changed")
        .action("take another name, or release that one first"),
        _ => error.into(),
    })?;
    Ok(Hold {
        name: name.to_owned(),
        at: time::show(at),
        made: time::show(made),
    })
}

/// Lets go of a moment.
pub async fn release(archive: &SharedStorage, name: &str) -> Result<(), Failure> {
    let path = path(name)?;
    if archive.head(&path).await?.is_none() {
        return Err(
            Failure::new(Code::ObjectNotFound, format!("{name} holds nothing"))
                .at(archive.uri())
                .action("`tikv-pitr keep` without a name lists what is held"),
        );
    }
    Ok(archive.delete(&path).await?)
}

/// All that are held, earliest first. One that cannot be read is an error: what it holds must not go.
pub async fn list(archive: &SharedStorage) -> Result<Vec<Hold>, Failure> {
    let mut holds = Vec::new();
    for object in archive.list(HOLDS_DIR).await? {
        if references::is_guard(&object.path) {
            continue;
        }
        let text = archive.get(&object.path).await?;
        let damaged = |error: serde_json::Error| {
            Failure::from_error(Code::ArchiveDamaged, &error)
                .at(format!("{}/{}", archive.uri(), object.path))
                .action("delete the object if nothing is to be held by it")
        };
        let stored: Stored = serde_json::from_slice(&text).map_err(damaged)?;
        let name = object.path.trim_start_matches(HOLDS_DIR);
        holds.push(Hold {
            name: name.strip_suffix(".json").unwrap_or(name).to_owned(),
            at: time::show(Ts::new(stored.at)),
            made: time::show(Ts::new(stored.made)),
        });
    }
    holds.sort_by_key(|hold| hold.at.tso);
    Ok(holds)
}

fn path(name: &str) -> Result<String, Failure> {
    let is_plain = |c: char| c.is_ascii_alphanumeric() || "-_.".contains(c);
    let is_name = !name.is_empty() && name.len() <= LONGEST && !name.starts_with('.');
    match is_name && name.chars().all(is_plain) {
        true => Ok(format!("{HOLDS_DIR}{name}.json")),
        false => Err(Failure::new(
            Code::BadArguments,
            format!(
                "`{name}` is no name for it: letters, digits, `-`, `_` and `.` are, {LONGEST} at most"
            ),
        )),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::failure::Exit;

    #[tokio::test]
    async fn a_name_holds_one_moment_until_it_is_released() {
        let archive = pitr_storage::open_url("memory://").unwrap();
        let (late, early) = (Ts::compose(9_000_000, 0), Ts::compose(5_000_000, 0));
        write(&archive, "before.json", late).await.unwrap();
        write(&archive, "audit_2026", early).await.unwrap();
        let again = write(&archive, "audit_2026", late).await.unwrap_err();
        assert_eq!(again.exit(), Exit::Conflict);
        let held = list(&archive).await.unwrap();
        let names: Vec<_> = held.iter().map(|hold| &hold.name[..]).collect();
        assert_eq!(names, ["audit_2026", "before.json"]);
        assert_eq!(held[0].at.tso, early.get());
        release(&archive, "audit_2026").await.unwrap();
        let gone = release(&archive, "audit_2026").await.unwrap_err();
        assert_eq!(gone.exit(), Exit::NotFound);
        for name in ["", "../claim", "a/b", ".hidden", &"x".repeat(65)] {
            let refused = write(&archive, name, late).await.unwrap_err();
            assert_eq!(refused.exit(), Exit::Usage, "{name}");
        }
    }
}
