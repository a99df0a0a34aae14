//! The names of metas between two moments, a page at a time: an archive may have more than fit into memory.

use std::collections::VecDeque;

use pitr_format::Ts;
use pitr_format::chain::ChainLink;
use pitr_format::meta_index::position;
use pitr_format::object_name::{LOG_SUFFIX, META_DIR, META_SUFFIX, MetaName, UNDATED_PREFIXES};
use pitr_storage::{ObjectInfo, ObjectVersion, SharedStorage, StorageError};

/// Names that are asked for at first: as many as a page of a cloud has.
const FIRST_PAGE: usize = 1000;
/// The most that are requested later: about 5 MB.
const LARGEST_PAGE: usize = 16_000;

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
    let (undated, mut paths) = tokio::try_join!(
        undated_metas(storage, since),
        dated_since(storage, since, |_| true)
    )?;
    paths.extend(undated.into_iter().map(|listed| listed.object.path));
    sort_by_date(&mut paths);
    Ok(paths)
}

/// Visits the names that [`flushed_since`] returns, in any order, and some of them twice.
pub(crate) async fn visit_flushed_since(
    storage: &SharedStorage,
    since: Ts,
    mut visit: impl FnMut(MetaName),
) -> Result<(), StorageError> {
    let dated = visit_dated_since(storage, since, |_, name| visit(name));
    let (undated, ()) = tokio::try_join!(undated_metas(storage, since), dated)?;
    let paths = undated.iter().map(|listed| &listed.object.path);
    paths
        .filter_map(|path| MetaName::parse(path).ok())
        .for_each(visit);
    Ok(())
}

/// The wanted paths among those that begin with this time or a later one.
pub(crate) async fn dated_since(
    storage: &SharedStorage,
    since: Ts,
    mut is_wanted: impl FnMut(&MetaName) -> bool,
) -> Result<Vec<String>, StorageError> {
    let mut paths = Vec::new();
    let add = |path, name| paths.extend(is_wanted(&name).then_some(path));
    visit_dated_since(storage, since, add).await?;
    Ok(paths)
}

async fn visit_dated_since(
    storage: &SharedStorage,
    since: Ts,
    mut visit: impl FnMut(String, MetaName),
) -> Result<(), StorageError> {
    // Names begin with the ts in hex, which has a leading zero; those of TiKV 8.5.2 and older with the decimal one, which has none.
    let decimal = format!("{META_DIR}1");
    let first_decimal = decimal.clone().max(format!("{META_DIR}{since}"));
    let mut names = Names::between(storage, position(since).min(first_decimal.clone()), None);
    while let Some(listed) = names.next().await? {
        let path = listed.object.path;
        if path >= decimal && names.after < first_decimal {
            names.after.clone_from(&first_decimal);
        }
        let name = MetaName::parse(&path).ok();
        if let Some(name) = name.filter(|name| name.date().is_none_or(|date| date >= since)) {
            visit(path, name);
        }
    }
    Ok(())
}

/// Sorts the paths of metas by their dates, and removes duplicates.
pub(crate) fn sort_by_date(paths: &mut Vec<String>) {
    paths.sort();
    paths.dedup();
    paths.sort_by_cached_key(|path| date_of(path));
}

/// See [`MetaName::date`].
pub(crate) fn date_of(path: &str) -> Option<Ts> {
    MetaName::parse(path).ok()?.date()
}

/// See the module.
pub struct Names<'a> {
    storage: &'a SharedStorage,
    prefix: &'a str,
    suffix: &'static str,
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
            prefix: META_DIR,
            suffix: META_SUFFIX,
            after,
            until,
            most: FIRST_PAGE,
            page: VecDeque::new(),
            is_last: false,
        }
    }

    /// The names of all metas.
    pub fn all(storage: &'a SharedStorage) -> Self {
        Names {
            most: LARGEST_PAGE,
            ..Names::between(storage, META_DIR.to_owned(), None)
        }
    }

    /// The names of the log files with a prefix, behind `after`.
    pub(crate) fn of_logs(storage: &'a SharedStorage, prefix: &'a str, after: &str) -> Self {
        Names {
            prefix,
            suffix: LOG_SUFFIX,
            after: after.max(prefix).to_owned(),
            ..Names::all(storage)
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
                .list_after(self.prefix, &self.after, self.most)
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
                if path.ends_with(self.suffix) {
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

    /// The paths of the wanted ones that are left.
    pub(crate) async fn paths_where(
        mut self,
        is_wanted: impl Fn(&ObjectInfo) -> bool,
    ) -> Result<Vec<String>, StorageError> {
        let mut paths = Vec::new();
        while let Some(listed) = self.next().await? {
            if is_wanted(&listed.object) {
                paths.push(listed.object.path);
            }
        }
        Ok(paths)
    }

    /// All that are left. `None` as soon as one shows that its writer keeps no chain, unless the log [is sealed](crate::seals) since a
    /// time; then those without a chain are left out that were flushed before.
    pub async fn collect_provable(
        self,
        sealed_since: Option<Ts>,
    ) -> Result<Option<Vec<ObjectVersion>>, StorageError> {
        let mut names = Vec::new();
        let visited = self.visit_provable(sealed_since, |name| {
            names.push(name);
            Ok(())
        });
        Ok(visited.await?.then_some(names))
    }

    /// Like [`Names::collect_provable`], one name at a time. Returns false instead of `None`.
    pub(crate) async fn visit_provable(
        mut self,
        sealed_since: Option<Ts>,
        mut visit: impl FnMut(ObjectVersion) -> Result<(), StorageError>,
    ) -> Result<bool, StorageError> {
        while let Some(name) = self.next().await? {
            if ChainLink::of(&name.object.path).is_none() {
                let Some(since) = sealed_since else {
                    return Ok(false);
                };
                // Names of TiKV 8.5.2 and older sort behind all others, by their decimal time. The next page skips the old ones.
                if MetaName::parse(&name.object.path).is_ok_and(|name| name.flush_ts < since) {
                    if name.object.path >= format!("{META_DIR}1") {
                        self.after = self.after.max(format!("{META_DIR}{since}"));
                    }
                    continue;
                }
            }
            visit(name)?;
        }
        Ok(true)
    }
}
