//! Common abbreviations of time zones. Some have several meanings.

use jiff::tz::Offset;

/// The abbreviation, a zone that uses it, and the offset from UTC in minutes.
const ABBREVIATIONS: &[(&str, &str, i32)] = &[
    ("ACDT", "Australia/Adelaide", 630),
    ("ACST", "Australia/Adelaide", 570),
    ("ADT", "America/Halifax", -180),
    ("AEDT", "Australia/Sydney", 660),
    ("AEST", "Australia/Sydney", 600),
    ("AKDT", "America/Anchorage", -480),
    ("AKST", "America/Anchorage", -540),
    ("AST", "America/Halifax", -240),
    ("AST", "Asia/Riyadh", 180),
    ("AWST", "Australia/Perth", 480),
    ("BRT", "America/Sao_Paulo", -180),
    ("BST", "Europe/London", 60),
    ("BST", "Asia/Dhaka", 360),
    ("CAT", "Africa/Maputo", 120),
    ("CDT", "America/Chicago", -300),
    ("CDT", "America/Havana", -240),
    ("CEST", "Europe/Berlin", 120),
    ("CET", "Europe/Berlin", 60),
    ("CST", "Asia/Shanghai", 480),
    ("CST", "America/Chicago", -360),
    ("CST", "America/Havana", -300),
    ("EAT", "Africa/Nairobi", 180),
    ("EDT", "America/New_York", -240),
    ("EEST", "Europe/Athens", 180),
    ("EET", "Europe/Athens", 120),
    ("EST", "America/New_York", -300),
    ("HKT", "Asia/Hong_Kong", 480),
    ("HST", "Pacific/Honolulu", -600),
    ("ICT", "Asia/Bangkok", 420),
    ("IDT", "Asia/Jerusalem", 180),
    ("IST", "Asia/Kolkata", 330),
    ("IST", "Asia/Jerusalem", 120),
    ("IST", "Europe/Dublin", 60),
    ("JST", "Asia/Tokyo", 540),
    ("KST", "Asia/Seoul", 540),
    ("MDT", "America/Denver", -360),
    ("MSK", "Europe/Moscow", 180),
    ("MST", "America/Denver", -420),
    ("NZDT", "Pacific/Auckland", 780),
    ("NZST", "Pacific/Auckland", 720),
    ("PDT", "America/Los_Angeles", -420),
    ("PKT", "Asia/Karachi", 300),
    ("PST", "America/Los_Angeles", -480),
    ("PST", "Asia/Manila", 480),
    ("SAST", "Africa/Johannesburg", 120),
    ("SGT", "Asia/Singapore", 480),
    ("WAT", "Africa/Lagos", 60),
    ("WEST", "Europe/Lisbon", 60),
    ("WET", "Europe/Lisbon", 0),
    ("WIB", "Asia/Jakarta", 420),
];

/// Returns the zones that use an abbreviation, each with its offset.
pub(super) fn meanings(abbreviation: &str) -> Vec<(&'static str, Offset)> {
    ABBREVIATIONS
        .iter()
        .filter(|(known, ..)| *known == abbreviation)
        .filter_map(|(_, region, minutes)| {
            Some((*region, Offset::from_seconds(minutes * 60).ok()?))
        })
        .collect()
}
