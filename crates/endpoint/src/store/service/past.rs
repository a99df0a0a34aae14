//! A store that only shows the past: it refuses to write, and its data may have to be fetched before a command can read it.

use async_trait::async_trait;
use pitr_format::Ts;
use pitr_proto::errorpb;
use pitr_proto::kvrpcpb::*;

use super::time::{Raised, Timed};

/// Where the data of such a store comes from.
#[async_trait]
pub trait Past: Send + Sync + 'static {
    /// Makes the data of a region available, until what is returned is dropped. The error is a text for the client.
    async fn hold(&self, region_id: u64) -> Result<Held, String>;

    /// The moment that is shown. Older versions are not there.
    fn moment(&self) -> Ts;

    /// What a client is told that wants to write.
    fn refusal(&self) -> String;
}

/// Data that stay available.
pub type Held = Box<dyn Send>;

/// What a command needs of a store that shows the past.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Need {
    /// The data of its region.
    Data,
    /// Locks, of which the past has none.
    Locks,
    /// Raw data, which no log has.
    RawData,
    /// It writes.
    Writing,
}

/// A command, and how it is refused for good: clients repeat what ends with a region error.
pub(super) trait Command: Timed {
    type Answer: Send + 'static;
    const NEED: Need;

    fn context(&self) -> Option<&Context>;
    fn refused(reason: String) -> Self::Answer;
}

/// Prepares a command; else what it is answered.
pub(super) async fn admit<Q: Command>(past: &dyn Past, request: &Q) -> Result<Held, Q::Answer> {
    match Q::NEED {
        Need::Locks => Ok(Box::new(())),
        Need::RawData => Err(Q::refused("a view has no RawKV data".to_owned())),
        Need::Writing => Err(Q::refused(past.refusal())),
        Need::Data => {
            let moment = past.moment();
            if let Some(ts) = request.raised().map(Raised::ts).filter(|ts| *ts < moment) {
                let reason = format!("this cluster shows {moment}, and cannot be read at {ts}");
                return Err(Q::refused(reason));
            }
            let region_id = request.context().map_or(0, |context| context.region_id);
            past.hold(region_id).await.map_err(Q::refused)
        }
    }
}

fn abort(reason: String) -> KeyError {
    KeyError {
        abort: reason,
        ..Default::default()
    }
}

/// The Rust and Java clients look for errors only in the pairs, and would take a response without any for an empty result.
fn failed_pairs(reason: String) -> Vec<KvPair> {
    vec![KvPair {
        error: Some(abort(reason)),
        ..Default::default()
    }]
}

macro_rules! commands {
    ($($need:ident: $request:ident -> $response:ident { $($field:ident: |$reason:ident| $error:expr),+ };)*) => {$(
        impl Command for $request {
            type Answer = $response;
            const NEED: Need = Need::$need;

            fn context(&self) -> Option<&Context> {
                self.context.as_ref()
            }

            fn refused(reason: String) -> $response {
                $response {
                    $($field: {
                        let $reason = reason.clone();
                        $error
                    },)+
                    ..Default::default()
                }
            }
        }
    )*};
}

commands! {
    Data: GetRequest -> GetResponse { error: |reason| Some(abort(reason)) };
    Data: BatchGetRequest -> BatchGetResponse { error: |reason| Some(abort(reason)), pairs: |reason| failed_pairs(reason) };
    Data: ScanRequest -> ScanResponse { error: |reason| Some(abort(reason)), pairs: |reason| failed_pairs(reason) };
    Data: MvccGetByKeyRequest -> MvccGetByKeyResponse { error: |reason| reason };
    RawData: RawGetRequest -> RawGetResponse { error: |reason| reason };
    RawData: RawScanRequest -> RawScanResponse { kvs: |reason| failed_pairs(reason) };
    Locks: ScanLockRequest -> ScanLockResponse { error: |reason| Some(abort(reason)) };
    Locks: ResolveLockRequest -> ResolveLockResponse { error: |reason| Some(abort(reason)) };
    Writing: PrewriteRequest -> PrewriteResponse { errors: |reason| vec![abort(reason)] };
    Writing: PessimisticLockRequest -> PessimisticLockResponse { errors: |reason| vec![abort(reason)] };
    Writing: PessimisticRollbackRequest -> PessimisticRollbackResponse { errors: |reason| vec![abort(reason)] };
    Writing: TxnHeartBeatRequest -> TxnHeartBeatResponse { error: |reason| Some(abort(reason)) };
    Writing: CheckTxnStatusRequest -> CheckTxnStatusResponse { error: |reason| Some(abort(reason)) };
    Writing: CheckSecondaryLocksRequest -> CheckSecondaryLocksResponse { error: |reason| Some(abort(reason)) };
    Writing: CommitRequest -> CommitResponse { error: |reason| Some(abort(reason)) };
    Writing: CleanupRequest -> CleanupResponse { error: |reason| Some(abort(reason)) };
    Writing: BatchRollbackRequest -> BatchRollbackResponse { error: |reason| Some(abort(reason)) };
    Writing: DeleteRangeRequest -> DeleteRangeResponse { error: |reason| reason };
    Writing: RawPutRequest -> RawPutResponse { error: |reason| reason };
    Writing: RawBatchPutRequest -> RawBatchPutResponse { error: |reason| reason };
    Writing: RawDeleteRequest -> RawDeleteResponse { error: |reason| reason };
    Writing: SplitRegionRequest -> SplitRegionResponse {
        region_error: |reason| Some(errorpb::Error { message: reason, ..Default::default() })
    };
}
