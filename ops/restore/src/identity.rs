//! What makes two restores the same one: archive, keys, point in time, snapshot and versions. Only the same restore may resume an
//! interrupted one, whether its target is a cluster, a volume or a directory.

use bytes::Bytes;
use pitr_archive::lineage::{self, History, Lineage, Witness};
use pitr_buckets::json;
use pitr_cluster::tasks::imports;
use pitr_failure::Failure;
use pitr_format::sha256::Sha256;
use pitr_format::{EncodedRange, Ts};
use pitr_notation::ranges::{self, RawRange};
use pitr_notation::time::{self, Point};
use pitr_reader::{Begin, CheckedState, LogSource, RequestedTime};
use pitr_restore_worker::restore::Versions;
use serde::{Deserialize, Serialize};

/// The part of an [`Identity`] that all versions store. Processes register under its digest, so its JSON form must not change.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Subject {
    /// The cluster that the archive was taken of.
    pub source_cluster: u64,
    /// Changes after this.
    pub start_ts: u64,
    /// Changes up to this, inclusive.
    pub restored_ts: u64,
    /// The snapshot that it begins with; 0 = none.
    pub snapshot_ts: u64,
    /// Whether older versions are left out.
    pub newest_only: bool,
}

impl Subject {
    /// How the names begin under which processes register that work on this restore.
    pub fn registered_name(&self) -> String {
        let digest = Sha256::digest(json::encode(self));
        format!("{}{}-", imports::OWN_NAME, hex::encode(&digest[..8]))
    }
}

/// The part of an [`Identity`] that older versions did not store.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Scope {
    /// Where the log began; 0 for a snapshot alone. With the cluster and the keys, it identifies an archive and its copies.
    log_start_ts: u64,
    /// The keys of the target, in hex.
    ranges: Vec<(String, String)>,
    requested: RequestedTime,
    /// The history that is restored. Version `f2dccb1b` did not store it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    history: Option<History>,
}

/// See the module.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Identity {
    /// The URL of the archive, without credentials.
    pub archive: String,
    /// The times and versions.
    pub subject: Subject,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    scope: Option<Scope>,
}

impl Identity {
    /// The identity of a planned restore.
    pub fn of(plan: &CheckedState, versions: Versions) -> Self {
        let log = plan.log.as_ref();
        let head = log.and_then(|log| log.timeline.info().backup_meta.as_ref());
        let base = plan.base.as_ref();
        let source_cluster = head.map(|head| head.cluster_id);
        let to_hex = |(start, end): &RawRange| (hex::encode(start), hex::encode(end));
        Identity {
            archive: plan.slices.uri.clone(),
            subject: Subject {
                source_cluster: source_cluster
                    .or(base.map(|base| base.cluster_id))
                    .unwrap_or_default(),
                start_ts: plan.slices.start.get(),
                restored_ts: plan.restored.get(),
                snapshot_ts: base.map_or(0, |base| base.ts.get()),
                newest_only: versions == Versions::Newest,
            },
            scope: Some(Scope {
                log_start_ts: head.map_or(0, |head| head.start_ts.get()),
                ranges: plan.target_keys().iter().map(to_hex).collect(),
                requested: plan.requested,
                history: log.map(|log| History::of(log.timeline.archive()).up_to(plan.restored)),
            }),
        }
    }

    /// The identity of a restore that an older version began. Only the URL identifies its archive.
    pub fn without_scope(archive: String, subject: Subject) -> Self {
        Identity {
            archive,
            subject,
            scope: None,
        }
    }

    /// The restored point in time.
    pub fn restored(&self) -> Ts {
        Ts::new(self.subject.restored_ts)
    }

    /// The encoded keys of the target that the restore may have written to: all, unless they are known.
    pub fn target_ranges(&self) -> Vec<EncodedRange> {
        let keys = self.keys();
        keys.map_or(vec![EncodedRange::ALL], |keys| {
            EncodedRange::of_user_keys(&keys)
        })
    }

    fn keys(&self) -> Option<Vec<RawRange>> {
        let bound = |text: &str| hex::decode(text).ok().map(Bytes::from);
        let ranges = self.scope.as_ref()?.ranges.iter();
        ranges
            .map(|(start, end)| Some((bound(start)?, bound(end)?)))
            .collect()
    }

