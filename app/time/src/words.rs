//! Splits a written time into a date, a time of day and time zones. Every word is either used or reported.

use jiff::Timestamp;
use jiff::civil::{Date, Time};
use jiff::tz::{Offset, TimeZone};

use crate::characters::normalized;
use crate::languages::{self, day_period, translate};
use crate::zone::by_name;

/// What the words of a text mean.
#[derive(Default)]
pub(super) struct Words {
    /// More than one if the order of day and month is ambiguous.
    pub days: Vec<Date>,
    pub time: Option<Time>,
    pub zones: Vec<Zone>,
    /// The texts in parentheses that were not understood.
    pub remarks: Vec<String>,
}

pub(super) enum Zone {
    /// UTC, an offset or a name of the IANA database.
    Known(TimeZone),
    /// A word such as `CST`, which may have several meanings.
    Abbreviation(String),
    /// The zone of this machine.
    Local,
}

impl Words {
    /// Returns `None` if a word outside parentheses is unknown, or if there are two dates or times.
    pub fn of(text: &str, now: Timestamp) -> Option<Self> {
        let mut found = Words::default();
        let text = found.remove_parentheses(&normalized(text));
        let (mut clock, mut period) = (None, None);
        let mut date = Vec::new();
        let mut rest: Vec<&str> = split(&text).rev().collect();
        while let Some(word) = rest.pop() {
            // Go appends the reading of the monotonic clock.
            if word.is_empty() || word == "at" || word.starts_with("m=+") || word.starts_with("m=-")
            {
                continue;
            }
            if let Some((day, time)) = split_access_log_time(word) {
                rest.extend([time, day]);
            } else if word.contains(':') && clock.is_none() && word.starts_with(is_digit) {
                // `2026-12-20T23:46`, `23:46+01:00`, `11:46pm`, `23:46UTC`
                let start = word[..word.find(':')?].rfind(['T', 't', ',']);
                let (day, time) = start.map_or(("", word), |at| (&word[..at], &word[at + 1..]));
                let end = time.find(|c: char| !is_digit(c) && !":.,".contains(c));
                let (time, behind) = time.split_at(end.unwrap_or(time.len()));
                clock = Some(time.replace(',', "."));
                rest.extend([behind, day]);
            } else if day_period(word).is_some() {
                if period.replace(word).is_some() {
                    return None;
                }
            } else if word.starts_with(is_digit)
                || is_weekday(word)
                || languages::month(word).is_some()
            {
                date.push(word);
            } else {
                found.zones.push(zone(word)?);
            }
        }
        if clock.is_some() || period.is_some() {
            found.time = Some(time_of_day(&clock?, period)?);
        }
        found.days = days_with_weekday(&date, now);
        (date.is_empty() || !found.days.is_empty()).then_some(found)
    }

    /// Returns the translated text without parentheses. Their content remains in it, or becomes a zone or a remark.
    fn remove_parentheses(&mut self, text: &str) -> String {
        let text = ["UTC +", "UTC -", "GMT +", "GMT -"]
            .iter()
            .fold(text.to_owned(), |text, start| {
                text.replace(start, &start.replace(' ', ""))
            });
        let is_known =
            |word: &str| zone(word).is_some() || is_weekday(word) || day_period(word).is_some();
        let mut groups = text.split('(');
        let mut parts = Vec::from_iter(groups.next().map(translate));
        for group in groups {
            let (inside, after) = group.split_once(')').unwrap_or((group, ""));
            let translated = translate(inside).replace(',', " ");
            if split(&translated).all(is_known) {
                parts.push(translated);
            } else if let Some(zone) = zone_of_city(inside) {
                self.zones.push(Zone::Known(zone));
            } else {
                self.remarks.push(inside.trim().to_owned());
            }
            parts.push(translate(after));
        }
        parts.join(" ")
    }
}

/// Log files put times into brackets, and browsers put a comma after the date.
fn split(text: &str) -> impl DoubleEndedIterator<Item = &str> {
    text.split([' ', '[', ']', ')'])
        .map(|word| word.trim_matches(','))
        .filter(|word| !word.is_empty())
}

/// Splits `26/Dec/2026:03:21:33` into the date and the time of day.
fn split_access_log_time(word: &str) -> Option<(&str, &str)> {
    let (day, time) = word.split_once(':')?;
    let (_, year) = day.rsplit_once('/')?;
    (year.len() == 4 && year.chars().all(is_digit)).then_some((day, time))
}

fn is_digit(c: char) -> bool {
    c.is_ascii_digit()
}

fn is_weekday(word: &str) -> bool {
    !languages::weekdays(word).is_empty()
}

