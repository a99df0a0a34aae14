//! The status port of a store.

use std::io::Write;
use std::sync::atomic::Ordering::Relaxed;

use flate2::write::DeflateEncoder;
use flate2::{Compression, Crc};

use crate::Result;
use crate::cluster::Cluster;
use crate::store::Store;
use crate::wire::{self, Request, Response};

/// With this many, a page has about 2 MB.
const PADDING_LINES: u64 = 20_000;
const GZIP_HEADER: [u8; 10] = [0x1f, 0x8b, 8, 0, 0, 0, 0, 0, 0, 0xff];

/// The series that nobody reads. They are compressed once, because the stores share the processors with what is measured.
pub struct Padding {
    text: Vec<u8>,
    /// Without a final block.
    deflated: Vec<u8>,
    checksum: Crc,
}

impl Padding {
    pub fn new() -> Result<Self> {
        let mut text = Vec::new();
        for line in 0..PADDING_LINES {
            let (series, bucket) = (line / 25, line % 25);
            let limit = f64::from(1 << bucket) / 1e5;
            writeln!(
                text,
                "tikv_simulated_operation_{series}_duration_seconds_bucket{{db=\"kv\",type=\"other\",le=\"{limit}\"}} {}",
                series * 7919 + bucket.min(9)
            )?;
        }

        let mut encoder = DeflateEncoder::new(Vec::new(), Compression::fast());
        encoder.write_all(&text)?;
        encoder.flush()?;
        let mut checksum = Crc::new();
        checksum.update(&text);
        Ok(Padding {
            text,
            deflated: encoder.get_ref().clone(),
            checksum,
        })
    }

    fn gzip_with(&self, tail: &[u8]) -> Result<Vec<u8>> {
        let mut checksum = Crc::new();
        checksum.combine(&self.checksum);
        checksum.update(tail);

        let mut page = [&GZIP_HEADER[..], &self.deflated].concat();
        // A final block without compression.
        let length = u16::try_from(tail.len())?;
        page.push(1);
        page.extend(length.to_le_bytes());
        page.extend((!length).to_le_bytes());
        page.extend(tail);
        page.extend(checksum.sum().to_le_bytes());
        page.extend(checksum.amount().to_le_bytes());
        Ok(page)
    }
}

fn has_own_log(cluster: &Cluster) -> bool {
    cluster.real_sidecars.load(Relaxed) == 0
}

pub fn config(cluster: &Cluster) -> Result<Response> {
    let config = serde_json::json!({
        "log-backup": { "enable": has_own_log(cluster), "max-flush-interval": format!("{}s", cluster.config.flush_seconds) },
        // A restore then makes a partition of each slice.
        "coprocessor": { "region-split-size": "1B" },
        "storage": { "api-version": 1, "enable-ttl": false, "reserve-space": "5GiB" },
    });
    wire::page(200, config.to_string())
}

fn counters(cluster: &Cluster, store: &Store) -> Result<Vec<u8>> {
    let task = cluster.task.lock().clone().filter(|_| has_own_log(cluster));
    let state = store.state.lock();
    let mut text = Vec::new();

    writeln!(text, "process_start_time_seconds {}", state.started)?;
    writeln!(
        text,
        "tikv_grpc_msg_duration_seconds_count{{priority=\"medium\",type=\"kv_flush\"}} {}",
        state.pipelined_writes
    )?;
    writeln!(
        text,
        "tikv_log_backup_enabled {}",
        u8::from(has_own_log(cluster))
    )?;
    writeln!(
        text,
        "tikv_log_backup_flush_file_size_count {}",
        state.log.files
    )?;
    writeln!(
        text,
        "tikv_log_backup_flush_file_size_sum {}",
        state.log.bytes
    )?;
    for stage in ["generate_metadata", "save_files", "clear_temp_files"] {
        writeln!(
            text,
            "tikv_log_backup_flush_duration_sec_count{{stage=\"{stage}\"}} {}",
            state.log.flushes
        )?;
    }
    if let Some(task) = task {
        writeln!(
            text,
            "tikv_log_backup_task_status{{task=\"{}\"}} 0",
            task.name
        )?;
        writeln!(
            text,
            "tikv_log_backup_store_checkpoint_ts{{task=\"{}\"}} {}",
            task.name, task.checkpoint
        )?;
    }
    Ok(text)
}

pub fn metrics(cluster: &Cluster, store: &Store, request: &Request) -> Result<Response> {
    let counters = counters(cluster, store)?;
    if !wire::header(request, "accept-encoding").is_some_and(|accepted| accepted.contains("gzip")) {
        return wire::page(200, [&cluster.padding.text[..], &counters].concat());
    }
    let body = wire::full(cluster.padding.gzip_with(&counters)?);
    Ok(hyper::Response::builder()
        .header("content-encoding", "gzip")
        .body(body)?)
}
