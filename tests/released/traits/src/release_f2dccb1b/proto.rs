//! The server trait of `pitr-proto`.

use pitr_proto::{kvrpcpb, rawbatch};

/// Answers every call with `UNIMPLEMENTED`.
pub struct Server;

grpc_server! {
    impl rawbatch::tikv_server::Tikv => Server {
        raw_batch_put(kvrpcpb::RawBatchPutRequest) -> kvrpcpb::RawBatchPutResponse;
    }
}
