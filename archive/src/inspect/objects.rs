//! What the name of an object says without reading it: its kind, its store and, as far as it can
//! be known, the span of time outside of which it has no record. Names of forms that are not known
//! span everything, so that no filter ever hides them.

use jiff::civil::{Date, Time};
use jiff::tz::TimeZone;
use pitr_format::Ts;
use pitr_format::object_name::{CHECKPOINT_DIR, CHECKPOINT_SUFFIX, MetaName, ROOT_DIR};
use pitr_storage::{ObjectInfo, SharedStorage, StorageError};

use super::span::Span;
use crate::layout;
pub use crate::layout::Kind;

/// Beginning of the names of the temporary objects of `speed-test`.
pub const SPEED_TEST_PREFIX: &str = "tikv-pitr/speed-test-";
/// An hour of a ts' physical part.
const HOUR_MS: u64 = 60 * 60 * 1000;

/// What a name says.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Name {
    /// Kind.
    pub kind: Kind,
    /// Store that wrote it.
    pub store: Option<u64>,
    /// No record is older.
    pub earliest: Option<Ts>,
    /// No record is newer.
    pub latest: Option<Ts>,
}

impl Name {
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
    let kind = layout::find(path).map_or(Kind::Other, |object| object.kind);
    let nothing = Name {
        kind,
        store: None,
        earliest: None,
        latest: None,
    };
    match kind {
        Kind::Meta => meta(path).unwrap_or(nothing),
        Kind::Log | Kind::SchemaLog => log(path, kind).unwrap_or(nothing),
        Kind::Checkpoint => {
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
        kind: Kind::Meta,
        store: name.store_id,
        earliest: bounded.then_some(name.min_ts),
        latest: bounded.then_some(name.max_ts),
    })
}

/// `v1/YYYYMMDD/HH/STORE/[…/]MIN_TS-UUID.log`; day and hour are those of the newest record, in UTC.
fn log(path: &str, kind: Kind) -> Option<Name> {
    let mut parts = path.strip_prefix(ROOT_DIR)?.split('/');
    let (day, hour, store) = (parts.next()?, parts.next()?, parts.next()?);
    let earliest = parts.next_back()?.split_once('-')?.0.parse().ok()?;
    Some(Name {
        kind,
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
    fn the_kind_follows_from_the_name() {
        for (path, kind) in [
            ("backupmeta", Kind::BackupMeta),
            ("backup.lock", Kind::Lock),
            ("tikv-pitr/start.json", Kind::Start),
            ("tikv-pitr/raw-keys.json", Kind::Start),
            ("v1_stream_trancate_safepoint.txt", Kind::TruncateSafepoint),
            ("v1/backupmeta/x.meta", Kind::Meta),
            ("v1/backupmeta/x.txt", Kind::Other),
            ("v1/global_checkpoint/1.ts", Kind::Checkpoint),
            ("v1/migrations/00000001.mgrt", Kind::Migration),
            ("v1/20261122/02/1/5-u.log", Kind::Log),
            ("v1/20261122/02/1/schema-meta/5-u.log", Kind::SchemaLog),
            ("tikv-pitr/speed-test-1/small-0", Kind::SpeedTest),
            ("notes.txt", Kind::Other),
        ] {
            assert_eq!(read_name(path).kind, kind, "{path}");
        }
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
