//! A cloud's listing, page by page, with none missing.
//!
//! S3's protocol has two signs for "more follows": `IsTruncated`, and a token to go on with. Google's
//! XML API speaks the same. `object_store` reads the token alone, so a page without one is the last to
//! it. Servers that know the protocol in part say `IsTruncated` and give no token, and the rest of an
//! archive would be lost in silence. Therefore [`ReadsListings`] looks at the answers before
//! `object_store` does, and [`Listing`] goes on from behind the last name (`start-after`) where the
//! token is missing. Asking once more after every listing would find the same, but would cost a request
//! each time and prove nothing on servers that ignore `start-after`.
//!
//! Azure's protocol has one sign, the marker that the next request sends: where it is missing nothing
//! follows.
//!
//! An answer that is read here as a whole is also asked for again if it breaks off; `object_store` would only say so.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;
use std::sync::Arc;

use async_trait::async_trait;
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpResponse, HttpService,
};
use object_store::list::{PaginatedListOptions, PaginatedListResult, PaginatedListStore};
use object_store::path::Path;
use object_store::{ClientOptions, ListResult, ObjectMeta};
use pitr_format::Class;

use super::storage::transport;
use crate::error::{Cause, Context, StorageErrorKind};
use crate::object_reader::{directory_of, is_listed, version_of};
use crate::{ObjectInfo, ObjectVersion, Result, StorageError};

/// Lists what is below a prefix of a bucket.
pub(super) struct Listing {
    store: Arc<dyn PaginatedListStore>,
    /// Empty, or with `/` at its end.
    root: String,
    is_azure: bool,
}

impl Listing {
    pub(super) fn new(store: Arc<dyn PaginatedListStore>, root: &Path, is_azure: bool) -> Self {
        let root = match root.as_ref() {
            "" => String::new(),
            root => format!("{root}/"),
        };
        Self {
            store,
            root,
            is_azure,
        }
    }

    /// The listing of [`crate::Storage::list`].
    pub(super) async fn list(&self, prefix: &str, context: Context<'_>) -> Result<Vec<ObjectInfo>> {
        let found = self.list_as(prefix, context, |meta| meta.size).await?;
        Ok(found
            .into_iter()
            .map(|(path, size)| ObjectInfo { path, size })
            .collect())
    }

    /// The listing of [`crate::Storage::list_versions`].
    pub(super) async fn list_versions(
        &self,
        prefix: &str,
        context: Context<'_>,
    ) -> Result<Vec<ObjectVersion>> {
        let describe = |meta: &ObjectMeta| (meta.size, version_of(meta));
        let found = self.list_as(prefix, context, describe).await?;
        Ok(with_versions(found))
    }

    /// The listing of [`crate::Storage::list_after`]. A server that cannot begin there, or that has an order of its own, is asked for
    /// all names instead: what would be left out, nobody could tell.
    pub(super) async fn list_after(
        &self,
        prefix: &str,
        after: &str,
        most: usize,
        context: Context<'_>,
    ) -> Result<Vec<ObjectVersion>> {
        let (mut found, mut last, mut is_sorted) = (BTreeMap::new(), String::new(), true);
        let (offset, mut ignores_offset) = (format!("{}{after}", self.root), false);
        let first = PaginatedListOptions {
            offset: Some(offset.clone()),
            ..Default::default()
        };
        let listed = self.each_page_of(prefix, first, context, |page| {
            for meta in page.objects {
                let key = meta.location.as_ref();
                is_sorted &= *last <= *key;
                ignores_offset |= *key < *offset;
                key.clone_into(&mut last);
                let name = key
                    .strip_prefix(&self.root)
                    .filter(|name| *name > after && is_listed(name, prefix));
                if let Some(name) = name {
                    found.insert(name.to_owned(), (meta.size, version_of(&meta)));
                }
            }
            // Otherwise the caller's next page would list all earlier names again.
            if is_sorted && (found.len() < most || ignores_offset) {
                ControlFlow::Continue(())
            } else {
                ControlFlow::Break(())
            }
        });
        match listed.await {
            Ok(()) if is_sorted => return Ok(with_versions(found)),
            Err(error) if !is_unsupported(&error) => return Err(error),
            _ => {}
        }
        let mut listed = self.list_versions(prefix, context).await?;
        listed.retain(|listed| listed.object.path.as_str() > after);
        Ok(listed)
    }

