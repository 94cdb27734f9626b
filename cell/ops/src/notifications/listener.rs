//! ListenBucketNotification: reads the events of one listener from its hidden queue.
//!
//! The queue has a single consumer, so its messages need not be hidden. The listener reads them in order from the node's own index, and deletes them
//! after they were sent. It either returns every event or fails.

use super::{record, require_owner};
use crate::{Caller, NodeContext, OpError, Requester, bucket, queues::require_upgrade};
use bulkhead_cell_index::{
    command::{Command, Refusal},
    index::{Origin, SubmitError},
    keys::queues,
    notification::{Filter, ListenCommand, listener_queue},
    queue::{
        Body, Message, QueueId,
        command::{QueueCommand, QueueRef, QueueRefusal, Receipt},
        read,
    },
    record::BucketId,
};
use bulkhead_cell_limits::notifications::{LISTENER_BATCH_MAX, LISTENER_POLL, LISTENER_RENEWAL, LISTENER_RETRY};
use bulkhead_model::{AccountId, RequestId, Timestamp};
use bulkhead_s3::Call;
use tokio::time::sleep;

const MOVED: OpError = OpError::InvalidRequest("The account is moving to another cell.");
const LEASE_ENDED: OpError = OpError::InvalidRequest("The listener's lease has expired.");

pub struct Listener {
    cell: NodeContext,
    account: AccountId,
    bucket: (String, BucketId),
    id: QueueId,
}

/// The position in the queue's schedule at which the next read begins.
pub type Cursor = (Timestamp, u64);

/// Events that were read and are not deleted yet.
pub struct Batch {
    queue: QueueRef,
    receipts: Vec<Receipt>,
}

impl Batch {
    pub fn is_full(&self) -> bool {
        self.receipts.len() >= LISTENER_BATCH_MAX
    }
}

impl Listener {
    /// Registers a listener, which gets the events of all later changes.
    ///
    /// # Errors
    /// `NoSuchBucket`, [`OpError::AccessDenied`], and [`OpError::InvalidRequest`] if there are too many listeners.
    pub async fn open(cell: &NodeContext, caller: &Caller, name: String, filter: Filter) -> Result<Self, OpError> {
        require_upgrade(cell, caller, "Listening for events").await?;
        let bucket = bucket::in_view(&cell.view(caller).await?, caller, Call::ListenBucketNotification, &name)?;
        require_owner(caller, bucket.owner)?;
        let listener = Self {
            cell: cell.clone(),
            account: bucket.owner,
            bucket: (name, bucket.id),
            id: QueueId(cell.env.rng.u64()),
        };
        // A router may send the request to two nodes, and each needs its own listener.
        let origin = Origin { request: None, routed: caller.routed };
        let opened = cell
            .index
            .execute(origin, listener.command(ListenCommand::Open(bucket.id, filter)), caller.deadline)
            .await?;
        if let Err(Refusal::TooManyFollowers { .. }) = opened {
            return Err(OpError::InvalidRequest(
                "The account or its cell has too many listeners. Stop one, or use a queue.",
            ));
        }
        opened?;
        // Waits until the node's own index has the queue.
        cell.view(caller).await?;
        Ok(listener)
    }

    /// The next events, one on each line, if `requester` may still listen.
    ///
    /// # Errors
    /// When the permission or the bucket is gone, the account has moved, or an event was lost.
    pub fn read(&self, requester: Requester, cursor: &mut Cursor) -> Result<(String, Batch), OpError> {
        let view = self.cell.index.local();
        let account = self.account;
        let name = listener_queue(self.id);
        if view.is_withheld(account)? {
            return Err(MOVED);
        }
        let caller = Caller::internal(account, requester, RequestId(0), self.cell.commit_deadline());
        if bucket::in_view(&view, &caller, Call::ListenBucketNotification, &self.bucket.0)?.id != self.bucket.1 {
            return Err(Refusal::NoSuchBucket.into());
        }
        let queue = queues::queue(account, &name).get(view.reader())?.ok_or(LEASE_ENDED)?;
        if queues::activity(account, &name).get(view.reader())?.is_some_and(|lost| lost.dropped + lost.expired > 0) {
            return Err(OpError::InvalidRequest(
                "Events were lost, because they expired or the account's queues were full.",
            ));
        }
        let mut numbers = Vec::new();
        read::scheduled(view.reader(), (account, self.id), *cursor, Timestamp(u64::MAX), |place, number| {
            *cursor = (place.visible, number + 1);
            numbers.push(number);
            Ok(numbers.len() < LISTENER_BATCH_MAX)
        })?;
        let mut lines = String::new();
        let mut receipts = Vec::new();
        let region = self.cell.key_region(account);
        for number in numbers {
            let Some(Message { id, body: Body::Event(event), .. }) =
                queues::message(account, number).get(view.reader())?
            else {
                return Err(OpError::Internal(format!("message {number} of a listener is not an event")));
            };
            lines.extend(record::line(&event, account, &region));
            receipts.push(Receipt { number, id, receives: 0 });
        }
        Ok((lines, Batch { queue: (&queue).into(), receipts }))
    }

    /// # Errors
    /// When the listener cannot continue.
    pub async fn delete(&self, Batch { queue, receipts }: Batch) -> Result<(), OpError> {
        if receipts.is_empty() {
            return Ok(());
        }
        self.submit(Command::Queue(self.account, QueueCommand::Delete { queue, receipts })).await
    }

    /// Renews the lease until that fails.
    pub async fn keep_alive(&self) -> OpError {
        loop {
            sleep(LISTENER_RENEWAL).await;
            if let Err(error) = self.submit(self.command(ListenCommand::Renew)).await {
                return error;
            }
        }
    }

    /// Removes the listener and its queue.
    pub async fn close(self) {
        if let Err(error) = self.submit(self.command(ListenCommand::Close)).await {
            tracing::info!(account = %self.account, %error, "a listener could not be removed, and stays until its lease expires");
        }
    }

    fn command(&self, command: ListenCommand) -> Command {
        Command::Listen { account: self.account, bucket: self.bucket.0.clone(), id: self.id, command }
    }

    /// Retries, so that the stream survives an election.
    async fn submit(&self, command: Command) -> Result<(), OpError> {
        let clock = &self.cell.env.clock;
        let deadline = clock.now() + LISTENER_RETRY;
        let outcome = loop {
            match self.cell.index.execute(Origin::default(), command.clone(), deadline).await {
                Err(SubmitError::NotExecuted(_) | SubmitError::Unknown(_)) if clock.now() < deadline => {
                    sleep(LISTENER_POLL).await
                }
                submitted => break submitted?,
            }
        };
        outcome.map(drop).map_err(|refusal| match refusal {
            Refusal::Moved { .. } => MOVED,
            Refusal::Queue(QueueRefusal::NoSuchQueue) => LEASE_ENDED,
            Refusal::Queue(QueueRefusal::AccountFull { .. }) => {
                OpError::InvalidRequest("The listener is too far behind, and the account's queues need the space.")
            }
            other => other.into(),
        })
    }
}
