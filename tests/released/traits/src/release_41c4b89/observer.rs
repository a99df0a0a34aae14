//! The traits of `pitr-observer`.

use std::convert::Infallible;

use async_trait::async_trait;
use pitr_format::Ts;
use pitr_observer::log_writer::StepError;
use pitr_observer::{FlushedProof, Generation, LogHost};

/// Authorizes every flush, at a fixed timestamp.
pub struct MinimalLogHost(pub Ts);

#[async_trait]
impl LogHost for MinimalLogHost {
    type Error = Infallible;

    async fn authorize_flush(
        &mut self,
        _generation: &Generation,
    ) -> Result<Ts, StepError<Infallible>> {
        Ok(self.0)
    }
}

/// Authorizes and confirms everything, at a fixed timestamp.
pub struct CompleteLogHost(pub Ts);

#[async_trait]
impl LogHost for CompleteLogHost {
    type Error = Infallible;

    async fn authorize_flush(
        &mut self,
        _generation: &Generation,
    ) -> Result<Ts, StepError<Infallible>> {
        Ok(self.0)
    }

    fn claim(&self) -> u64 {
        1
    }

    async fn confirm_flush(&mut self, _proof: &FlushedProof) -> Result<(), Infallible> {
        Ok(())
    }

    async fn confirm_durable(
        &mut self,
        _proof: &FlushedProof,
    ) -> Result<(), StepError<Infallible>> {
        Ok(())
    }

    async fn authorize_publish(&mut self) -> Result<(), StepError<Infallible>> {
        Ok(())
    }
}
