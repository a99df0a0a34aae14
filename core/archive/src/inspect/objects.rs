//! What the name of an object says without reading it: its type, its store and, as far as it can
//! be known, the span of time outside of which it has no record. Names of forms that are not known
//! span everything, so that no filter ever hides them.

use jiff::civil::{Date, Time};
use jiff::tz::TimeZone;
use pitr_format::Ts;
use pitr_format::object_name::{CHECKPOINT_DIR, CHECKPOINT_SUFFIX, MetaName, ROOT_DIR};
use pitr_storage::{ObjectInfo, SharedStorage, StorageError};

use super::span::Span;
use crate::layout;

/// Beginning of the names of the temporary objects of `speed-test`.
pub const SPEED_TEST_PREFIX: &str = "tikv-pitr/speed-test-";
/// An hour of a ts' physical part.
const HOUR_MS: u64 = 60 * 60 * 1000;

/// What a name says.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Name {
    /// The name of its [type](layout::ObjectType); `None` if it belongs to no archive.
    pub object_type: Option<&'static str>,
    /// Store that wrote it.
    pub store: Option<u64>,
    /// No record is older.
    pub earliest: Option<Ts>,
    /// No record is newer.
    pub latest: Option<Ts>,
}

impl Name {
    /// Whether it is a log file, whose name has only the hour of its newest record.
    pub fn is_log(&self) -> bool {
        matches!(self.object_type, Some(layout::LOG | layout::SCHEMA_LOG))
    }

    /// Whether the object may have a record of that time.
    pub fn may_meet(&self, span: Span) -> bool {
        let (earliest, latest) = (self.earliest, self.latest);
        span.meets(earliest.unwrap_or(Ts::ZERO), latest.unwrap_or(Ts::MAX))
    }
}

/// The objects that may have a record of that time, by name, from one listing.
pub async fn list(
    storage: &SharedStorage,
    span: Span,
) -> Result<Vec<(ObjectInfo, Name)>, StorageError> {
    let listed = storage.list("").await?.into_iter();
    let named = listed.map(|object| {
        let name = read_name(&object.path);
        (object, name)
    });
    Ok(named.filter(|(_, name)| name.may_meet(span)).collect())
}

/// Reads a name.
pub fn read_name(path: &str) -> Name {
    let nothing = Name {
        object_type: layout::find(path).map(|object| object.name),
        store: None,
        earliest: None,
        latest: None,
    };
    match nothing.object_type {
        Some(layout::META) => meta(path).unwrap_or(nothing),
        Some(log_type) if nothing.is_log() => log(path, log_type).unwrap_or(nothing),
        Some(layout::CHECKPOINT) => {
            let stem = path.strip_prefix(CHECKPOINT_DIR);
            let stem = stem.and_then(|name| name.strip_suffix(CHECKPOINT_SUFFIX));
            let store = stem.and_then(|stem| stem.parse().ok());
            Name { store, ..nothing }
        }
        _ => nothing,
    }
}

fn meta(path: &str) -> Option<Name> {
    let name = MetaName::parse(path).ok()?;
    // Names of the first forms, and of metas without records, have no bounds.
    let bounded = !name.max_ts.is_zero();
    Some(Name {
        object_type: Some(layout::META),
        store: name.store_id,
        earliest: bounded.then_some(name.min_ts),
        latest: bounded.then_some(name.max_ts),
    })
}

/// `v1/YYYYMMDD/HH/STORE/[…/]MIN_TS-UUID.log`; day and hour are those of the newest record, in UTC.
fn log(path: &str, object_type: &'static str) -> Option<Name> {
    let mut parts = path.strip_prefix(ROOT_DIR)?.split('/');
    let (day, hour, store) = (parts.next()?, parts.next()?, parts.next()?);
    let earliest = parts.next_back()?.split_once('-')?.0.parse().ok()?;
    Some(Name {
        object_type: Some(object_type),
        store: Some(store.parse().ok()?),
        earliest: Some(Ts::new(earliest)),
        latest: Some(end_of_hour(day, hour)?),
    })
}

fn end_of_hour(day: &str, hour: &str) -> Option<Ts> {
    let day = Date::strptime("%Y%m%d", day).ok()?;
    let hour = Time::new(hour.parse().ok()?, 0, 0, 0).ok()?;
    let begin = day
        .to_datetime(hour)
        .to_zoned_datetime(TimeZone::UTC)
        .ok()?
        .timestamp();
    let end = u64::try_from(begin.as_millisecond())
        .ok()?
        .checked_add(HOUR_MS)?;
    Some(Ts::compose(end, 0).prev())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_type_follows_from_the_name() {
        for (path, name) in [
            ("backupmeta", "backup-meta"),
            ("backup.lock", "lock"),
            ("tikv-pitr/start.json", "start"),
            ("tikv-pitr/raw-keys.json", "raw-keys"),
            ("v1_stream_trancate_safepoint.txt", "truncate-safepoint"),
            ("v1/backupmeta/x.meta", "meta"),
            ("v1/backupmeta/x.txt", "br-object"),
            ("v1/global_checkpoint/1.ts", "checkpoint"),
            ("v1/migrations/00000001.mgrt", "migration"),
            ("v1/20261122/02/1/5-u.log", "log"),
            ("v1/20261122/02/1/schema-meta/5-u.log", "schema-log"),
            ("tikv-pitr/speed-test-1/small-0", "speed-test"),
        ] {
            assert_eq!(read_name(path).object_type, Some(name), "{path}");
        }
        assert_eq!(read_name("notes.txt").object_type, None);
        assert_eq!(read_name("v1/global_checkpoint/14.ts").store, Some(14));
    }

    #[test]
    fn a_log_file_spans_from_its_first_ts_to_the_end_of_its_hour() {
        let path = "v1/20261122/02/7/schema-meta/470630705605902339-96ea2aa4.log";
        let name = read_name(path);
        assert_eq!(name.store, Some(7));
        assert_eq!(name.earliest, Some(Ts::new(470_630_705_605_902_339)));
        // 2026-11-22T02:59:59.999Z
        assert_eq!(name.latest.unwrap().physical_ms(), 1_795_316_399_999);
        assert!(name.latest > name.earliest);
    }

    #[test]
    fn a_meta_spans_what_its_name_says() {
        let path = "v1/backupmeta/06880421935400010000000000000001-d0688042131A80001l0688042131A80002u068804217734001Dp0000000000000000.meta";
        let name = read_name(path);
        assert_eq!(name.store, Some(1));
        assert_eq!(name.earliest.unwrap().get(), 0x0688_0421_31A8_0002);
        assert_eq!(name.latest.unwrap().get(), 0x0688_0421_7734_001D);
    }

    #[test]
    fn a_name_of_an_unknown_form_has_no_bounds() {
        for path in [
            "v1/2026/02/1/5-u.log",
            "v1/20261122/24/1/5-u.log",
            "v1/20261322/02/1/5-u.log",
            "v1/20261122/02/one/5-u.log",
            "v1/20261122/02/1/five-u.log",
            "v1/x.log",
            "v1/backupmeta/strange.meta",
        ] {
            let name = read_name(path);
            assert_eq!((name.earliest, name.latest), (None, None), "{path}");
        }
    }
}
