//! The master keys of an encrypted archive, and the search for plaintext in it.

use pitr_archive::encryption::write_keys;
use pitr_archive::fetch::FetchError;
use pitr_encryption::{Keys, MasterKey, rotation};
use pitr_format::cipher::SliceCipher;
use pitr_jobs::KeyRingJob;
use pitr_proto::encryptionpb::file_encryption_info::Mode;
use pitr_storage::WriteKeys;
use pitr_tikv::Source;

use crate::answers::require_cause;
use crate::steps::Sealing;
use crate::{Invariant, Violation, World};

/// Begins each value of an encrypted archive. Compression leaves it as it is, because nothing in it repeats.
const PLANTED: &[u8] = b"\x9c\xf1Qz\x07\xe4";

impl World {
    /// A value that [`World::check_ciphertext`] would find.
    pub(crate) fn planted(&self, value: &[u8]) -> Vec<u8> {
        let mark = if self.keys.is_empty() { &[] } else { PLANTED };
        [mark, value].concat()
    }

    pub(crate) fn check_ciphertext(&self) -> Result<(), Violation> {
        if self.keys.is_empty() {
            return Ok(());
        }
        let contents = self.storage.contents();
        let newest = contents.objects.values().map(|object| object.version).max();
        let searched = self.searched_version.replace(newest);
        match contents.objects.iter().find(|(_, object)| {
            Some(object.version) > searched
                && object
                    .bytes
                    .windows(PLANTED.len())
                    .any(|bytes| bytes == PLANTED)
        }) {
            Some((path, _)) => {
                Invariant::NothingIsInPlaintext.violated(format!("{path} contains a value"))
            }
            None => Ok(()),
        }
    }

    pub(crate) fn new_master_key(&mut self) -> Keys {
        self.key_count += 1;
        Keys {
            masters: vec![self.master_key(self.key_count)],
            ..Keys::default()
        }
    }

    /// A copy that has not followed a rotation yet needs an older key.
    pub(crate) fn all_keys(&self) -> Keys {
        Keys {
            masters: (1..=self.key_count)
                .rev()
                .map(|number| self.master_key(number))
                .collect(),
            ..Keys::default()
        }
    }

    pub(crate) async fn write_keys(&self) -> Result<Option<WriteKeys>, FetchError> {
        if self.keys.is_empty() {
            return Ok(None);
        }
        write_keys(
            self.shared().as_ref(),
            self.process.env().clock.as_ref(),
            true,
        )
        .await
    }

    pub(crate) async fn rotate_key(&mut self) -> Result<(), Violation> {
        if self.keys.is_empty() {
            return Ok(());
        }
        let (storage, old, new) = (self.shared(), self.keys.clone(), self.new_master_key());
        let was_restorable = self.probe(self.checkpoint).await?.is_ok();
        if let Err(error) = rotation::add(&storage, &old, &new.masters[0]).await {
            return require_cause(&error.into());
        }
        (self.keys, self.writer) = (new, None);
        if let Err(error) = rotation::remove(&storage, &self.keys, &old.masters[0]).await {
            require_cause(&error.into())?;
        }
        match self.probe(self.checkpoint).await? {
            Err(refusal) if was_restorable => Invariant::NothingPromisedIsDeleted
                .violated(format!("the new key does not open the archive: {refusal}")),
            _ => Ok(()),
        }
    }

    pub(crate) async fn use_second_key(&mut self, is_shared: bool) -> Result<(), Violation> {
        if self.keys.is_empty() {
            return Ok(());
        }
        let (storage, first, second) = (self.shared(), self.keys.clone(), self.new_master_key());
        if let Err(error) = rotation::add(&storage, &first, &second.masters[0]).await {
            return require_cause(&error.into());
        }
        (self.keys, self.writer) = (second, None);
        if is_shared || self.was_harmed {
            self.flush(Sealing::AtOnce).await;
        } else {
            self.flush_for_one_key().await?;
        }
        self.second_keys = Some(self.keys.clone());
        let was_restorable = self.probe(self.checkpoint).await?.is_ok();
        (self.keys, self.writer) = (first, None);
        match self.probe(self.checkpoint).await? {
            Err(refusal) if was_restorable => Invariant::NothingPromisedIsDeleted.violated(
                format!("the first key does not open what the second has written: {refusal}"),
            ),
            _ => Ok(()),
        }
    }

    /// Later commands get the other key of the ring, while the writer continues with its own.
    pub(crate) fn switch_key(&mut self) {
        if let Some(other) = &mut self.second_keys {
            std::mem::swap(&mut self.keys, other);
        }
    }

    /// Wraps the data key of a flush for one master key, as TiKV does, and runs the job that shares it.
    async fn flush_for_one_key(&mut self) -> Result<(), Violation> {
        let info = self
            .write_keys()
            .await
            .unwrap()
            .unwrap()
            .slices
            .encrypt(uuid::Uuid::nil(), &mut []);
        let key = self
            .shared()
            .keys()
            .unwrap()
            .of_slice("", &info)
            .await
            .unwrap();
        let Some(Mode::MasterKeyBased(mut wrapped)) = info.mode else {
            panic!("the model uses only master keys")
        };
        wrapped.data_key_encrypted_content.truncate(1);
        self.flush_with(
            Sealing::AtOnce,
            Some(SliceCipher::new(key, Mode::MasterKeyBased(wrapped))),
        )
        .await;
        let before = self.storage.contents().fingerprint();
        let ended = self.host().run(KeyRingJob::new(Source::Builtin)).await;
        self.counts.borrow_mut().add_step(
            "KeyRingJob",
            self.storage.contents().fingerprint() != before,
        );
        ended.or_else(|failure| self.check_failure(&failure))
    }

    fn master_key(&self, number: u8) -> MasterKey {
        let file = self.folder(&format!("master-{number}.key"));
        if !file.exists() {
            std::fs::write(&file, format!("{number:02x}").repeat(32)).unwrap();
        }
        MasterKey::parse(&format!("local://{}", file.display())).unwrap()
    }
}
