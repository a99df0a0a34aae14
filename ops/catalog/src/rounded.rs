//! TSOs that lost their last digits on the way here. JavaScript, jq 1.6 and spreadsheets round numbers above 2^53, so that the
//! moment just before an accident becomes one just after it.

use std::collections::BTreeSet;

use pitr_archive::inspect::{Span, commits};
use pitr_archive::{Archive, Env};
use pitr_failure::{Code, Failure};
use pitr_format::Ts;
use pitr_notation::time;
use pitr_storage::SharedStorage;

/// Slices in which nearby commits are looked for: some seconds of reading.
const MAX_SLICES: usize = 1000;
/// Commits that a refusal names.
const MAX_NAMED: usize = 3;

/// Fails if a TSO that the user has typed looks rounded, and something was committed so close to it that the difference matters.
pub async fn refuse(storage: &SharedStorage, text: Option<&str>) -> Result<(), Failure> {
    let Some((ts, step)) = text.and_then(time::possibly_rounded) else {
        return Ok(());
    };
    let span = Span {
        from: Ts::new(ts.get().saturating_sub(step)),
        to: Ts::new(ts.get().saturating_add(step)),
    };
    let env = Env::default();
    let archive = Archive::open(storage.clone(), env.clone()).await?;
    if is_recorded(&archive, ts) {
        return Ok(());
    }
    let nearby = commits(storage, &env, span, MAX_SLICES)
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

/// `nearby`: `None` if the commits could not be read.
fn refusal(ts: Ts, nearby: Option<BTreeSet<Ts>>) -> Option<Failure> {
    let found = match nearby {
        None => "commits close to it could not be checked".to_owned(),
        // This is the time just before an accident, and it includes none of these commits.
        Some(nearby) if nearby.first().is_none_or(|first| *first == ts.next()) => return None,
        Some(nearby) => format!(
            "transactions were committed at {}",
            list(&Vec::from_iter(nearby))
        ),
    };
    let what = format!("the TSO {ts} looks rounded, and {found}");
    Some(Failure::new(Code::BadTime, what).action(format!(
        "JavaScript, jq 1.6 and spreadsheets change the last digits: take the TSO from a JSON field that ends with `_str`. To undo a \
         commit, specify its TSO minus 1. If this TSO is exact, write it with a leading zero: `0{ts}`"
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
    fn a_rounded_tso_is_refused_only_where_its_last_digits_matter() {
        let ts = Ts::new(470_630_700_887_572_500);
        let beside = |commits: &[u64]| {
            let commits = commits.iter().map(|last| Ts::new(ts.get() - 500 + last));
            refusal(ts, Some(commits.collect()))
        };
        assert_eq!(beside(&[]), None);
        assert_eq!(beside(&[501, 503]), None);

        for commits in [&[481][..], &[503], &[481, 501], &[500, 501]] {
            let refused = beside(commits).unwrap();
            assert!(
                refused.action.contains("`0470630700887572500`"),
                "{commits:?}: {refused}"
            );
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
