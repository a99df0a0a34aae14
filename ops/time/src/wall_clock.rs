//! Calendar times: `[DATE] TIME [OFFSET or ZONE]` in the syntax of ISO 8601.
//!
//! A missing date or zone is taken from this machine. An ambiguous time is an error that lists its meanings.

use jiff::civil::{DateTime, Time};
use jiff::fmt::temporal::{Pieces, TimeZoneAnnotation, TimeZoneAnnotationKind};
use jiff::tz::{AmbiguousOffset, TimeZone};
use jiff::{Timestamp, ZonedDateTime};

use crate::point::{TimeError, unknown};
use crate::zone::{UnknownZone, by_name, local_zone};

/// No zone is further from UTC. `jiff` accepts more, and would read the period `20:48-21:00` as one time.
const MAX_OFFSET_SECONDS: i32 = 14 * 3600;

/// The present on this machine.
pub(super) struct Here {
    /// Now.
    pub now: Timestamp,
    /// Whose time the clocks show.
    pub zone: Result<TimeZone, UnknownZone>,
}

impl Here {
    /// That of the system.
    pub fn now() -> Self {
        Here {
            now: Timestamp::now(),
            zone: local_zone(),
        }
    }

    /// When the clocks show the same tomorrow.
    pub fn in_a_day(&self) -> Option<Self> {
        let zone = self.zone.clone();
        let today = self
            .now
            .to_zoned_datetime(zone.clone().unwrap_or(TimeZone::UTC));
        let now = today.tomorrow().ok()?.timestamp();
        Some(Here { now, zone })
    }
}

/// Returns the instant, and whether the text lacks a date or an offset.
pub(super) fn read(text: &str, here: &Here) -> Result<(Timestamp, bool), TimeError> {
    let (iso, has_date) = to_iso(text).ok_or_else(|| unknown(text))?;
    // Other types of `jiff` ignore the pieces that they do not need, such as an offset.
    let pieces = Pieces::parse(&iso).map_err(|_| unknown(text))?;
    let time = pieces.time().ok_or_else(|| unknown(text))?;
    let offset = pieces.to_numeric_offset();
    let named = pieces
        .time_zone_annotation()
        .map(|annotation| named_zone(text, annotation))
        .transpose()?;
    let zone = match (offset, &named) {
        (Some(offset), _) if offset.seconds().abs() > MAX_OFFSET_SECONDS => {
            return Err(unknown(text));
        }
        (Some(offset), _) => TimeZone::fixed(offset),
        (None, Some(zone)) => zone.clone(),
        (None, None) => here.zone.clone().map_err(|reason| TimeError::NoLocalZone {
            text: text.to_owned(),
            reason,
        })?,
    };

    let clock = Clock { text, zone };
    let at = if has_date {
        clock.moment(pieces.date().to_datetime(time))?
    } else {
        clock.last_time(time, here.now)?
    };
    if named.is_some_and(|zone| zone.to_offset(at.timestamp()) != at.offset()) {
        return Err(TimeError::ConflictingZones(text.to_owned()));
    }
    Ok((at.timestamp(), !has_date || offset.is_none()))
}

/// Rewrites `8:05 +0800` as `1970-01-01T08:05+0800`, and `2026-11-22 10:00 UTC` as `2026-11-22T10:00[UTC]`. Also returns whether the
/// date is that of the text.
fn to_iso(text: &str) -> Option<(String, bool)> {
    let mut words: Vec<_> = text.split_whitespace().collect();
    let zone = match words.pop_if(|word| !word.starts_with(|c: char| c.is_ascii_digit())) {
        Some(offset) if offset.starts_with(['+', '-']) => offset.to_owned(),
        Some(name) => format!("[{name}]"),
        None => String::new(),
    };
    let clock = words.join(" ");
    let (date, time) = match clock.split_once([' ', 'T', 't']) {
        Some((date, time)) if !date.contains(':') => (Some(date), time),
        _ => (None, clock.as_str()),
    };
    // Without the colon, the name of a pin such as `2026-11-22T10` would be a time.
    let (hour, rest) = time.split_once(':')?;
    // `10:00-11:00` is a period, and not a time with an offset.
    if rest.get(2..3) == Some("-") && !text.contains('T') {
        return None;
    }
    // `jiff` skips an annotation such as `[key=value]`.
    if !(1..=2).contains(&hour.len()) || text.contains('=') {
        return None;
    }
    let day = date.unwrap_or("1970-01-01");
    Some((format!("{day}T{hour:0>2}:{rest}{zone}"), date.is_some()))
}

/// The database also has `EST` and `CET`, but people use an abbreviation for several offsets.
fn named_zone(text: &str, annotation: &TimeZoneAnnotation) -> Result<TimeZone, TimeError> {
    let TimeZoneAnnotationKind::Named(name) = annotation.kind() else {
        return Err(unknown(text));
    };
    let name = name.as_str();
    match by_name(name) {
        Some(zone) if name.contains('/') || name.eq_ignore_ascii_case("UTC") => Ok(zone),
        _ => Err(TimeError::NotAZone {
            text: text.to_owned(),
            word: name.to_owned(),
        }),
    }
}

/// The clock that a text was read from.
struct Clock<'a> {
    text: &'a str,
    zone: TimeZone,
}

impl Clock<'_> {
    /// When it showed this.
    fn moment(&self, at: DateTime) -> Result<ZonedDateTime, TimeError> {
        let found = self.zone.to_ambiguous_zoned_datetime(at);
        let failed = |_| unknown(self.text);
        if !found.is_ambiguous() {
            return found.unambiguous().map_err(failed);
        }
        Err(TimeError::ClockChange {
            text: self.text.to_owned(),
            earlier: to_paste(&found.clone().earlier().map_err(failed)?),
            later: to_paste(&found.later().map_err(failed)?),
        })
    }

    /// When it showed this time of day last.
    fn last_time(&self, time: Time, now: Timestamp) -> Result<ZonedDateTime, TimeError> {
        let failed = |_| unknown(self.text);
        let now = now.to_zoned_datetime(self.zone.clone());
        let today = now.date().to_datetime(time);
        let found = self.zone.to_ambiguous_zoned_datetime(today);
        let has_shown_it = match found.offset() {
            AmbiguousOffset::Unambiguous { .. } => found.compatible().map_err(failed)? <= now,
            AmbiguousOffset::Gap { after, .. } => now.offset() == after,
            AmbiguousOffset::Fold { .. } => {
                let first = found.clone().earlier().map_err(failed)?;
                if first <= now && found.later().map_err(failed)? > now {
                    return Ok(first);
                }
                first <= now
            }
        };
        if has_shown_it {
            return self.moment(today);
        }
        let yesterday = now.date().yesterday().map_err(failed)?;
        self.moment(yesterday.to_datetime(time))
    }
}

/// A form that is read back as the same time on every machine.
fn to_paste(at: &ZonedDateTime) -> String {
    at.strftime("%Y-%m-%d %H:%M:%S%.f%:z").to_string()
}
