//! Delivers the messages of the outbox to the control plane: on the leader, in order, until each is acknowledged.
//!
//! A message may be sent twice, by an old leader and a new one: all are idempotent. No request of a tenant waits for this.

use super::{IndexError, Job, Progress, execute};
use bulkhead_cell_index::{bookkeeping::OutboxMessage, command::Command, index::IndexHandle};
use bulkhead_cell_limits::{MESSAGE_TIMEOUT, OUTBOX_BATCH, OUTBOX_INTERVAL};
use bulkhead_cell_ops::names::{Names, ReleaseError};
use bulkhead_service::Env;
use std::time::Duration;

/// Why a message was not delivered.
#[derive(Debug, thiserror::Error)]
pub enum OutboxError {
    #[error(transparent)]
    Release(#[from] ReleaseError),
    #[error(transparent)]
    Index(#[from] IndexError),
}

pub struct Outbox {
    index: IndexHandle,
    names: Names,
    env: Env,
    delivered: u64,
}

impl Outbox {
    pub fn new(index: IndexHandle, names: Names, env: Env) -> Self {
        Self { index, names, env, delivered: 0 }
    }
}

impl Job for Outbox {
    const NAME: &'static str = "outbox";
    type Error = OutboxError;

    /// Delivers the oldest messages, if this node leads. Stops at the first that fails, so that they stay in order.
    async fn step(&mut self) -> Result<Duration, OutboxError> {
        if !self.index.replica().is_leader() {
            return Ok(OUTBOX_INTERVAL);
        }
        for (sequence, message) in self.index.local().messages(OUTBOX_BATCH).map_err(IndexError::from)? {
            let deadline = self.env.clock.now() + MESSAGE_TIMEOUT;
            match message {
                OutboxMessage::ReleaseName { name, claim } => self.names.release(&name, claim, deadline).await?,
            }
            execute(&self.index, Command::OutboxDone { sequence }, deadline).await?;
            self.delivered += 1;
        }
        Ok(OUTBOX_INTERVAL)
    }

    fn progress(&self) -> Progress {
        [("delivered", self.delivered)].into()
    }
}