    /// See [`super::CloudLocation::lists_from_name`].
    pub(super) async fn lists_from_name(
        &self,
        existing: &str,
        context: Context<'_>,
    ) -> Result<bool> {
        let name = format!("{}{existing}", self.root);
        let behind = PaginatedListOptions {
            offset: Some(format!("{name}0")),
            ..Default::default()
        };
        let mut is_listed = [false; 2];
        for (is_listed, first) in is_listed
            .iter_mut()
            .zip([PaginatedListOptions::default(), behind])
        {
            let listed = self.each_page_of(existing, first, context, |page| {
                *is_listed |= page
                    .objects
                    .iter()
                    .any(|meta| meta.location.as_ref() == name);
                ControlFlow::Continue(())
            });
            match listed.await {
                Err(error) if is_unsupported(&error) => return Ok(false),
                listed => listed?,
            }
        }
        Ok(is_listed == [true, false])
    }

    /// The folders of [`crate::Storage::folders`], in as many requests as there are thousands of them.
    pub(super) async fn folders(&self, context: Context<'_>) -> Result<Vec<String>> {
        let options = PaginatedListOptions {
            delimiter: Some("/".into()),
            ..Default::default()
        };
        let mut found = BTreeSet::new();
        self.each_page(&self.root, options, context, |page| {
            let name = |path: &Path| Some(path.as_ref().strip_prefix(&self.root)?.to_owned());
            found.extend(page.common_prefixes.iter().filter_map(name));
            // Some servers do not know the delimiter.
            let objects = page.objects.iter().filter_map(|meta| name(&meta.location));
            found.extend(objects.filter_map(|name| Some(name.split_once('/')?.0.to_owned())));
            ControlFlow::Continue(())
        })
        .await?;
        Ok(found.into_iter().collect())
    }

    async fn list_as<T: Send>(
        &self,
        prefix: &str,
        context: Context<'_>,
        describe: fn(&ObjectMeta) -> T,
    ) -> Result<BTreeMap<String, T>> {
        // Names that come twice, because pages overlap or an object was replaced, are one object.
        let mut found = BTreeMap::new();
        self.each_page_of(prefix, PaginatedListOptions::default(), context, |page| {
            for meta in page.objects {
                let name = meta.location.as_ref().strip_prefix(&self.root);
                if let Some(name) = name.filter(|name| is_listed(name, prefix)) {
                    found.insert(name.to_owned(), describe(&meta));
                }
            }
            ControlFlow::Continue(())
        })
        .await?;
        Ok(found)
    }

    /// The pages with the names that begin with `prefix`. They may have other names too, and repeat some.
    ///
    /// The server filters, because the folder of a prefix may be the whole archive. One that refuses a prefix that ends inside a name
    /// is asked for that folder.
    async fn each_page_of(
        &self,
        prefix: &str,
        first: PaginatedListOptions,
        context: Context<'_>,
        mut take: impl FnMut(ListResult) -> ControlFlow<()> + Send,
    ) -> Result<()> {
        let folder = match directory_of(prefix, context)? {
            Some(directory) => format!("{}{directory}/", self.root),
            None => self.root.clone(),
        };
        let mut narrow = format!("{}{prefix}", self.root);
        if self.is_azure && narrow != folder {
            // `object_store` drops the blob whose name is the prefix that it sent.
            narrow.pop();
        }
        match self
            .each_page(&narrow, first.clone(), context, &mut take)
            .await
        {
            Err(error) if narrow != folder && is_unsupported(&error) => {
                self.each_page(&folder, first, context, take).await
            }
            listed => listed,
        }
    }

