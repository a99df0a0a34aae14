//! Failures of reads.

use std::fmt;

use pitr_format::{Class, Ts};
use pitr_proto::{errorpb, kvrpcpb};

use crate::pd::PdError;
use crate::stores::StoreError;

/// Failure of a read.
#[derive(Clone, Debug, thiserror::Error)]
pub enum KvError {
    /// PD failed.
    #[error(transparent)]
    Pd(#[from] PdError),
    /// A store cannot be dialled.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// Regions moved, stores failed or were busy for too long.
    #[error("{call} at key {key} failed {attempts} times, last: {last}")]
    Exhausted {
        /// The call.
        call: &'static str,
        /// Raw key, hex.
        key: String,
        /// Attempts made.
        attempts: u32,
        /// The last failure.
        last: String,
    },
    /// A transaction that is alive keeps its lock.
    #[error(
        "key {key} is locked by transaction {start_ts}, still alive after {seconds} s; wait for it or end its client"
    )]
    Locked {
        /// Raw key, hex.
        key: String,
        /// The transaction.
        start_ts: Ts,
        /// How long it was waited for.
        seconds: u64,
    },
    /// The store refuses; repeating cannot help.
    #[error("the store refused {call}: {text}")]
    Refused {
        /// The call.
        call: &'static str,
        /// The store's words.
        text: String,
    },
    /// The store keeps its keys in another way than transactions of API V1 do.
    #[error("TiKV runs with {setting}, which is not supported: {}", setting.meaning())]
    OtherApi {
        /// What its configuration says.
        setting: ApiSetting,
    },
    /// The answer is larger than a message may be: ask for less.
    #[error("the response to {call} exceeds the message size limit: {text}")]
    TooLarge {
        /// The call.
        call: &'static str,
        /// The words of the transport.
        text: String,
    },
}

impl KvError {
    /// What the caller can do.
    pub fn class(&self) -> Class {
        match self {
            KvError::Pd(error) => error.class(),
            KvError::Store(error) => error.class(),
            KvError::Exhausted { .. } | KvError::Locked { .. } => Class::Retry,
            KvError::Refused { .. } | KvError::OtherApi { .. } | KvError::TooLarge { .. } => {
                Class::Permanent
            }
        }
    }
}

/// Settings of a TiKV under which requests of API V1 are refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ApiSetting {
    /// Keys with a mode and a keyspace.
    V2,
    /// RawKV with a time to live.
    Ttl,
}

impl ApiSetting {
    fn meaning(self) -> &'static str {
        match self {
            ApiSetting::V2 => "each of its keys has a prefix for its kind and keyspace",
            ApiSetting::Ttl => "it stores RawKV data only, and does not support transactions",
        }
    }
}

impl fmt::Display for ApiSetting {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            ApiSetting::V2 => "`storage.api-version = 2`",
            ApiSetting::Ttl => "`storage.enable-ttl = true`",
        })
    }
}

/// What a store refuses a transaction's request with.
pub(super) fn refused(call: &'static str, error: &kvrpcpb::KeyError) -> KvError {
    // Only the text says which it is (tikv/tikv `src/storage/errors.rs`).
    let settings = [
        ("storage_api_version: V2", ApiSetting::V2),
        ("storage_api_version: V1ttl", ApiSetting::Ttl),
    ];
    let found = settings.iter().find(|(text, _)| error.abort.contains(text));
    match found {
        Some((_, setting)) => KvError::OtherApi { setting: *setting },
        None => KvError::Refused {
            call,
            text: format!("{error:?}"),
        },
    }
}

/// The kind of a region error, with its message.
pub fn region_error_text(error: &errorpb::Error) -> String {
    let kinds = [
        (error.not_leader.is_some(), "not leader"),
        (error.region_not_found.is_some(), "region not found"),
        (error.key_not_in_region.is_some(), "key not in region"),
        (error.epoch_not_match.is_some(), "epoch not match"),
        (error.server_is_busy.is_some(), "server is busy"),
        (error.stale_command.is_some(), "stale command"),
        (error.store_not_match.is_some(), "store not match"),
        (error.raft_entry_too_large.is_some(), "raft entry too large"),
        (error.disk_full.is_some(), "disk full"),
    ];
    let kind = kinds.iter().find(|(set, _)| *set).map(|(_, name)| *name);
    match (kind, error.message.is_empty()) {
        (Some(kind), true) => kind.to_owned(),
        (Some(kind), false) => format!("{kind}: {}", error.message),
        (None, _) => format!("region error: {}", error.message),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_store_of_another_api_is_named_by_its_setting_and_not_by_a_dump() {
        // As TiKV 8.5 said it.
        let v2 = "Error(InvalidKeyRangeMode { cmd: scan, storage_api_version: V2, range: \
                  (Some(\"7200000000000000F8\"), Some(\"7200000000000000FB\")) })";
        let ttl = "Error(ApiVersionNotMatched { cmd: scan, storage_api_version: V1ttl, req_api_version: V1 })";
        for (abort, setting) in [(v2, "storage.api-version = 2"), (ttl, "storage.enable-ttl")] {
            let error = kvrpcpb::KeyError {
                abort: abort.to_owned(),
                ..kvrpcpb::KeyError::default()
            };
            let told = refused("KvScan", &error).to_string();
            assert!(told.contains(setting) && !told.contains("Error("), "{told}");
        }
        let other = refused("KvScan", &kvrpcpb::KeyError::default());
        assert!(matches!(other, KvError::Refused { .. }), "{other}");
    }
}
