//! Copies the queue messages that exist only in a deposed cell (the cell that lost the account in a failover) into
//! their queues in the serving cell. The deposed cell first lists a *descriptor* of each such message, and then sends
//! the full *payload* of those that the serving cell needs.
//!
//! The serving cell keeps no record of consumed messages, so it cannot always tell whether it has had a message before.
//! In that case the message is copied again, which at-least-once delivery permits.

use super::{
    permanent_error,
    received::{ReceivedUnsentWrites, UnsentWriteId},
};
use crate::{TransferService, error::TransferError};
use bulkhead_cell_index::{
    command::{Command, Rejection},
    feed::RowChange,
    format,
    keys::{accounts, queues, row_types::AccountRowType},
    queue::{Message, MessageBody, MessagePlacement, Queue, QueueId, command::QueueCommand, read},
};
use bulkhead_cell_limits::moves::UNSENT_WRITES_PER_CALL;
use bulkhead_cell_ops::{encryption::UnwrappedAccountKey, queues::content::MessageContent};
use bulkhead_model::{AccountId, Epoch, Timestamp};
use bulkhead_raft_store::StateReader;
use bulkhead_transfer::{
    call::{self, ImportReceipt},
    unsent_writes::{SearchCursor, UnsentCandidate},
};
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

/// The prefix of an encoded [`MessageDescriptor`] or [`MessagePayload`]. The leading zero byte distinguishes it from an
/// encoded object version, which starts with a bucket id or the length of a bucket name and therefore never with zero.
pub(super) const TYPE_PREFIX: &[u8] = b"\0message";

#[derive(Serialize, Deserialize)]
pub(super) struct MessageDescriptor {
    /// The last epoch that the deposed cell served.
    epoch: Epoch,
    message_number: u64,
    queue: String,
    /// True if the standby already had this queue, and the message was queued before the failover. If the queue's id no
    /// longer exists in the serving cell, the tenant has deleted or purged the queue, and the message must not be
    /// copied.
    standby_had_queue: bool,
    /// The message. An encrypted body is included only when the descriptor is part of a [`MessagePayload`].
    message: Message,
}

#[derive(Serialize, Deserialize)]
struct MessagePayload {
    descriptor: MessageDescriptor,
    /// The account key that encrypts the message body, itself encrypted for transit. `None` if the body is not
    /// encrypted.
    account_key: Option<Vec<u8>>,
}

impl MessageDescriptor {
    pub(super) fn id(&self) -> UnsentWriteId {
        UnsentWriteId::Message(self.epoch, self.message.id.0)
    }
}

/// The messages found in one page of a search for unsent writes.
#[derive(Default)]
pub(super) struct UnsentMessages {
    pub message_numbers: BTreeSet<u64>,
    /// The ids of the queues that still exist and whose definitions have unsent changes in the part of the change feed
    /// read so far. `None` if the search scans the whole account instead of the feed.
    pub changed_queues: Option<BTreeSet<u64>>,
}

impl UnsentMessages {
    /// Records the message or queue that a row of the change feed writes, if any.
    pub fn record_row(
        &mut self,
        view: &dyn StateReader,
        account: AccountId,
        row: &RowChange,
    ) -> Result<(), TransferError> {
        let changed_queues = self.changed_queues.get_or_insert_default();
        let Some(value) = row.value.as_ref().filter(|_| row.family_index == accounts::FAMILY.index) else {
            return Ok(());
        };
        let row_type = AccountRowType::of(&row.key);
        if row_type == Some(AccountRowType::Message) && !format::decode::<MessagePlacement>(value)?.is_received {
            self.message_numbers.insert(queues::parse_numbered_key(&row.key)?.1);
        } else if row_type == Some(AccountRowType::Queue) {
            let Queue { id, .. } = format::decode(value)?;
            changed_queues.extend(queue_name(view, account, id)?.map(|_| id.0));
        }

        Ok(())
    }

    /// Records the account's next messages, and returns the position at which the search continues.
    pub fn scan(
        &mut self,
        view: &dyn StateReader,
        account: AccountId,
        from: u64,
    ) -> Result<Option<SearchCursor>, TransferError> {
        let prefix = accounts::row_type_prefix(AccountRowType::Message, account);
        let from = queues::message(account, from).key;
        for (key, _) in read::scan_account_rows::<MessagePlacement>(view, &prefix, &from, UNSENT_WRITES_PER_CALL)? {
            self.message_numbers.insert(queues::parse_numbered_key(&key)?.1);
        }
        Ok(self.message_numbers.last().and_then(|last| last.checked_add(1)).map(|from| SearchCursor::Messages { from }))
    }

