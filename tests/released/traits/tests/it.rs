//! A storage that lacks the newer methods behaves as it did when it was written.

use pitr_released_traits::release_014bde40::storage::MinimalStorage;
use pitr_storage::{Storage, StorageErrorKind, open_url};

#[tokio::test]
async fn a_storage_without_replace_refuses_it_and_keeps_the_object() {
    let storage = MinimalStorage(open_url("memory://").unwrap());
    storage.put("claim", "old".into()).await.unwrap();

    let error = storage
        .replace("claim", b"old", "new".into())
        .await
        .unwrap_err();

    assert_eq!(error.kind, StorageErrorKind::InvalidConfig);
    assert_eq!(error.action, "replace");
    assert_eq!(error.path, "claim");
    assert_eq!(error.uri, storage.uri());
    assert_eq!(
        error.detail,
        "this storage cannot replace an object on a condition"
    );
    assert_eq!(storage.get("claim").await.unwrap(), "old");
}

#[tokio::test]
async fn a_storage_with_only_list_answers_the_newer_listings() {
    let storage = MinimalStorage(open_url("memory://").unwrap());
    for path in ["a/1", "a/2", "b/1"] {
        storage.put(path, "x".into()).await.unwrap();
    }

    let listed = storage.list_after("a/", "a/1", 10).await.unwrap();

    assert_eq!(listed.len(), 1);
    assert_eq!(listed[0].object.path, "a/2");
    assert_eq!(listed[0].version, None);
    assert_eq!(storage.folders().await.unwrap(), ["a", "b"]);
}
