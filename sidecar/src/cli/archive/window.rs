//! `--since` and `--until` of the `archive` verbs: a span of timestamps, both ends included.

use pitr_archive::inspect::Span;
use pitr_catalog::archive;
use pitr_failure::{Code, Failure};
use pitr_format::Ts;
use pitr_notation::time::{self, Point};
use pitr_storage::SharedStorage;

use super::super::args::point_in;

/// The flags.
#[derive(Debug, clap::Args)]
pub(super) struct WindowArgs {
    /// Omit data before this point in time: a date and time (`2026-11-22 09:10:28`, local unless it has an offset), `20:48`, `-10m`, Unix
    /// time, a TSO or `latest` (the newest checkpoint).
    #[arg(long = "since", value_name = "TIME", allow_hyphen_values = true)]
    from: Option<String>,
    /// Omit data after this point in time, in the same formats.
    #[arg(long = "until", value_name = "TIME", allow_hyphen_values = true)]
    to: Option<String>,
}

impl WindowArgs {
    /// The window; the archive is asked for its checkpoint only if `latest` needs it.
    pub async fn resolve(&self, storage: &SharedStorage) -> Result<Span, Failure> {
        let from = point_in(storage, self.from.as_deref()).await?;
        let to = point_in(storage, self.to.as_deref()).await?;
        let latest = match from == Some(Point::Latest) || to == Some(Point::Latest) {
            true => archive::info(storage.as_ref()).await?.log_max,
            false => None,
        };
        window(from, to, time::local_now(), latest)
    }
}

fn window(
    from: Option<Point>,
    to: Option<Point>,
    now: Ts,
    latest: Option<Ts>,
) -> Result<Span, Failure> {
    let resolve = |point: Option<Point>, without: Ts| match point {
        None => Ok(without),
        Some(point) => point
            .resolve(now, latest)
            .map_err(|error| Failure::from_error(Code::BadTime, &error)),
    };
    let window = Span {
        from: resolve(from, Ts::ZERO)?,
        to: resolve(to, Ts::MAX)?,
    };
    if window.from > window.to {
        let what = "the time range is empty: `--since` is after `--until`";
        return Err(Failure::new(Code::BadTime, what));
    }
    Ok(window)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli::args::optional_point;

    const NOW: Ts = Ts::compose(1_000_000, 0);

    fn of(from: Option<&str>, to: Option<&str>) -> Result<Span, Failure> {
        window(
            optional_point(from)?,
            optional_point(to)?,
            NOW,
            Some(Ts::new(77)),
        )
    }

    #[test]
    fn without_flags_everything_is_inside() {
        let all = of(None, None).unwrap();
        assert!(all.holds(Ts::ZERO) && all.holds(Ts::MAX));
    }

    #[test]
    fn both_ends_are_included() {
        let window = of(Some("470630700887572485"), Some("470630700887572489")).unwrap();
        let ts = |last: u64| Ts::new(470_630_700_887_572_480 + last);
        assert!(window.holds(ts(5)) && window.holds(ts(9)));
        assert!(!window.holds(ts(4)) && !window.holds(ts(10)));
        assert!(window.meets(ts(1), ts(5)) && window.meets(ts(9), Ts::MAX));
        assert!(!window.meets(ts(1), ts(4)));
    }

    #[test]
    fn spans_before_now_and_the_checkpoint_are_understood_and_a_window_of_nothing_is_refused() {
        let window = of(Some("latest"), Some("-10s")).unwrap();
        assert_eq!(window.from, Ts::new(77));
        assert_eq!(window.to, Ts::compose(990_000, 0));
        for (from, to) in [("latest", "0"), ("-1s", "-2s"), ("noon", "-1s")] {
            let refused = of(Some(from), Some(to)).unwrap_err();
            assert_eq!(refused.code, Code::BadTime);
        }
    }
}
