//! Finds the keys whose values differ between the ends of a period.

use bytes::Bytes;
use futures::{StreamExt, TryStreamExt};
use pitr_catalog::{Timeline, When};
use pitr_failure::{Code, Failure, advice, command};
use pitr_format::{RawRange, Ts};
use pitr_notation::{ranges, time};
use pitr_queries::key_join::{KeyJoin, KeyPair, Pages};
use pitr_queries::key_reader::KeyReader;
use pitr_queries::scan::Found;
use pitr_queries::{Access, Options};
use pitr_reader::{Begin, KeySelection, LogSource, Policy, Purpose};
use pitr_volume::ranges::mark_of;

use crate::applications::refusal_of_volume;
use crate::differences::{Difference, Differences};
use crate::logged_changes::{LoggedChanges, SplitTransactions};

/// The changes that are undone, and the archive that has them.
pub struct Period {
    /// The archive.
    pub timeline: Timeline,
    /// What its states begin with.
    pub begin: Begin,
    /// How it is read.
    pub options: Options,
    /// The keys in the archive, in order.
    pub keys: Vec<RawRange>,
    /// The prefix of these keys, and the one that they get in the cluster instead.
    pub rename: Option<(Bytes, Bytes)>,
    /// The keys get the values of this time.
    pub start: Ts,
    /// Later changes are kept.
    pub end: Ts,
}

/// What a rewind has to write.
pub struct Plan {
    /// The keys.
    pub differences: Differences,
    /// Why all keys were compared, although the log could have been cheaper.
    pub comparison_reason: Option<String>,
    /// The transactions of which only a part is undone.
    pub split_transactions: SplitTransactions,
}

impl Period {
    /// The keys in the cluster.
    pub fn target_keys(&self) -> Vec<RawRange> {
        match &self.rename {
            Some((_, new)) => vec![ranges::prefix_range(new)],
            None => self.keys.clone(),
        }
    }

    /// Plans from the log if that is exact from the start of the period up to `now`, and otherwise calls `compare`.
    pub async fn plan(
        &self,
        now: Result<Ts, Failure>,
        compare: impl AsyncFnOnce() -> Result<Differences, Failure>,
    ) -> Result<Plan, Failure> {
        let changes = match now {
            Ok(now) => Box::pin(LoggedChanges::read(self, [self.start, self.end], now)).await,
            Err(behind) => Err(behind),
        };
        let compare = async || Box::pin(self.mark_later_writes(compare().await?)).await;
        let changes = match changes {
            Ok(changes) => changes,
            Err(failure) => {
                return Ok(Plan {
                    differences: compare().await?,
                    comparison_reason: Some(failure.what.clone()),
                    split_transactions: SplitTransactions::unknown(failure),
                });
            }
        };

        let differences = match changes.doubt {
            Some(_) => compare().await?,
            None => Box::pin(self.add_wanted_values(&changes)).await?,
        };
        let mut split_transactions = SplitTransactions::default();
        if differences.count() > 0 {
            split_transactions = Box::pin(changes.transactions.find_split(self)).await;
        }
        Ok(Plan {
            differences,
            comparison_reason: changes.doubt.map(|doubt| doubt.what),
            split_transactions,
        })
    }

    /// Compares all keys at the start of the period with `at_end`, those of the cluster at its end.
    pub async fn compare(&self, at_end: Pages<'_, Bytes>) -> Result<Differences, Failure> {
        let reader = self
            .open_exact(&self.keys, self.start, Access::Scan)
            .await?;
        let wanted = values_of(&reader, &self.keys).map_ok(|page| self.renamed(page));
        let difference = |KeyPair { key, left, right }| {
            Some(Difference {
                key,
                wanted: left,
                undone: right,
                is_written_again: false,
            })
        };
        let join = KeyJoin::new(wanted.boxed(), at_end);
        let differences = self.collect(join, difference).await?;
        require_exact(&reader)?;
        Ok(differences)
    }

    /// Like [`Period::compare`], if only the archive has the end of the period.
    pub async fn compare_in_archive(&self) -> Result<Differences, Failure> {
        let opened = self.open_exact(&self.keys, self.end, Access::Scan).await;
        let reader = opened.map_err(|failure| {
            failure.action(
                "the cluster no longer has the time of `--until` either; omit it to get a new plan",
            )
        })?;
        let differences = self.compare(values_of(&reader, &self.keys)).await?;
        require_exact(&reader)?;
        Ok(differences)
    }

