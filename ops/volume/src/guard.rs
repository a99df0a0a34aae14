//! The keys that keep JuiceFS clients of a restored volume from deleting objects that it shares with the original.
//!
//! JuiceFS has no read-only volumes, so each way to delete objects is closed separately:
//!
//! | key | effect |
//! |---|---|
//! | a session that never expires | `juicefs destroy` refuses a volume with sessions |
//! | a malformed entry in the list of deleted files | `juicefs gc` fails there, before it looks for objects without a file. Other commands skip it |
//! | the times of the last clean-ups, far in the future | mounts start no background clean-up |
//! | a very long trash | deletions and compactions keep their objects |
//!
//! Source: juicedata/juicefs `cmd/{destroy,gc}.go`, `pkg/meta/{base,tkv}.go`.

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};

use crate::keys::{TRASH_INODE, attributes_key};
use crate::ranges::{key_of, setting_key};
use crate::stand_in;

/// The trash of a guarded volume. It must not reach back before 1970: JuiceFS compares that time as an unsigned number.
const GUARDED_TRASH_DAYS: u64 = 10_000;
/// The year 3000, in seconds since 1970.
const FAR_FUTURE: [u8; 8] = 32_503_680_000_i64.to_be_bytes();
/// Clients count their sessions from 1.
const SESSION_ID: [u8; 8] = i64::MAX.to_be_bytes();
/// The counters with which clients agree on the next run of each clean-up.
const CLEANUP_COUNTERS: [&[u8]; 4] = [
    b"ClastCleanupFiles",
    b"ClastCleanupSessions",
    b"ClastCleanupTrash",
    b"CnextCleanupSlices",
];
/// It sorts before all valid entries, so `juicefs gc` reaches none of them.
const MALFORMED_DELETION: &[u8] = b"D\0";
const HOST_NAME: &str = "tikv-pitr";
const TRASH_DAYS_FIELD: &str = "TrashDays";

/// The description of the guard's session. `juicefs destroy` prints the first two fields when it refuses.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct SessionInfo {
    host_name: String,
    mount_point: String,
    original_trash_days: u64,
}

/// The key that only a guarded volume has.
pub fn marker_key(volume: &str) -> Bytes {
    key_of(volume, &[b"SI", &SESSION_ID[..]].concat())
}

/// The key of the guard's session, which belongs to no client.
pub fn session_key(volume: &str) -> Bytes {
    key_of(volume, &[b"SE", &SESSION_ID[..]].concat())
}

/// The key of the trash folder. A volume that was formatted without a trash lacks it, and could then delete no file.
pub fn trash_key(volume: &str) -> Bytes {
    attributes_key(volume, TRASH_INODE).into()
}

/// The keys to delete when the guard is lifted. The marker is last, so that an interrupted removal can be repeated.
pub fn keys_to_delete(volume: &str) -> Vec<Bytes> {
    let records = CLEANUP_COUNTERS.into_iter().chain([MALFORMED_DELETION]);
    let mut keys: Vec<_> = records.map(|record| key_of(volume, record)).collect();
    keys.extend([session_key(volume), marker_key(volume)]);
    keys
}

/// Every key that a guard may write.
pub fn all_keys(volume: &str) -> Vec<Bytes> {
    let mut keys = keys_to_delete(volume);
    keys.extend([trash_key(volume), setting_key(volume)]);
    keys
}

/// Returns the keys and values that guard a volume, in ascending order, given the present values of its settings and its marker.
pub fn pairs(
    volume: &str,
    setting: &[u8],
    marker: Option<&[u8]>,
    has_trash: bool,
) -> Result<Vec<(Bytes, Bytes)>, serde_json::Error> {
    let mut setting: Map<String, Value> = serde_json::from_slice(setting)?;
    let info = SessionInfo {
        host_name: HOST_NAME.to_owned(),
        mount_point: "this copy shares its bucket: see `tikv-pitr volumes own --help`".to_owned(),
        original_trash_days: original_trash_days(&setting, marker),
    };
    setting.insert(TRASH_DAYS_FIELD.to_owned(), GUARDED_TRASH_DAYS.into());

    let mut pairs = Vec::new();
    if !has_trash {
        pairs.push((trash_key(volume), stand_in::folder_attributes().into()));
    }
    for record in CLEANUP_COUNTERS.into_iter().chain([MALFORMED_DELETION]) {
        pairs.push((key_of(volume, record), Bytes::from_static(&FAR_FUTURE)));
    }
    pairs.extend([
        (session_key(volume), Bytes::from_static(&FAR_FUTURE)),
        (marker_key(volume), serde_json::to_vec(&info)?.into()),
        (setting_key(volume), serde_json::to_vec(&setting)?.into()),
    ]);
    Ok(pairs)
}

