//! The words for months, weekdays, parts of the day and time zones in common languages.

use std::ops::RangeInclusive;

use jiff::civil::Weekday;

/// English, then German, Dutch, French, Spanish, Portuguese, Italian and Russian where they differ.
const MONTHS: [&str; 12] = [
    "january januari janvier enero janeiro gennaio января",
    "february februari février febrero fevereiro febbraio февраля",
    "march märz maart mrt mars marzo março марта",
    "april avril abril aprile апреля",
    "may mei mayo maio maggio мая",
    "june juin junio junho giugno июня",
    "july juillet julio julho luglio июля",
    "august augustus août agosto августа",
    "september septembre septiembre setembro settembre сентября",
    "october oktober octobre octubre outubro ottobre октября",
    "november novembre noviembre novembro ноября",
    "december dezember décembre diciembre dezembro dicembre декабря",
];
/// The same languages, then Chinese, Japanese and Korean.
const WEEKDAYS: [&str; 7] = [
    "monday montag maandag lundi lunes segunda lunedì пн 一 月 월",
    "tuesday dienstag dinsdag mardi martes terça martedì вт 二 火 화",
    "wednesday mittwoch woensdag mercredi miércoles quarta mercoledì ср 三 水 수",
    "thursday donnerstag donderdag jeudi jueves quinta giovedì чт 四 木 목",
    "friday freitag vrijdag vendredi viernes sexta venerdì пт 五 金 금",
    "saturday samstag zaterdag samedi sábado sabato сб 六 土 토",
    "sunday sonntag zondag dimanche domingo domenica вс 日 天 일",
];
/// The hours that each word can refer to. `晚上12点` is in none, because its date is ambiguous.
const DAY_PERIODS: [(&str, RangeInclusive<i8>); 5] = [
    ("am 上午 午前 오전", 0..=11),
    ("pm 下午 午後 오후", 12..=23),
    ("凌晨 早上 早晨", 0..=10),
    ("中午", 11..=13),
    ("傍晚 晚上", 16..=23),
];
/// A zone and its names, in lower case. A name precedes those that it contains.
const ZONE_NAMES: &[(&str, &str)] = &[
    (
        "Asia/Shanghai",
        "北京时间,北京時間,北京,上海时间,中国标准时间,中国时间",
    ),
    (
        "Asia/Shanghai",
        "beijing time,beijing,china standard time,china time",
    ),
    ("+08:00", "东八区,東八區,东8区"),
    ("Asia/Hong_Kong", "香港时间,香港時間,香港標準時間"),
    ("Asia/Taipei", "台北时间,台北時間,台北標準時間,台灣時間"),
    ("Asia/Singapore", "新加坡时间,singapore standard time"),
    (
        "Asia/Tokyo",
        "日本時間,日本时间,日本標準時,东京时间,japan standard time",
    ),
    (
        "Asia/Seoul",
        "한국 표준시,한국 시간,korean standard time,korea standard time",
    ),
    ("Asia/Kolkata", "india standard time"),
    ("America/New_York", "eastern time,美东时间"),
    ("America/Los_Angeles", "pacific time,太平洋时间"),
    ("EST", "eastern standard time"),
    ("EDT", "eastern daylight time"),
    ("PST", "pacific standard time"),
    ("PDT", "pacific daylight time"),
    ("CET", "central european standard time"),
    ("Europe/Berlin", "central european time"),
    ("CEST", "central european summer time"),
    ("UTC", "coordinated universal time,greenwich mean time"),
    ("UTC", "协调世界时,協定世界時,utc时间"),
    ("local", "local time,本地时间"),
];

/// Whether a word is one of the names, or an abbreviation of at least `min_bytes`.
fn abbreviates(word: &str, names: &str, min_bytes: usize) -> bool {
    let word = word.trim_end_matches('.').to_lowercase();
    word.len() >= min_bytes && names.split(' ').any(|name| name.starts_with(&word))
}

/// Returns the English abbreviation of a month.
pub(super) fn month(word: &str) -> Option<&'static str> {
    let mut found = MONTHS.iter().filter(|names| abbreviates(word, names, 3));
    let names = found.next()?;
    found.next().is_none().then(|| &names[..3])
}

/// Returns the weekdays that a word can mean: `do` is Thursday or Sunday.
pub(super) fn weekdays(word: &str) -> Vec<Weekday> {
    let days = Weekday::Monday.cycle_forward().zip(WEEKDAYS);
    days.filter_map(|(day, names)| abbreviates(word, names, 2).then_some(day))
        .collect()
}

