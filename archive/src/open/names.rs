//! The names of metas between two moments, a page at a time: an archive may have more than fit into memory.

use std::collections::VecDeque;

use pitr_format::Ts;
use pitr_format::chain::ChainLink;
use pitr_format::meta_index::position;
use pitr_format::object_name::{META_DIR, META_SUFFIX, MetaName, UNDATED_PREFIXES};
use pitr_storage::{ObjectVersion, SharedStorage, StorageError};

/// Names that are asked for at first: as many as a page of a cloud has.
const FIRST_PAGE: usize = 1000;
/// Most that are asked for later. A directory looks at all of its files for each page.
const LARGEST_PAGE: usize = 64_000;

/// The [undated](UNDATED_PREFIXES) metas that may be from `since` or later, by name. No listing that starts at a time includes them.
pub async fn undated_metas(
    storage: &SharedStorage,
    since: Ts,
) -> Result<Vec<ObjectVersion>, StorageError> {
    let [decimal, hex] = UNDATED_PREFIXES.map(|prefix| format!("{META_DIR}{prefix}"));
    let (mut listed, hex) =
        tokio::try_join!(storage.list_versions(&decimal), storage.list_versions(&hex))?;
    listed.extend(hex);
    listed.retain(|listed| {
        MetaName::parse(&listed.object.path)
            .is_ok_and(|name| name.date().is_none_or(|date| date >= since))
    });
    Ok(listed)
}

/// The paths of the metas with this [date](MetaName::date) or a later one, in that order. Those without a date come first.
pub async fn flushed_since(
    storage: &SharedStorage,
    since: Ts,
) -> Result<Vec<String>, StorageError> {
    // Names begin with the ts in hex, which has a leading zero; those of TiKV 8.5.2 and older with the decimal one, which has none.
    let decimal = format!("{META_DIR}1");
    let (undated, newer, older) = tokio::try_join!(
        undated_metas(storage, since),
        Names::between(storage, position(since), Some(decimal.clone())).collect(),
        Names::between(storage, decimal.max(format!("{META_DIR}{since}")), None).collect(),
    )?;
    let paths = newer
        .into_iter()
        .chain(older)
        .chain(undated)
        .map(|listed| listed.object.path);
    let mut named: Vec<_> = paths
        .filter_map(|path| Some((MetaName::parse(&path).ok()?.date(), path)))
        .collect();
    named.retain(|(date, _)| date.is_none_or(|date| date >= since));
    named.sort();
    named.dedup();
    Ok(named.into_iter().map(|(_, path)| path).collect())
}

/// See the module.
pub struct Names<'a> {
    storage: &'a SharedStorage,
    /// Everything up to here was returned, or is in `page`.
    after: String,
    until: Option<String>,
    most: usize,
    page: VecDeque<ObjectVersion>,
    is_last: bool,
}

impl<'a> Names<'a> {
    /// Names behind `after`, and before `until` if there is one.
    pub fn between(storage: &'a SharedStorage, after: String, until: Option<String>) -> Self {
        Names {
            storage,
            after,
            until,
            most: FIRST_PAGE,
            page: VecDeque::new(),
            is_last: false,
        }
    }

    /// All undated names, and then those from a time on.
    pub async fn since(storage: &'a SharedStorage, since: Ts) -> Result<Self, StorageError> {
        Ok(Names {
            page: undated_metas(storage, Ts::ZERO).await?.into(),
            ..Names::between(storage, position(since.max(Ts::new(1))), None)
        })
    }

    /// The next one, which stays.
    pub async fn peek(&mut self) -> Result<Option<&ObjectVersion>, StorageError> {
        while self.page.is_empty() && !self.is_last {
            let listed = self
                .storage
                .list_after(META_DIR, &self.after, self.most)
                .await?;
            self.is_last = listed.len() < self.most;
            self.most = LARGEST_PAGE.min(self.most * 2);
            if let Some(last) = listed.last() {
                self.after.clone_from(&last.object.path);
            }
            for listed in listed {
                let path = &listed.object.path;
                if self.until.as_ref().is_some_and(|until| path >= until) {
                    self.is_last = true;
                    break;
                }
                if path.ends_with(META_SUFFIX) {
                    self.page.push_back(listed);
                }
            }
        }
        Ok(self.page.front())
    }

    /// The next one.
    pub async fn next(&mut self) -> Result<Option<ObjectVersion>, StorageError> {
        self.peek().await?;
        Ok(self.page.pop_front())
    }

    /// All that are left.
    pub async fn collect(mut self) -> Result<Vec<ObjectVersion>, StorageError> {
        let mut names = Vec::new();
        while let Some(name) = self.next().await? {
            names.push(name);
        }
        Ok(names)
    }

    /// All that are left. `None` as soon as one shows that its writer keeps no chain, unless the log [is sealed](crate::seals) since a
    /// time; then those without a chain are left out that were flushed before.
    pub async fn collect_provable(
        mut self,
        sealed_since: Option<Ts>,
    ) -> Result<Option<Vec<ObjectVersion>>, StorageError> {
        let mut names = Vec::new();
        while let Some(name) = self.next().await? {
            if ChainLink::of(&name.object.path).is_none() {
                let Some(since) = sealed_since else {
                    return Ok(None);
                };
                // Names of TiKV 8.5.2 and older sort behind all others, by their decimal time. The next page skips the old ones.
                if MetaName::parse(&name.object.path).is_ok_and(|name| name.flush_ts < since) {
                    if name.object.path >= format!("{META_DIR}1") {
                        self.after = self.after.max(format!("{META_DIR}{since}"));
                    }
                    continue;
                }
            }
            names.push(name);
        }
        Ok(Some(names))
    }
}
