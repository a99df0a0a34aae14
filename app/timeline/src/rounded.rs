//! TSOs that lost their last digits on the way here. JavaScript, jq 1.6 and spreadsheets round numbers above 2^53, so that the
//! moment just before an accident becomes one just after it.

use std::collections::BTreeSet;

use pitr_archive::inspect::{Span, commits};
use pitr_archive::{Archive, Env};
use pitr_failure::{Code, Failure};
use pitr_format::Ts;
use pitr_storage::SharedStorage;

/// Distance between neighbouring doubles of the size of a TSO, from 1994 to 2039.
const DOUBLE_STEP: u64 = 64;
/// What 15 digits leave open, as many as spreadsheets keep.
const SPREADSHEET_STEP: u64 = 1000;
/// Slices in which nearby commits are looked for: some seconds of reading.
const MAX_SLICES: usize = 1000;
/// Commits that a refusal names.
const MAX_NAMED: usize = 3;

/// Fails if a TSO that the user has typed looks rounded, and something was committed so close to it that the difference matters.
pub async fn refuse(storage: &SharedStorage, env: &Env, ts: Ts) -> Result<(), Failure> {
    let Some(step) = rounding_step(ts) else {
        return Ok(());
    };
    let span = Span {
        from: Ts::new(ts.get().saturating_sub(step)),
        to: Ts::new(ts.get().saturating_add(step)),
    };
    let archive = Archive::open(storage.clone(), env.clone()).await?;
    if is_recorded(&archive, ts) {
        return Ok(());
    }
    let nearby = commits(storage, env, span, MAX_SLICES)
        .await
        .unwrap_or_default();
    refusal(ts, nearby).map_or(Ok(()), |refusal| Err(refusal.at(storage.uri())))
}

/// Whether the archive itself names exactly this time, which is then where the user has it from.
fn is_recorded(archive: &Archive, ts: Ts) -> bool {
    let (info, catalog) = (&archive.info, archive.catalog());
    info.log_max == Some(ts)
        || info.log_min() == ts
        || catalog.seals.until == ts
        || catalog.snapshots.iter().any(|snapshot| snapshot.at == ts)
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

/// `nearby`: `None` if the commits could not be read.
fn refusal(ts: Ts, nearby: Option<BTreeSet<Ts>>) -> Option<Failure> {
    let mut exact = "add `--accept-doubts`".to_owned();
    let found = match nearby {
        None => "commits close to it could not be checked".to_owned(),
        // This is what commands print as the time before an accident, and it includes none of these commits.
        Some(nearby) if nearby.first().is_none_or(|first| *first == ts.next()) => return None,
        Some(nearby) => {
            // The neighbors of a rounded number are odd, so they never look rounded.
            if !nearby.contains(&ts.next()) {
                exact = format!("specify `{}`, which has the same data", ts.next());
            } else if !nearby.contains(&ts) {
                exact = format!("specify `{}`, which has the same data", ts.prev());
            }
            format!(
                "transactions were committed at {}",
                list(&Vec::from_iter(nearby))
            )
        }
    };
    let what = format!("the TSO {ts} looks rounded, and {found}");
    Some(Failure::new(Code::BadTime, what).action(format!(
        "JavaScript, jq 1.6 and spreadsheets change the last digits: take the TSO from a JSON field that ends with `_str`. To undo a \
         commit, specify its TSO minus 1. If this TSO is exact, {exact}"
    )))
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
    fn a_rounded_tso_is_refused_only_where_its_last_digits_matter() {
        let ts = Ts::new(470_630_700_887_572_500);
        let beside = |commits: &[u64]| {
            let commits = commits.iter().map(|last| Ts::new(ts.get() - 500 + last));
            refusal(ts, Some(commits.collect()))
        };
        assert_eq!(beside(&[]), None);
        assert_eq!(beside(&[501, 503]), None);

        for (commits, advice) in [
            (&[481][..], "specify `470630700887572501`"),
            (&[503], "specify `470630700887572501`"),
            (&[481, 501], "specify `470630700887572499`"),
            (&[500, 501], "add `--accept-doubts`"),
        ] {
            let refused = beside(commits).unwrap();
            assert!(refused.action.contains(advice), "{commits:?}: {refused}");
        }
        assert!(
            beside(&[1, 2, 3, 4, 5])
                .unwrap()
                .what
                .ends_with("470630700887572003 and 2 more")
        );
        assert!(
            refusal(ts, None)
                .unwrap()
                .what
                .contains("could not be checked")
        );
    }
}