/// Returns the hours of a word such as `p.m.`
pub(super) fn day_period(word: &str) -> Option<RangeInclusive<i8>> {
    let word = word.replace('.', "").to_ascii_lowercase();
    DAY_PERIODS
        .into_iter()
        .find_map(|(names, hours)| names.split(' ').any(|name| name == word).then_some(hours))
}

/// Whether a time is written in Chinese, as opposed to Japanese.
pub(super) fn is_chinese(text: &str) -> bool {
    let words = ["星期", "周", "週", "时", "点", "上午", "下午"];
    words.iter().any(|word| text.contains(word))
}

/// Separates the words of Chinese, Japanese and Korean times, and replaces their units and the names of time zones.
pub(super) fn translate(text: &str) -> String {
    let mut translated = String::new();
    let mut rest = text;
    while let Some(first) = rest.chars().next() {
        let found = phrase(rest)
            .or_else(|| weekday(rest))
            .or_else(|| date_field(rest))
            .or_else(|| time_of_day(rest));
        if let Some((word, after)) = found {
            translated.extend([" ", &word, " "]);
            rest = after;
        } else {
            let (skipped, after) = rest.split_at(digits(rest).0.len().max(first.len_utf8()));
            translated.push_str(skipped);
            rest = after;
        }
    }
    translated
}

/// The translation of the start of a text, and the rest of the text.
type Translation<'a> = Option<(String, &'a str)>;

fn phrase(text: &str) -> Translation<'_> {
    let zones = ZONE_NAMES
        .iter()
        .flat_map(|(zone, names)| names.split(',').map(|name| (name, *zone)));
    let periods = DAY_PERIODS
        .into_iter()
        .flat_map(|(names, _)| names.split(' '))
        .filter(|name| !name.is_ascii())
        .map(|name| (name, name));
    let era = [("西元", ""), ("公元", "")];
    zones.chain(periods).chain(era).find_map(|(name, word)| {
        let (start, rest) = text.split_at_checked(name.len())?;
        start
            .eq_ignore_ascii_case(name)
            .then(|| (word.to_owned(), rest))
    })
}

/// `星期日`, `日曜日`, `일요일`
fn weekday(text: &str) -> Translation<'_> {
    let affixes = [
        ("星期", ""),
        ("周", ""),
        ("週", ""),
        ("", "曜日"),
        ("", "요일"),
    ];
    affixes.iter().find_map(|(prefix, suffix)| {
        let mut rest = text.strip_prefix(prefix)?.chars();
        let day = rest.next().filter(|day| !day.is_ascii())?;
        Some((day.to_string(), rest.as_str().strip_prefix(suffix)?))
    })
}

fn digits(text: &str) -> (&str, &str) {
    text.split_at(text.bytes().take_while(u8::is_ascii_digit).count())
}

/// Splits off a number that is followed by one of the units.
fn number_with<'a>(text: &'a str, units: &str) -> Option<(&'a str, &'a str)> {
    let (number, rest) = digits(text.trim_start());
    let rest = rest.trim_start();
    let after = rest.strip_prefix(|c| units.contains(c))?;
    // `日` also begins `日曜日` and `日本時間`.
    let is_unit = weekday(rest).is_none() && phrase(rest).is_none();
    (is_unit && !number.is_empty()).then_some((number, after))
}

/// `2026年`, `12月`, `6日`
fn date_field(text: &str) -> Translation<'_> {
    if let Some((month, rest)) = number_with(text, "月월") {
        let names = MONTHS.get(month.parse::<usize>().ok()?.checked_sub(1)?)?;
        return Some((names[..3].to_owned(), rest));
    }
    let (number, rest) = number_with(text, "年년")
        .filter(|(year, _)| year.len() == 4)
        .or_else(|| number_with(text, "日号號일"))?;
    Some((number.to_owned(), rest))
}

/// `14时05分09秒`, `2点05`, `2点半`, `2点`
fn time_of_day(text: &str) -> Translation<'_> {
    let (hour, rest) = number_with(text, "时時点點시")?;
    if let Some(rest) = rest.strip_prefix('半') {
        return Some((format!("{hour}:30"), rest));
    }
    let (minute, rest) = number_with(rest, "分분").unwrap_or(digits(rest));
    if minute.is_empty() {
        return Some((format!("{hour}:00"), rest.trim_start_matches('整')));
    }
    let (second, rest) = number_with(rest, "秒초").unwrap_or(digits(rest));
    Some((format!("{hour}:{minute:0>2}:{second:0>2}"), rest))
}
