//! The server traits of `pitr-proto`.

use pitr_proto::{cdcpb, etcdserverpb, import_sstpb, kvrpcpb, logbackup, pdpb, tikvpb};

/// Answers every call with `UNIMPLEMENTED`.
pub struct Server;

grpc_server! {
    impl cdcpb::change_data_server::ChangeData => Server {} streams {
        event_feed(tonic::Streaming<cdcpb::ChangeDataRequest>) -> EventFeedStream<cdcpb::ChangeDataEvent>;
        event_feed_v2(tonic::Streaming<cdcpb::ChangeDataRequest>) -> EventFeedV2Stream<cdcpb::ChangeDataEvent>;
    }
}

grpc_server! {
    impl etcdserverpb::kv_server::Kv => Server {
        range(etcdserverpb::RangeRequest) -> etcdserverpb::RangeResponse;
        put(etcdserverpb::PutRequest) -> etcdserverpb::PutResponse;
        delete_range(etcdserverpb::DeleteRangeRequest) -> etcdserverpb::DeleteRangeResponse;
        txn(etcdserverpb::TxnRequest) -> etcdserverpb::TxnResponse;
    }
}

grpc_server! {
    impl etcdserverpb::watch_server::Watch => Server {} streams {
        watch(tonic::Streaming<etcdserverpb::WatchRequest>) -> WatchStream<etcdserverpb::WatchResponse>;
    }
}

grpc_server! {
    impl etcdserverpb::lease_server::Lease => Server {
        lease_grant(etcdserverpb::LeaseGrantRequest) -> etcdserverpb::LeaseGrantResponse;
        lease_revoke(etcdserverpb::LeaseRevokeRequest) -> etcdserverpb::LeaseRevokeResponse;
    } streams {
        lease_keep_alive(tonic::Streaming<etcdserverpb::LeaseKeepAliveRequest>) -> LeaseKeepAliveStream<etcdserverpb::LeaseKeepAliveResponse>;
    }
}

grpc_server! {
    impl import_sstpb::import_sst_server::ImportSst => Server {
        switch_mode(import_sstpb::SwitchModeRequest) -> import_sstpb::SwitchModeResponse;
        ingest(import_sstpb::IngestRequest) -> import_sstpb::IngestResponse;
        set_download_speed_limit(import_sstpb::SetDownloadSpeedLimitRequest) -> import_sstpb::SetDownloadSpeedLimitResponse;
        download(import_sstpb::DownloadRequest) -> import_sstpb::DownloadResponse;
        batch_download(import_sstpb::DownloadRequest) -> import_sstpb::DownloadResponse;
        upload(tonic::Streaming<import_sstpb::UploadRequest>) -> import_sstpb::UploadResponse;
        multi_ingest(import_sstpb::MultiIngestRequest) -> import_sstpb::IngestResponse;
        apply(import_sstpb::ApplyRequest) -> import_sstpb::ApplyResponse;
        clear_files(import_sstpb::ClearRequest) -> import_sstpb::ClearResponse;
    }
}

grpc_server! {
    impl logbackup::log_backup_server::LogBackup => Server {
        get_last_flush_ts_of_region(logbackup::GetLastFlushTsOfRegionRequest) -> logbackup::GetLastFlushTsOfRegionResponse;
        flush_now(logbackup::FlushNowRequest) -> logbackup::FlushNowResponse;
    } streams {
        subscribe_flush_event(logbackup::SubscribeFlushEventRequest) -> SubscribeFlushEventStream<logbackup::SubscribeFlushEventResponse>;
    }
}

