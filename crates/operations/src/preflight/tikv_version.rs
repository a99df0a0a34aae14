//! Which versions of TiKV this release can log. Asked by `log start`, `check` and `serve`. Source: release tags of
//! tikv/tikv.

use pitr_proto::metapb::Store;

use crate::cluster::members::StoreStatus;
use crate::codes::Code;
use crate::failure::Failure;

/// Major, minor, patch.
type Release = (u64, u64, u64);

/// Versions from the first one on, until the second one, which is not among them.
struct Span {
    from: Release,
    until: Release,
    /// Only alpha, beta and candidate builds.
    is_prerelease: bool,
}

const fn releases(from: Release, until: Release) -> Span {
    Span {
        from,
        until,
        is_prerelease: false,
    }
}

/// What is wrong with some versions. A version that cannot be read has no fault.
struct Fault {
    versions: &'static [Span],
    code: Code,
    what: &'static str,
}

/// The multiplexed stream is there from 7.3.0 on; change streams are tested from 7.5.0 on.
const NO_CHANGE_STREAM: Fault = Fault {
    versions: &[releases((0, 0, 0), (7, 5, 0))],
    code: Code::TikvTooOld,
    what: "TiKV before 7.5.0 is not supported by sidecars",
};

/// Assertions of the change stream that ordinary transactions can break while they are tailed, which ends the process.
const ABORTS: Fault = Fault {
    versions: &[
        // Locks outside of the subscribed part of a region are not tracked, and their commits are (issue 18142).
        releases((7, 5, 5), (7, 5, 6)),
        // A lock that was rolled back may still be tracked when the key is locked again (issues 18498 and 19083). It came
        // with pull request 16864, in 8.4.0.
        releases((8, 4, 0), (8, 5, 4)),
        // The same. Builds of TiKV's main branch call themselves beta.2 too, and may have the fix: their version cannot tell.
        Span {
            from: (9, 0, 0),
            until: (9, 0, 1),
            is_prerelease: true,
        },
    ],
    code: Code::UnsafeTikvVersion,
    what: "this TiKV can abort while its changes are captured",
};

/// What the log backup of older versions writes and answers was not looked at.
const NO_LOG_BACKUP: Fault = Fault {
    versions: &[releases((0, 0, 0), (6, 5, 0))],
    code: Code::TikvTooOld,
    what: "TiKV's own log backup is supported from 6.5.0 on",
};

/// Refuses stores whose changes cannot be tailed.
pub fn refuse_too_old(stores: &[Store]) -> Result<(), Failure> {
    refuse(stores, &NO_CHANGE_STREAM)
}

/// Refuses stores that can abort while their changes are tailed.
pub fn refuse_unsafe(stores: &[Store]) -> Result<(), Failure> {
    refuse(stores, &ABORTS)
}

/// What an operator should know of a log whose sidecars tail stores that can abort.
pub fn note_of_unsafe(stores: &[Store], members: &[StoreStatus]) -> Option<String> {
    let is_tailed = members.iter().any(|store| store.sidecar.is_some());
    let failure = refuse_unsafe(stores).err().filter(|_| is_tailed)?;
    Some(format!(
        "{}: {}. {}",
        failure.place, failure.what, failure.action
    ))
}

/// Refuses stores whose own log backup is not supported.
pub fn refuse_own_log_too_old(stores: &[Store]) -> Result<(), Failure> {
    refuse(stores, &NO_LOG_BACKUP)
}

/// Returns whether a row with an old commit timestamp ends the process of a store while it is tailed, as `br restore point`
/// writes them. The assertion was removed in 8.3.0; from 8.5.7 on change streams leave such rows out.
pub fn aborts_at_old_commits(stores: &[Store]) -> bool {
    let is_affected = |store: &Store| {
        Version::parse(&store.version).is_some_and(|version| version.release < (8, 3, 0))
    };
    stores.iter().any(is_affected)
}

/// Returns whether an ingest can damage the transactions that the store writes at the same time (tikv/tikv issue 19891).
pub fn has_unsafe_ingest(store: &Store) -> bool {
    let release = Version::parse(&store.version).map(|version| version.release);
    matches!(release, Some((7, 5, 7) | (8, 5, 3..=7)))
}

fn refuse(stores: &[Store], fault: &Fault) -> Result<(), Failure> {
    let has_fault = |store: &&Store| {
        let version = Version::parse(&store.version);
        version.is_some_and(|version| fault.versions.iter().any(|span| version.is_in(span)))
    };
    let faulty: Vec<String> = stores.iter().filter(has_fault).map(describe).collect();
    if faulty.is_empty() {
        return Ok(());
    }
    Err(Failure::new(fault.code, fault.what).at(faulty.join(", ")))
}

