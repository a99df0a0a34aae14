//! The server traits of `pitr-proto`.

use pitr_proto::{backup, etcdserverpb, kvrpcpb, rawkv};

/// Answers every call with `UNIMPLEMENTED`.
pub struct Server;

grpc_server! {
    impl backup::backup_server::Backup => Server {} streams {
        backup(backup::BackupRequest) -> backupStream<backup::BackupResponse>;
    }
}

grpc_server! {
    impl etcdserverpb::cluster_server::Cluster => Server {
        member_list(etcdserverpb::MemberListRequest) -> etcdserverpb::MemberListResponse;
    }
}

grpc_server! {
    impl rawkv::tikv_server::Tikv => Server {
        raw_get(kvrpcpb::RawGetRequest) -> kvrpcpb::RawGetResponse;
        raw_put(kvrpcpb::RawPutRequest) -> kvrpcpb::RawPutResponse;
        raw_delete(kvrpcpb::RawDeleteRequest) -> kvrpcpb::RawDeleteResponse;
        raw_scan(kvrpcpb::RawScanRequest) -> kvrpcpb::RawScanResponse;
    }
}
