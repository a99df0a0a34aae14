//! `restore-base`: a snapshot in memory → fetch, verify, scan, filter, sort, cut, SST files with LZ4, ingest into RocksDB.

use std::sync::Arc;
use std::time::Duration;

use pitr_format::digest::Crc64Xor;
use pitr_format::key::{decode_prefix, split_versioned};
use pitr_format::sha256::Sha256;
use pitr_format::write_cf::WriteView;
use pitr_format::{Cf, Ts};
use pitr_proto::backup::File;
use pitr_restore_worker::base::Base;
use pitr_restore_worker::engine::rocks::RocksEngine;
use pitr_restore_worker::sst::Tables;
use pitr_restore_worker::target::EngineTarget;
use pitr_restore_worker::{Env, Plan, RestoreOptions, RestoreSource, restore};
use pitr_storage::{SharedStorage, open_url};

use crate::Result;
use crate::bench::Bench;
use crate::capture::runtime;
use crate::clock::{timed, timed_async};
use crate::limits::{self, Corpus, Pair};
use crate::rows::Shape;

/// The bench of one shape.
pub fn bench(shape: Shape, megabytes: usize) -> Result<Bench> {
    let corpus = Corpus::new(shape, megabytes)?;
    let mut bench = Bench::new(format!("restore-base-{shape}"), corpus.bytes);
    let (storage, runtime) = (open_url("memory://")?, runtime()?);
    let base = runtime.block_on(write(&corpus, storage))?;
    limits::copy(&mut bench, &corpus);
    files(&mut bench, &base, &runtime)?;
    limits::scan(&mut bench, &corpus)?;
    limits::crc64(&mut bench, &corpus);
    limits::sst(&mut bench, &corpus)?;
    limits::ingest(&mut bench, &corpus)?;
    let written = corpus.records().count() as u64;
    bench.whole(&[], move || runtime.block_on(restore_once(&base, written)));
    Ok(bench)
}

/// SHA-256 of the files as they are stored, and a copy on disk: RocksDB ingests no table that lies elsewhere.
fn files(bench: &mut Bench, base: &Base, runtime: &tokio::runtime::Runtime) -> Result<()> {
    let mut stored = Vec::new();
    for file in &base.files {
        stored.push(runtime.block_on(base.storage.get(&file.name))?);
    }
    let (hashed, dir) = (stored.clone(), tempfile::tempdir()?);
    bench.limit("files-sha256", move || {
        let (time, digests) = timed(|| hashed.iter().map(Sha256::digest).collect::<Vec<_>>());
        std::hint::black_box(digests);
        Ok(time)
    });
    bench.limit("files-write", move || {
        let (time, written) = timed(|| {
            let mut files = stored.iter().enumerate();
            files.try_for_each(|(n, file)| std::fs::write(dir.path().join(n.to_string()), file))
        });
        Ok(written.map(|()| time)?)
    });
    Ok(())
}

/// The records as files of a snapshot.
pub async fn write(corpus: &Arc<Corpus>, storage: SharedStorage) -> Result<Base> {
    let (pairs, dir) = (limits::sorted_pairs(corpus), tempfile::tempdir()?);
    let mut files = Vec::new();
    for (cf, path) in limits::write_ssts(&pairs, dir.path())? {
        let bytes = std::fs::read(path)?;
        let mut file = File {
            name: format!("1/1_{cf}.sst"),
            sha256: Sha256::digest(&bytes).to_vec().into(),
            cf: cf.as_str().to_owned(),
            size: bytes.len() as u64,
            ..File::default()
        };
        sum(cf, &pairs[cf as usize], &mut file)?;
        storage.put(&file.name, bytes.into()).await?;
        files.push(file);
    }
    Ok(Base {
        storage,
        folder: String::new(),
        cluster_id: 1,
        ts: Ts::MAX,
        files,
        ranges: Vec::new(),
        tables: Tables::rocks(),
        decrypt: None,
    })
}

/// What the metadata of a snapshot says of a file.
fn sum(cf: Cf, pairs: &[Pair], file: &mut File) -> Result<()> {
    let mut sum = Crc64Xor::default();
    for (key, value) in pairs {
        let inline = match cf {
            Cf::Default => Some(&value[..]),
            Cf::Write => WriteView::parse(value)?.short_value,
        };
        if let Some(value) = inline {
            let (encoded, _) = split_versioned(&key[1..])?;
            let (user_key, _) = decode_prefix(encoded)?;
            sum.add(&user_key, value);
            file.total_kvs += 1;
            file.total_bytes += (user_key.len() + value.len()) as u64;
        }
    }
    file.crc64xor = sum.get();
    Ok(())
}

/// Restores the snapshot into a new engine; fails unless `records` arrive.
pub async fn restore_once(base: &Base, records: u64) -> Result<Duration> {
    let dir = tempfile::tempdir()?;
    let engine = Arc::new(RocksEngine::open(&dir.path().join("db"))?);
    let env = Env::default();
    let target = EngineTarget::new(engine, env.spawner.clone());
    let plan = Plan::of_snapshot(String::new(), base.ts, &env);
    let (options, storage) = (RestoreOptions::rocks(dir.path(), env), base.storage.clone());
    let source = RestoreSource {
        base: Some(base),
        plan: &plan,
    };
    let restored = restore(source, storage, &target, options, Arc::default());
    let (time, report) = timed_async(restored).await;
    match report?.written {
        written if written == records => Ok(time),
        written => Err(format!("{written} records restored instead of {records}").into()),
    }
}