grpc_server! {
    impl pdpb::pd_server::Pd => Server {
        get_cluster_info(pdpb::GetClusterInfoRequest) -> pdpb::GetClusterInfoResponse;
        get_members(pdpb::GetMembersRequest) -> pdpb::GetMembersResponse;
        bootstrap(pdpb::BootstrapRequest) -> pdpb::BootstrapResponse;
        is_bootstrapped(pdpb::IsBootstrappedRequest) -> pdpb::IsBootstrappedResponse;
        alloc_id(pdpb::AllocIdRequest) -> pdpb::AllocIdResponse;
        is_snapshot_recovering(pdpb::IsSnapshotRecoveringRequest) -> pdpb::IsSnapshotRecoveringResponse;
        get_store(pdpb::GetStoreRequest) -> pdpb::GetStoreResponse;
        put_store(pdpb::PutStoreRequest) -> pdpb::PutStoreResponse;
        get_all_stores(pdpb::GetAllStoresRequest) -> pdpb::GetAllStoresResponse;
        store_heartbeat(pdpb::StoreHeartbeatRequest) -> pdpb::StoreHeartbeatResponse;
        get_region(pdpb::GetRegionRequest) -> pdpb::GetRegionResponse;
        get_prev_region(pdpb::GetRegionRequest) -> pdpb::GetRegionResponse;
        get_region_by_id(pdpb::GetRegionByIdRequest) -> pdpb::GetRegionResponse;
        scan_regions(pdpb::ScanRegionsRequest) -> pdpb::ScanRegionsResponse;
        batch_scan_regions(pdpb::BatchScanRegionsRequest) -> pdpb::BatchScanRegionsResponse;
        ask_batch_split(pdpb::AskBatchSplitRequest) -> pdpb::AskBatchSplitResponse;
        report_batch_split(pdpb::ReportBatchSplitRequest) -> pdpb::ReportBatchSplitResponse;
        get_cluster_config(pdpb::GetClusterConfigRequest) -> pdpb::GetClusterConfigResponse;
        scatter_region(pdpb::ScatterRegionRequest) -> pdpb::ScatterRegionResponse;
        get_gc_safe_point(pdpb::GetGcSafePointRequest) -> pdpb::GetGcSafePointResponse;
        update_gc_safe_point(pdpb::UpdateGcSafePointRequest) -> pdpb::UpdateGcSafePointResponse;
        update_service_gc_safe_point(pdpb::UpdateServiceGcSafePointRequest) -> pdpb::UpdateServiceGcSafePointResponse;
        advance_gc_safe_point(pdpb::AdvanceGcSafePointRequest) -> pdpb::AdvanceGcSafePointResponse;
        advance_txn_safe_point(pdpb::AdvanceTxnSafePointRequest) -> pdpb::AdvanceTxnSafePointResponse;
        set_gc_barrier(pdpb::SetGcBarrierRequest) -> pdpb::SetGcBarrierResponse;
        delete_gc_barrier(pdpb::DeleteGcBarrierRequest) -> pdpb::DeleteGcBarrierResponse;
        get_gc_state(pdpb::GetGcStateRequest) -> pdpb::GetGcStateResponse;
        get_operator(pdpb::GetOperatorRequest) -> pdpb::GetOperatorResponse;
        split_regions(pdpb::SplitRegionsRequest) -> pdpb::SplitRegionsResponse;
        split_and_scatter_regions(pdpb::SplitAndScatterRegionsRequest) -> pdpb::SplitAndScatterRegionsResponse;
    } streams {
        tso(tonic::Streaming<pdpb::TsoRequest>) -> TsoStream<pdpb::TsoResponse>;
        region_heartbeat(tonic::Streaming<pdpb::RegionHeartbeatRequest>) -> RegionHeartbeatStream<pdpb::RegionHeartbeatResponse>;
    }
}

grpc_server! {
    impl tikvpb::tikv_server::Tikv => Server {
        kv_get(kvrpcpb::GetRequest) -> kvrpcpb::GetResponse;
        kv_scan(kvrpcpb::ScanRequest) -> kvrpcpb::ScanResponse;
        kv_prewrite(kvrpcpb::PrewriteRequest) -> kvrpcpb::PrewriteResponse;
        kv_pessimistic_lock(kvrpcpb::PessimisticLockRequest) -> kvrpcpb::PessimisticLockResponse;
        kv_pessimistic_rollback(kvrpcpb::PessimisticRollbackRequest) -> kvrpcpb::PessimisticRollbackResponse;
        kv_txn_heart_beat(kvrpcpb::TxnHeartBeatRequest) -> kvrpcpb::TxnHeartBeatResponse;
        kv_check_txn_status(kvrpcpb::CheckTxnStatusRequest) -> kvrpcpb::CheckTxnStatusResponse;
        kv_check_secondary_locks(kvrpcpb::CheckSecondaryLocksRequest) -> kvrpcpb::CheckSecondaryLocksResponse;
        kv_commit(kvrpcpb::CommitRequest) -> kvrpcpb::CommitResponse;
        kv_cleanup(kvrpcpb::CleanupRequest) -> kvrpcpb::CleanupResponse;
        kv_batch_get(kvrpcpb::BatchGetRequest) -> kvrpcpb::BatchGetResponse;
        kv_batch_rollback(kvrpcpb::BatchRollbackRequest) -> kvrpcpb::BatchRollbackResponse;
        kv_scan_lock(kvrpcpb::ScanLockRequest) -> kvrpcpb::ScanLockResponse;
        kv_resolve_lock(kvrpcpb::ResolveLockRequest) -> kvrpcpb::ResolveLockResponse;
        kv_delete_range(kvrpcpb::DeleteRangeRequest) -> kvrpcpb::DeleteRangeResponse;
        split_region(kvrpcpb::SplitRegionRequest) -> kvrpcpb::SplitRegionResponse;
        mvcc_get_by_key(kvrpcpb::MvccGetByKeyRequest) -> kvrpcpb::MvccGetByKeyResponse;
    } streams {
        batch_commands(tonic::Streaming<tikvpb::BatchCommandsRequest>) -> BatchCommandsStream<tikvpb::BatchCommandsResponse>;
    }
}
