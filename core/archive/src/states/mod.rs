//! Reads the index of the long-term states: snapshots that stand alone, and outlast the log around them.

mod entry;
mod period;

use bytes::Bytes;
use pitr_format::Ts;
use pitr_format::catalog::digest;
use pitr_storage::{Storage, empty_if_oversized, if_exists};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

pub use self::entry::{Name, STATES_DIR, State, StateDamage};
pub use self::period::{Period, Unit};
use crate::catalog::{Generations, Series, contended};
use crate::damage::Damage;
use crate::error::ArchiveError;
use crate::open::Archive;

/// The generations of the index.
pub const INDEX: Series = Series {
    dir: "tikv-pitr/states/index/",
    digits: 20,
    retained: 2,
};
/// Attempts of a read or a change that other writers interfere with.
pub const ATTEMPTS: u32 = 16;
const HEAD: &str = "tikv-pitr states 1";

/// The part of the index that a restore needs.
#[derive(Default, Deserialize)]
pub struct Entries {
    generation: u64,
    /// Oldest first.
    pub states: Vec<State>,
}

/// Encodes an index or the record of a state: a line with the SHA-256, a line with the version, and JSON.
pub fn encode(value: &impl Serialize) -> Bytes {
    let json = serde_json::to_string(value).unwrap_or_default();
    let content = format!("{HEAD}\n{json}");
    format!("{}\n{content}", digest(content.as_bytes())).into()
}

/// Decodes the result of [`encode`]. Returns `None` if it is damaged, and fails if a newer version has written it.
pub fn decode<T: DeserializeOwned>(path: &str, bytes: &[u8]) -> Result<Option<T>, ArchiveError> {
    let lines = std::str::from_utf8(bytes)
        .unwrap_or_default()
        .split_once('\n');
    let Some((_, content)) = lines.filter(|(sum, rest)| *sum == digest(rest.as_bytes())) else {
        return Ok(None);
    };
    let known = content.split_once('\n').filter(|(head, _)| *head == HEAD);
    let value = known.and_then(|(_, text)| serde_json::from_str(text).ok());
    Ok(Some(value.ok_or_else(|| Damage::newer(path))?))
}

/// Reads the newest generation of the index in two requests; the default if there is none.
pub async fn read<T: DeserializeOwned + Default>(storage: &dyn Storage) -> Result<T, ArchiveError> {
    for _ in 0..ATTEMPTS {
        let Some(generation) = Generations::of(storage, INDEX).newest().await? else {
            return Ok(T::default());
        };
        let mut damaged = None;
        for path in INDEX.paths(generation) {
            if let Some(bytes) = if_exists(empty_if_oversized(storage.get(&path).await))? {
                if decode::<Entries>(&path, &bytes)?.is_some_and(|it| it.generation == generation) {
                    return Ok(decode(&path, &bytes)?.unwrap_or_default());
                }
                damaged = Some(path);
            }
        }
        if let Some(path) = damaged {
            let what = "the index of the long-term states is damaged, and has no intact copy";
            return Err(Damage::new(path, what).into());
        }
    }
    Err(contended(storage, "read").into())
}

/// Returns the best state of a time.
pub fn choose<'a>(archive: &Archive, states: &'a [State], at: Ts) -> Option<&'a State> {
    let own = states
        .iter()
        .filter(|state| state.at == at && !state.is_discarded(archive));
    own.min_by_key(|state| (!state.inherited.is_empty(), state.damage.is_some()))
}
