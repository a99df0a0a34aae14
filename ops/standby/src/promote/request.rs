//! Resolves the point in time of a promotion once, so that a repeated command means the same time.

use pitr_catalog::Timeline;
use pitr_failure::{Code, Exit, Failure};
use pitr_format::Ts;
use pitr_notation::time::{self, Point};
use pitr_reader::RequestedTime;

use super::{Promoter, refusal};
use crate::follow::{self, resume_or_cancel};
use crate::state::{Promotion, Request, Role};

/// For how long the same relative time is reused after a refusal, whose cause the user may be removing.
const REFUSED_REQUEST_MS: u64 = 60 * 60 * 1000;

impl Promoter<'_> {
    /// Stores and returns the requested time. `None` means the end of the archive, the position, or the present of a planned switch.
    pub(super) async fn store_request(&mut self) -> Result<Option<Request>, Failure> {
        let (options, now) = (self.options, self.seat.cluster.now().await?);
        let form = RequestedTime::of(options.at.as_ref());
        let has_no_target =
            options.at.is_none() && options.source.is_some() && options.origin.is_none();
        let repeats = |earlier: &Request| form == earlier.form && form != RequestedTime::Absolute;
        let earlier = match self.seat.state().role {
            Role::Requested(request) if has_no_target || repeats(&request) => {
                self.is_resumed = true;
                Some(request)
            }
            Role::Refused { request, expires } if has_no_target && now < expires => {
                let what = format!(
                    "an earlier attempt was to stop at {}, and this one names no time",
                    time::line(request.at)
                );
                return Err(refusal(
                    what,
                    "specify `--at` again; `--at latest` applies the whole archive",
                ));
            }
            Role::Refused { request, expires } if now < expires && repeats(&request) => {
                Some(request)
            }
            _ => None,
        };
        let request = match (earlier, &options.at) {
            (Some(request), _) => {
                self.warnings.push(format!(
                    "the point in time is that of the earlier attempt: {}",
                    time::line(request.at)
                ));
                Some(request)
            }
            (None, None | Some(Point::Latest)) => None,
            (None, Some(point)) => Some(Request {
                form,
                at: point.resolve(self.source_time, None)?,
            }),
        };
        self.seat
            .update(|state| state.role = request.map_or(Role::Following, Role::Requested))
            .await?;
        Ok(request)
    }

    /// Lets followers continue after a failure, unless that is temporary, or the user may not have repeated the time.
    pub(super) async fn end_request(&self, mut failure: Failure) -> Failure {
        if failure.code == Code::StandbyDiffers {
            failure = refusal(failure.what, super::decide::STOP_CLIENT);
        }
        // A damaged data key looks like a wrong master key, and then no key helps.
        if failure.code == Code::BadKeyFile && !failure.action.contains("--without-archive") {
            failure = super::archive_unreadable(failure);
        }
        let (Role::Requested(request), false) = (self.seat.state().role, self.options.dry_run)
        else {
            return failure;
        };
        let ending = async {
            let expires = Ts::compose(
                self.seat.cluster.now().await?.physical_ms() + REFUSED_REQUEST_MS,
                0,
            );
            self.seat
                .update(|state| state.role = Role::Refused { request, expires })
                .await
        };
        if failure.exit() != Exit::TryAgain && !self.is_resumed && ending.await.is_ok() {
            return failure;
        }
        failure.effect(format!(
            "the standby was not promoted, and its followers wait: {}",
            resume_or_cancel()
        ))
    }

    /// Fails if a repeated command names another time than the committed one.
    pub(super) fn refuse_other_time(&self, committed: &Promotion) -> Result<(), Failure> {
        match &self.options.at {
            Some(point @ (Point::Tso(_) | Point::Instant(_)))
                if point.resolve(Ts::ZERO, None)? != committed.at =>
            {
                Err(follow::promoted(&self.seat.state()))
            }
            at @ Some(Point::Ago(_))
                if committed
                    .form
                    .is_some_and(|form| form != RequestedTime::of(at.as_ref())) =>
            {
                Err(follow::promoted(&self.seat.state()))
            }
            _ => Ok(()),
        }
    }

    /// Returns what `latest` means to a restore, or the position if that is later. Fails if later changes are known to be missing.
    pub(super) async fn latest(&self, timeline: &Timeline) -> Result<Ts, Failure> {
        let state = self.seat.state();
        // What a closed archive lacks was the history of a clone.
        let is_same_history = timeline.archive().closed_at().is_none()
            && state.lineage(timeline).await?.is_one_history();
        let own = state
            .at()
            .filter(|_| is_same_history || self.archive_end.is_none());
        let latest = self.archive_end.max(own).unwrap_or_default();
        let seen = state
            .archive_end
            .map(Ts::new)
            .filter(|_| is_same_history)
            .max(self.lost_end);
        let local = |ts| time::show(ts).local;
        if let Some(position) = state
            .at()
            .filter(|position| latest < *position && timeline.archive().closed_at().is_none())
        {
            return Err(refusal(
                format!(
                    "the archive ends at {}, and may have another history than the standby, which has reached {}",
                    local(latest),
                    local(position)
                ),
                format!(
                    "`--at {}` promotes the history of the archive, and `--without-archive` that of the standby",
                    time::argument(latest)
                ),
            ));
        }
        match seen {
            Some(seen) if latest < seen => Err(refusal(
                format!(
                    "the archive leads only to {}, but is known to have reached {}",
                    local(latest),
                    local(seen)
                ),
                format!(
                    "specify a complete copy of the archive with `-s`, or accept the loss with `--at {}`",
                    time::argument(latest)
                ),
            )),
            _ => Ok(self
                .proven_end
                .map_or(latest, |proven| proven.max(own.unwrap_or_default()))),
        }
    }
}
