//! Listings that servers give in pages: a part of one is never taken for the whole.

use pitr_storage::{SharedStorage, StorageErrorKind};

use crate::clouds::{CloudServer, DIALECTS, Dialect, Pages};

/// Azure's protocol has one sign for "more follows", which is also what goes on: nothing can be left
/// out of it.
const WITH_TWO_SIGNS: [Dialect; 2] = [Dialect::S3, Dialect::Gcs];

/// Eight objects, which are three pages; names that an order of text, of parts or of bytes would
/// sort differently.
const NAMES: [&str; 8] = [
    "v1/a b.log",
    "v1/a&b.log",
    "v1/a+b.log",
    "v1/a-1/x.log",
    "v1/a.log",
    "v1/a/x.log",
    "v1/a1.log",
    "v1/ü.log",
];

async fn with_objects(dialect: Dialect, pages: Pages) -> (CloudServer, SharedStorage) {
    let server = CloudServer::start(dialect).await;
    let storage = server.open("logs/a b");
    for name in NAMES {
        storage.put(name, "0123456789".into()).await.unwrap();
    }
    // A neighbour that a wrong prefix or offset would show.
    server.open("logs").put("z", "x".into()).await.unwrap();
    server.list_in(pages);
    server.requests();
    (server, storage)
}

async fn lists_all(pages: Pages, requests: usize) {
    for dialect in WITH_TWO_SIGNS {
        let (server, storage) = with_objects(dialect, pages).await;
        for prefix in ["", "v1/", "v1/a"] {
            let listed = storage.list(prefix).await.unwrap();
            let wanted = NAMES.iter().filter(|name| name.starts_with(prefix));
            let wanted: Vec<_> = wanted.map(|name| ((*name).to_owned(), 10)).collect();
            let listed: Vec<_> = listed.into_iter().map(|o| (o.path, o.size)).collect();
            assert_eq!(listed, wanted, "{dialect:?} {pages:?} {prefix:?}");
            assert_eq!(server.requests(), requests, "{dialect:?} {pages:?}");
        }
        assert_eq!(storage.list("v2/").await.unwrap(), [], "{dialect:?}");
    }
}

async fn is_refused(pages: Pages, kind: StorageErrorKind, why: &str) {
    for dialect in WITH_TWO_SIGNS {
        let (_server, storage) = with_objects(dialect, pages).await;
        let error = storage.list("v1/").await.unwrap_err();
        assert_eq!(error.kind, kind, "{dialect:?} {pages:?}: {error}");
        assert!(error.detail.contains(why), "{dialect:?} {pages:?}: {error}");
    }
}

#[tokio::test]
async fn a_listing_in_pages_is_read_to_its_end() {
    lists_all(Pages::Orderly, 3).await;
}

/// Seen on servers that speak S3's protocol in part: the rest was lost in silence.
#[tokio::test]
async fn a_page_that_is_cut_without_a_token_is_gone_on_from_behind_its_last_name() {
    lists_all(Pages::WithoutToken, 3).await;
}

#[tokio::test]
async fn names_that_come_twice_are_listed_once() {
    lists_all(Pages::Overlapping, 3).await;
}

#[tokio::test]
async fn names_may_come_in_any_order() {
    lists_all(Pages::Unsorted, 3).await;
}

#[tokio::test]
async fn the_end_of_an_archive_is_listed_without_its_begin() {
    for dialect in DIALECTS {
        let (server, storage) = with_objects(dialect, Pages::Orderly).await;
        let listed = storage.list_after("v1/", "v1/a/x.log", usize::MAX).await;
        let listed = listed.unwrap().into_iter().map(|o| o.object.path);
        assert_eq!(listed.collect::<Vec<_>>(), NAMES[6..], "{dialect:?}");
        assert_eq!(server.requests(), 1, "{dialect:?}");
        let first = storage.list_after("v1/", "", 1).await.unwrap();
        assert_eq!((first.len(), server.requests()), (3, 1), "{dialect:?}");
    }
}

/// Every reader looks for `truncating.lock*`, whose folder is the whole archive.
#[tokio::test]
async fn a_prefix_inside_a_name_does_not_list_its_whole_folder() {
    for dialect in DIALECTS {
        let (server, storage) = with_objects(dialect, Pages::Orderly).await;
        assert_eq!(storage.list("truncating.lock").await.unwrap(), []);
        assert_eq!(server.requests(), 1, "{dialect:?}");
        for (prefix, name) in [("v1/a+b", NAMES[2]), (NAMES[7], NAMES[7])] {
            let listed = storage.list(prefix).await.unwrap();
            assert_eq!(listed.iter().map(|o| &o.path).collect::<Vec<_>>(), [name]);
            let listed = storage.list_after(prefix, "", usize::MAX).await.unwrap();
            assert_eq!((listed.len(), server.requests()), (1, 2), "{dialect:?}");
        }
    }
}

#[tokio::test]
async fn a_server_that_lists_only_folders_is_asked_for_the_folder() {
    let (_server, storage) = with_objects(Dialect::S3, Pages::FoldersOnly).await;
    assert_eq!(storage.list("v1/a").await.unwrap().len(), 7);
    let listed = storage.list_after("v1/a", NAMES[4], usize::MAX).await;
    let listed = listed.unwrap().into_iter().map(|o| o.object.path);
    assert_eq!(listed.collect::<Vec<_>>(), NAMES[5..7]);
}

#[tokio::test]
async fn a_server_with_an_order_of_its_own_is_asked_for_all_names() {
    for pages in [Pages::Unsorted, Pages::WithoutToken, Pages::Overlapping] {
        for dialect in WITH_TWO_SIGNS {
            let (_server, storage) = with_objects(dialect, pages).await;
            let listed = storage.list_after("v1/", "v1/a+b.log", 2).await.unwrap();
            let listed = listed.into_iter().map(|o| o.object.path);
            let listed: Vec<_> = listed.collect();
            assert!(NAMES[3..].starts_with(&listed.iter().map(|s| &**s).collect::<Vec<_>>()));
            assert!(listed.len() >= 2, "{dialect:?} {pages:?} {listed:?}");
        }
    }
}

#[tokio::test]
async fn a_listing_that_cannot_be_gone_on_with_is_an_error() {
    let kind = StorageErrorKind::InvalidConfig;
    is_refused(Pages::FirstVersion, kind, "start-after").await;
    is_refused(Pages::WithoutTokenUnsorted, kind, "not in order").await;
    is_refused(Pages::Endless, kind, "the same page").await;
}

#[tokio::test]
async fn a_listing_that_fails_in_the_middle_is_an_error() {
    is_refused(Pages::Failing, StorageErrorKind::Transient, "500").await;
}

/// A proxy's page of welcome would else be an empty archive.
#[tokio::test]
async fn an_answer_that_is_no_listing_or_half_of_one_is_an_error() {
    is_refused(Pages::Foreign, StorageErrorKind::Transient, "not a listing").await;
    is_refused(Pages::Unfinished, StorageErrorKind::Transient, "").await;
}
