//! `backup-scan`: a snapshot of a stand-in store, as `backup txn` takes one.
//!
//! The store reads and writes; what is measured here is what we add to that. So there is one limit: the same request, whose
//! answers nobody looks at.

use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use pitr_cluster::stores::StoreChannels;
use pitr_format::Ts;
use pitr_playground::{Playground, PlaygroundConfig};
use pitr_proto::backup::backup_client::BackupClient;
use pitr_proto::backup::{BackupRequest, StorageBackend};
use pitr_reader::CheckedState;
use pitr_restore::Options;
use pitr_restore::registration::{RegisteredRestore, Registration};
use pitr_restore::write::write;
use pitr_restore_worker::Env;
use pitr_snapshots::backup::{self, Progress};
use pitr_storage::cloud::CloudAccess;
use pitr_storage::{backend_of_url, open_url};
use pitr_tikv::cluster::Cluster;
use tempfile::TempDir;

use crate::bench::Bench;
use crate::capture::runtime;
use crate::check::expect_count;
use crate::clock::timed_async;
use crate::limits::Corpus;
use crate::rows::Shape;
use crate::{Result, base};

/// A cluster that holds the records.
struct Source {
    cluster: Cluster,
    ts: Ts,
    keys: u64,
    _playground: Playground,
    _dir: TempDir,
}

/// The bench of one shape.
pub fn bench(shape: Shape, megabytes: usize) -> Result<Bench> {
    let corpus = Corpus::new(shape, megabytes)?;
    let mut bench = Bench::new(format!("backup-scan-{shape}"), corpus.bytes);
    let (dir, runtime) = (tempfile::tempdir()?, runtime()?);
    let playground = Playground::start(PlaygroundConfig::new(dir.path().join("data")))?;
    let source = Arc::new(runtime.block_on(fill(playground, dir, &corpus))?);
    let (of_store, store_runtime) = (source.clone(), runtime.clone());
    bench.limit("store", move || store_runtime.block_on(ask(&of_store)));
    bench.whole(&[], move || runtime.block_on(take(&source)));
    Ok(bench)
}

async fn fill(playground: Playground, dir: TempDir, corpus: &Arc<Corpus>) -> Result<Source> {
    let pd = [playground.pd_addr().to_string()];
    let cluster = Cluster::connect(&pd, &Default::default()).await?;
    let written = base::write(corpus, open_url("memory://")?).await?;
    let plan = CheckedState::of_snapshot(written, Env::default()).await?;
    let options = Options {
        temp_dir: dir.path().to_owned(),
        ..Options::default()
    };
    let never = std::future::pending().boxed().shared();
    let restore = RegisteredRestore {
        archive: plan.slices.uri.clone(),
        restored: plan.restored,
        ranges: plan.target_ranges(),
        shared_name: None,
        volume: None,
    };
    let registration = Registration::enter(&cluster, restore).await?;
    write(
        &cluster,
        &plan,
        &options,
        &registration,
        Arc::default(),
        &Default::default(),
        never,
    )
    .await?;
    registration.leave().await;
    Ok(Source {
        ts: cluster.now().await?,
        keys: corpus.rows,
        cluster,
        _playground: playground,
        _dir: dir,
    })
}

fn backend(dir: &TempDir) -> Result<StorageBackend> {
    Ok(backend_of_url(&format!(
        "local://{}",
        dir.path().display()
    ))?)
}

/// Asks for everything at once.
async fn ask(source: &Source) -> Result<Duration> {
    let dir = tempfile::tempdir()?;
    let pd = source.cluster.pd.clone();
    let request = BackupRequest {
        cluster_id: pd.cluster_id(),
        end_version: source.ts.get(),
        storage_backend: Some(backend(&dir)?),
        ..BackupRequest::default()
    };
    let stores = StoreChannels::new(pd);
    let mut client = BackupClient::new(stores.of(1).await?);
    let asked = async {
        let mut answers = client.backup(request).await?.into_inner();
        let mut keys = 0;
        while let Some(answer) = answers.message().await? {
            keys += answer.files.iter().map(|file| file.total_kvs).sum::<u64>();
        }
        Ok::<_, tonic::Status>(keys)
    };
    let (time, keys) = timed_async(asked).await;
    expect_count("keys that the store wrote", keys?, source.keys)?;
    Ok(time)
}

async fn take(source: &Source) -> Result<Duration> {
    let dir = tempfile::tempdir()?;
    let request = backup::Request {
        storage: backend(&dir)?,
        clouds: CloudAccess::default(),
        ranges: Vec::new(),
        at: None,
        archive: None,
        rate_limit: Arc::default(),
        written_by: "bench".to_owned(),
        keys: Default::default(),
    };
    let progress = Progress::default();
    let (time, report) = timed_async(backup::take(&source.cluster, request, &progress)).await;
    expect_count("keys in the snapshot", report?.keys, source.keys)?;
    Ok(time)
}