    fn history(&self) -> History {
        let scope = self.scope.as_ref();
        let recorded = scope.and_then(|scope| scope.history.clone());
        recorded.unwrap_or_else(|| {
            History::of_log(
                self.subject.source_cluster,
                scope.map(|scope| scope.log_start_ts),
            )
        })
    }

    fn lineage(&self, url: &str, other: &History) -> Lineage {
        let own = self.history();
        if own.start.and(other.start).is_none() && self.archive != url {
            return Lineage::Other;
        }
        lineage::compare(&own, other, Witness::Unavailable)
    }

    /// How this restore, which has begun, differs from the one that is `asked` for; `None` if they are the same.
    pub fn difference(&self, asked: &Identity) -> Option<String> {
        let (own, other) = (&self.subject, &asked.subject);
        match self.lineage(&asked.archive, &asked.history()) {
            found if found.is_one_history() => {}
            Lineage::Other => {
                return Some(format!(
                    "it reads a different archive than {}",
                    asked.archive
                ));
            }
            _ => {
                return Some(format!(
                    "it reads a history that {} does not have, as after a rollback or a take-over",
                    asked.archive
                ));
            }
        }
        if let (Some(own), Some(other)) = (self.keys(), asked.keys())
            && own != other
        {
            let [own, other] = [own, other].map(|keys| ranges::show_all_as_text(&keys));
            return Some(format!("it restores the keys {own}, not {other}"));
        }
        let line = |ts| time::line(Ts::new(ts));
        if own.restored_ts != other.restored_ts {
            let time = time::argument(Ts::new(own.restored_ts));
            let asked = line(other.restored_ts);
            return Some(format!(
                "it restores a different point in time than {asked} (`--at {time}` selects the original one)"
            ));
        }
        if (own.snapshot_ts, own.start_ts) != (other.snapshot_ts, other.start_ts) {
            let [own, other] = [own, other].map(|subject| match subject.snapshot_ts {
                0 => format!("the log alone from {}", line(subject.start_ts)),
                ts => format!("the snapshot of {}", line(ts)),
            });
            return Some(format!(
                "it begins with {own}, not with {other} (if `--snapshot` or `--log-only` can no longer select that, abort \
                 it and restore into an empty target)"
            ));
        }
        let versions = if own.newest_only { "newest" } else { "all" };
        (own.newest_only != other.newest_only).then(|| format!("it has `--versions {versions}`"))
    }

    /// Opens `source` for a target in which the restore `begun` is not complete.
    pub async fn open_after(
        begun: Option<&Identity>,
        source: &LogSource,
    ) -> Result<CheckedState, Failure> {
        let mut repeated = source.clone();
        if let Some(begun) = begun {
            begun.repeat_in(&mut repeated);
        }
        let mut state = repeated.open().await?;
        state.requested = RequestedTime::of(source.when.point.as_ref());
        Ok(state)
    }

    /// If `source` repeats the command of this restore, makes it choose the same point in time and snapshot, although time has passed
    /// and the archive has grown. Any other command stays as it is, so that [`Identity::difference`] refuses it.
    fn repeat_in(&self, source: &mut LogSource) {
        let info = source.timeline.info();
        let is_same_archive =
            self.lineage(&info.uri, &History::of(source.timeline.archive())) != Lineage::Other;
        if !is_same_archive || !self.is_time_of(source.when.point.as_ref()) {
            return;
        }
        match (&source.policy.begin, self.subject.snapshot_ts) {
            (Begin::Given(base), own) if base.ts.get() != own => return,
            (Begin::LogOnly, 1..) => return,
            (Begin::Newest, 0) if info.proven_empty() => source.policy.begin = Begin::LogOnly,
            // If it is gone, another one is chosen, and the refusal names both.
            (Begin::Newest, own @ 1..) => source.policy.begin = Begin::Preferred(Ts::new(own)),
            _ => {}
        }
        source.when.point = Some(Point::Tso(self.restored()));
    }

    /// Whether `asked` may have the time of this restore in place of its relative one, although it is another command.
    pub fn has_lent_time_to(&self, asked: &Identity) -> bool {
        let requested = asked.scope.as_ref().map(|scope| scope.requested);
        let is_other_command =
            self.keys() != asked.keys() || self.subject.newest_only != asked.subject.newest_only;
        requested != Some(RequestedTime::Absolute)
            && self.restored() == asked.restored()
            && is_other_command
    }

