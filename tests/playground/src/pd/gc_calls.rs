//! Translates between the messages of the GC states API and the rules in [`gc_states`].

use pitr_proto::pdpb::{self, keyspace_scope::Keyspace};

use super::gc_states::{self, Barrier, GcStateError, NULL_KEYSPACE};
use super::safepoint::Minimum;
use super::service::GcStates;
use super::state::Record;

/// The GC states API, for the null keyspace.
pub struct GcCalls;

impl GcStates for GcCalls {
    fn update_gc(&self, record: &mut Record, target: u64) -> Result<u64, String> {
        Ok(gc_states::update_gc(record, target)?)
    }

    fn update_service(
        &self,
        record: &mut Record,
        id: &str,
        ttl: i64,
        ts: u64,
        now_ms: u64,
    ) -> Result<Minimum, String> {
        let wanted = Barrier {
            id: id.to_owned(),
            ts,
            ttl,
        };
        Ok(gc_states::update_service(record, wanted, now_ms)?)
    }

    fn state(
        &self,
        record: &Record,
        request: pdpb::GetGcStateRequest,
        now_ms: u64,
    ) -> Result<pdpb::GetGcStateResponse, String> {
        gc_states::null_keyspace(keyspace(request.keyspace_scope))?;
        let barriers = if request.exclude_gc_barriers {
            Vec::new()
        } else {
            gc_states::barriers(record, now_ms)
        };
        Ok(pdpb::GetGcStateResponse {
            header: None,
            gc_state: Some(pdpb::GcState {
                keyspace_scope: Some(pdpb::KeyspaceScope {
                    keyspace: Some(Keyspace::KeyspaceId(NULL_KEYSPACE)),
                }),
                is_keyspace_level_gc: false,
                txn_safe_point: record.txn_safe_point,
                gc_safe_point: record.gc_safe_point,
                gc_barriers: barriers.into_iter().map(info).collect(),
            }),
        })
    }

    fn set_barrier(
        &self,
        record: &mut Record,
        request: pdpb::SetGcBarrierRequest,
        now_ms: u64,
    ) -> Result<pdpb::SetGcBarrierResponse, String> {
        let scope = keyspace(request.keyspace_scope);
        let wanted = Barrier {
            id: request.barrier_id,
            ts: request.barrier_ts,
            ttl: request.ttl_seconds,
        };
        let barrier = gc_states::set_barrier(record, scope, wanted, now_ms)?;
        Ok(pdpb::SetGcBarrierResponse {
            header: None,
            new_barrier_info: Some(info(barrier)),
        })
    }

    fn delete_barrier(
        &self,
        record: &mut Record,
        request: pdpb::DeleteGcBarrierRequest,
        now_ms: u64,
    ) -> Result<pdpb::DeleteGcBarrierResponse, String> {
        let scope = keyspace(request.keyspace_scope);
        let barrier = gc_states::delete_barrier(record, scope, &request.barrier_id, now_ms)?;
        Ok(pdpb::DeleteGcBarrierResponse {
            header: None,
            deleted_barrier_info: barrier.map(info),
        })
    }

    fn advance_txn(
        &self,
        record: &mut Record,
        request: pdpb::AdvanceTxnSafePointRequest,
        now_ms: u64,
    ) -> Result<pdpb::AdvanceTxnSafePointResponse, String> {
        let scope = keyspace(request.keyspace_scope);
        let moved = gc_states::advance_txn(record, scope, request.target, now_ms)?;
        Ok(pdpb::AdvanceTxnSafePointResponse {
            header: None,
            old_txn_safe_point: moved.old,
            new_txn_safe_point: moved.new,
            blocker_description: moved.blocker.map_or(String::new(), |by| {
                format!("GC barrier {:?} at {}, {} s left", by.id, by.ts, by.ttl)
            }),
        })
    }

    fn advance_gc(
        &self,
        record: &mut Record,
        request: pdpb::AdvanceGcSafePointRequest,
    ) -> Result<pdpb::AdvanceGcSafePointResponse, String> {
        let scope = keyspace(request.keyspace_scope);
        let (old, new) = gc_states::advance_gc(record, scope, request.target)?;
        Ok(pdpb::AdvanceGcSafePointResponse {
            header: None,
            old_gc_safe_point: old,
            new_gc_safe_point: new,
        })
    }
}

impl From<GcStateError> for String {
    fn from(error: GcStateError) -> Self {
        error.to_string()
    }
}

fn keyspace(scope: Option<pdpb::KeyspaceScope>) -> u32 {
    match scope.map(|scope| scope.keyspace) {
        None => NULL_KEYSPACE,
        Some(Some(Keyspace::KeyspaceId(id))) => id,
        // What a number that is left out means.
        Some(None) => 0,
    }
}

fn info(barrier: Barrier) -> pdpb::GcBarrierInfo {
    pdpb::GcBarrierInfo {
        barrier_id: barrier.id,
        barrier_ts: barrier.ts,
        ttl_seconds: barrier.ttl,
    }
}