    async fn each_page(
        &self,
        prefix: &str,
        first: PaginatedListOptions,
        context: Context<'_>,
        mut take: impl FnMut(ListResult) -> ControlFlow<()> + Send,
    ) -> Result<()> {
        let prefix = Some(prefix).filter(|prefix| !prefix.is_empty());
        let mut next = Some(first);
        while let Some(asked) = next {
            let page = self
                .store
                .list_paginated(prefix, asked.clone())
                .await
                .map_err(|e| context.object_store(&e))?;
            next = what_follows(&asked, &page)
                .map_err(|why| context.fail(StorageErrorKind::InvalidConfig, why))?;
            if take(page.result).is_break() {
                break;
            }
        }
        Ok(())
    }
}

/// Whether a simpler request may succeed where this one failed. Servers answer 400 to a parameter that they do not know, which
/// otherwise counts as an error to retry.
fn is_unsupported(error: &StorageError) -> bool {
    error.class() != Class::Retry || error.cause == Cause::Http(400)
}

fn with_versions(found: BTreeMap<String, (u64, String)>) -> Vec<ObjectVersion> {
    let describe = |(path, (size, version))| ObjectVersion {
        object: ObjectInfo { path, size },
        version: Some(version),
    };
    found.into_iter().map(describe).collect()
}

/// The request for the page behind this one, if there is one.
fn what_follows(
    asked: &PaginatedListOptions,
    page: &PaginatedListResult,
) -> std::result::Result<Option<PaginatedListOptions>, String> {
    let token = page.page_token.clone().filter(|token| !token.is_empty());
    if token.is_some() {
        if token == asked.page_token {
            return Err("the server keeps returning the same page".to_owned());
        }
        return Ok(Some(PaginatedListOptions {
            page_token: token,
            ..asked.clone()
        }));
    }
    if page.result.extensions.get::<Truncated>().is_none() {
        return Ok(None);
    }
    let names = page.result.objects.iter().map(|meta| &meta.location);
    let obstacle = match names.clone().next_back() {
        None => "lists no name to continue from",
        // What is missing could stand anywhere.
        Some(_) if !names.clone().is_sorted() => "its names are not in order",
        Some(last) if asked.offset.as_deref() >= Some(last.as_ref()) => "ignores `start-after`",
        Some(last) => {
            return Ok(Some(PaginatedListOptions {
                offset: Some(last.to_string()),
                delimiter: asked.delimiter.clone(),
                ..Default::default()
            }));
        }
    };
    Err(format!(
        "the server truncates its listing without a continuation token, and {obstacle}: copy the archive to a storage \
         that lists all of it"
    ))
}

/// Stands at a page that says of itself that more follows.
#[derive(Clone, Copy)]
struct Truncated;

/// Makes clients that read the answers to listings before `object_store` does.
#[derive(Debug)]
pub(super) struct ReadsListings(pub(super) Arc<dyn HttpConnector>);

impl HttpConnector for ReadsListings {
    fn connect(&self, options: &ClientOptions) -> object_store::Result<HttpClient> {
        let client = transport::connect(self.0.as_ref(), options)?;
        Ok(HttpClient::new(ListingReader(client)))
    }
}

#[derive(Debug)]
struct ListingReader(HttpClient);

#[async_trait]
impl HttpService for ListingReader {
    async fn call(&self, request: HttpRequest) -> std::result::Result<HttpResponse, HttpError> {
        let mut parameters = request.uri().query().unwrap_or_default().split('&');
        // S3 and Google, Azure.
        let lists = parameters.any(|parameter| ["list-type=2", "comp=list"].contains(&parameter));
        let answer = self.0.execute(request).await?;
        if !lists || !answer.status().is_success() {
            return Ok(answer);
        }
        let (mut head, body) = answer.into_parts();
        let body = body.bytes().await?;
        let text = String::from_utf8_lossy(&body);
        // `object_store` would take any other document for a listing without objects. Elements may have
        // a prefix of their namespace.
        if !text.contains("ListBucket") && !text.contains("EnumerationResults") {
            let why = "the response is not a listing";
            return Err(HttpError::new_boxed(HttpErrorKind::Decode, why.into()));
        }
        let truncated = text.split_once("IsTruncated>");
        if truncated.is_some_and(|(_, rest)| rest.trim_start().starts_with("true")) {
            head.extensions.insert(Truncated);
        }
        Ok(HttpResponse::from_parts(head, body.into()))
    }
}
