//! The time zone in which `TIMESTAMP` values are written and loaded.
//!
//! TiDB stores them in UTC, but evaluates a generated column such as `DATE(paid)` in the zone of the session. A table with such an
//! expression must therefore be written in the zone of the application. The archive does not record that zone, so the global one of the
//! server is assumed, and each value carries its offset.

use std::fmt;
use std::str::FromStr;

use jiff::civil::DateTime;
use jiff::fmt::temporal::DateTimeParser;
use jiff::tz::TimeZone;
use pitr_rows::catalog::Table;
use pitr_rows::sql::{SERVER_ZONE, identifier};
use pitr_rows::value::Value;

/// The length of `YYYY-MM-DD hh:mm:ss`.
const SECONDS_END: usize = 19;
/// These depend on the zone whatever their arguments are.
const ZONED_FUNCTIONS: [&str; 2] = ["from_unixtime(", "unix_timestamp("];

/// An offset such as `+08:00`, or a name of the IANA database.
#[derive(Clone, Debug)]
pub struct Zone {
    /// As servers accept it. It needs no escapes.
    name: String,
    rules: TimeZone,
}

impl FromStr for Zone {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let invalid = || "use an offset such as +08:00, or a name such as Asia/Shanghai".to_owned();
        let parsed = DateTimeParser::new().parse_time_zone(text);
        let rules = parsed.map_err(|_| invalid())?;
        // MySQL knows no names, not even UTC, unless its tables of zones are loaded.
        let name = match (rules.to_fixed_offset(), rules.iana_name()) {
            (Ok(offset), _) if (-779..=840).contains(&(offset.seconds() / 60)) => {
                let (sign, minutes) = (offset.signum(), offset.seconds().abs() / 60);
                let sign = if sign < 0 { '-' } else { '+' };
                format!("{sign}{:02}:{:02}", minutes / 60, minutes % 60)
            }
            (_, Some(name)) => name.to_owned(),
            _ => return Err(invalid()),
        };
        Ok(Zone { name, rules })
    }
}

impl fmt::Display for Zone {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.name)
    }
}

/// How the `TIMESTAMP` values of a table are written.
#[derive(Clone, Debug)]
pub(crate) enum Timestamps {
    /// In UTC, for a session in UTC.
    Utc,
    /// In UTC with that offset, for a session in this zone, or else in the global one of the server.
    WithOffset(Option<Zone>),
    /// In the zone of the session.
    Local(Zone),
}

impl Timestamps {
    /// The form that leaves all values of a table as they are. `zone` is that of the application, if it is known.
    pub fn preserving(table: &Table, zone: Option<&Zone>) -> Self {
        if depends_on_zone(table) {
            Timestamps::WithOffset(zone.cloned())
        } else {
            Timestamps::Utc
        }
    }

    /// The value of `time_zone` for the session, as SQL.
    pub fn session_zone(&self) -> String {
        match self {
            Timestamps::Utc => "'+00:00'".to_owned(),
            Timestamps::WithOffset(None) => SERVER_ZONE.to_owned(),
            Timestamps::WithOffset(Some(zone)) | Timestamps::Local(zone) => format!("'{zone}'"),
        }
    }

    /// Returns the text of a `TIMESTAMP`; `None` if it is written as it is.
    pub fn convert(&self, value: &Value<'_>) -> Option<Value<'static>> {
        let text = match self {
            Timestamps::Utc => return None,
            Timestamps::WithOffset(_) => {
                let (time, fraction) = split(value)?;
                format!("{}{fraction}+00:00", time.strftime("%F %T"))
            }
            Timestamps::Local(zone) => {
                let (time, fraction) = split(value)?;
                format!("{}{fraction}", zone.local(time)?.strftime("%F %T"))
            }
        };
        Some(Value::Text(text.into_bytes().into()))
    }

    /// Returns whether the text of a value is also that of another point in time, because the clocks were set back.
    pub fn is_ambiguous(&self, value: &Value<'_>) -> bool {
        let Timestamps::Local(zone) = self else {
            return false;
        };
        let local = split(value).and_then(|(time, _)| zone.local(time));
        local.is_some_and(|local| zone.rules.to_ambiguous_timestamp(local).is_ambiguous())
    }
}

impl Zone {
    fn local(&self, utc: DateTime) -> Option<DateTime> {
        let instant = TimeZone::UTC.to_timestamp(utc).ok()?;
        Some(self.rules.to_datetime(instant))
    }
}

/// The whole seconds and the fraction. `None` for `NULL` and for the zero value, which has no zone.
fn split(value: &Value<'_>) -> Option<(DateTime, String)> {
    let text = String::from_utf8(value.text()?).ok()?;
    let (seconds, fraction) = text.split_at_checked(SECONDS_END)?;
    Some((seconds.parse().ok()?, fraction.to_owned()))
}

/// Returns whether a generated column, the expression of an index, or a constraint may give another result in another zone.
pub(crate) fn depends_on_zone(table: &Table) -> bool {
    let timestamps = table.columns.iter().filter(|column| column.is_timestamp());
    let mut marks: Vec<_> = timestamps.map(|it| identifier(&it.name.lower)).collect();
    marks.extend(ZONED_FUNCTIONS.map(str::to_owned));

    let generated = table.columns.iter().map(|column| &column.generated_expr);
    let mut expressions = generated.chain(table.checks.iter().map(|check| &check.expr));
    expressions.any(|expression| {
        let expression = expression.to_lowercase();
        marks.iter().any(|mark| expression.contains(mark))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn text(text: &'static str) -> Value<'static> {
        Value::Text(text.as_bytes().into())
    }

    #[test]
    fn a_zone_gets_a_name_that_servers_know() {
        for (typed, name) in [
            ("+08:00", "+08:00"),
            ("-0330", "-03:30"),
            ("+08", "+08:00"),
            ("UTC", "+00:00"),
            ("asia/shanghai", "Asia/Shanghai"),
        ] {
            assert_eq!(typed.parse::<Zone>().unwrap().to_string(), name);
        }
        for typed in ["", "8", "+25:00", "Mars/Base", "+08:00'; DROP"] {
            assert!(typed.parse::<Zone>().is_err(), "{typed}");
        }
    }

    #[test]
    fn a_value_keeps_its_fraction_and_zero_has_no_zone() {
        let local = |zone: &str| Timestamps::Local(zone.parse().unwrap());
        let value = text("2026-10-25 00:30:00.120");
        assert_eq!(
            local("+08:00").convert(&value),
            Some(text("2026-10-25 08:30:00.120"))
        );
        assert_eq!(
            Timestamps::WithOffset(None).convert(&value),
            Some(text("2026-10-25 00:30:00.120+00:00"))
        );
        for unchanged in [Value::Null, text("0000-00-00 00:00:00")] {
            assert_eq!(local("+08:00").convert(&unchanged), None);
        }
        assert!(local("Europe/Berlin").is_ambiguous(&value));
        assert!(!local("Asia/Shanghai").is_ambiguous(&value));
    }
}
