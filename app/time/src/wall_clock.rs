//! Times as a clock on the wall shows them, and as they are copied from chats, spreadsheets, browsers and log files.
//!
//! A text is split into words: a date, a time of day, AM or PM, a time zone. Whatever is left open is taken from this
//! machine; whatever may mean two moments is an error that shows both.

use jiff::civil::{Date, DateTime, Time};
use jiff::tz::{AmbiguousOffset, Offset, TimeZone};
use jiff::{Timestamp, Zoned};

use crate::abbreviations;
use crate::point::{TimeError, unknown};
use crate::zone::{UnknownZone, by_name, local_zone};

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
        let today = self.now.to_zoned(zone.clone().unwrap_or(TimeZone::UTC));
        let now = today.tomorrow().ok()?.timestamp();
        Some(Here { now, zone })
    }
}

/// The text in ASCII where it only looks different: full-width characters, dashes and blanks of other alphabets and
/// programs, and invisible marks.
pub(super) fn as_typed(text: &str) -> String {
    let plain: String = text
        .chars()
        .filter_map(|c| match c {
            // Full-width forms stand in the order of ASCII.
            '\u{FF01}'..='\u{FF5E}' => char::from_u32(u32::from(c) - 0xFEE0),
            '\u{2010}'..='\u{2015}' | '\u{2212}' => Some('-'),
            '\u{AD}' | '\u{200B}'..='\u{200F}' | '\u{202A}'..='\u{202E}' => None,
            '\u{2060}'..='\u{2069}' | '\u{FEFF}' => None,
            // `2026年12月26日`
            '年' | '月' => Some('-'),
            '日' => Some(' '),
            other => Some(other),
        })
        .collect();
    plain.split_whitespace().collect::<Vec<_>>().join(" ")
}

/// The moment that a text means, as [`as_typed`] gives it.
pub(super) fn read(text: &str, here: &Here) -> Result<Zoned, TimeError> {
    let words = Words::of(text, here.now).ok_or_else(|| unknown(text))?;
    let zone = match &words.zone {
        Some(Zone::Known(zone)) => zone.clone(),
        _ => here.zone.clone().map_err(|reason| TimeError::NoLocalZone {
            text: text.to_owned(),
            reason,
        })?,
    };
    let clock = Clock {
        text,
        zone,
        abbreviation: match words.zone {
            Some(Zone::Abbreviation(word)) => Some(word),
            _ => None,
        },
    };
    let at = match (&words.days[..], words.time) {
        ([], None) => return Err(unknown(text)),
        ([], Some(time)) => clock.last_time(time, here.now)?,
        ([day], Some(time)) => clock.moment(day.to_datetime(time))?,
        ([day], None) => {
            return Err(TimeError::NoTime {
                text: text.to_owned(),
                paste: clock.paste(day.to_datetime(Time::midnight())),
            });
        }
        ([day_first, month_first, ..], time) => {
            let time = time.unwrap_or(Time::midnight());
            return Err(TimeError::TwoDays {
                text: text.to_owned(),
                day_first: clock.paste(day_first.to_datetime(time)),
                month_first: clock.paste(month_first.to_datetime(time)),
            });
        }
    };
    clock.refuse_foreign_zone(&at, words.days.is_empty().then_some(here.now))?;
    Ok(at)
}

/// What the words of a text mean.
#[derive(Default)]
struct Words<'a> {
    /// More than one if day and month can be taken for each other.
    days: Vec<Date>,
    time: Option<Time>,
    zone: Option<Zone<'a>>,
}

enum Zone<'a> {
    /// UTC, an offset or a name of the IANA database.
    Known(TimeZone),
    /// `CET`, which says something only about a time of this machine.
    Abbreviation(&'a str),
}

impl Zone<'_> {
    /// Whether `name` may be another name of this offset.
    fn agrees_with(&self, name: &Zone<'_>) -> bool {
        match (self, name) {
            (Zone::Known(offset), Zone::Known(name)) => {
                offset.to_fixed_offset().ok() == name.to_fixed_offset().ok()
            }
            _ => true,
        }
    }
}

