//! Times as a clock on the wall shows them, and as they are copied from chats, spreadsheets, browsers and log files.
//!
//! What the [words](crate::words) leave open is taken from this machine. An ambiguous time is an error that lists its meanings.

use jiff::civil::{DateTime, Time};
use jiff::tz::{AmbiguousOffset, TimeZone};
use jiff::{Timestamp, ZonedDateTime};

use crate::point::{TimeError, unknown};
use crate::words::{Words, Zone};
use crate::zone::{UnknownZone, by_name, local_zone};
use crate::{abbreviations, languages};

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

/// A time, and what had to be ignored or assumed to read it.
pub(super) struct Reading {
    pub at: ZonedDateTime,
    pub warnings: Vec<String>,
}

/// Reads a date and a time of day, or the latter alone.
pub(super) fn read(text: &str, here: &Here) -> Result<Reading, TimeError> {
    let words = Words::of(text, here.now).ok_or_else(|| unknown(text))?;
    let local = || {
        here.zone.clone().map_err(|reason| TimeError::NoLocalZone {
            text: text.to_owned(),
            reason,
        })
    };
    let (mut zones, mut names) = (Vec::new(), Vec::new());
    for zone in &words.zones {
        match zone {
            Zone::Known(zone) => zones.push(zone.clone()),
            Zone::Local => zones.push(local()?),
            Zone::Abbreviation(name) => names.push(name.as_str()),
        }
    }
    // An offset also selects one of the two times of a clock change.
    zones.sort_by_key(|zone| zone.to_fixed_offset().is_err());
    let clock = Clock {
        text,
        zone: zones.first().cloned().map_or_else(local, Ok)?,
        abbreviation: names.first().copied(),
    };
    // A remark may name a zone, so it can be ignored only if the zone is known without it.
    if let ([], [remark, ..], Some(_)) = (&words.zones[..], &words.remarks[..], words.time) {
        return Err(clock.unknown_zone(remark, &clock.read(&words, here.now)?));
    }
    let mut reading = match clock.abbreviation {
        Some(name) if zones.is_empty() => clock.read_abbreviated(name, &words, here.now)?,
        _ => clock.read(&words, here.now)?.into(),
    };

    let at = &reading.at;
    let mut ignored = words.remarks.clone();
    let mut agree = zones.iter().all(|zone| has_offset_of(zone, at));
    for name in names.into_iter().filter(|name| !names_zone_of(name, at)) {
        match &abbreviations::meanings(name)[..] {
            [] => ignored.push(name.to_owned()),
            meanings => agree &= meanings.iter().any(|(_, offset)| *offset == at.offset()),
        }
    }
    if !agree {
        return Err(TimeError::ConflictingZones(text.to_owned()));
    }
    let warning = |part| format!("`{part}` is not a known time zone, and is ignored");
    reading.warnings.extend(ignored.iter().map(warning));
    Ok(reading)
}

impl From<ZonedDateTime> for Reading {
    fn from(at: ZonedDateTime) -> Self {
        let warnings = Vec::new();
        Reading { at, warnings }
    }
}

fn has_offset_of(zone: &TimeZone, at: &ZonedDateTime) -> bool {
    zone.to_offset(at.timestamp()) == at.offset()
}

fn names_zone_of(abbreviation: &str, at: &ZonedDateTime) -> bool {
    abbreviation.eq_ignore_ascii_case(&at.strftime("%Z").to_string())
}

/// The clock that a text was read from.
struct Clock<'a> {
    text: &'a str,
    zone: TimeZone,
    /// The abbreviation of its zone that the text has.
    abbreviation: Option<&'a str>,
}

