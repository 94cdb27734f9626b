//! Row keys for message queues and topics, in the family `accounts`. A queue's schedule lists its messages in the order
//! in which they become visible.
//!
//! | key | value |
//! |---|---|
//! | `14`, account, name | [`Queue`] |
//! | `15`, account, name | [`Topic`] |
//! | `16`, account, name of a queue | [`QueueActivity`] |
//! | `17`, account, name of a bucket | [`Listeners`] |
//! | `18`, account, queue id | [`QueueBacklog`] |
//! | `19`, account | [`MessageTotals`] |
//! | `1a`, account, message number | [`Message`] |
//! | `1b`, account, queue id, time when visible, message number, 1 if received | – (an entry of the schedule) |

use super::{
    Row,
    accounts::{FAMILY, key_with_name, parse_account, row_type_prefix},
    row_types::AccountRowType,
    take_u64,
};
use crate::{
    notification::Listeners,
    queue::{Message, MessagePlacement, MessageTotals, Queue, QueueActivity, QueueBacklog, QueueId, topic::Topic},
};
use bulkhead_model::{AccountId, Timestamp};
use bulkhead_raft_store::StoreError;

const NAME_IN_ERRORS: &str = "the key of a queue's row";

pub fn queue(account: AccountId, name: &str) -> Row<Queue> {
    Row::new(FAMILY, key_with_name(AccountRowType::Queue as u8, account, name))
}

pub fn topic(account: AccountId, name: &str) -> Row<Topic> {
    Row::new(FAMILY, key_with_name(AccountRowType::Topic as u8, account, name))
}

pub fn activity(account: AccountId, name: &str) -> Row<QueueActivity> {
    Row::new(FAMILY, key_with_name(AccountRowType::QueueActivity as u8, account, name))
}

pub fn event_listeners(account: AccountId, bucket: &str) -> Row<Listeners> {
    Row::new(FAMILY, key_with_name(AccountRowType::Listeners as u8, account, bucket))
}

pub fn backlog(account: AccountId, queue: QueueId) -> Row<QueueBacklog> {
    Row::new(FAMILY, numbered_key(AccountRowType::Backlog, account, &[queue.0]))
}

pub fn totals(account: AccountId) -> Row<MessageTotals> {
    Row::new(FAMILY, row_type_prefix(AccountRowType::MessageTotals, account))
}

pub fn message(account: AccountId, number: u64) -> Row<Message> {
    Row::new(FAMILY, numbered_key(AccountRowType::Message, account, &[number]))
}

/// The entry of a message in the schedule.
pub fn schedule_entry(account: AccountId, message_placement: MessagePlacement, number: u64) -> Row<()> {
    let mut key = schedule_key(account, message_placement.queue, (message_placement.visible_at, number));
    key.push(message_placement.is_received.into());
    Row::new(FAMILY, key)
}

/// Returns the key to seek to in order to read a queue's schedule from this time and message number onwards.
pub fn schedule_key(account: AccountId, queue: QueueId, (time, number): (Timestamp, u64)) -> Vec<u8> {
    numbered_key(AccountRowType::Schedule, account, &[queue.0, time.0, number])
}

/// Returns the placement (queue, visibility time and whether it was received) and the number of the message in a key of
/// the schedule.
///
/// # Errors
/// Fails if the bytes are not such a key.
pub fn parse_schedule_key(key: &[u8]) -> Result<(MessagePlacement, u64), StoreError> {
    let (queue, rest) = take_u64(NAME_IN_ERRORS, key.get(9..).unwrap_or_default())?;
    let (visible_at, rest) = take_u64(NAME_IN_ERRORS, rest)?;
    let (number, rest) = take_u64(NAME_IN_ERRORS, rest)?;
    Ok((
        MessagePlacement { queue: QueueId(queue), visible_at: Timestamp(visible_at), is_received: rest == [1] },
        number,
    ))
}

/// Returns the account and the number in the key of a message or a backlog.
///
/// # Errors
/// Fails if the bytes are not such a key.
pub fn parse_numbered_key(key: &[u8]) -> Result<(AccountId, u64), StoreError> {
    Ok((
        parse_account(NAME_IN_ERRORS, key.get(1..9).unwrap_or_default())?,
        take_u64(NAME_IN_ERRORS, key.get(9..).unwrap_or_default())?.0,
    ))
}

fn numbered_key(row_type: AccountRowType, account: AccountId, numbers: &[u64]) -> Vec<u8> {
    let mut key = Vec::with_capacity(10 + 8 * numbers.len());
    key.push(row_type as u8);
    [account.value()].iter().chain(numbers).for_each(|number| key.extend_from_slice(&number.to_be_bytes()));
    key
}
