//! `estimate`: what an archive costs in a month, and about how long a restore takes. Needs the storage alone.

use std::time::Duration;

use indicatif::HumanCount;
use pitr_buckets::object_versions::{self, Versions};
use pitr_buckets::storage::quoted;
use pitr_buckets::storage_url::environment;
use pitr_failure::Exit;
use pitr_notation::plural::counted;
use pitr_recovery_window::archive_cost::{ArchiveCost, Confidence, LongTermCost, Price, Rates};
use pitr_recovery_window::daily_work::DailyWork;

use super::args::{OutputArgs, StorageArgs};
use super::keep_args::KeepArgs;
use super::{Outcome, output, progress};

/// Above any real rate in any currency, and low enough that no price overflows.
const MAX_RATE: f64 = 1e9;

const EXAMPLES: &str = "\
Examples:
  tikv-pitr estimate -s s3://BUCKET/prod
  tikv-pitr estimate --storage-price 0.01 --request-price 0 -s s3://BUCKET/prod
  tikv-pitr estimate --keep-monthly 12 --keep-yearly 7 -s s3://BUCKET/prod

The default rates are examples in US dollars; use those of your provider. Monthly figures are
extrapolated from the last day of the log. `retained`, `daily` and `jobs` also include future
snapshots and checks. Write requests include listings. No price includes reads or data transfer.
The `--keep-*` flags price another policy for long-term states, and change nothing.";

/// Arguments of `estimate`.
#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct Args {
    #[command(flatten)]
    storage: StorageArgs,
    /// Price of storing one GiB for a month, in the currency of your provider.
    #[arg(long, value_name = "PRICE", default_value_t = 0.023, value_parser = rate)]
    storage_price: f64,
    /// Price of 1000 write requests, in the same currency.
    #[arg(long, value_name = "PRICE", default_value_t = 0.005, value_parser = rate)]
    request_price: f64,
    #[command(flatten)]
    keep: KeepArgs,
    /// Percentage of the key ranges that change in a month. Long-term states share the files of the others.
    #[arg(long, value_name = "PERCENT", default_value_t = 10.0, value_parser = percent)]
    monthly_change: f64,
    #[command(flatten)]
    output: OutputArgs,
}

/// Runs the verb.
pub async fn run(args: Args) -> Outcome {
    let storage = args.storage.storage.open_existing()?;
    let bar = progress::spinner("listing the archive");
    let rates = Rates {
        gib_month: args.storage_price,
        thousand_writes: args.request_price,
    };
    let cost = ArchiveCost::read(&storage, rates, args.keep.change(), args.monthly_change).await;
    bar.finish_and_clear();
    let cost = cost?;
    args.output.show(&cost, || text(&cost))?;
    if let Some(versions) = Versions::of(args.storage.storage.location()?, &environment()).await {
        output::warn_of([format!(
            "{versions}, and no figure includes old versions: {}",
            object_versions::ADVICE
        )]);
    }
    Ok(Exit::Ok)
}

fn lasting(seconds: u64) -> String {
    humantime::format_duration(Duration::from_secs(seconds)).to_string()
}

fn rate(text: &str) -> Result<f64, String> {
    text.parse::<f64>()
        .ok()
        .filter(|rate| (0.0..=MAX_RATE).contains(rate))
        .ok_or_else(|| "expected a price of 0 or more, such as 0.023".to_owned())
}

fn percent(text: &str) -> Result<f64, String> {
    let number = text.strip_suffix('%').unwrap_or(text).parse::<f64>();
    number
        .ok()
        .filter(|percent| (0.0..=100.0).contains(percent))
        .ok_or_else(|| "expected a percentage from 0 to 100, such as 10".to_owned())
}

/// A number rounded to significant digits, with thousands separators.
pub(super) fn rounded(value: f64, digits: i32) -> String {
    if value <= 0.0 {
        return "0".to_owned();
    }
    let exponent = value.log10().floor() as i32 + 1 - digits;
    let step = 10_f64.powi(exponent);
    let nearest = (value / step).round() * step;
    if exponent < 0 {
        let decimals = exponent.unsigned_abs() as usize;
        return format!("{nearest:.decimals$}");
    }
    HumanCount(nearest.round() as u64).to_string()
}