struct Version {
    release: Release,
    is_prerelease: bool,
}

impl Version {
    /// Reads `v8.5.1`, `9.0.0-beta.2` and `8.5.3-20260611-6ec8234`, which is a release with fixes.
    fn parse(version: &str) -> Option<Version> {
        let version = version.trim_start_matches('v');
        let is_release = |c: char| c.is_ascii_digit() || c == '.';
        let end = version.find(|c| !is_release(c)).unwrap_or(version.len());
        let (release, suffix) = version.split_at(end);
        let mut parts = release.split('.').map(|part| part.parse().ok());
        let mut next = || parts.next().flatten();
        Some(Version {
            release: (next()?, next()?, next()?),
            is_prerelease: suffix
                .trim_start_matches('-')
                .starts_with(|c: char| c.is_ascii_alphabetic()),
        })
    }

    fn is_in(&self, span: &Span) -> bool {
        let is_meant = self.is_prerelease || !span.is_prerelease;
        is_meant && (span.from..span.until).contains(&self.release)
    }
}

fn describe(store: &Store) -> String {
    format!(
        "store {} at {} ({})",
        store.id, store.address, store.version
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    fn store(id: u64, version: &str) -> Store {
        Store {
            id,
            address: format!("tikv-{id}:20160"),
            version: version.to_owned(),
            ..Store::default()
        }
    }

    #[test]
    fn only_the_versions_that_can_abort_are_refused() {
        for version in [
            "7.5.5",
            "7.5.5-20250124-500c21a",
            "8.4.0",
            "8.5.0",
            "8.5.3",
            "v8.5.1",
            "8.5.2-alpha",
            "8.5.3-20250101",
            "9.0.0-beta.1",
            "9.0.0-beta.2",
            "9.0.0-beta.2.pre",
            "v9.0.0-alpha",
        ] {
            let failure = refuse_unsafe(&[store(1, "8.5.6"), store(2, version)]).unwrap_err();
            assert_eq!(failure.code, Code::UnsafeTikvVersion, "{version}");
            assert!(failure.place.contains("store 2") && !failure.place.contains("store 1"));
        }
        for version in [
            "7.5.4",
            "7.5.6",
            "8.1.2",
            "8.3.0",
            "8.5.4",
            "8.5.6",
            "9.0.0",
            "9.1.0-beta.1",
            "8.50.1",
            "8.5",
            "",
            "x.y.z",
        ] {
            assert_eq!(refuse_unsafe(&[store(1, version)]), Ok(()), "{version}");
        }
    }

    #[test]
    fn what_is_older_than_the_floor_is_refused_and_what_cannot_be_read_is_not() {
        for version in ["7.4.9", "6.5.3", "v5.0.0-rc"] {
            let failure = refuse_too_old(&[store(1, "8.5.6"), store(2, version)]).unwrap_err();
            assert_eq!(failure.code, Code::TikvTooOld, "{version}");
            assert!(failure.place.contains("store 2") && !failure.place.contains("store 1"));
        }
        for version in [
            "7.5.0",
            "7.5.0-alpha",
            "8.5.1",
            "10.0.0",
            "",
            "7",
            "nightly",
        ] {
            assert_eq!(refuse_too_old(&[store(1, version)]), Ok(()), "{version}");
        }
    }

    #[test]
    fn a_log_backup_of_its_own_is_taken_from_older_versions_and_from_those_that_a_stream_aborts() {
        for version in ["6.5.0", "v6.5.11", "7.1.5", "8.5.1", "nightly"] {
            let stores = [store(1, version)];
            assert_eq!(refuse_own_log_too_old(&stores), Ok(()), "{version}");
        }
        let failure = refuse_own_log_too_old(&[store(1, "6.5.0"), store(2, "6.4.0")]).unwrap_err();
        assert_eq!(failure.code, Code::TikvTooOld);
        assert!(failure.place.contains("store 2") && !failure.place.contains("store 1"));
    }

    #[test]
    fn old_commits_end_stores_before_8_3() {
        let aborts = |version| aborts_at_old_commits(&[store(1, "8.5.6"), store(2, version)]);
        assert!(aborts("7.5.6") && aborts("8.2.0"));
        assert!(!aborts("8.3.0") && !aborts("9.0.0-beta.2") && !aborts("unknown"));
    }
}