    /// Returns the messages that the serving cell may need. Omits messages that were deleted or purged in this cell.
    /// Also omits messages in queues whose names start with `listener/`, because those queues belong to client
    /// connections that have closed.
    pub fn candidates(
        self,
        view: &dyn StateReader,
        account: AccountId,
        epoch: Epoch,
        failed_over_at: Option<Timestamp>,
    ) -> Result<Vec<UnsentCandidate>, TransferError> {
        let mut candidates = Vec::new();
        for number in self.message_numbers {
            let Some(mut message) = queues::message(account, number).get(view)? else { continue };
            let id = message.placement.queue;
            let Some(queue) = queue_name(view, account, id)?.filter(|name| !name.starts_with("listener/")) else {
                continue;
            };
            if let MessageBody::Encrypted(ciphertext) = &mut message.body {
                ciphertext.clear();
            }

            // Check the queue that the message is in now. If the message was moved to another queue, the search finds
            // it again at the feed entry of that move, and by then `changed_queues` includes any change to the new
            // queue.
            let standby_had_queue =
                self.changed_queues.as_ref().is_some_and(|changed_queues| !changed_queues.contains(&id.0))
                    && failed_over_at.is_some_and(|failover_time| message.enqueued_at < failover_time);
            let name = format!("message {} in queue {queue}", message.id);
            let descriptor = encode_with_prefix(&MessageDescriptor {
                epoch,
                message_number: number,
                queue,
                standby_had_queue,
                message,
            });
            candidates.push(UnsentCandidate { name, is_locked: false, descriptor });
        }

        Ok(candidates)
    }
}

fn encode_with_prefix(value: &impl Serialize) -> Bytes {
    [TYPE_PREFIX, &call::encode(value)[..]].concat().into()
}

fn queue_name(view: &dyn StateReader, account: AccountId, id: QueueId) -> Result<Option<String>, TransferError> {
    Ok(queues::backlog(account, id).get(view)?.and_then(|backlog| backlog.queue_name))
}

/// Whether the serving cell needs the message.
pub(super) fn is_missing(view: &dyn StateReader, account: AccountId, descriptor: &[u8]) -> Result<bool, TransferError> {
    let MessageDescriptor { message_number: number, standby_had_queue, message, .. } = call::decode(descriptor)?;
    let queue_was_deleted_or_purged =
        standby_had_queue && queue_name(view, account, message.placement.queue)?.is_none();
    // A message can reach the standby before its queue does. Background cleanup is about to delete such a message, so
    // it does not count as queued.
    let is_queued = match queues::message(account, number).get(view)? {
        Some(local_message) => {
            local_message.is_same_message(&message)
                && queue_name(view, account, local_message.placement.queue)?.is_some()
        }
        None => false,
    };

    Ok(!queue_was_deleted_or_purged && !is_queued)
}

impl TransferService {
    pub(super) async fn read_message(&self, account: AccountId, descriptor: &[u8]) -> Result<Bytes, TransferError> {
        let mut descriptor: MessageDescriptor = call::decode(descriptor)?;
        let mut account_key = None;
        let view = self.node.index.linearizable_view(self.deadline()).await?;
        let stored_message = queues::message(account, descriptor.message_number).get(view.reader())?;
        descriptor.message = stored_message.ok_or_else(|| permanent_error("the message no longer exists"))?;

        // Take the queue name from the index instead of trusting the descriptor. The descriptor comes from a transfer
        // worker, which must not be able to choose the queue.
        let queue = queue_name(view.reader(), account, descriptor.message.placement.queue)?;
        descriptor.queue = queue.ok_or_else(|| permanent_error("the message's queue no longer exists"))?;
        if let MessageBody::Encrypted(_) = descriptor.message.body {
            let local_key = self.unwrap_account_key(&view, account).await?.ok_or(Rejection::EncryptionKeysChanged)?;
            account_key = Some(self.transfer_key.wrap_secret(&self.node.env.rng, &local_key.secret));
        }
        Ok(encode_with_prefix(&MessagePayload { descriptor, account_key }))
    }

    pub(super) async fn store_message(
        &self,
        account: AccountId,
        payload: &[u8],
    ) -> Result<ImportReceipt, TransferError> {
        let MessagePayload { descriptor, account_key } = call::decode(payload)?;
        let view = self.view_if_account_is_served(account).await?;
        let write_key = ReceivedUnsentWrites::key(&view, account, descriptor.id())?;
        let mut account_key_id = None;
        let MessageDescriptor { message_number: number, queue, mut message, .. } = descriptor;

        // Fail if the queue does not exist. Creating it here could undo its deletion, and restore a policy that the
        // tenant has revoked.
        let queue = queues::queue(account, &queue).get(view.reader())?.ok_or_else(|| {
            permanent_error(if queue.contains('/') {
                "the webhook's subscription does not exist, so the message can only be abandoned"
            } else {
                "the queue does not exist; create a queue with this name to receive the message"
            })
        })?;

        if let MessageBody::Encrypted(ciphertext) = &mut message.body {
            let secret = self.transfer_key.unwrap_secret(&account_key.ok_or(TransferError::UndecryptableSecrets)?)?;
            let (_, local_key) = self.get_or_init_account_key(account, &secret).await?;
            // Re-encrypt the body with this cell's account key. The key id given for the old secret is a placeholder,
            // because decryption ignores it.
            *ciphertext =
                MessageContent::decrypt(ciphertext, &UnwrappedAccountKey { account, id: local_key.id, secret })?
                    .encrypt(&self.node.env.rng, &local_key);
            account_key_id = Some(local_key.id);
        }

        let command = QueueCommand::SaveUnsentMessage {
            queue: (&queue).into(),
            account_key_id,
            message_number: number,
            message: Box::new(message),
        };

        self.execute(Command::Queue(account, command)).await?;
        self.received_unsent_writes.insert(write_key);
        Ok(ImportReceipt::Imported(self.status(account).await?))
    }
}
