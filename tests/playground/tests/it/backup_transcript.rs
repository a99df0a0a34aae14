//! `backup.Backup` against what a real TiKV answered: the same regions in the same order, files of the same column
//! families, the same kinds of error. The data of the recording are not known, so their sums are not compared.

use std::path::Path;

use bytes::Bytes;
use pitr_proto::backup::backup_client::BackupClient;
use pitr_proto::backup::storage_backend::Backend;
use pitr_proto::backup::{BackupRequest, BackupResponse, Local, StorageBackend, error::Detail};
use pitr_proto::kvrpcpb::{CommitRequest, Mutation, Op, PrewriteRequest};
use prost::Message;
use serde::Deserialize;

use super::system::{SELDOM, System, context};
use super::transcript::{load, message, parse};

#[derive(Deserialize)]
struct Step {
    step: String,
    request: String,
    answers: Vec<String>,
}

fn decode<M: Message + Default>(name: &str, text: &str) -> M {
    let parsed = parse(&message(name), text);
    M::decode(parsed.encode_to_vec().as_slice()).expect("decodes")
}

/// What is compared of an answer.
fn shape(answer: &BackupResponse) -> String {
    let error = answer.error.as_ref().map(|error| match &error.detail {
        None => format!("text {:?}", error.msg),
        Some(Detail::KvError(error)) => {
            format!("locked {:?}", error.locked.as_ref().map(|lock| &lock.key))
        }
        Some(other) => format!("{other:?}"),
    });
    let files = answer.files.iter().map(|file| {
        assert!(
            file.name.ends_with(&format!("_{}.sst", file.cf)),
            "{}",
            file.name
        );
        assert_eq!(
            (&file.start_key, &file.end_key),
            (&answer.start_key, &answer.end_key)
        );
        (
            file.cf.clone(),
            file.name.split('_').nth(2).map(str::to_owned),
        )
    });
    let files: Vec<_> = files.collect();
    format!(
        "{:?}..{:?} {files:?} {error:?}",
        answer.start_key, answer.end_key
    )
}

async fn ask(system: &System, step: &Step, folder: &Path, ts: u64) -> Vec<BackupResponse> {
    let mut request: BackupRequest = decode("backup.BackupRequest", &step.request);
    request.end_version = ts;
    if let Some(StorageBackend {
        backend: Some(Backend::Local(Local { path })),
    }) = &mut request.storage_backend
        && path == "SNAPSHOT"
    {
        *path = folder.to_str().expect("UTF-8").to_owned();
    }
    let mut client = BackupClient::new(system.store_channel.clone());
    let mut stream = client.backup(request).await.expect("answers").into_inner();
    let mut answers = Vec::new();
    while let Some(answer) = stream.message().await.expect("a whole stream") {
        answers.push(answer);
    }
    answers
}

/// Puts a key in the first region; without a commit its lock stays.
async fn put(system: &System, key: &[u8], value: &[u8], committed: bool) {
    let context = Some(context(&system.regions().await[0]));
    let start_version = system.now().await;
    let key = Bytes::copy_from_slice(key);
    let mutation = Mutation {
        op: Op::Put as i32,
        key: key.clone(),
        value: Bytes::copy_from_slice(value),
        ..Mutation::default()
    };
    let prewrite = PrewriteRequest {
        context: context.clone(),
        mutations: vec![mutation],
        primary_lock: key.clone(),
        start_version,
        lock_ttl: 20_000,
        txn_size: 1,
        ..PrewriteRequest::default()
    };
    let answer = system
        .kv
        .clone()
        .kv_prewrite(prewrite)
        .await
        .expect("prewrite")
        .into_inner();
    assert_eq!((answer.region_error, answer.errors.len()), (None, 0));
    if committed {
        let commit = CommitRequest {
            context,
            keys: vec![key],
            start_version,
            commit_version: system.now().await,
            ..CommitRequest::default()
        };
        let answer = system
            .kv
            .clone()
            .kv_commit(commit)
            .await
            .expect("commit")
            .into_inner();
        assert_eq!((answer.region_error, answer.error), (None, None));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_snapshot_is_answered_as_a_real_tikv_answers_it() {
    let system = System::start(SELDOM).await;
    let folder = tempfile::tempdir().unwrap();
    for (key, value) in [
        ("kv/b", vec![b'x'; 300]),
        ("kv/c", vec![b'1']),
        ("kv/z", vec![b'2']),
    ] {
        put(&system, key.as_bytes(), &value, true).await;
    }
    let mut before = 0;
    for step in load::<Step>("backup-transcript.json") {
        let is_locked = step.step.starts_with("locked");
        if is_locked {
            before = system.now().await;
            put(&system, b"kv/bk", b"3", false).await;
        }
        // The recorded lock was gone by the next step; here what came before it is asked for.
        let ts = if before == 0 || is_locked {
            system.now().await
        } else {
            before
        };
        let answered = ask(&system, &step, folder.path(), ts).await;
        let expected = step
            .answers
            .iter()
            .map(|text| decode("backup.BackupResponse", text));
        let expected: Vec<_> = expected
            .map(|answer: BackupResponse| shape(&answer))
            .collect();
        let answered: Vec<_> = answered.iter().map(shape).collect();
        assert_eq!(answered, expected, "{}", step.step);
    }
}