    fn is_time_of(&self, point: Option<&Point>) -> bool {
        match (RequestedTime::of(point), point) {
            (RequestedTime::Absolute, Some(point)) => {
                point.resolve(Ts::ZERO, None) == Ok(self.restored())
            }
            (relative, _) => self.scope.as_ref().map(|scope| scope.requested) == Some(relative),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    const RESTORED: u64 = 470_000_000_000_000_001;

    fn identity(requested: RequestedTime) -> Identity {
        Identity {
            archive: "s3://bucket/log".to_owned(),
            subject: Subject {
                source_cluster: 7,
                start_ts: 20,
                restored_ts: RESTORED,
                snapshot_ts: 20,
                newest_only: true,
            },
            scope: Some(Scope {
                log_start_ts: 10,
                ranges: vec![("61".to_owned(), "62".to_owned())],
                requested,
                history: None,
            }),
        }
    }

    #[test]
    fn every_difference_is_named() {
        type Change = fn(&mut Subject, &mut Scope);
        let changes: [(&str, Change); 7] = [
            ("a different archive", |subject, _| {
                subject.source_cluster = 8
            }),
            ("a different archive", |_, scope| scope.log_start_ts = 11),
            ("the keys", |_, scope| scope.ranges[0].1 = "63".to_owned()),
            ("--at 470000000000000001", |subject, _| {
                subject.restored_ts -= 1;
            }),
            ("not with the log alone", |subject, _| {
                subject.snapshot_ts = 0
            }),
            ("begins with", |subject, _| subject.start_ts = 21),
            ("--versions newest", |subject, _| {
                subject.newest_only = false
            }),
        ];
        let begun = identity(RequestedTime::Latest);
        for (expected, change) in changes {
            let mut asked = begun.clone();
            change(&mut asked.subject, asked.scope.as_mut().unwrap());
            let difference = begun.difference(&asked).unwrap_or_default();
            assert!(difference.contains(expected), "{expected}: {difference}");
        }
    }

    #[test]
    fn a_restore_is_not_resumed_from_another_branch_of_its_log() {
        let written_by = |names: &[u64]| {
            let mut history = History::of_log(7, Some(10));
            history.end = RESTORED;
            let term = |&name: &u64| pitr_format::claim::Term {
                name,
                from: Ts::new(name),
            };
            history.terms = names.iter().map(term).collect();
            let mut identity = identity(RequestedTime::Latest);
            identity.scope.as_mut().unwrap().history = Some(history);
            serde_json::from_slice::<Identity>(&json::encode(&identity)).unwrap()
        };
        let (begun, forked) = (written_by(&[11]), written_by(&[11, 12]));
        assert!(begun.difference(&forked).unwrap().contains("rollback"));
        assert!(forked.difference(&begun).unwrap().contains("rollback"));
        assert_eq!(forked.difference(&written_by(&[12])), None);
        assert_eq!(identity(RequestedTime::Latest).difference(&begun), None);
    }

    #[test]
    fn a_copy_of_the_archive_is_the_same_archive_unless_an_older_version_began() {
        let begun = identity(RequestedTime::Latest);
        let mut asked = identity(RequestedTime::Absolute);
        let older = Identity::without_scope(begun.archive.clone(), begun.subject.clone());
        assert_eq!(older.difference(&asked), None);
        assert_eq!(older.target_ranges(), [EncodedRange::ALL]);
        asked.archive = "local:///copy".to_owned();
        assert_eq!(begun.difference(&asked), None);
        assert!(older.difference(&asked).is_some());
    }

    #[test]
    fn a_relative_time_repeats_only_the_same_relative_time() {
        let ago = |seconds| Some(Point::Ago(Duration::from_secs(seconds)));
        let exact = Ts::new(RESTORED);
        let points = [
            None,
            Some(Point::Latest),
            ago(8),
            ago(9),
            Some(Point::Tso(exact)),
            Some(Point::Instant(exact.physical_ms())),
        ];
        let repeats = |begun: Identity| points.each_ref().map(|it| begun.is_time_of(it.as_ref()));
        let latest = repeats(identity(RequestedTime::Latest));
        assert_eq!(latest, [true, true, false, false, true, false]);
        let relative = repeats(identity(RequestedTime::AgoMs(8000)));
        assert_eq!(relative, [false, false, true, false, true, false]);
        let absolute = repeats(identity(RequestedTime::Absolute));
        assert_eq!(absolute, [false, false, false, false, true, false]);
    }
}
