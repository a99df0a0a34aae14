//! The flags of the policy for long-term states.

use pitr_catalog::states::PolicyChange;
use pitr_catalog::states::policy::{MAX_COUNT, parse_zone};

/// How many long-term states an archive retains.
#[derive(Clone, Debug, Default, clap::Args)]
pub struct KeepArgs {
    /// Retain the last second of each of the last N weeks before the log, as long-term states. Weeks end on Sunday.
    #[arg(long, value_name = "N", value_parser = count())]
    pub keep_weekly: Option<u32>,
    /// Retain the last second of each of the last N months before the log, as long-term states.
    #[arg(long, value_name = "N", value_parser = count())]
    pub keep_monthly: Option<u32>,
    /// Retain the last second of each of the last N years before the log, as long-term states.
    #[arg(long, value_name = "N", value_parser = count())]
    pub keep_yearly: Option<u32>,
    /// The time zone in which these weeks, months and years end, for example `Europe/Berlin`. Default: the zone that the archive has
    /// stored, or UTC.
    #[arg(long, value_name = "ZONE", value_parser = zone)]
    pub keep_timezone: Option<String>,
}

impl KeepArgs {
    /// The change of the stored policy. It lowers no count.
    pub fn change(&self) -> PolicyChange {
        let counts = [self.keep_weekly, self.keep_monthly, self.keep_yearly];
        PolicyChange::raising(counts, self.keep_timezone.as_deref())
    }
}

fn count() -> clap::builder::RangedI64ValueParser<u32> {
    clap::value_parser!(u32).range(0..=i64::from(MAX_COUNT))
}

fn zone(text: &str) -> Result<String, String> {
    match parse_zone(text) {
        Ok(_) => Ok(text.to_owned()),
        Err(_) => Err("specify an IANA time zone such as `UTC` or `Europe/Berlin`".to_owned()),
    }
}
