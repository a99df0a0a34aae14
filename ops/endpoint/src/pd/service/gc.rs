//! The calls that hold GC back. They follow the rules of `safepoint`, or those of a [`GcStates`]; without one, the new calls do not exist.
//!
//! The new calls refuse in `header.error`, the old ones by a status, as PD does.

use pitr_proto::pdpb;
use tonic::Status;

use super::{PdService, disk};
use crate::pd::safepoint::{self, Minimum};
use crate::pd::state::Record;

/// The GC rules of a PD with the GC states API. An error is the message for the client; the service fills in response headers.
pub trait GcStates: Send + Sync {
    /// `UpdateGCSafePoint`.
    fn update_gc(&self, record: &mut Record, target: u64) -> Result<u64, String>;

    /// `UpdateServiceGCSafePoint`.
    fn update_service(
        &self,
        record: &mut Record,
        id: &str,
        ttl: i64,
        ts: u64,
        now_ms: u64,
    ) -> Result<Minimum, String>;

    /// `GetGCState`.
    fn state(
        &self,
        record: &Record,
        request: pdpb::GetGcStateRequest,
        now_ms: u64,
    ) -> Result<pdpb::GetGcStateResponse, String>;

    /// `SetGCBarrier`.
    fn set_barrier(
        &self,
        record: &mut Record,
        request: pdpb::SetGcBarrierRequest,
        now_ms: u64,
    ) -> Result<pdpb::SetGcBarrierResponse, String>;

    /// `DeleteGCBarrier`.
    fn delete_barrier(
        &self,
        record: &mut Record,
        request: pdpb::DeleteGcBarrierRequest,
        now_ms: u64,
    ) -> Result<pdpb::DeleteGcBarrierResponse, String>;

    /// `AdvanceTxnSafePoint`.
    fn advance_txn(
        &self,
        record: &mut Record,
        request: pdpb::AdvanceTxnSafePointRequest,
        now_ms: u64,
    ) -> Result<pdpb::AdvanceTxnSafePointResponse, String>;

    /// `AdvanceGCSafePoint`.
    fn advance_gc(
        &self,
        record: &mut Record,
        request: pdpb::AdvanceGcSafePointRequest,
    ) -> Result<pdpb::AdvanceGcSafePointResponse, String>;
}

impl PdService {
    pub(super) fn gc_safe_point(
        &self,
        request: pdpb::UpdateGcSafePointRequest,
    ) -> Result<pdpb::UpdateGcSafePointResponse, Status> {
        self.check(request.header.as_ref())?;
        let target = request.safe_point;
        let done = self.state.update(|r| match self.gc_states {
            None => Ok(safepoint::advance_gc(r, target)),
            Some(rules) => rules.update_gc(r, target),
        });
        let new_safe_point = done.map_err(disk)?.map_err(Status::unknown)?;
        Ok(pdpb::UpdateGcSafePointResponse {
            header: self.header(),
            new_safe_point,
        })
    }

    pub(super) fn service_safe_point(
        &self,
        request: pdpb::UpdateServiceGcSafePointRequest,
    ) -> Result<pdpb::UpdateServiceGcSafePointResponse, Status> {
        self.check(request.header.as_ref())?;
        let id = String::from_utf8_lossy(&request.service_id);
        let now_ms = (self.clock)();
        let (ttl, ts) = (request.ttl, request.safe_point);
        let done = self.state.update(|r| match self.gc_states {
            Some(rules) => rules.update_service(r, &id, ttl, ts, now_ms),
            None => {
                let now = i64::try_from(now_ms / 1000).unwrap_or(i64::MAX);
                safepoint::update_service(r, &id, ttl, ts, now).map_err(|e| e.to_string())
            }
        });
        let minimum = done.map_err(disk)?.map_err(Status::unknown)?;
        Ok(pdpb::UpdateServiceGcSafePointResponse {
            header: self.header(),
            service_id: minimum.service_id.into(),
            ttl: minimum.ttl,
            min_safe_point: minimum.safe_point,
        })
    }

    /// Returns the rules if the method exists and the request is for this cluster.
    pub(super) fn admit(
        &self,
        method: &str,
        header: Option<&pdpb::RequestHeader>,
    ) -> Result<&dyn GcStates, Status> {
        let unknown =
            || Status::unimplemented(format!("unknown method {method} for service pdpb.PD"));
        let rules = self.gc_states.ok_or_else(unknown)?;
        self.check(header)?;
        Ok(rules)
    }

    /// Applies a rule to the record, at the current time. Returns the header and the body of the response.
    pub(super) fn update_record<T: Default>(
        &self,
        rule: impl FnOnce(&mut Record, u64) -> Result<T, String>,
    ) -> Result<(Option<pdpb::ResponseHeader>, T), Status> {
        let done = self.state.update(|record| rule(record, (self.clock)()));
        Ok(self.response(done.map_err(disk)?))
    }

    /// The header and the body of a response.
    pub(super) fn response<T: Default>(
        &self,
        done: Result<T, String>,
    ) -> (Option<pdpb::ResponseHeader>, T) {
        match done {
            Ok(body) => (self.header(), body),
            Err(error) => (
                self.error_header(pdpb::ErrorType::Unknown, error),
                T::default(),
            ),
        }
    }
}
