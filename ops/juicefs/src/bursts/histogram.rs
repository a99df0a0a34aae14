//! The losses of some bursts over time.

use pitr_format::Ts;

use super::Burst;

const MAX_BARS: u64 = 12;
/// The widths of a bar in seconds. Beyond them, it is a number of days.
const WIDTHS: [u64; 13] = [
    1, 2, 5, 10, 30, 60, 120, 300, 600, 1800, 3600, 10_800, 21_600,
];
const DAY_SECONDS: u64 = 86_400;

/// A part of the time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Bar {
    /// Its start.
    pub from: Ts,
    /// Its length.
    pub seconds: u64,
    /// The destructive changes in it.
    pub changes: u64,
}

/// Returns a few bars of equal length, from the first loss to the last one.
pub fn histogram(bursts: &[Burst]) -> Vec<Bar> {
    let all = || {
        let times = bursts.iter().flat_map(|burst| &burst.times);
        times.map(|at| at.physical_ms() / 1000)
    };
    let (Some(first), Some(last)) = (all().min(), all().max()) else {
        return Vec::new();
    };
    let days = (last - first) / DAY_SECONDS / (MAX_BARS - 1) + 1;
    let seconds = WIDTHS
        .into_iter()
        .find(|width| last / width - first / width < MAX_BARS)
        .unwrap_or(days * DAY_SECONDS);
    let mut bars: Vec<_> = (first / seconds..=last / seconds)
        .map(|number| Bar {
            from: Ts::compose(number * seconds * 1000, 0),
            seconds,
            changes: 0,
        })
        .collect();
    for second in all() {
        bars[(second / seconds - first / seconds) as usize].changes += 1;
    }
    bars
}