/// A size rounded to significant digits.
pub(super) fn rounded_bytes(bytes: u64, digits: i32) -> String {
    let (mut value, mut unit) = (bytes as f64, "B");
    for larger in ["KiB", "MiB", "GiB", "TiB"] {
        if value >= 1024.0 {
            (value, unit) = (value / 1024.0, larger);
        }
    }
    format!("{} {unit}", rounded(value, digits))
}

fn money(amount: f64, digits: i32) -> String {
    if amount > 0.0 && amount < 0.01 {
        return "less than 0.01".to_owned();
    }
    format!("about {}", rounded(amount, digits))
}

fn price_text(price: &Price, digits: i32) -> String {
    let storage = money(price.storage, 2);
    let (Some(requests), Some(growth)) = (price.requests, price.growth) else {
        return format!("{storage} per month for storage; the price of requests is not known yet");
    };
    format!(
        "{} per month (storage: {storage}, write requests: {}); each month of retained log adds {}",
        money(price.storage + requests, digits),
        money(requests, digits),
        money(growth, digits)
    )
}

fn daily_text(cost: &ArchiveCost, daily: &DailyWork) -> String {
    let snapshots = match daily.snapshot_interval_seconds {
        Some(seconds) => format!("a snapshot every {}", lasting(seconds)),
        None => "no scheduled snapshots".to_owned(),
    };
    let assumption = if cost.assumes_defaults {
        ", assuming `serve --retention 7d`"
    } else {
        ""
    };
    format!(
        "retained:   about {} ({} per month) with {snapshots}{assumption}\n\
         daily:      about {} written, {} read, {} requests, and {} scanned by the stores\n\
         jobs:       up to {} CPU seconds a day, for which `serve` should offer {}",
        rounded_bytes(daily.stored_bytes, 2),
        money(cost.price.rates.storing(daily.stored_bytes), 2),
        rounded_bytes(daily.written_bytes, 2),
        rounded_bytes(daily.read_bytes, 2),
        rounded(daily.requests as f64, 2),
        rounded_bytes(daily.scanned_bytes, 2),
        daily.cpu_seconds.ceil(),
        counted(daily.processors, "processor"),
    )
}

fn long_term_text(cost: &LongTermCost) -> String {
    if cost.state_bytes == 0 {
        return "unknown: the archive has no snapshot with data yet".to_owned();
    }
    format!(
        "{} states for {}: about {} ({} per month) if {}% of the key ranges change each month (`--monthly-change`); \
         {} ({} per month) if they share nothing",
        cost.states,
        cost.policy,
        rounded_bytes(cost.shared_bytes, 2),
        money(cost.shared_price, 2),
        cost.monthly_change_percent,
        rounded_bytes(cost.max_bytes, 2),
        money(cost.max_price, 2)
    )
}

fn text(cost: &ArchiveCost) -> String {
    let stored = &cost.stored_bytes;
    let measured = lasting(cost.measured_seconds);
    let (digits, confidence) = match cost.confidence {
        Confidence::Low => (
            1,
            format!(
                "low: extrapolated from only {measured} of log, and may be far off; repeat after a day"
            ),
        ),
        Confidence::Medium => (
            2,
            format!(
                "medium: extrapolated from {measured} of log, which is less than a daily cycle"
            ),
        ),
        Confidence::High => (2, "high, if the last day of the log was typical".to_owned()),
    };
    let states = match stored.long_term {
        0 => String::new(),
        bytes => format!(", {} of long-term states", output::bytes(bytes)),
    };
    let mut lines = vec![format!(
        "stored:     {} of log, {} of snapshots, {} of indexes{states}",
        output::bytes(stored.log),
        output::bytes(stored.snapshots),
        output::bytes(stored.indexes)
    )];
    if let Some(monthly) = cost.monthly {
        lines.push(format!(
            "monthly:    about {} of new log and {} write requests",
            rounded_bytes(monthly.log_bytes, digits),
            rounded(monthly.write_requests as f64, digits)
        ));
        lines.push(format!("confidence: {confidence}"));
    } else {
        lines.push("monthly:    unknown: the log has just started".to_owned());
    }
    lines.push(format!("price:      {}", price_text(&cost.price, digits)));
    lines.extend(cost.daily.iter().map(|daily| daily_text(cost, daily)));
    if let Some(long_term) = &cost.long_term {
        lines.push(format!("long-term:  {}", long_term_text(long_term)));
    }
    lines.push(format!(
        "rates:      {} per GiB per month (`--storage-price`), {} per 1000 write requests (`--request-price`)",
        cost.price.rates.gib_month, cost.price.rates.thousand_writes
    ));
    lines.push(match cost.restore_seconds {
        Some(seconds) => format!(
            "restore:    about {} to the latest point in time",
            lasting(seconds)
        ),
        None => output::advice(format!(
            "restore:    unknown; to measure it, run `tikv-pitr verify restore -s {}`",
            quoted(&cost.archive)
        )),
    });
    lines.join("\n")
}

