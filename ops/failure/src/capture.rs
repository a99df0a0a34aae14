//! Gives the errors of [`pitr_capture`] their codes and their advice.

use pitr_authority::seat::SeatError;
use pitr_capture::host::Interruption;
use pitr_capture::members::Member;
use pitr_capture::{CaptureError, gc_holds};
use pitr_format::Ts;

use crate::{Code, Failure, code_of_cause};

impl From<Failure> for Interruption {
    fn from(failure: Failure) -> Self {
        Interruption::Failed(CaptureError::Host(failure.into()))
    }
}

impl From<CaptureError> for Failure {
    fn from(error: CaptureError) -> Self {
        let what = error.to_string();
        match error {
            CaptureError::Pd(error) => error.into(),
            CaptureError::Etcd(error) => error.into(),
            CaptureError::Task(error) => error.into(),
            CaptureError::Seat(error) => error.into(),
            CaptureError::Authority(error) => error.into(),
            CaptureError::Storage(error) => error.into(),
            CaptureError::Keys(error) => error.into(),
            CaptureError::Host(error) => error
                .downcast()
                .map_or_else(|_| Failure::new(Code::Internal, what), |failure| *failure),
            CaptureError::Seal(error) => Failure::from_error(Code::ChangeStreamEnded, &error),
            CaptureError::Flush(error) => {
                Failure::from_error(code_of_cause(&error, error.class()), &error)
            }
            CaptureError::Publish(error) => {
                Failure::from_error(code_of_cause(&error, error.class()), &error)
            }
            CaptureError::RowRefused(fault) => Failure::new(Code::RowRefused, what)
                .at(format!("region {}", fault.region_id))
                .effect("the checkpoint is unchanged; the regions are read again from it"),
            CaptureError::ReadTooLate(_) => Failure::new(Code::ReadTooLate, what)
                .effect("their checkpoint is unchanged; the changes after it are read again"),
            CaptureError::FlushMissing { place } => Failure::new(Code::ObjectNotFound, what)
                .at(place)
                .effect("its checkpoint is not published; its changes are read and written again"),
            CaptureError::ClockBehind { now, checkpoint } => clock_behind(what, now, checkpoint),
            CaptureError::StaleCheckpoint => Failure::new(Code::ReadTooLate, what)
                .effect("nothing is missing; capture resumes from the current checkpoint"),
            CaptureError::NoRanges => Failure::new(Code::TaskWithoutRanges, what)
                .effect("nothing is captured, and the checkpoint does not advance")
                .action("stop the task and start it again"),
            CaptureError::TaskReplaced => Failure::new(Code::TaskReplaced, what)
                .effect("nothing is written; the task list is read again"),
            CaptureError::StoreTaken { holder, .. } => {
                Failure::new(Code::StoreTaken, what).at(holder.address)
            }
            CaptureError::StoreRemoved(_) => Failure::new(Code::StoreRemoved, what),
            CaptureError::LastFlushFailed => Failure::new(Code::LastFlushFailed, what),
            CaptureError::StoppedWithoutPd { urls } => stopped_without_pd(what, &urls),
            other => Failure::internal(other),
        }
    }
}

fn clock_behind(what: String, now: Ts, checkpoint: Ts) -> Failure {
    Failure::new(Code::ClockBehind, what)
        .at(format!(
            "now {}, checkpoint {}",
            pitr_time::line(now),
            pitr_time::line(checkpoint)
        ))
        .effect(
            "no checkpoint is published, because new changes would be mistaken for archived ones",
        )
}

fn stopped_without_pd(what: String, urls: &[String]) -> Failure {
    let minutes = gc_holds::HELD_WITHOUT_PD.as_secs() / 60;
    Failure::new(Code::LastFlushFailed, what)
            .at(urls.join(", "))
            .effect(format!(
                "the log ends at the checkpoint for now; the next start continues from there, and GC retains the \
                 required history for {minutes} minutes after PD's last response"
            ))
            .action("check PD and the network to it, and start the sidecar again within that time")
}

impl From<SeatError> for Failure {
    fn from(error: SeatError) -> Self {
        match &error {
            SeatError::Taken { store_id, by } => store_taken(*store_id, by),
            SeatError::Unknown { source, .. } => {
                let code = Failure::from(source.clone()).code;
                Failure::from_error(code, &error)
                    .effect("no progress is published; capture continues")
            }
        }
    }
}

/// The failure of a sidecar whose store another one serves now.
fn store_taken(store_id: u64, by: &[u8]) -> Failure {
    let by = Member::decode(by);
    let what = format!("store {store_id} was taken over by {by}");
    Failure::new(Code::StoreTaken, what).at(by.address)
}