/// Without a `period` such as PM, the clock has 24 hours.
fn time_of_day(clock: &str, period: Option<&str>) -> Option<Time> {
    let parse = |format: &&str| Time::strptime(format, clock).ok();
    let time = ["%H:%M:%S%.f", "%H:%M"].iter().find_map(parse)?;
    let Some(period) = period else {
        return Some(time);
    };
    let given = time.hour();
    // `下午14:05` and `午後0時` are usual, but `14:05 PM` is a mistake.
    if period.is_ascii() && !(1..=12).contains(&given) {
        return None;
    }
    let hour = day_period(period)?
        .find(|hour| *hour == given || (given <= 12 && hour % 12 == given % 12))?;
    time.with().hour(hour).build().ok()
}

/// The days that the words may mean. One word may be a weekday, which must match. Each is tried, because `mar` is March or Tuesday.
fn days_with_weekday(words: &[&str], now: Timestamp) -> Vec<Date> {
    let read = |words: &[&str]| {
        let days = days(words).into_iter();
        days.chain(latest_day_without_year(words, now))
    };
    let mut found: Vec<_> = read(words).collect();
    for (index, word) in words.iter().enumerate() {
        let weekdays = languages::weekdays(word);
        let others = [&words[..index], &words[index + 1..]].concat();
        found.extend(read(&others).filter(|day| weekdays.contains(&day.weekday())));
    }
    found.dedup();
    found
}

/// The most recent day that `Dec 26` can mean. Tomorrow counts, because it has already begun in some time zones.
fn latest_day_without_year(words: &[&str], now: Timestamp) -> Option<Date> {
    let &[first, second] = words else {
        return None;
    };
    let limit = now
        .to_zoned_datetime(TimeZone::UTC)
        .date()
        .tomorrow()
        .ok()?;
    let mut candidates = [limit.year(), limit.year() - 1]
        .into_iter()
        .flat_map(|year| days(&[first, second, &year.to_string()]));
    candidates.find(|day| *day <= limit)
}

/// The days that the words may mean. The year has four digits.
fn days(words: &[&str]) -> Vec<Date> {
    let short = words.iter().map(|word| {
        languages::month(word)
            .unwrap_or(word)
            .replace(['/', '.'], "-")
    });
    let text = short.collect::<Vec<_>>().join(" ");
    let formats = [
        "%Y-%m-%d",
        "%d-%m-%Y",
        "%m-%d-%Y",
        "%d-%b-%Y",
        "%b %d %Y",
        "%d %b %Y",
        "%Y %b %d",
        // `6. Dez 2026`, `2026. 12. 06.`
        "%d- %b %Y",
        "%Y- %m- %d-",
    ];
    let parsed = formats.iter().map(|format| Date::strptime(format, &text));
    parsed.flatten().filter(|day| day.year() >= 1970).collect()
}

/// `+0100`, `UTC`, `GMT+1`, `Europe/Berlin`, `CET`
fn zone(word: &str) -> Option<Zone> {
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
    if upper == "LOCAL" {
        return Some(Zone::Local);
    }
    if word.contains('/') {
        return by_name(word).map(Zone::Known);
    }
    let is_abbreviation = word.len() <= 6 && word.bytes().all(|b| b.is_ascii_uppercase());
    is_abbreviation.then_some(Zone::Abbreviation(upper))
}

/// `Berlin`, `New York time`
fn zone_of_city(text: &str) -> Option<TimeZone> {
    let lower = text.trim().to_lowercase();
    let city = lower.trim_end_matches(" time").replace(' ', "_");
    ["Africa", "America", "Asia", "Europe"]
        .iter()
        .find_map(|continent| by_name(&format!("{continent}/{city}")))
}

/// `+1`, `+01`, `+0100`, `+1:00` or `+01:00`
fn parse_offset(text: &str) -> Option<Offset> {
    let digits = &text[1..];
    let (hours, minutes) = match digits.split_once(':') {
        Some(fields) => fields,
        None if digits.len() == 4 => digits.split_at_checked(2)?,
        None => (digits, "00"),
    };
    if hours.len() > 2 || minutes.len() != 2 || digits.contains('+') {
        return None;
    }
    let (hours, minutes) = (hours.parse::<u8>().ok()?, minutes.parse::<u8>().ok()?);
    if hours > 14 || minutes > 59 {
        return None;
    }
    let seconds = (i32::from(hours) * 60 + i32::from(minutes)) * 60;
    let is_west = text.starts_with('-');
    Offset::from_seconds(if is_west { -seconds } else { seconds }).ok()
}
