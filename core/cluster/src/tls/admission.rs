//! Which clients a listener serves, beyond what their certificates prove.

use std::sync::Arc;

use super::{Security, ServerStream};

/// Decides about a connection after its handshake. The error says why it is refused.
pub(super) type Admission = Arc<dyn Fn(&ServerStream) -> Result<(), String> + Send + Sync>;

impl Security {
    /// Returns the same certificates, with listeners that close each connection which `admit` refuses.
    #[must_use]
    pub fn admitting(
        &self,
        admit: impl Fn(&ServerStream) -> Result<(), String> + Send + Sync + 'static,
    ) -> Self {
        Security(self.0.clone(), Some(Arc::new(admit)))
    }

    /// Returns the common name of our own certificate.
    pub fn common_name(&self) -> Option<String> {
        self.0.as_ref()?.current().common_name.clone()
    }
}
