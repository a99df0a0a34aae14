//! Reports a progress bar that cannot be drawn, so that the log of a long command shows that it is running and when it will end.

use std::time::Duration;

use indicatif::ProgressBar;

use super::output;

/// The time between two lines, and before the first.
pub const INTERVAL: Duration = Duration::from_secs(30);

/// What a bar counts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Unit {
    /// Bytes.
    Bytes,
    /// What its message names.
    Items,
    /// Nothing.
    None,
}

/// Prints a line at each `interval`, until the bar is finished or dropped.
pub fn start(
    bar: &ProgressBar,
    unit: Unit,
    interval: Duration,
    print: impl Fn(&str) + Send + 'static,
) {
    let weak = bar.downgrade();
    let report = move || {
        loop {
            std::thread::sleep(interval);
            let Some(bar) = weak.upgrade().filter(|bar| !bar.is_finished()) else {
                return;
            };
            print(&line(
                &bar.message(),
                unit,
                bar.position(),
                bar.length(),
                bar.elapsed(),
            ));
        }
    };
    // A thread, because the command may block its runtime. Without one, only these lines are missing.
    let _ = std::thread::Builder::new()
        .name("progress".to_owned())
        .spawn(report);
}

/// The rate is the average since the start, which is steadier than that of the last interval.
fn line(message: &str, unit: Unit, done: u64, total: Option<u64>, elapsed: Duration) -> String {
    let amount = |count: u64| match unit {
        Unit::Bytes => output::bytes(count),
        Unit::Items | Unit::None => count.to_string(),
    };
    let time = |seconds: u64| humantime::format_duration(Duration::from_secs(seconds));
    let mut parts = Vec::new();
    let total = total.filter(|total| *total > 0);
    let done = done.min(total.unwrap_or(u64::MAX));
    if let Some(total) = total {
        let percent = u128::from(done) * 100 / u128::from(total);
        parts.push(format!(
            "{percent}% ({} of {})",
            amount(done),
            amount(total)
        ));
    } else if unit != Unit::None && done > 0 {
        parts.push(amount(done));
    }
    let rate = done as f64 / elapsed.as_secs_f64().max(1.0);
    if unit != Unit::None && done > 0 {
        parts.push(format!("{}/s", amount(rate.round() as u64)));
    }
    parts.push(match total.filter(|_| done > 0) {
        Some(total) => format!(
            "{} left",
            time(((total - done) as f64 / rate).ceil() as u64)
        ),
        None => format!("running for {}", time(elapsed.as_secs())),
    });
    let subject = if message.is_empty() {
        "progress"
    } else {
        message
    };
    format!("{subject}: {}", parts.join(", "))
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;

    use super::*;

    #[test]
    fn a_line_has_the_share_the_rate_and_the_remaining_time_as_far_as_they_are_known() {
        let minute = Duration::from_secs(60);
        assert_eq!(
            line("ingesting", Unit::Bytes, 6 << 30, Some(15 << 30), minute),
            "ingesting: 40% (6.00 GiB of 15.00 GiB), 102.40 MiB/s, 1m 30s left"
        );
        assert_eq!(
            line("regions", Unit::Items, 0, Some(7), minute),
            "regions: 0% (0 of 7), running for 1m"
        );
        assert_eq!(
            line("keys read", Unit::Items, 600, None, minute),
            "keys read: 600, 10/s, running for 1m"
        );
        assert_eq!(
            line("listing", Unit::None, 0, None, minute),
            "listing: running for 1m"
        );
        assert_eq!(
            line("", Unit::Items, 90, Some(60), minute),
            "progress: 100% (60 of 60), 1/s, 0s left"
        );
    }

    #[test]
    fn a_hidden_bar_is_reported_until_it_is_finished() {
        let bar = ProgressBar::hidden()
            .with_message("regions")
            .with_position(1);
        bar.set_length(4);
        let (sender, lines) = mpsc::sync_channel(0);
        start(&bar, Unit::Items, Duration::from_millis(1), move |line| {
            sender.send(line.to_owned()).unwrap()
        });
        assert!(lines.recv().unwrap().starts_with("regions: 25% (1 of 4)"));
        bar.finish_and_clear();
        assert!(lines.iter().count() <= 1);
    }
}
