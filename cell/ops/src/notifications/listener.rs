//! Streams the events of a bucket or of an account to one client, called a listener. The events pass through an
//! internal queue that SQS clients cannot see. The queue is removed if the listener stops renewing its lease.
//!
//! The queue has a single consumer, so its messages need no visibility timeout. The listener reads them in order from
//! the node's local index, and deletes them after they were sent. It never skips an event: if one was lost, the
//! listener fails.

use super::{RequestedEvents, known_buckets::KnownBuckets, listener_lines::ListenerLines, require_owner};
use crate::{AuthorizationContext, Caller, NodeContext, OpError, authorise::authorise_in_account, bucket};
use bulkhead_cell_index::{
    command::{Command, Rejection},
    index::{RequestMetadata, SubmitError},
    keys::queues,
    notification::{ALL_BUCKETS, ListenerCommand, listener_queue_name},
    queue::{
        Message, MessageBody, QueueId,
        command::{QueueCommand, QueueRef, QueueRejection, Receipt},
        read,
    },
    record::{Bucket, BucketId},
    view::IndexView,
};
use bulkhead_cell_limits::notifications::{
    LISTENER_BATCH_MAX, LISTENER_BUCKET_SCAN_INTERVAL, LISTENER_POLL_INTERVAL, LISTENER_RENEWAL_INTERVAL,
    LISTENER_RETRY_TIMEOUT,
};
use bulkhead_model::{AccountId, RequestId, Timestamp};
use bulkhead_s3::Call;
use tokio::time::{Instant, sleep};

const ACCOUNT_MOVED_ERROR: OpError = OpError::InvalidRequest("The account is moving to another cell.");
const LEASE_EXPIRED_ERROR: OpError = OpError::InvalidRequest("The listener's lease has expired.");

pub struct EventListener {
    node: NodeContext,
    account: AccountId,
    /// `None` for a listener of the whole account.
    bucket_name_and_id: Option<(String, BucketId)>,
    requested: RequestedEvents,
    queue_id: QueueId,
}

/// What a listener has been told so far.
#[derive(Default)]
pub struct ListenerPosition {
    /// Where the next read of the queue begins: the time at which a message becomes visible, and the message's number.
    queue_cursor: (Timestamp, u64),
    known_buckets: KnownBuckets,
    next_bucket_scan_at: Option<Instant>,
}

/// Events that have been read but not yet deleted.
pub struct EventBatch {
    queue: QueueRef,
    receipts: Vec<Receipt>,
}

impl EventBatch {
    pub fn is_full(&self) -> bool {
        self.receipts.len() >= LISTENER_BATCH_MAX
    }
}

fn authorise_account_listener(caller: &Caller) -> Result<(), OpError> {
    authorise_in_account(caller, Call::ListenNotification.permission(), "arn:aws:s3:::*")
}

impl EventListener {
    /// Registers a listener, which receives the events of all later changes. Without `bucket_name`, it listens to all
    /// buckets of the caller's account that the caller may listen to.
    ///
    /// # Errors
    /// Fails with `NoSuchBucket` or [`OpError::AccessDenied`], or with [`OpError::InvalidRequest`] if there are too
    /// many listeners.
    pub async fn open(
        node: &NodeContext,
        caller: &Caller,
        bucket_name: Option<String>,
        requested: RequestedEvents,
    ) -> Result<(Self, ListenerPosition), OpError> {
        let filter = requested.filter.clone();
        let mut position = ListenerPosition::default();
        let (bucket_name_and_id, open_command) = if let Some(name) = bucket_name {
            let view = node.linearizable_view(caller).await?;
            let bucket = bucket::find_and_authorise(&view, caller, Call::ListenBucketNotification, &name)?;
            require_owner(caller, bucket.owner)?;
            (Some((name, bucket.id)), ListenerCommand::Open(bucket.id, filter))
        } else {
            authorise_account_listener(caller)?;
            let view = node.linearizable_view(caller).await?;
            position.known_buckets.update(&view, caller)?;
            (None, ListenerCommand::OpenForAccount(filter))
        };

        let listener = Self {
            node: node.clone(),
            account: caller.account,
            bucket_name_and_id,
            requested,
            queue_id: QueueId(node.env.rng.u64()),
        };

        // Submit the command without a request id, so that it is not deduplicated. A router may send the same request
        // to two nodes, and each needs its own listener.
        let request_metadata =
            RequestMetadata { request_id: None, routed_account_and_epoch: caller.routed_account_and_epoch };
        let outcome = node.index.execute(request_metadata, listener.command(open_command), caller.deadline).await?;

        if let Err(Rejection::TooManyConsumersOrListeners { .. }) = outcome {
            return Err(OpError::InvalidRequest(
                "The account or its cell has too many listeners. Stop one, or use a queue.",
            ));
        }

        outcome?;
        // Obtain a linearizable view, which waits until this node's local index contains the new queue.
        node.linearizable_view(caller).await?;
        Ok((listener, position))
    }

