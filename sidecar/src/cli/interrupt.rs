//! SIGINT, SIGTERM and SIGHUP for verbs that have something to put back in order before they end.

use std::fs;

use futures::FutureExt;
use tokio::signal::unix::{Signal, SignalKind, signal};

use pitr_failure::{Code, Failure};
use pitr_restore::StopSignal;

/// All three, from [`Interrupt::listen`] on: they no longer end the process by themselves.
pub struct Interrupt {
    term: Signal,
    int: Signal,
    /// A terminal that goes away sends it several times, and systemd may send it after SIGTERM: it is no sign of
    /// impatience, so it counts only as the first signal.
    hup: Option<Signal>,
}

impl Interrupt {
    /// Begins to listen. A SIGHUP that was ignored at the start of the process (`nohup`) stays so.
    pub fn listen() -> Result<Self, Failure> {
        let of = |kind| signal(kind).map_err(|e| Failure::from_error(Code::Internal, &e));
        let hup = match is_ignored(SignalKind::hangup()) {
            true => None,
            false => Some(of(SignalKind::hangup())?),
        };
        Ok(Interrupt {
            term: of(SignalKind::terminate())?,
            int: of(SignalKind::interrupt())?,
            hup,
        })
    }

    /// Completes at the first signal, for everybody who waits for it.
    pub fn into_signal(mut self) -> StopSignal {
        async move { self.received().await }.boxed().shared()
    }

    /// Waits for any.
    pub async fn received(&mut self) {
        let hung_up = async {
            match &mut self.hup {
                Some(hup) => hup.recv().await,
                None => std::future::pending().await,
            }
        };
        tokio::select! {
            _ = self.term.recv() => {}
            _ = self.int.recv() => {}
            _ = hung_up => {}
        }
        self.hup = None;
    }
}

/// Whether whoever started the process made it ignore the signal.
fn is_ignored(kind: SignalKind) -> bool {
    let status = fs::read_to_string("/proc/self/status").unwrap_or_default();
    let mask = status.lines().find_map(|line| line.strip_prefix("SigIgn:"));
    let mask = mask.and_then(|hex| u64::from_str_radix(hex.trim(), 16).ok());
    mask.is_some_and(|mask| mask >> (kind.as_raw_value() - 1) & 1 == 1)
}
