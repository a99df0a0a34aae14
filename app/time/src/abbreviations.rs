//! Common abbreviations of time zones. They are not unique, so they only serve to suggest offsets in an error.

use jiff::tz::Offset;

/// The abbreviation, where it is used, and the offset from UTC in minutes.
const ABBREVIATIONS: &[(&str, &str, i32)] = &[
    ("ACDT", "Central Australia", 630),
    ("ACST", "Central Australia", 570),
    ("ADT", "Atlantic Canada", -180),
    ("AEDT", "Eastern Australia", 660),
    ("AEST", "Eastern Australia", 600),
    ("AKDT", "Alaska", -480),
    ("AKST", "Alaska", -540),
    ("AST", "Atlantic Canada and the Caribbean", -240),
    ("AST", "Arabia", 180),
    ("AWST", "Western Australia", 480),
    ("BRT", "Brazil", -180),
    ("BST", "United Kingdom", 60),
    ("BST", "Bangladesh", 360),
    ("CAT", "Central Africa", 120),
    ("CDT", "Central North America", -300),
    ("CDT", "Cuba", -240),
    ("CEST", "Central Europe", 120),
    ("CET", "Central Europe", 60),
    ("CST", "China", 480),
    ("CST", "Central North America", -360),
    ("CST", "Cuba", -300),
    ("EAT", "East Africa", 180),
    ("EDT", "Eastern North America", -240),
    ("EEST", "Eastern Europe", 180),
    ("EET", "Eastern Europe", 120),
    ("EST", "Eastern North America", -300),
    ("HKT", "Hong Kong", 480),
    ("HST", "Hawaii", -600),
    ("ICT", "Indochina", 420),
    ("IDT", "Israel", 180),
    ("IST", "India", 330),
    ("IST", "Israel", 120),
    ("IST", "Ireland", 60),
    ("JST", "Japan", 540),
    ("KST", "Korea", 540),
    ("MDT", "North American Mountain Time", -360),
    ("MSK", "Moscow", 180),
    ("MST", "North American Mountain Time", -420),
    ("NZDT", "New Zealand", 780),
    ("NZST", "New Zealand", 720),
    ("PDT", "North American Pacific Time", -420),
    ("PKT", "Pakistan", 300),
    ("PST", "North American Pacific Time", -480),
    ("PST", "Philippines", 480),
    ("SAST", "South Africa", 120),
    ("SGT", "Singapore", 480),
    ("WAT", "West Africa", 60),
    ("WEST", "Western Europe", 60),
    ("WET", "Western Europe", 0),
    ("WIB", "Western Indonesia", 420),
];

/// Returns the regions that use an abbreviation, each with its offset.
pub(super) fn meanings(abbreviation: &str) -> Vec<(&'static str, Offset)> {
    ABBREVIATIONS
        .iter()
        .filter(|(known, ..)| *known == abbreviation)
        .filter_map(|(_, region, minutes)| {
            Some((*region, Offset::from_seconds(minutes * 60).ok()?))
        })
        .collect()
}
