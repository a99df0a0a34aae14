//! Conditional writes, in the form that the server supports.
//!
//! | Server | Create if absent | Replace if unchanged |
//! |---|---|---|
//! | standard | `If-None-Match`, or the cloud's precondition | `If-Match`, or the cloud's precondition |
//! | Ceph 16 | the same | `If-Match` without the quotes of the ETag, which R2 requires |
//! | Alibaba OSS, Tencent COS | a header of the vendor ([`ForbidOverwrite`]) | unsupported |
//! | OSS with versioning | unsupported, see [`CloudStorage::create_unconditionally`] | unsupported |

use std::sync::OnceLock;

use object_store::{PutMode, PutOptions, UpdateVersion};
use pitr_format::lock;
use pitr_format::object_name::{BACKUP_LOCK, BACKUP_META, LOCK_PROBE};

use super::CloudStorage;
use super::transport::ForbidOverwrite;
use crate::error::{Cause, StorageErrorKind};
use crate::single_writer::requires_consent;
use crate::{Payload, Result, StorageError, if_exists};

/// How often a write is tried that has to be refused once. Another process may delete the probe in between.
const PROBES: usize = 4;
const PROBE_TEXT: &str = "Tests the conditional writes of this storage. It can be deleted.\n";

/// What is known about a server.
#[derive(Default)]
pub(super) struct Conditions {
    /// Set once the server has rejected `If-None-Match`.
    honors_vendor_header: OnceLock<bool>,
    honors_if_match: OnceLock<bool>,
}

impl Conditions {
    /// For a cloud's own service, which needs no probe.
    pub(super) fn documented() -> Self {
        Conditions {
            honors_if_match: true.into(),
            ..Self::default()
        }
    }
}

fn create_options(mode: PutMode) -> PutOptions {
    let mut options = PutOptions::from(mode);
    options.extensions.insert(ForbidOverwrite);
    options
}

impl CloudStorage {
    /// Writes an object that must not exist.
    pub(super) async fn create(&self, path: &str, data: &Payload) -> Result<()> {
        let known = &self.conditions.honors_vendor_header;
        let vendor_header = create_options(PutMode::Overwrite);
        if known.get().is_none() {
            let standard = create_options(PutMode::Create);
            let rejection = match self.put_request(path, data, standard.clone()).await {
                Err(error) if error.kind == StorageErrorKind::InvalidConfig => error,
                written => return written,
            };
            // A single rejection may have another cause.
            match self.refuses_probe(&standard).await {
                Err(error) if error.kind == StorageErrorKind::InvalidConfig => {}
                other => return other.and(Err(rejection)),
            }
            let is_honored = self.refuses_probe(&vendor_header).await?;
            known.get_or_init(|| is_honored);
        }

        if known.get() == Some(&true) {
            return self.put_request(path, data, vendor_header).await;
        }
        self.create_unconditionally(path, data).await
    }

    /// Checks and then writes, which is no lock. The probe always gets the server's answer.
    async fn create_unconditionally(&self, path: &str, data: &Payload) -> Result<()> {
        let context = self.objects.context("write", path);
        if path == LOCK_PROBE || !self.allows_unconditional_writes().await? {
            let detail = "the storage rejects conditional writes, as Alibaba OSS does in a bucket with versioning";
            return Err(StorageError {
                cause: Cause::Unconditional,
                ..context.fail(StorageErrorKind::InvalidConfig, detail)
            });
        }
        if self.objects.head(path).await?.is_some() {
            return Err(context.fail(StorageErrorKind::AlreadyExists, "it was not replaced"));
        }
        self.put_whole(path, data, PutMode::Overwrite).await
    }

    /// A command needs the consent in the lock. The folder of a snapshot has only one writer anyway.
    ///
    /// A running log must outlast a bucket that loses its conditional writes, and also the loss of one object.
    async fn allows_unconditional_writes(&self) -> Result<bool> {
        if requires_consent() {
            let text = if_exists(self.objects.get(BACKUP_LOCK).await)?.unwrap_or_default();
            return Ok(text == lock::SINGLE_WRITER_TEXT || text == lock::SNAPSHOT_TEXT);
        }
        Ok(self.objects.head(BACKUP_LOCK).await?.is_some()
            || self.objects.head(BACKUP_META).await?.is_some())
    }

    /// Writes an object that must have the `expected` content. Where the server cannot guarantee that, the error is
    /// [`StorageError::no_replace`], so that callers choose another method.
    pub(super) async fn update(&self, path: &str, expected: &[u8], data: &Payload) -> Result<()> {
        let unsupported = || StorageError::no_replace(path, self.objects.uri.clone());
        let version = self.objects.version_of(path, expected).await?;
        if self.ignores_if_match().await {
            return Err(unsupported());
        }

        let mut forms = vec![version.clone()];
        if let Some(quoted) = version.e_tag.as_deref().filter(|tag| tag.starts_with('"')) {
            forms.push(UpdateVersion {
                e_tag: Some(quoted.trim_matches('"').to_owned()),
                ..version.clone()
            });
        }
        for form in forms {
            let refusal = match self.put_whole(path, data, PutMode::Update(form)).await {
                Err(error) if error.kind == StorageErrorKind::AlreadyExists => error,
                written => return written,
            };
            // Otherwise the server has refused its own ETag.
            if self.objects.version_of(path, expected).await? != version {
                return Err(refusal);
            }
        }
        Err(unsupported())
    }

    /// A probe that fails is repeated with the next call, and does not prevent the write.
    async fn ignores_if_match(&self) -> bool {
        let known = &self.conditions.honors_if_match;
        if known.get().is_none() {
            let other_version = PutMode::Update(UpdateVersion {
                e_tag: Some(format!("\"{:032x}\"", 1)),
                version: None,
            });
            match self.refuses_probe(&other_version.into()).await {
                Ok(is_honored) => _ = known.set(is_honored),
                Err(error) if error.kind == StorageErrorKind::InvalidConfig => _ = known.set(false),
                Err(_) => {}
            }
        }
        known.get() == Some(&false)
    }

    /// Whether the server refuses a write with these options. Some examine a condition only if the object exists.
    async fn refuses_probe(&self, options: &PutOptions) -> Result<bool> {
        let (mut result, mut is_written) = (Ok(false), false);
        for _ in 0..PROBES {
            let text = PROBE_TEXT.into();
            let Err(error) = self.put_request(LOCK_PROBE, &text, options.clone()).await else {
                is_written = true;
                continue;
            };
            result = match error.kind {
                StorageErrorKind::AlreadyExists | StorageErrorKind::NotFound => Ok(true),
                _ => Err(error),
            };
            break;
        }

        if is_written {
            // A probe that remains is harmless.
            let _ = self.objects.delete(LOCK_PROBE).await;
        }
        result
    }
}