    /// Returns the next events, one per line, if `requester` may still listen.
    ///
    /// # Errors
    /// Fails if the permission was revoked, the bucket was deleted, the account has moved, or an event was lost.
    pub fn read(
        &self,
        requester: AuthorizationContext,
        position: &mut ListenerPosition,
    ) -> Result<(String, EventBatch), OpError> {
        let view = self.node.index.local_view();
        let account = self.account;
        let queue_name = listener_queue_name(self.queue_id);
        // The buckets of an account that has left the cell are missing, but must not be reported as deleted.
        if view.is_fenced_or_copy(account)? || view.account_epoch(account)?.is_none() {
            return Err(ACCOUNT_MOVED_ERROR);
        }

        let caller = Caller::internal(account, requester, RequestId(0), self.node.commit_deadline());
        let only_bucket = self.authorise(&view, &caller)?;

        let queue = queues::queue(account, &queue_name).get(view.reader())?.ok_or(LEASE_EXPIRED_ERROR)?;
        if queues::activity(account, &queue_name)
            .get(view.reader())?
            .is_some_and(|activity| activity.dropped_count + activity.expired_count > 0)
        {
            return Err(OpError::InvalidRequest(
                "Events were lost, because they expired or the account's queues were full.",
            ));
        }

        let mut message_numbers = Vec::new();
        read::for_each_message_visible_between(
            view.reader(),
            (account, self.queue_id),
            position.queue_cursor,
            Timestamp(u64::MAX),
            |placement, number| {
                position.queue_cursor = (placement.visible_at, number + 1);
                message_numbers.push(number);
                Ok(message_numbers.len() < LISTENER_BATCH_MAX)
            },
        )?;

        let mut lines = ListenerLines {
            node: &self.node,
            view: &view,
            caller: &caller,
            requested: &self.requested,
            text: String::new(),
        };
        let mut receipts = Vec::new();
        for number in message_numbers {
            let Some(Message { id, body: MessageBody::Event(event), .. }) =
                queues::message(account, number).get(view.reader())?
            else {
                return Err(OpError::Internal(format!("message {number} of a listener is not an event")));
            };
            match &only_bucket {
                Some(bucket) => lines.add(&event, Some(bucket))?,
                None => lines.add_if_allowed(&event, &mut position.known_buckets)?,
            }
            receipts.push(Receipt { message_number: number, message_id: id, receive_count: 0 });
        }

        // Wait until the queue has been read to its end, so that a bucket's deletion follows the events of its objects.
        let batch = EventBatch { queue: (&queue).into(), receipts };
        let now = self.node.env.clock.now();
        if only_bucket.is_none() && !batch.is_full() && position.next_bucket_scan_at.is_none_or(|due| now >= due) {
            lines.add_bucket_changes(position.known_buckets.update(&view, &caller)?);
            position.next_bucket_scan_at = Some(now + LISTENER_BUCKET_SCAN_INTERVAL);
        }

        Ok((lines.text, batch))
    }

    /// Checks that the caller may still listen. Returns the bucket, unless the listener is for the whole account.
    fn authorise(&self, view: &IndexView, caller: &Caller) -> Result<Option<Bucket>, OpError> {
        let Some((name, id)) = &self.bucket_name_and_id else {
            return authorise_account_listener(caller).map(|()| None);
        };
        let bucket = bucket::find_and_authorise(view, caller, Call::ListenBucketNotification, name)?;
        if bucket.id == *id { Ok(Some(bucket)) } else { Err(Rejection::NoSuchBucket.into()) }
    }

    /// Deletes a batch of events from the queue after they were sent.
    ///
    /// # Errors
    /// Fails if the listener cannot continue.
    pub async fn delete_sent_events(&self, EventBatch { queue, receipts }: EventBatch) -> Result<(), OpError> {
        if receipts.is_empty() {
            return Ok(());
        }
        self.submit(Command::Queue(self.account, QueueCommand::Delete { queue, receipts })).await
    }

    /// Renews the listener's lease periodically. Returns only when a renewal fails.
    pub async fn renew_lease_periodically(&self) -> OpError {
        loop {
            sleep(LISTENER_RENEWAL_INTERVAL).await;
            if let Err(error) = self.submit(self.command(ListenerCommand::Renew)).await {
                return error;
            }
        }
    }

    /// Removes the listener and its queue.
    pub async fn close(self) {
        if let Err(error) = self.submit(self.command(ListenerCommand::Close)).await {
            tracing::info!(account = %self.account, %error, "a listener could not be removed, and stays until its \
                lease expires");
        }
    }

    fn command(&self, command: ListenerCommand) -> Command {
        Command::ChangeListener {
            account: self.account,
            bucket: self.bucket_name_and_id.as_ref().map_or(ALL_BUCKETS, |(name, _)| name.as_str()).to_owned(),
            id: self.queue_id,
            command,
        }
    }

    /// Submits a command, and retries transient errors so that the event stream survives a leader election.
    async fn submit(&self, command: Command) -> Result<(), OpError> {
        let clock = &self.node.env.clock;
        let deadline = clock.now() + LISTENER_RETRY_TIMEOUT;
        let outcome = loop {
            match self.node.index.execute(RequestMetadata::default(), command.clone(), deadline).await {
                Err(SubmitError::NotExecuted(_) | SubmitError::OutcomeUnknown(_)) if clock.now() < deadline => {
                    sleep(LISTENER_POLL_INTERVAL).await
                }
                result => break result?,
            }
        };

        outcome.map(drop).map_err(|rejection| match rejection {
            Rejection::AccountMoved { .. } => ACCOUNT_MOVED_ERROR,
            Rejection::Queue(QueueRejection::NoSuchQueue) => LEASE_EXPIRED_ERROR,
            Rejection::Queue(QueueRejection::AccountQuotaExceeded { .. }) => {
                OpError::InvalidRequest("The listener is too far behind, and the account's queues need the space.")
            }
            other => other.into(),
        })
    }
}
