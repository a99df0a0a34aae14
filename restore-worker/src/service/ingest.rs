//! `MultiIngest`: uploaded files into the engine, in TiKV's order of checks (tikv/tikv
//! `src/import/ingest.rs`): store, region, then the files' existence, then each file against the
//! region. A host that replicates by itself has the files of all replicas checked and ingested. Every file is compared with its record once more, so that a byte that changed since its
//! upload or download never reaches the engine.

use std::path::{Path, PathBuf};

use pitr_format::Cf;
use pitr_format::key::{TS_LEN, data_key};
use pitr_proto::errorpb;
use pitr_proto::import_sstpb::{MultiIngestRequest, SstMeta};
use pitr_proto::kvrpcpb::Context;
use pitr_proto::metapb::{Region, RegionEpoch};
use tempfile::NamedTempFile;

use super::destination::{Destination, IngestFile};
use super::host::{ImportHost, RegionError};
use super::import_dir::{ImportDir, Record, checksum_of};
use crate::engine::{EngineOp, ingest_into};
use crate::service::error::ImportError;
use crate::service::host::{WriteFailure, check_store};
use crate::sst::Tables;

/// TiKV's words, including their spelling.
const FILE_GONE: &str = "The file which would be ingested doest not exist.";

pub(super) fn multi_ingest<H: ImportHost>(
    host: &H,
    dir: &ImportDir,
    request: &MultiIngestRequest,
) -> Result<(), RegionError> {
    let context = request.context.clone().unwrap_or_default();
    host.check_region(&context)?;
    let replicas = host.replicas();
    let stores: Vec<u64> = replicas.iter().map(|replica| replica.store_id).collect();
    let mut places = vec![(host.engine(), locate(dir, &request.ssts)?)];
    for replica in &replicas {
        let files = locate(&replica.dir, &request.ssts)?;
        places.push((replica.engine.clone(), files));
    }
    let region_id = context.region_id;
    host.change(&context, |region| -> Result<(), RegionError> {
        for sst in &request.ssts {
            check_file(sst, region)?;
        }
        // Under the lock again: another call may have consumed the files meanwhile, a store may have
        // come or gone.
        for (_, path) in places.iter().flat_map(|(_, files)| files) {
            exists(path)?;
        }
        if !host.replicas().iter().map(|r| r.store_id).eq(stores) {
            return Err(gone());
        }
        for (engine, files) in &places {
            ingest_into(&**engine, files).map_err(|e| failed(region_id, &e))?;
        }
        Ok(())
    })??;
    let dirs = std::iter::once(dir).chain(replicas.iter().map(|replica| &*replica.dir));
    for (dir, (_, files)) in dirs.zip(&places) {
        for (_, path) in files {
            dir.discard(path);
        }
    }
    host.ingested(region_id);
    Ok(())
}

/// Checks the region and the files of a request, passes them to `ingest`, and removes the files if it succeeds.
pub fn ingest_checked(
    destination: &impl Destination,
    dir: &ImportDir,
    request: &MultiIngestRequest,
    ingest: impl FnOnce(&Region, &[IngestFile]) -> Result<(), RegionError>,
) -> Result<(), RegionError> {
    let region = destination.check_region(&request.context.clone().unwrap_or_default())?;
    let (mut files, mut latches, mut copies) = (Vec::new(), Vec::new(), Vec::new());
    for sst in &request.ssts {
        let path = dir.path(sst).map_err(|e| failed(region.id, &e))?;
        let latch = dir
            .turns()
            .try_now(&path)
            .ok_or_else(|| failed(region.id, &"ingest file conflict"))?;
        latches.push((path, latch));
        let (cf, mut path, Record { response, .. }) = locate_one(dir, sst)?;
        check_file(sst, &region)?;
        let mut meta = SstMeta {
            crc32: response.crc32,
            length: response.length,
            ..sst.clone()
        };
        if response.range.is_none() {
            let copy = rewrite_upload(&destination.sst_tables(), dir, cf, sst, &path)
                .map_err(|e| failed(region.id, &e))?;
            path = copy.path().to_owned();
            (meta.crc32, meta.length) = checksum_of(&path).map_err(|e| failed(region.id, &e))?;
            copies.push(copy);
        }
        files.push(IngestFile { cf, path, meta });
    }
    if !files.is_empty() {
        ingest(&region, &files)?;
    }
    drop(copies);
    for (path, _) in &latches {
        dir.discard(path);
    }
    Ok(())
}

/// Copies the records of an upload to a new file. TiKV aborts on a file that it cannot ingest, and trusts the declared range.
fn rewrite_upload(
    tables: &Tables,
    dir: &ImportDir,
    cf: Cf,
    sst: &SstMeta,
    path: &Path,
) -> Result<NamedTempFile, Box<dyn std::error::Error>> {
    let range = sst.range.clone().unwrap_or_default();
    let (first, last) = (data_key(&range.start), data_key(&range.end));
    let table = tables
        .reader
        .open(path, &dir.scratch("db"))
        .map_err(|e| e.message)?;
    let copy = dir.temp_file()?;
    let mut builder = tables.writer.create_for(cf, copy.path())?;
    for pair in table.scan() {
        let (key, value) = pair.map_err(|e| e.message)?;
        // The end may lack its timestamp.
        let is_version_of_last = key.len() == last.len() + TS_LEN && key.starts_with(&last);
        if *key < *first || *key > *last && !is_version_of_last {
            return Err("the uploaded file has keys outside its declared range".into());
        }
        builder.put(&key, &value)?;
    }
    builder.finish()?;
    copy.as_file().sync_all()?;
    Ok(copy)
}

