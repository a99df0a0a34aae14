//! TSOs that lost their last digits on the way here. JavaScript, jq 1.6 and spreadsheets round numbers above 2^53, so that the
//! moment just before an accident becomes one just after it.

use std::collections::BTreeSet;

use pitr_archive::Archive;
use pitr_archive::inspect::{Span, commits};
use pitr_format::Ts;
use pitr_foundation::time::Point;

/// Distance between neighbouring doubles of the size of a TSO, from 1994 to 2039.
const DOUBLE_STEP: u64 = 64;
/// What 15 digits leave open, as many as spreadsheets keep.
const SPREADSHEET_STEP: u64 = 1000;
/// Slices in which nearby commits are looked for: some seconds of reading.
const MAX_SLICES: usize = 1000;
/// Commits that a warning names.
const MAX_NAMED: usize = 3;

/// What to know before the archive is restored to `point`, if that is a TSO which looks rounded and something was
/// committed so close to it that the difference matters.
pub async fn warning(archive: &Archive, point: Option<&Point>) -> Option<String> {
    let Some(Point::Tso(ts)) = point else {
        return None;
    };
    let step = rounding_step(*ts)?;
    let span = Span {
        from: Ts::new(ts.get().saturating_sub(step)),
        to: Ts::new(ts.get().saturating_add(step)),
    };
    let found = commits(archive.storage(), archive.env(), span, MAX_SLICES).await;
    // A storage that fails ends the restore anyway.
    text(*ts, found.unwrap_or_default())
}

/// How far the TSO may be from the true one if it was rounded; `None` if it does not look so.
fn rounding_step(ts: Ts) -> Option<u64> {
    // A wall-clock time as a TSO.
    if ts.logical() == 0 {
        return None;
    }
    let ts = ts.get();
    let nearest_double = ts.saturating_add(DOUBLE_STEP / 2) / DOUBLE_STEP * DOUBLE_STEP;
    // Written with all digits, with 17, or with as few as tell it from its neighbours.
    let is_double = ts == nearest_double
        || ts.is_multiple_of(10) && nearest_double.abs_diff(ts) <= 5
        || ts.is_multiple_of(100);
    if ts.is_multiple_of(SPREADSHEET_STEP) {
        Some(SPREADSHEET_STEP)
    } else {
        is_double.then_some(DOUBLE_STEP)
    }
}

/// `nearby`: `None` if there was too much to read.
fn text(ts: Ts, nearby: Option<BTreeSet<Ts>>) -> Option<String> {
    let found = match nearby {
        None => {
            "Commits close to it were not checked, because that would take too long.".to_owned()
        }
        Some(nearby) if nearby.is_empty() => return None,
        Some(nearby) => {
            let (restored, left_out): (Vec<_>, Vec<_>) =
                nearby.into_iter().partition(|commit| *commit <= ts);
            let restored = (!restored.is_empty())
                .then(|| format!("Committed just before, and restored: {}.", list(&restored)));
            let left_out = (!left_out.is_empty()).then(|| {
                format!(
                    "Committed just after, and not restored: {}.",
                    list(&left_out)
                )
            });
            let found: Vec<_> = restored.into_iter().chain(left_out).collect();
            found.join(" ")
        }
    };
    Some(format!(
        "the TSO {} looks rounded: JavaScript, jq 1.6 and spreadsheets change the last digits. {found} To undo a commit, \
         restore to its TSO minus 1; JSON documents have each TSO as text too, in fields that end with `_str`",
        ts.get()
    ))
}

fn list(commits: &[Ts]) -> String {
    let named = commits
        .iter()
        .take(MAX_NAMED)
        .map(|ts| ts.get().to_string())
        .collect::<Vec<_>>()
        .join(", ");
    match commits.len().saturating_sub(MAX_NAMED) {
        0 => named,
        others => format!("{named} and {others} more"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_other_programs_make_of_a_tso_looks_rounded() {
        // By jq 1.6 and JavaScript for 470630700887572481 - 1, as the integer of a double, with 17 digits, by a spreadsheet.
        for (ts, step) in [
            (470_630_700_887_572_500, 64),
            (470_630_700_887_572_544, 64),
            (471_234_567_890_123_460, 64),
            (470_630_700_887_572_000, 1000),
        ] {
            assert_eq!(rounding_step(Ts::new(ts)), Some(step), "{ts}");
        }
        for ts in [470_630_700_887_572_481, 470_630_700_887_572_470, u64::MAX] {
            assert_eq!(rounding_step(Ts::new(ts)), None, "{ts}");
        }
        // Times are multiples of 64 too.
        assert_eq!(rounding_step(Ts::compose(1_795_313_719_640, 0)), None);
    }

    #[test]
    fn the_warning_tells_what_is_restored_from_what_is_not() {
        let ts = Ts::new(470_630_700_887_572_500);
        assert_eq!(text(ts, Some(BTreeSet::new())), None);
        let nearby = |commits: &[u64]| {
            let commits = commits.iter().map(|last| Ts::new(ts.get() - 500 + last));
            text(ts, Some(commits.collect())).unwrap()
        };
        let both = nearby(&[481, 500, 503]);
        assert!(both.contains("and restored: 470630700887572481, 470630700887572500."));
        assert!(both.contains("not restored: 470630700887572503."));
        assert!(nearby(&[1, 2, 3, 4, 5]).contains("470630700887572003 and 2 more."));
        assert!(!nearby(&[501]).contains("and restored"));
        assert!(text(ts, None).unwrap().contains("were not checked"));
    }
}
