//! The time zone of this machine. An unknown name is an error, never UTC.

use std::sync::OnceLock;
use std::{env, fs, io};

use jiff::tz::{TimeZone, TimeZoneDatabase};
use jiff::{Timestamp, ZonedDateTime};

/// Where a system keeps its time zone.
const LOCALTIME: &str = "/etc/localtime";

/// Why the time zone of this machine is unknown.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum UnknownZone {
    /// `TZ` is misspelt, for example.
    #[error("the environment variable `TZ` is `{0}`, which is not a time zone")]
    Variable(String),
    /// The file is damaged, or a link to a zone that does not exist.
    #[error("`{LOCALTIME}` is not a valid time zone file")]
    File,
}

/// The time zone that `TZ` names, or else /etc/localtime. It is read once. A machine without either has UTC, as for
/// all other programs.
pub fn local_zone() -> Result<TimeZone, UnknownZone> {
    static ZONE: OnceLock<Result<TimeZone, UnknownZone>> = OnceLock::new();
    ZONE.get_or_init(find).clone()
}

/// The same for what is only shown, always with its offset: UTC if the zone is unknown.
pub fn shown_zone() -> TimeZone {
    local_zone().unwrap_or(TimeZone::UTC)
}

/// The time on this machine, for what is only shown.
pub fn local_clock() -> ZonedDateTime {
    Timestamp::now().to_zoned_datetime(shown_zone())
}

fn find() -> Result<TimeZone, UnknownZone> {
    if let Ok(zone) = TimeZone::try_system()
        && !zone.is_unknown()
    {
        return Ok(zone);
    }
    // The system may have only a part of the database: some keep old names such as `US/Eastern` in another package.
    if let Some(name) = env::var_os("TZ") {
        let name = name.to_string_lossy().into_owned();
        return by_name(&name).ok_or(UnknownZone::Variable(name));
    }
    match fs::read_link(LOCALTIME) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(TimeZone::UTC),
        Err(_) => Err(UnknownZone::File),
        Ok(target) => by_name(&target.to_string_lossy()).ok_or(UnknownZone::File),
    }
}

/// A zone of the IANA database by its name, or by the path of its file.
pub(super) fn by_name(name: &str) -> Option<TimeZone> {
    let name = name
        .rsplit("zoneinfo/")
        .next()
        .unwrap_or(name)
        .trim_start_matches(':');
    let found = TimeZone::get(name).or_else(|_| TimeZoneDatabase::bundled().get(name));
    found.ok().filter(|zone| !zone.is_unknown())
}
