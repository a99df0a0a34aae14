//! Timestamps as they appear in messages and in the keys of [`members`](crate::members).

use std::fmt;
use std::time::{Duration, UNIX_EPOCH};

use jiff::tz::TimeZone;
use jiff::{Timestamp, ZonedDateTime};
use pitr_format::Ts;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The local clock as a ts, for when PD cannot be asked.
pub fn local_now() -> Ts {
    let ms = UNIX_EPOCH.elapsed().unwrap_or_default().as_millis();
    Ts::compose(u64::try_from(ms).unwrap_or(0), 0)
}

/// One point in all the forms that we print.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Shown {
    /// The TSO.
    pub tso: u64,
    /// Local wall clock with offset.
    pub local: String,
    /// UTC.
    pub utc: String,
}

impl Shown {
    /// The point itself.
    pub fn ts(&self) -> Ts {
        Ts::new(self.tso)
    }

    /// The local wall clock to the second.
    pub fn to_second(&self) -> String {
        let Some((seconds, fraction)) = self.local.split_once('.') else {
            return self.local.clone();
        };
        let offset = fraction.trim_start_matches(|c: char| c.is_ascii_digit());
        format!("{seconds} {offset}")
    }
}

pub(crate) fn show_utc(ts: Ts) -> Shown {
    show_in(ts, TimeZone::UTC)
}

/// Formats a timestamp for a time zone.
pub fn show_in(ts: Ts, zone: TimeZone) -> Shown {
    let ms = i64::try_from(ts.physical_ms()).unwrap_or(i64::MAX);
    match Timestamp::from_millisecond(ms) {
        Ok(at) => Shown {
            tso: ts.get(),
            local: ZonedDateTime::new(at, zone)
                .strftime("%Y-%m-%d %H:%M:%S%.3f%:z")
                .to_string(),
            utc: at.strftime("%Y-%m-%dT%H:%M:%S%.3fZ").to_string(),
        },
        Err(_) => Shown {
            tso: ts.get(),
            local: "out of range".to_owned(),
            utc: "out of range".to_owned(),
        },
    }
}

impl fmt::Display for Shown {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.local.ends_with("+00:00") {
            return write!(f, "{} ({})", self.tso, self.local);
        }
        write!(f, "{} ({}; {})", self.tso, self.local, self.utc)
    }
}

/// How far `ts` lies behind `now`; zero when it does not.
pub fn lag(now: Ts, ts: Ts) -> Duration {
    Duration::from_millis(now.physical_ms().saturating_sub(ts.physical_ms()))
}