    async fn add_wanted_values(&self, changes: &LoggedChanges) -> Result<Differences, Failure> {
        let keys = &changes.cover.ranges;
        if keys.is_empty() {
            // "Nothing has changed" is an answer only for an exact time.
            self.open_exact(&self.keys, self.start, Access::Scan)
                .await?;
            return Differences::create(&self.options.temp_dir);
        }

        let access = if changes.cover.is_exact() {
            Access::Lookups
        } else {
            Access::Scan
        };
        let reader = self.open_exact(keys, self.start, access).await?;
        let difference = |pair: KeyPair<Bytes, Difference>| {
            Some(Difference {
                wanted: pair.left,
                ..pair.right?
            })
        };
        let join = KeyJoin::new(values_of(&reader, keys), changes.keys.pages());
        let differences = self.collect(join, difference).await?;
        require_exact(&reader)?;
        Ok(differences)
    }

    /// A comparison misses a write that has left a value as it was, such as a second deletion. Only the log shows that, if it can be read.
    async fn mark_later_writes(&self, differences: Differences) -> Result<Differences, Failure> {
        let logged = self.timeline.info().log_max.unwrap_or_default();
        if logged <= self.end {
            return Ok(differences);
        }
        let Ok(later) = LoggedChanges::read(self, [self.end, logged], logged).await else {
            return Ok(differences);
        };
        let marked = |pair: KeyPair<Difference, Difference>| {
            Some(Difference {
                is_written_again: pair.right.is_some(),
                ..pair.left?
            })
        };
        let join = KeyJoin::new(differences.pages(), later.keys.pages());
        self.collect(join, marked).await
    }

    /// Returns whether any of the keys has a value at the start.
    pub(crate) async fn has_keys_at_start(&self) -> Result<bool, Failure> {
        let reader = self
            .open_exact(&self.keys, self.start, Access::Lookups)
            .await?;
        let mut pages = reader.pages(&self.keys);
        while let Some(page) = pages.try_next().await? {
            if !page.is_empty() {
                return Ok(true);
            }
        }
        Ok(false)
    }

    async fn collect<L, R>(
        &self,
        mut join: KeyJoin<'_, L, R>,
        difference: impl Fn(KeyPair<L, R>) -> Option<Difference>,
    ) -> Result<Differences, Failure> {
        let mut differences = Differences::create(&self.options.temp_dir)?;
        while let Some(pair) = join.next().await? {
            let Some(found) = difference(pair).filter(|it| it.wanted != it.undone) else {
                continue;
            };
            // The cluster does not show a volume that was destroyed.
            if let Some((volume, _)) = mark_of(&found.key) {
                return Err(refusal_of_volume(volume));
            }
            differences.push(found)?;
        }
        Ok(differences)
    }

    fn renamed(&self, mut page: Vec<(Bytes, Bytes)>) -> Vec<(Bytes, Bytes)> {
        if let Some((old, new)) = &self.rename {
            for (key, _) in &mut page {
                *key = [new, &key[old.len()..]].concat().into();
            }
        }
        page
    }

    pub(crate) fn source(&self, keys: &[RawRange], at: Ts) -> LogSource {
        let policy = Policy {
            begin: self.begin.clone(),
            ignores_volumes: true,
            ..Policy::default()
        };
        let keys = KeySelection::of(keys.to_vec());
        LogSource::new(&self.timeline, &When::at(at), &keys, &policy)
    }

    async fn open_exact(
        &self,
        keys: &[RawRange],
        at: Ts,
        access: Access,
    ) -> Result<KeyReader, Failure> {
        let options = self.options.clone().with_access(access);
        let reader = Box::pin(KeyReader::open(self.source(keys, at), options)).await?;
        require_exact(&reader)?;
        Ok(reader)
    }
}

fn values_of<'a>(reader: &'a KeyReader, keys: &[RawRange]) -> Pages<'a, Bytes> {
    let values = |page: Vec<(Bytes, Found)>| {
        let pairs = page.into_iter();
        let pairs = pairs.filter_map(|(key, found)| Some((key, found.value?.into())));
        pairs.collect()
    };
    reader.pages(keys).map_ok(values).boxed()
}

/// No flag accepts a doubt here: a key that the archive lacks would be deleted from the cluster.
fn require_exact(reader: &KeyReader) -> Result<(), Failure> {
    let state = reader.plan();
    let trust = state.trust(Purpose::Keys);
    if trust.is_exact() {
        return Ok(());
    }
    let unproven = || Failure::new(Code::Unproven, "its log is unproven");
    let failure = trust.require().err().unwrap_or_else(unproven);
    let at = time::line(state.restored);
    let what = format!("the archive is not exact at {at}: {}", failure.what);
    Err(Failure { what, ..failure }
        .effect("nothing was written")
        .action(advice![
            "choose a point in time that ",
            command!["gaps", Archive],
            " shows as exact, or restore all keys into a new cluster"
        ]))
}