#[cfg(test)]
mod tests {
    use pitr_catalog::states::KeepPolicy;
    use pitr_recovery_window::last_cost::{Monthly, StoredBytes};

    use super::*;

    #[test]
    fn numbers_are_rounded_to_significant_digits() {
        for (value, digits, expected) in [
            (1_555_217.0, 1, "2,000,000"),
            (1_555_217.0, 2, "1,600,000"),
            (999.0, 2, "1,000"),
            (7.776, 2, "7.8"),
            (0.0234, 2, "0.023"),
            (0.0, 1, "0"),
        ] {
            assert_eq!(rounded(value, digits), expected);
        }
        assert_eq!(rounded_bytes(1234 << 20, 2), "1.2 GiB");
        assert_eq!(rounded_bytes(17, 1), "20 B");
    }

    #[test]
    fn a_short_log_gives_a_rough_price_with_its_rates_and_a_warning() {
        let stored_bytes = StoredBytes {
            log: 100 << 30,
            ..StoredBytes::default()
        };
        let monthly = Some(Monthly {
            log_bytes: 200 << 30,
            write_requests: 1_555_217,
        });
        let rates = Rates {
            gib_month: 0.02,
            thousand_writes: 0.005,
        };
        let text = text(&ArchiveCost {
            daily: None,
            assumes_defaults: false,
            archive: "s3://b/p".to_owned(),
            stored_bytes,
            monthly,
            measured_seconds: 5,
            restore_seconds: None,
            confidence: Confidence::Low,
            price: Price::new(rates, stored_bytes, monthly),
            long_term: None,
        });
        for part in [
            "about 200 GiB of new log and 2,000,000 write requests",
            "low: extrapolated from only 5s",
            "about 10 per month (storage: about 2.0, write requests: about 8)",
            "adds about 4",
            "0.02 per GiB",
        ] {
            assert!(text.contains(part), "no {part:?} in {text}");
        }
    }

    #[test]
    fn long_term_states_are_priced_with_and_without_sharing() {
        let policy = KeepPolicy {
            monthly: 12,
            ..KeepPolicy::default()
        };
        let rates = Rates {
            gib_month: 0.02,
            thousand_writes: 0.0,
        };
        let change = percent("10%").unwrap();
        let text = long_term_text(&LongTermCost::new(policy, 10 << 30, change, rates));
        for part in [
            "about 21 GiB (about 0.42 per month) if 10% of",
            "120 GiB (about 2.4 per month) if they share nothing",
        ] {
            assert!(text.contains(part), "no {part:?} in {text}");
        }
        for text in ["-1", "101", "NaN", "%"] {
            assert!(percent(text).is_err(), "{text}");
        }
    }

    #[test]
    fn a_rate_is_a_finite_number_that_is_not_negative() {
        assert_eq!(rate("0"), Ok(0.0));
        for text in ["-1", "NaN", "inf", "1e300", "$1", ""] {
            assert!(rate(text).is_err(), "{text}");
        }
    }
}
