//! Whether `restore point` gets faster with more workers, each of which has its own slow connection to the storage.
//!
//! The command, the workers and a playground run in this process, and communicate over gRPC. The time is that of the whole command,
//! including planning and reading back.

use std::future::pending;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::FutureExt;
use pitr_budget::MemoryBudget;
use pitr_catalog::{Timeline, When};
use pitr_cluster::tls::Security;
use pitr_format::Ts;
use pitr_playground::{Playground, PlaygroundConfig};
use pitr_reader::{Begin, LogSource};
use pitr_restore::store_access::StoreAccess;
use pitr_restore::workers::{self, Host, WorkerService, WorkerSource};
use pitr_restore::{Job, Options, Source, TargetCluster};
use pitr_restore_worker::Env;
use pitr_restore_worker::restore::{MIN_MEMORY, Versions};
use pitr_storage::{SharedStorage, backend_of_url};
use pitr_tikv::cluster::Cluster;
use tokio::runtime::Runtime;
use tonic::transport::Server;
use tonic::transport::server::TcpIncoming;

use crate::check::expect_count;
use crate::parallel::{Data, behind_line};
use crate::{Result, archive, core};

const WORKERS: usize = 8;
/// Enough for two partitions at a time.
const WORKER_MEMORY: u64 = 128 << 20;

/// Prints MB/s and the ratio to one worker. A connection carries an eighth of the archive in `seconds`.
pub fn run(megabytes: usize, seconds: f64) -> Result<()> {
    core::keep_to(usize::MAX)?;
    // One worker alone would take too long for everything.
    let (part, whole) = (Data::new(megabytes / WORKERS)?, Data::new(megabytes)?);
    let (plan, _) = Runtime::new()?.block_on(archive::plan_all(whole.storage.clone()))?;
    let stored = plan.write.stored_bytes + plan.default.stored_bytes;
    let line = (stored as f64 / WORKERS as f64 / seconds).ceil() as u64;
    let alone = measure(&part, 1, line)?;
    println!("workers count=1 {alone:.2} 1.00");
    let together = measure(&whole, WORKERS, line)?;
    println!(
        "workers count={WORKERS} {together:.2} {:.2}",
        together / alone
    );
    Ok(())
}

/// MB/s of a restore; fails unless the workers have written all of it.
fn measure(data: &Data, count: usize, line: u64) -> Result<f64> {
    let dir = tempfile::tempdir()?;
    let playground = Playground::start(PlaygroundConfig::new(dir.path().join("target")))?;
    let endpoints = vec![playground.pd_addr().to_string()];
    Runtime::new()?.block_on(async {
        let cluster = Cluster::connect(&endpoints, &Security::default()).await?;
        for id in 0..count {
            start_worker(
                &cluster,
                id as u64,
                behind_line(&data.storage, line),
                dir.path(),
            )?;
        }
        while workers::addresses(&cluster).await?.len() < count {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        let began = Instant::now();
        let job = job(data, cluster.now().await?, endpoints, dir.path()).await?;
        let restored = Box::pin(pitr_restore::run(job, &|_| ())).await?;
        let seconds = began.elapsed().as_secs_f64();
        if let Some(problem) = restored.problem {
            return Err(problem.into());
        }
        let written = restored.written;
        let by_workers = written
            .workers
            .iter()
            .map(|worker| worker.bytes_written)
            .sum();
        expect_count("records restored", written.report.written, data.records)?;
        expect_count(
            "bytes written by workers",
            by_workers,
            written.report.written_bytes,
        )?;
        Ok(data.bytes as f64 / seconds / 1e6)
    })
}

fn start_worker(cluster: &Cluster, id: u64, storage: SharedStorage, dir: &Path) -> Result<()> {
    let incoming = TcpIncoming::bind(([127, 0, 0, 1], 0).into())?.with_nodelay(Some(true));
    let address = incoming.local_addr()?.to_string();
    let service = WorkerService::new(Host {
        cluster: cluster.clone(),
        env: Env::system(MemoryBudget::new(WORKER_MEMORY)),
        temp_dir: dir.to_owned(),
        storage_timeout: workers::STORAGE_TIMEOUT,
        open_archive: Arc::new(move |_| Ok(storage.clone())),
    });
    tokio::spawn(Server::builder().serve_with_incoming(service, incoming));
    tokio::spawn(workers::announce(cluster.clone(), id, address));
    Ok(())
}

async fn job(data: &Data, at: Ts, endpoints: Vec<String>, dir: &Path) -> Result<Job> {
    // The least memory makes the smallest partitions, so that each worker gets several.
    let env = Env::system(MemoryBudget::new(MIN_MEMORY));
    let mut source = LogSource::at(
        Timeline::open(data.storage.clone(), env).await?,
        When::at(at),
    );
    source.policy.begin = Begin::LogOnly;
    // These workers have the archive already, and ignore its URL.
    let backend = backend_of_url(&format!("local://{}", dir.display()))?;
    Ok(Job {
        source: Source::Log(Box::new(source)),
        target: TargetCluster {
            endpoints,
            security: Security::default(),
            metadata_urls: Default::default(),
            clouds: Default::default(),
        },
        options: Options {
            temp_dir: dir.to_owned(),
            versions: Versions::All,
            workers: Some(WorkerSource {
                archive: StoreAccess::new(backend, &Default::default(), None)?,
                accept_gaps: false,
                accept_destroyed: false,
            }),
            ..Options::default()
        },
        stop: pending().boxed().shared(),
    })
}
