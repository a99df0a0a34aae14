//! The override that `log pause`, `log resume` and `log stop` share.

use pitr_tasks::preflight::Exception;

#[derive(Debug, clap::Args)]
pub(super) struct UnsafeVersionArgs {
    /// Proceed although TiKV writes the log with a KMS key, so that every store can abort.
    #[arg(long, hide_short_help = true)]
    allow_unsafe_version: bool,
}

impl UnsafeVersionArgs {
    pub fn exceptions(&self) -> &'static [Exception] {
        if self.allow_unsafe_version {
            &[Exception::UnsafeVersion]
        } else {
            &[]
        }
    }
}
