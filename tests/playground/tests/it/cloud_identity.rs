//! A storage without credentials is refused when it is opened.
//!
//! Even a playground that accepted it would contact no metadata service here: there is no data to back up, and the name of the log
//! file is refused before any I/O.

use std::io::ErrorKind;
use std::net::TcpListener;

use pitr_proto::backup::BackupRequest;
use pitr_proto::backup::backup_client::BackupClient;
use pitr_proto::import_sstpb::import_sst_client::ImportSstClient;
use pitr_proto::import_sstpb::{ApplyRequest, KvMeta, RewriteRule};
use pitr_storage::backend_of_url;

use super::system::{SELDOM, System, context};

/// The errors of `Backup` and `Apply`.
async fn errors(system: &System, url: &str) -> [String; 2] {
    let storage_backend = Some(backend_of_url(url).unwrap());
    let backup = BackupRequest {
        storage_backend: storage_backend.clone(),
        end_version: system.now().await,
        ..BackupRequest::default()
    };
    let answers = BackupClient::new(system.store_channel.clone())
        .backup(backup)
        .await;
    let backed_up = answers
        .unwrap()
        .into_inner()
        .message()
        .await
        .unwrap()
        .unwrap_or_default();
    let apply = ApplyRequest {
        context: Some(context(&system.regions().await[0])),
        storage_backend,
        metas: vec![KvMeta {
            name: "../invalid".to_owned(),
            cf: "write".to_owned(),
            length: 1,
            sha256: vec![0; 32].into(),
            restore_ts: 1,
            ..KvMeta::default()
        }],
        rewrite_rules: vec![RewriteRule::default()],
        ..ApplyRequest::default()
    };
    let applied = ImportSstClient::new(system.store_channel.clone())
        .apply(apply)
        .await;
    [
        backed_up.error.unwrap_or_default().msg,
        applied.unwrap().into_inner().error.unwrap().message,
    ]
}

#[tokio::test(flavor = "multi_thread")]
async fn only_the_credentials_of_the_request_are_used() {
    const REFUSAL: &str = "the request has no credentials";
    let system = System::start(SELDOM).await;
    let mock = TcpListener::bind("127.0.0.1:0").unwrap();
    let place = format!(
        "bucket/prefix?endpoint=http://{}",
        mock.local_addr().unwrap()
    );
    for url in [
        format!("s3://{place}"),
        format!("s3://{place}&role-arn=arn:aws:iam::1:role/r"),
        format!("gcs://{place}"),
        format!("azure://{place}&account-name=account"),
    ] {
        for error in errors(&system, &url).await {
            assert!(error.contains(REFUSAL), "{url}: {error}");
        }
    }
    let [backup, apply] = errors(
        &system,
        &format!("s3://{place}&access-key=dummy&secret-access-key=dummy"),
    )
    .await;
    assert_eq!(backup, "");
    assert!(apply.contains("../invalid"), "{apply}");
    mock.set_nonblocking(true).unwrap();
    assert_eq!(mock.accept().unwrap_err().kind(), ErrorKind::WouldBlock);
    system.stop().await;
}
