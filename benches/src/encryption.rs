//! `encrypted-*`: capture and restores with a master key. The limit of each is the same path in plaintext.

use std::io::Write as _;
use std::sync::Arc;

use pitr_encryption::{Keys, MasterKey};
use pitr_format::cipher::DataKey;
use pitr_format::sha256::Sha256;
use pitr_proto::encryptionpb::EncryptionMethod;
use pitr_storage::open_url;
use tempfile::NamedTempFile;

use crate::bench::Bench;
use crate::capture::runtime;
use crate::limits::Corpus;
use crate::rows::Shape;
use crate::{Result, base, capture, restore};

/// The keys can be used as long as the file exists.
fn master_key() -> Result<(Keys, NamedTempFile)> {
    let mut file = NamedTempFile::new()?;
    file.write_all("5a".repeat(32).as_bytes())?;
    let masters = vec![MasterKey::parse(&format!(
        "local://{}",
        file.path().display()
    ))?];
    Ok((
        Keys {
            masters,
            ..Keys::default()
        },
        file,
    ))
}

/// `capture`, of one shape.
pub fn of_capture(shape: Shape, megabytes: usize) -> Result<Bench> {
    let (corpus, (keys, _file)) = (Corpus::new(shape, megabytes)?, master_key()?);
    let mut bench = Bench::new(format!("encrypted-capture-{shape}"), corpus.bytes);
    bench.limit("plain", capture::path(corpus.clone(), &Keys::default())?);
    bench.whole(&[], capture::path(corpus, &keys)?);
    Ok(bench)
}

/// `restore-sst`, of one shape.
pub fn of_log(shape: Shape, megabytes: usize) -> Result<Bench> {
    let (corpus, (keys, _file)) = (Corpus::new(shape, megabytes)?, master_key()?);
    let mut bench = Bench::new(format!("encrypted-restore-{shape}"), corpus.bytes);
    bench.limit("plain", restore::path(&corpus, &Keys::default())?);
    bench.whole(&[], restore::path(&corpus, &keys)?);
    Ok(bench)
}

/// `restore-base`, of one shape.
pub fn of_snapshot(shape: Shape, megabytes: usize) -> Result<Bench> {
    let (corpus, runtime) = (Corpus::new(shape, megabytes)?, runtime()?);
    let plain = runtime.block_on(base::write(&corpus, open_url("memory://")?))?;
    let (mut encrypted, key) = (
        plain.clone(),
        DataKey::new(EncryptionMethod::Aes256Ctr, &[0x5a; 32])?,
    );
    encrypted.storage = open_url("memory://")?;
    for (number, file) in encrypted.files.iter_mut().enumerate() {
        let mut bytes = runtime.block_on(plain.storage.get(&file.name))?.to_vec();
        file.cipher_iv = vec![number as u8; 16].into();
        key.apply(&file.cipher_iv, 0, &mut bytes)?;
        file.sha256 = Sha256::digest(&bytes).to_vec().into();
        runtime.block_on(encrypted.storage.put(&file.name, bytes.into()))?;
    }
    encrypted.decrypt = Some(Arc::new(move |iv, offset, data| {
        key.apply(iv, offset, data)
            .map_err(|error| error.to_string())
    }));
    let (records, same_runtime) = (corpus.records().count() as u64, runtime.clone());
    let mut bench = Bench::new(format!("encrypted-snapshot-{shape}"), corpus.bytes);
    bench.limit("plain", move || {
        same_runtime.block_on(base::restore_once(&plain, records))
    });
    bench.whole(&[], move || {
        runtime.block_on(base::restore_once(&encrypted, records))
    });
    Ok(bench)
}
