//! Delivers the messages in the cell's outbox, a queue in the index, to the control plane. The leader sends them in
//! order, and retries each until it is acknowledged.
//!
//! A message may be sent twice, by an old leader and a new one, so all messages are idempotent. No tenant request waits
//! for the delivery.

use super::{IndexError, Job, JobProgress, execute};
use bulkhead_cell_index::{bookkeeping::OutboxMessage, command::Command, index::IndexHandle};
use bulkhead_cell_limits::{OUTBOX_INTERVAL, OUTBOX_MESSAGE_TIMEOUT, OUTBOX_MESSAGES_PER_STEP};
use bulkhead_cell_ops::control_plane_client::{ControlPlaneClient, ReleaseError};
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

pub struct OutboxDelivery {
    index: IndexHandle,
    control_plane: ControlPlaneClient,
    env: Env,
    delivered_count: u64,
}

impl OutboxDelivery {
    pub fn new(index: IndexHandle, control_plane: ControlPlaneClient, env: Env) -> Self {
        Self { index, control_plane, env, delivered_count: 0 }
    }
}

impl Job for OutboxDelivery {
    const NAME: &'static str = "outbox";
    type Error = OutboxError;

    /// Delivers the oldest messages, if this node is the leader. Stops at the first failure, so that the messages stay
    /// in order.
    async fn step(&mut self) -> Result<Duration, OutboxError> {
        if !self.index.replica().is_leader() {
            return Ok(OUTBOX_INTERVAL);
        }

        for (sequence, message) in
            self.index.local_view().outbox_messages(OUTBOX_MESSAGES_PER_STEP).map_err(IndexError::from)?
        {
            let deadline = self.env.clock.now() + OUTBOX_MESSAGE_TIMEOUT;
            match message {
                OutboxMessage::ReleaseName { name, claim } => {
                    self.control_plane.release_bucket_name(&name, claim, deadline).await?
                }
            }
            execute(&self.index, Command::AcknowledgeOutbox { sequence }, deadline).await?;
            self.delivered_count += 1;
        }

        Ok(OUTBOX_INTERVAL)
    }

    fn progress(&self) -> JobProgress {
        [("delivered", self.delivered_count)].into()
    }
}