fn locate(dir: &ImportDir, ssts: &[SstMeta]) -> Result<Vec<(Cf, PathBuf)>, RegionError> {
    ssts.iter()
        .map(|sst| locate_one(dir, sst).map(|(cf, path, _)| (cf, path)))
        .collect()
}

fn locate_one(dir: &ImportDir, sst: &SstMeta) -> Result<(Cf, PathBuf, Record), RegionError> {
    let path = dir.path(sst).map_err(|e| failed(sst.region_id, &e))?;
    let record = dir
        .intact(&path)
        .map_err(|e| failed(sst.region_id, &e))?
        .ok_or_else(gone)?;
    check_range(sst, &record)?;
    let cf =
        Cf::parse(&sst.cf_name).ok_or_else(|| failed(sst.region_id, &"unknown column family"))?;
    Ok((cf, path, record))
}

fn exists(path: &Path) -> Result<(), RegionError> {
    match path.is_file() {
        true => Ok(()),
        false => Err(gone()),
    }
}

fn gone() -> RegionError {
    Box::new(errorpb::Error {
        message: FILE_GONE.to_owned(),
        stale_command: Some(errorpb::StaleCommand::default()),
        ..errorpb::Error::default()
    })
}

/// The range that is checked against the region must be one that holds the file: what a download
/// found is known.
fn check_range(sst: &SstMeta, record: &Record) -> Result<(), RegionError> {
    let Some(actual) = &record.response.range else {
        return Ok(());
    };
    let said = sst.range.clone().unwrap_or_default();
    // BR removes the timestamps. Regions are split between keys, so the range still decides the region.
    let is_last_key =
        pitr_format::key::split_versioned(&actual.end).is_ok_and(|(key, _)| key == said.end);
    if said.start <= actual.start && (actual.end <= said.end || is_last_key) {
        return Ok(());
    }
    let what = format!(
        "the file holds keys {} to {}, the request says {} to {}",
        hex::encode_upper(&actual.start),
        hex::encode_upper(&actual.end),
        hex::encode_upper(&said.start),
        hex::encode_upper(&said.end)
    );
    Err(failed(sst.region_id, &what))
}

/// The file was made for this region at this epoch, and its keys lie inside.
fn check_file(sst: &SstMeta, region: &Region) -> Result<(), RegionError> {
    if sst.region_id != region.id {
        let what = format!("the file was uploaded for region {}", sst.region_id);
        return Err(failed(region.id, &what));
    }
    if sst.region_epoch != region.region_epoch {
        return Err(Box::new(errorpb::Error {
            message: format!(
                "EpochNotMatch current epoch of region {} is {:?}, but the file has {:?}",
                region.id, region.region_epoch, sst.region_epoch
            ),
            epoch_not_match: Some(errorpb::EpochNotMatch {
                current_regions: vec![region.clone()],
            }),
            ..errorpb::Error::default()
        }));
    }
    let range = sst.range.clone().unwrap_or_default();
    for key in [&range.start, &range.end] {
        let inside =
            *key >= region.start_key && (region.end_key.is_empty() || *key < region.end_key);
        if !inside {
            return Err(Box::new(errorpb::Error {
                message: format!(
                    "key {} is not in region {}",
                    hex::encode_upper(key),
                    region.id
                ),
                key_not_in_region: Some(errorpb::KeyNotInRegion {
                    key: key.clone(),
                    region_id: region.id,
                    start_key: region.start_key.clone(),
                    end_key: region.end_key.clone(),
                }),
                ..errorpb::Error::default()
            }));
        }
    }
    Ok(())
}

pub(super) fn failed(region_id: u64, what: &dyn std::fmt::Display) -> RegionError {
    Box::new(errorpb::Error {
        message: format!("[region {region_id}] ingest failed: {what}"),
        ..errorpb::Error::default()
    })
}

impl<H: ImportHost> Destination for H {
    fn check_region(&self, context: &Context) -> Result<Region, RegionError> {
        check_store(self, context)?;
        self.region(context)
    }

    fn epoch_of(&self, region_id: u64) -> Option<RegionEpoch> {
        self.region_epoch(region_id)
    }

    fn sst_tables(&self) -> Tables {
        self.tables()
    }

    fn write_changes(&self, context: &Context, changes: &[EngineOp]) -> Result<(), ImportError> {
        self.write(context, changes)
            .map_err(|failure| match failure {
                WriteFailure::Region(error) => ImportError::Region(error),
                WriteFailure::Engine(error) => ImportError::Engine(error.to_string()),
            })
    }

    fn ingest_files(
        &self,
        dir: &ImportDir,
        request: &MultiIngestRequest,
    ) -> Result<(), RegionError> {
        multi_ingest(self, dir, request)
    }

    fn mode_changed(&self, import: bool) {
        self.import_mode(import);
    }
}