/// Returns the keys and values that guard a volume in a read-only cluster. Only `juicefs destroy` and `juicefs gc` delete objects without
/// writing to the cluster first.
pub fn pairs_of_view(volume: &str) -> [(Bytes, Bytes); 3] {
    let info = json!({"HostName": HOST_NAME, "MountPoint": "this view shares the bucket of the live volume"});
    [
        (
            key_of(volume, MALFORMED_DELETION),
            Bytes::from_static(&FAR_FUTURE),
        ),
        (session_key(volume), Bytes::from_static(&FAR_FUTURE)),
        (marker_key(volume), info.to_string().into()),
    ]
}

/// Returns the settings of a guarded volume with the trash that it had before.
pub fn unguarded_setting(setting: &[u8], marker: &[u8]) -> Result<Bytes, serde_json::Error> {
    let mut setting: Map<String, Value> = serde_json::from_slice(setting)?;
    let days = original_trash_days(&setting, Some(marker));
    setting.insert(TRASH_DAYS_FIELD.to_owned(), days.into());
    Ok(serde_json::to_vec(&setting)?.into())
}

/// A value that the user has set since the guard wins over the saved one.
fn original_trash_days(setting: &Map<String, Value>, marker: Option<&[u8]>) -> u64 {
    let days = setting.get(TRASH_DAYS_FIELD).and_then(Value::as_u64);
    let saved = marker.and_then(|marker| serde_json::from_slice::<SessionInfo>(marker).ok());
    match (days, saved) {
        (Some(GUARDED_TRASH_DAYS), Some(saved)) => saved.original_trash_days,
        _ => days.unwrap_or_default(),
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;
    use crate::setting::Setting;

    const SETTING: &[u8] = br#"{"Name":"v","TrashDays":3,"Capacity":18446744073709551615}"#;

    /// Returns the new settings and the marker.
    fn guard(setting: &[u8], marker: Option<&[u8]>) -> (Bytes, Bytes) {
        let written = BTreeMap::from_iter(pairs("v", setting, marker, true).unwrap());
        let value = |key: Bytes| written[&key].clone();
        (value(setting_key("v")), value(marker_key("v")))
    }

    #[test]
    fn the_keys_ascend_and_are_all_listed() {
        let written = pairs("v", SETTING, None, false).unwrap();
        let written: Vec<_> = written.into_iter().map(|(key, _)| key).collect();
        let mut listed = all_keys("v");
        listed.sort();
        assert_eq!(written, listed);
    }

    #[test]
    fn the_copy_of_a_copy_gets_the_original_settings_back() {
        let (setting, marker) = guard(SETTING, None);
        let days = Setting::parse(&setting).unwrap().trash_days;
        assert_eq!(days, GUARDED_TRASH_DAYS);
        let (setting, marker) = guard(&setting, Some(&marker));
        let lifted = unguarded_setting(&setting, &marker).unwrap();
        let parse = |value| serde_json::from_slice::<Value>(value).unwrap();
        assert_eq!(parse(&lifted), parse(SETTING));
    }

    #[test]
    fn a_trash_that_the_user_has_set_meanwhile_stays() {
        let (_, marker) = guard(SETTING, None);
        let lifted = unguarded_setting(br#"{"TrashDays":14}"#, &marker).unwrap();
        assert_eq!(Setting::parse(&lifted).unwrap().trash_days, 14);
    }
}