impl Clock<'_> {
    fn read(&self, words: &Words, now: Timestamp) -> Result<ZonedDateTime, TimeError> {
        let text = self.text.to_owned();
        let time = words.time.unwrap_or(Time::midnight());
        match (&words.days[..], words.time) {
            ([], None) => Err(TimeError::Unknown(text)),
            ([], Some(_)) => self.last_time(time, now),
            ([day], Some(_)) => self.moment(day.to_datetime(time)),
            ([day], None) => Err(TimeError::NoTime {
                text,
                paste: self.paste(day.to_datetime(time), words),
            }),
            ([day_first, month_first, ..], _) => Err(TimeError::TwoDays {
                text,
                day_first: self.paste(day_first.to_datetime(time), words),
                month_first: self.paste(month_first.to_datetime(time), words),
            }),
        }
    }

    /// When it showed this.
    fn moment(&self, at: DateTime) -> Result<ZonedDateTime, TimeError> {
        let found = self.zone.to_ambiguous_zoned_datetime(at);
        let failed = |_| unknown(self.text);
        if !found.is_ambiguous() {
            return found.unambiguous().map_err(failed);
        }
        let is_shown = !matches!(found.offset(), AmbiguousOffset::Gap { .. });
        let earlier = found.clone().earlier().map_err(failed)?;
        let later = found.later().map_err(failed)?;
        // `02:30 CEST` is the first of two.
        let mut named = [&earlier, &later].into_iter().filter(|at| {
            self.abbreviation
                .is_some_and(|name| names_zone_of(name, at))
        });
        if let (true, Some(at), None) = (is_shown, named.next(), named.next()) {
            return Ok(at.clone());
        }
        Err(TimeError::ClockChange {
            text: self.text.to_owned(),
            earlier: to_paste(&earlier),
            later: to_paste(&later),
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

    /// Reads a time whose only zone is an abbreviation. Its meaning on this clock takes precedence.
    fn read_abbreviated(
        &self,
        name: &str,
        words: &Words,
        now: Timestamp,
    ) -> Result<Reading, TimeError> {
        let meanings = abbreviations::meanings(name);
        match self.read(words, now) {
            Ok(at) if names_zone_of(name, &at) => return Ok(at.into()),
            local if meanings.is_empty() => return Err(self.unknown_zone(name, &local?)),
            Ok(_) | Err(TimeError::ClockChange { .. }) => {}
            Err(error) => return Err(error),
        }
        let mut choices = Vec::new();
        for &(place, offset) in &meanings {
            let zone = TimeZone::fixed(offset);
            let at = Clock { zone, ..*self }.read(words, now)?;
            // Many people write `EST` in summer too, and mean `EDT`.
            if meanings.len() == 1 && by_name(place).is_some_and(|zone| has_offset_of(&zone, &at)) {
                return Ok(at.into());
            }
            if place == "Asia/Shanghai" && languages::is_chinese(self.text) {
                let warnings = vec![format!(
                    "`{name}` is read as China Standard Time (+08:00); for another zone, replace it with the UTC offset"
                )];
                return Ok(Reading { at, warnings });
            }
            choices.push(format!("`{}` ({name} in {place})", to_paste(&at)));
        }
        Err(TimeError::AmbiguousZone {
            text: self.text.to_owned(),
            zone: name.to_owned(),
            choices: choices.join(" or "),
        })
    }

    fn unknown_zone(&self, name: &str, local: &ZonedDateTime) -> TimeError {
        TimeError::ForeignZone {
            text: self.text.to_owned(),
            zone: name.to_owned(),
            paste: to_paste(local),
        }
    }

    /// A suggestion for an error. It has an offset only if that is certain, and otherwise repeats the zone of the text.
    fn paste(&self, at: DateTime, words: &Words) -> String {
        let name = self
            .abbreviation
            .or(words.remarks.first().map(String::as_str));
        if let Ok(at) = self.zone.to_ambiguous_zoned_datetime(at).unambiguous()
            && name.is_none_or(|name| names_zone_of(name, &at))
        {
            return to_paste(&at);
        }
        let zone = name.or(self.zone.iana_name()).unwrap_or("local");
        format!("{} ({zone})", at.strftime("%Y-%m-%d %H:%M:%S%.f"))
    }
}

/// A form that is read back as the same time on every machine.
pub(super) fn to_paste(at: &ZonedDateTime) -> String {
    at.strftime("%Y-%m-%d %H:%M:%S%.f%:z").to_string()
}
