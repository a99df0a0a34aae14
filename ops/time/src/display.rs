//! Shows timestamps in the time zone of this machine.

use pitr_capture::time::{Shown, show_in};
use pitr_format::Ts;

use crate::shown_zone;

/// Shows a ts in the machine's time zone; in UTC if that is unknown.
pub fn show(ts: Ts) -> Shown {
    show_in(ts, shown_zone())
}

/// `TSO (local; UTC)`, the form of all text output; on a machine in UTC the time is there once.
pub fn line(ts: Ts) -> String {
    show(ts).to_string()
}
