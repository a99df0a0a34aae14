//! Lists a storage one page at a time: an archive may have more objects than fit into the memory of a sidecar.

use pitr_storage::{ObjectInfo, SharedStorage, StorageError};

/// Objects that are requested at a time.
const PAGE: usize = 10_000;

/// The objects with a prefix, in the order of their paths.
pub struct Listing<'a> {
    storage: &'a SharedStorage,
    prefix: &'a str,
    page: std::vec::IntoIter<ObjectInfo>,
    /// Where the next page begins; `None` after the last one.
    after: Option<String>,
}

impl<'a> Listing<'a> {
    /// Sends no request yet.
    pub fn new(storage: &'a SharedStorage, prefix: &'a str) -> Self {
        Listing {
            storage,
            prefix,
            page: Vec::new().into_iter(),
            after: Some(String::new()),
        }
    }

    /// The next object; `None` at the end.
    pub async fn next(&mut self) -> Result<Option<ObjectInfo>, StorageError> {
        if self.page.len() == 0
            && let Some(after) = &self.after
        {
            let listed = self.storage.list_after(self.prefix, after, PAGE).await?;
            let page: Vec<_> = listed.into_iter().map(|listed| listed.object).collect();
            let last = page.last().filter(|_| page.len() >= PAGE);
            self.after = last.map(|object| object.path.clone());
            self.page = page.into_iter();
        }
        Ok(self.page.next())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn each_object_is_listed_once_across_pages() {
        let dir = tempfile::tempdir().unwrap();
        let url = format!("local://{}", dir.path().display());
        let storage = pitr_storage::open_url(&url).unwrap();
        let paths: Vec<_> = (0..=PAGE).map(|number| format!("a{number:05}")).collect();
        for path in paths.iter().map(String::as_str).chain(["b"]) {
            std::fs::write(dir.path().join(path), "").unwrap();
        }
        let (mut listing, mut listed) = (Listing::new(&storage, "a"), Vec::new());
        while let Some(object) = listing.next().await.unwrap() {
            listed.push(object.path);
        }
        assert_eq!(listed, paths);
    }
}
