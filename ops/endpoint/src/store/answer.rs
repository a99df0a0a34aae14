//! Puts an error into the field that an answer message has for it.

use pitr_proto::kvrpcpb::*;

use crate::store::context::message_only;
use crate::store::error::{KvError, TxnError};

/// An answer that can say what went wrong.
pub trait Answer {
    /// The answer of a command that failed.
    fn of_error(error: &KvError) -> Self;
}

/// The answer of a command.
pub fn answer<T, A: Answer>(result: Result<T, KvError>, done: impl FnOnce(T) -> A) -> A {
    match result {
        Ok(value) => done(value),
        Err(error) => A::of_error(&error),
    }
}

/// All answers have the same field for a region error. The table says where each one has any other error.
macro_rules! answers {
    ($($name:ty => |$out:ident, $error:ident| $set:expr),* $(,)?) => {$(
        impl Answer for $name {
            fn of_error(error: &KvError) -> Self {
                let mut $out = Self::default();
                match error {
                    KvError::Region(error) => $out.region_error = Some((**error).clone()),
                    KvError::Txn($error) => $set,
                }
                $out
            }
        }
    )*};
}

answers! {
    GetResponse => |out, e| out.error = Some(e.to_key_error()),
    // Old clients look for the error in the first pair. So do the Rust and Java clients, which would take a response without any for an
    // empty result.
    BatchGetResponse => |out, e| {
        out.error = Some(e.to_key_error());
        out.pairs = vec![error_pair(e)];
    },
    ScanResponse => |out, e| {
        out.error = Some(e.to_key_error());
        out.pairs = vec![error_pair(e)];
    },
    PrewriteResponse => |out, e| out.errors = vec![e.to_key_error()],
    CommitResponse => |out, e| out.error = Some(e.to_key_error()),
    BatchRollbackResponse => |out, e| out.error = Some(e.to_key_error()),
    CleanupResponse => |out, e| out.error = Some(e.to_key_error()),
    CheckTxnStatusResponse => |out, e| out.error = Some(e.to_key_error()),
    CheckSecondaryLocksResponse => |out, e| out.error = Some(e.to_key_error()),
    TxnHeartBeatResponse => |out, e| out.error = Some(e.to_key_error()),
    ResolveLockResponse => |out, e| out.error = Some(e.to_key_error()),
    ScanLockResponse => |out, e| out.error = Some(e.to_key_error()),
    PessimisticLockResponse => |out, e| out.errors = vec![e.to_key_error()],
    PessimisticRollbackResponse => |out, e| out.errors = vec![e.to_key_error()],
    DeleteRangeResponse => |out, e| out.error = e.to_string(),
    RawGetResponse => |out, e| out.error = e.to_string(),
    RawBatchPutResponse => |out, e| out.error = e.to_string(),
    RawPutResponse => |out, e| out.error = e.to_string(),
    RawDeleteResponse => |out, e| out.error = e.to_string(),
    RawScanResponse => |out, e| out.kvs = vec![error_pair(e)],
    MvccGetByKeyResponse => |out, e| out.error = e.to_string(),
    SplitRegionResponse => |out, e| out.region_error = Some(*message_only(e.to_string())),
}

/// An error as one of the pairs of an answer.
pub fn error_pair(error: &TxnError) -> KvPair {
    KvPair {
        error: Some(error.to_key_error()),
        ..Default::default()
    }
}
