//! Remembers the settings that the processes have announced. Those of a process that has ended count until another one starts in its
//! place. Otherwise a spare with a shorter period would delete the difference as soon as the other process crashes.

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::time::Instant;

use crate::serve::jobs::Settings;

/// A successor may start this much earlier than its predecessor disappears: in a rolling update, or while the lease of a killed one lasts.
const OVERLAP: Duration = Duration::from_secs(60);

/// Unless it has the same address, it may also be a spare that has just started. The old settings then count this much longer.
const GRACE: Duration = Duration::from_secs(600);

/// The settings of one process, by the URI of the archive.
pub(super) type Announced = BTreeMap<String, Settings>;

/// By the URI of the archive and the ID of the process.
#[derive(Default)]
pub(super) struct Peers(BTreeMap<(String, String), Peer>);

#[derive(Clone)]
struct Peer {
    settings: Settings,
    /// The revision of its first announcement, which orders the processes by age.
    revision: i64,
    first_seen: Instant,
    ended: Option<Instant>,
}

impl Peer {
    fn replaces(&self, old: &Peer, now: Instant) -> bool {
        let Some(ended) = old.ended.filter(|_| self.revision > old.revision) else {
            return false;
        };
        let (new, old) = (&self.settings, &old.settings);
        let is_restart =
            new.address.is_some() && (&new.host, new.address) == (&old.host, old.address);
        self.first_seen >= ended
            || (self.first_seen + OVERLAP >= ended && (is_restart || ended + GRACE <= now))
    }
}

impl Peers {
    /// Takes the current announcements, each with the ID of its process and its revision.
    pub fn update(&mut self, running: Vec<(String, i64, Announced)>, now: Instant) {
        for peer in self.0.values_mut() {
            peer.ended.get_or_insert(now);
        }
        for (daemon, revision, announced) in running {
            for (uri, settings) in announced {
                let new = Peer {
                    settings,
                    revision,
                    first_seen: now,
                    ended: None,
                };
                self.0.entry((uri, daemon.clone())).or_insert(new).ended = None;
            }
        }
        let running = Vec::from_iter(
            self.0
                .clone()
                .into_iter()
                .filter(|(_, peer)| peer.ended.is_none()),
        );
        self.0.retain(|(uri, _), old| {
            !running
                .iter()
                .any(|((other, _), new)| other == uri && new.replaces(old, now))
        });
    }

    /// Returns the settings for an archive that differ from `own`, each once. So a restart with the same settings changes nothing.
    pub fn others(&self, uri: &str, own: &Settings) -> Vec<Settings> {
        let of_archive = self.0.iter().filter(|((other, _), _)| other == uri);
        let mut all: Vec<_> = of_archive.map(|(_, peer)| &peer.settings).collect();
        all.sort();
        let mut others = Vec::new();
        for settings in all {
            if !others
                .iter()
                .chain([own])
                .any(|known| settings.agrees_with(known))
            {
                others.push(settings.clone());
            }
        }
        others
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each step has its second, and the revision and the period of each running process. Returns the periods that count at the end.
    fn periods(steps: &[(u64, &[(i64, u64)])]) -> Vec<u64> {
        let (mut peers, start) = (Peers::default(), Instant::now());
        for (second, running) in steps {
            let announce = |&(revision, period): &(i64, u64)| {
                let mut settings = Settings::default();
                settings.retention_seconds = Some(period);
                (
                    revision.to_string(),
                    revision,
                    [("a".to_owned(), settings)].into(),
                )
            };
            peers.update(
                running.iter().map(announce).collect(),
                start + Duration::from_secs(*second),
            );
        }
        let others = peers.others("a", &Settings::default());
        others
            .iter()
            .filter_map(|it| it.retention_seconds)
            .collect()
    }

    #[test]
    fn a_longer_period_outlasts_the_crash_of_its_process() {
        assert_eq!(periods(&[(0, &[(1, 7), (2, 90)]), (5, &[(1, 7)])]), [7, 90]);
        assert_eq!(
            periods(&[(0, &[(1, 90), (2, 7)]), (900, &[(2, 7)])]),
            [7, 90]
        );
    }

    #[test]
    fn a_restart_ends_it_even_if_the_successor_comes_first() {
        let both: (u64, &[_]) = (0, &[(1, 7), (2, 90)]);
        let after: (u64, &[_]) = (910, &[(1, 7), (3, 7)]);
        assert_eq!(periods(&[both, (100, &[(1, 7)]), after]), [7]);
        let overlap: (u64, &[_]) = (900, &[(1, 7), (2, 90), (3, 7)]);
        assert_eq!(periods(&[both, overlap, after]), [7, 90]);
        assert_eq!(periods(&[both, overlap, after, (1_600, after.1)]), [7]);
    }
}
