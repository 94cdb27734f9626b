//! Sends, receives and deletes SQS messages. A request for a single message is handled as a batch with one entry, and
//! each batch is committed as one command.

use super::{SqsOps, receipt::ReceiptMacKey};
use crate::{
    Caller, OpError,
    context::unexpected_response_error,
    queues::{
        self, ReceiveOptions,
        content::MessageContent,
        render::{self, SENDER_ATTRIBUTE},
    },
};
use bulkhead_cell_index::{
    command::CommandResponse,
    queue::{
        Message, MessageDestination, MessageId, Queue,
        command::{QueueCommand, QueueResponse},
    },
};
use bulkhead_model::RequestId;
use bulkhead_policy::Key;
use std::time::Duration;

/// The entries of a batch request, or their results in the same order. An entry that has already failed, for example
/// during parsing, holds its error.
pub type BatchEntries<T> = Vec<Result<T, OpError>>;

pub struct ReceivedMessage {
    pub receipt_handle: String,
    pub message: Message,
    pub content: MessageContent,
}

impl SqsOps<'_> {
    /// Sends messages. Each entry holds the content of a message and an optional delay in seconds.
    pub async fn send_messages(
        &self,
        name: &str,
        entries: BatchEntries<(MessageContent, Option<u32>)>,
    ) -> Result<BatchEntries<MessageId>, OpError> {
        let Self { node, caller, .. } = *self;
        let queue = self.load_queue(name).await?;
        let (messages, check_results) = check_each(entries, |(mut content, delay)| {
            content.validate(queue.message_bytes_max as usize)?;
            content.system_attributes.extend(
                caller.requester.identity.condition_value(&Key::UserId).map(|id| (SENDER_ATTRIBUTE.to_owned(), id)),
            );
            Ok((content, delay))
        });

        if messages.is_empty() {
            return Ok(merge_results(check_results, []));
        }

        // If MaximumMessageSize changes between attempts, a retry may have a different set of valid entries. Mix that
        // set into the request id, so that such a retry does not get the recorded outcome of the first attempt.
        let failed_entry_bitmap = check_results.iter().fold(0, |bits, entry| (bits << 1) | u128::from(entry.is_err()));
        let caller =
            &Caller { request_id: RequestId(caller.request_id.0 ^ (failed_entry_bitmap << 64)), ..caller.clone() };
        let ids =
            queues::send(node, caller, (MessageDestination::Queue(queue.name), queue.created_at), &messages).await?;
        Ok(merge_results(check_results, ids.into_iter().map(Ok)))
    }

    /// Receives messages. `None` selects the queue's default visibility timeout or wait time. `already_waited` is the
    /// time that earlier attempts of the request have spent waiting. `base_url` is the request's scheme and host.
    pub async fn receive_messages(
        &self,
        name: &str,
        max_messages: u32,
        visibility_seconds: Option<u32>,
        wait_seconds: Option<u32>,
        already_waited: Duration,
        base_url: &str,
    ) -> Result<Vec<ReceivedMessage>, OpError> {
        let Self { node, caller, .. } = *self;
        let queue = self.load_queue(name).await?;
        // Load the key first, so that an unavailable key does not increase the receive counts of messages.
        let account_key = node.get_or_create_account_key(caller, caller.account).await?;
        let wait = Duration::from_secs(wait_seconds.unwrap_or(queue.receive_wait_seconds).into());
        let deadline = node.env.clock.now() + wait.saturating_sub(already_waited);
        let receipts_and_messages = queues::receive(
            node,
            caller,
            &queue,
            ReceiveOptions { max_messages, visibility_seconds, wait_deadline: deadline },
        )
        .await?;
        let receipt_key = ReceiptMacKey::new(&account_key, &queue);

        let to_received_message = |(receipt, message): (_, Message)| {
            Ok(ReceivedMessage {
                receipt_handle: receipt_key.encode_handle(receipt),
                content: render::decrypt_and_format_message(node, &account_key, &message, "sqs", base_url)?,
                message,
            })
        };

        receipts_and_messages.into_iter().map(to_received_message).collect()
    }

    pub async fn delete_messages(
        &self,
        name: &str,
        handles: BatchEntries<String>,
    ) -> Result<BatchEntries<()>, OpError> {
        let (queue, receipt_key) = self.queue_and_receipt_key(name).await?;
        let (receipts, check_results) = check_each(handles, |handle| receipt_key.decode_handle(&handle));
        if !receipts.is_empty() {
            queues::execute_idempotent(
                self.node,
                self.caller,
                QueueCommand::Delete { queue: (&queue).into(), receipts },
            )
            .await?;
        }
        Ok(check_results)
    }

    /// Changes the visibility timeouts of messages. Each entry is a receipt handle and its new timeout in seconds.
    pub async fn change_visibility(
        &self,
        name: &str,
        entries: BatchEntries<(String, u32)>,
    ) -> Result<BatchEntries<()>, OpError> {
        let (queue, receipt_key) = self.queue_and_receipt_key(name).await?;
        let (changes, check_results) =
            check_each(entries, |(handle, seconds)| Ok((receipt_key.decode_handle(&handle)?, seconds)));
        if changes.is_empty() {
            return Ok(check_results);
        }

        match self
            .execute_with_recorded_outcome(QueueCommand::ChangeVisibility { queue: (&queue).into(), changes })
            .await?
        {
            CommandResponse::Queue(QueueResponse::VisibilityChanged(results)) => {
                Ok(merge_results(check_results, results.into_iter().map(|result| result.map_err(OpError::from))))
            }
            other => Err(unexpected_response_error(&other)),
        }
    }

    async fn queue_and_receipt_key(&self, name: &str) -> Result<(Queue, ReceiptMacKey), OpError> {
        let queue = self.load_queue(name).await?;
        let receipt_key =
            ReceiptMacKey::new(&self.node.get_or_create_account_key(self.caller, self.caller.account).await?, &queue);
        Ok((queue, receipt_key))
    }
}

/// Returns the entries that pass `check`, and the result of the check for every entry.
fn check_each<T, U>(entries: BatchEntries<T>, check: impl Fn(T) -> Result<U, OpError>) -> (Vec<U>, BatchEntries<()>) {
    let mut valid_entries = Vec::with_capacity(entries.len());
    let check_results =
        entries.into_iter().map(|entry| entry.and_then(&check).map(|entry| valid_entries.push(entry))).collect();
    (valid_entries, check_results)
}

/// Assigns `results`, in order, to the entries that passed their check. The other entries keep their errors.
fn merge_results<T>(
    check_results: BatchEntries<()>,
    results: impl IntoIterator<Item = Result<T, OpError>>,
) -> BatchEntries<T> {
    let mut results = results.into_iter();
    let missing_result_error = || Err(OpError::Internal("an entry of a batch has no result".into()));
    check_results
        .into_iter()
        .map(|entry| entry.and_then(|()| results.next().unwrap_or_else(missing_result_error)))
        .collect()
}