impl<'a> Words<'a> {
    /// `None` if one of them is none of these, or if there are two of a kind.
    fn of(text: &'a str, now: Timestamp) -> Option<Self> {
        // Browsers spell the name of the zone out in parentheses behind its offset.
        let text = text.split('(').next().unwrap_or_default();
        let mut found = Words::default();
        let (mut clock, mut half) = (None, None);
        let mut date = Vec::new();
        let mut has_offset = false;
        // Log files put times into brackets.
        let mut rest: Vec<&str> = text.split([' ', '[', ']']).rev().collect();
        while let Some(word) = rest.pop() {
            // Browsers have a comma behind the date, or the word `at`.
            let word = word.trim_end_matches(',');
            // Go appends the reading of the monotonic clock.
            if word.is_empty() || word == "at" || word.starts_with("m=") {
                continue;
            }
            if let Some((day, time)) = split_access_log_time(word) {
                rest.extend([time, day]);
            } else if word.contains(':') && clock.is_none() && word.starts_with(is_digit) {
                // `2026-12-20T23:46`, `23:46+01:00`, `11:46pm`
                let (day, time) = word.split_once(['T', 't']).unwrap_or(("", word));
                let end = time.find(|c: char| !is_digit(c) && !":.,".contains(c));
                let (time, behind) = time.split_at(end.unwrap_or(time.len()));
                clock = Some(time.replace(',', "."));
                rest.extend([behind, day]);
            } else if let Some(is_pm) = half_of_day(word) {
                if half.replace(is_pm).is_some() {
                    return None;
                }
            } else if is_date_word(word) {
                date.push(word);
            } else if let Some(first) = &found.zone {
                // Go prints the abbreviation after the offset: `+0800 CST`.
                if !has_offset || !first.agrees_with(&zone(word)?) {
                    return None;
                }
            } else {
                found.zone = Some(zone(word)?);
                has_offset = word.starts_with(['+', '-']);
            }
        }
        if let Some(clock) = clock {
            found.time = Some(time_of_day(&clock, half)?);
        } else if half.is_some() {
            return None;
        }
        if !date.is_empty() {
            found.days = days(&date);
            if found.days.is_empty() {
                found.days.extend(latest_day_without_year(&date, now));
            }
            if found.days.is_empty() {
                return None;
            }
        }
        Some(found)
    }
}

/// Splits `26/Dec/2026:03:21:33` into the date and the time of day.
fn split_access_log_time(word: &str) -> Option<(&str, &str)> {
    let (day, time) = word.split_once(':')?;
    let (_, year) = day.rsplit_once('/')?;
    (year.len() == 4 && year.chars().all(is_digit)).then_some((day, time))
}

/// The most recent day that `Dec 26` can mean. Tomorrow counts, because it has already begun in some time zones.
fn latest_day_without_year(words: &[&str], now: Timestamp) -> Option<Date> {
    let &[first, second] = words else {
        return None;
    };
    let limit = now.to_zoned(TimeZone::UTC).date().tomorrow().ok()?;
    let mut candidates = [limit.year(), limit.year() - 1]
        .into_iter()
        .flat_map(|year| days(&[first, second, &year.to_string()]));
    candidates.find(|day| *day <= limit)
}

fn is_digit(c: char) -> bool {
    c.is_ascii_digit()
}

/// Whether the word says PM; `None` if it is neither AM nor PM.
fn half_of_day(word: &str) -> Option<bool> {
    match &word.replace('.', "").to_ascii_lowercase()[..] {
        "am" => Some(false),
        "pm" => Some(true),
        _ => None,
    }
}

/// A time without AM or PM has 24 hours.
fn time_of_day(clock: &str, is_pm: Option<bool>) -> Option<Time> {
    let (formats, clock) = match is_pm {
        None => (["%H:%M:%S%.f", "%H:%M"], clock.to_owned()),
        Some(is_pm) => {
            let half = if is_pm { "PM" } else { "AM" };
            (["%I:%M:%S%.f %p", "%I:%M %p"], format!("{clock} {half}"))
        }
    };
    let parse = |format: &&str| Time::strptime(format, &clock).ok();
    formats.iter().find_map(parse)
}

/// Weekdays and months, by their first letters.
const CALENDAR: [&str; 19] = [
    "jan", "feb", "mar", "apr", "may", "jun", "jul", "aug", "sep", "oct", "nov", "dec", "mon",
    "tue", "wed", "thu", "fri", "sat", "sun",
];

fn is_date_word(word: &str) -> bool {
    let head = word.get(..3).map(str::to_ascii_lowercase);
    let is_name = head.is_some_and(|head| CALENDAR.contains(&&head[..]));
    word.starts_with(is_digit) || is_name && word.bytes().all(|b| b.is_ascii_alphabetic())
}

/// The days that the words may mean. The year has four digits.
fn days(words: &[&str]) -> Vec<Date> {
    let short = words.iter().map(|word| {
        if word.starts_with(is_digit) {
            word.replace(['/', '.'], "-")
        } else {
            word[..3].to_owned()
        }
    });
    let text = short.collect::<Vec<_>>().join(" ");
    let formats = [
        "%Y-%m-%d",
        "%d-%m-%Y",
        "%m-%d-%Y",
        // As systemd and access logs have it.
        "%a %Y-%m-%d",
        "%d-%b-%Y",
        // As `date` and mails have it.
        "%a %b %d %Y",
        "%a %d %b %Y",
        "%b %d %Y",
        "%d %b %Y",
    ];
    let parsed = formats.iter().map(|format| Date::strptime(format, &text));
    let mut days: Vec<_> = parsed.flatten().filter(|day| day.year() >= 1970).collect();
    days.dedup();
    days
}

/// `+0100`, `UTC`, `GMT+1`, `Europe/Berlin`, `CET`
fn zone(word: &str) -> Option<Zone<'_>> {
    let upper = word.to_ascii_uppercase();
    let universal = ["UTC", "GMT"]
        .iter()
        .find_map(|name| upper.strip_prefix(name));
    let offset = universal.unwrap_or(&upper);
    if offset.starts_with(['+', '-']) {
        return Some(Zone::Known(TimeZone::fixed(parse_offset(offset)?)));
    }
    if universal == Some("") || upper == "Z" {
        return Some(Zone::Known(TimeZone::UTC));
    }
    if word.contains('/') {
        return by_name(word).map(Zone::Known);
    }
    // `yesterday` is none.
    let is_abbreviation = word.bytes().all(|b| b.is_ascii_uppercase());
    is_abbreviation.then_some(Zone::Abbreviation(word))
}

/// `+1`, `+01`, `+0100` or `+01:00`
fn parse_offset(text: &str) -> Option<Offset> {
    let digits = text[1..].replace(':', "");
    if !digits.chars().all(is_digit) {
        return None;
    }
    let (hours, minutes) = match digits.len() {
        1 | 2 => (&digits[..], "0"),
        4 => digits.split_at(2),
        _ => return None,
    };
    let (hours, minutes) = (hours.parse::<u8>().ok()?, minutes.parse::<u8>().ok()?);
    if hours > 14 || minutes > 59 {
        return None;
    }
    let seconds = (i32::from(hours) * 60 + i32::from(minutes)) * 60;
    let is_west = text.starts_with('-');
    Offset::from_seconds(if is_west { -seconds } else { seconds }).ok()
}

/// The clock that a text was read from.
struct Clock<'a> {
    text: &'a str,
    zone: TimeZone,
    /// The abbreviation of its zone that the text has.
    abbreviation: Option<&'a str>,
}

impl Clock<'_> {
    /// When it showed this.
    fn moment(&self, at: DateTime) -> Result<Zoned, TimeError> {
        let found = self.zone.to_ambiguous_zoned(at);
        let failed = |_| unknown(self.text);
        if !found.is_ambiguous() {
            return found.unambiguous().map_err(failed);
        }
        let is_shown = !matches!(found.offset(), AmbiguousOffset::Gap { .. });
        let earlier = found.clone().earlier().map_err(failed)?;
        let later = found.later().map_err(failed)?;
        // `02:30 CEST` is the first of two.
        let mut named = [&earlier, &later]
            .into_iter()
            .filter(|at| self.names_zone_of(at));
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
    fn last_time(&self, time: Time, now: Timestamp) -> Result<Zoned, TimeError> {
        let failed = |_| unknown(self.text);
        let now = now.to_zoned(self.zone.clone());
        let today = now.date().to_datetime(time);
        let found = self.zone.to_ambiguous_zoned(today);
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

    fn names_zone_of(&self, at: &Zoned) -> bool {
        let shown = at.strftime("%Z").to_string();
        self.abbreviation
            .is_some_and(|word| word.eq_ignore_ascii_case(&shown))
    }

    /// `now` is given if the text has no date, which then depends on the zone.
    fn refuse_foreign_zone(&self, at: &Zoned, now: Option<Timestamp>) -> Result<(), TimeError> {
        let Some(word) = self.abbreviation.filter(|_| !self.names_zone_of(at)) else {
            return Ok(());
        };
        let mut choices = Vec::new();
        for (name, offset) in abbreviations::meanings(word) {
            let clock = Clock {
                text: self.text,
                zone: TimeZone::fixed(offset),
                abbreviation: None,
            };
            let there = match now {
                Some(now) => clock.last_time(at.time(), now)?,
                None => clock.moment(at.datetime())?,
            };
            choices.push(format!("`{}` ({name})", to_paste(&there)));
        }
        let (text, zone) = (self.text.to_owned(), word.to_owned());
        if choices.is_empty() {
            let paste = to_paste(at);
            return Err(TimeError::ForeignZone { text, zone, paste });
        }
        let choices = choices.join(" or ");
        Err(TimeError::AmbiguousZone {
            text,
            zone,
            choices,
        })
    }

    /// What to paste for the time that the clock shows then. If that is not one moment, reading it fails with both.
    fn paste(&self, at: DateTime) -> String {
        match self.zone.to_ambiguous_zoned(at).unambiguous() {
            Ok(at) => to_paste(&at),
            Err(_) => at.strftime("%Y-%m-%d %H:%M:%S").to_string(),
        }
    }
}

/// A form that is read back as the same second on every machine.
pub(super) fn to_paste(at: &Zoned) -> String {
    at.strftime("%Y-%m-%d %H:%M:%S%:z").to_string()
}
