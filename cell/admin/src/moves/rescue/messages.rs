//! Copies the messages that exist only in a deposed cell into their queues in the serving cell.
//!
//! A consumed message leaves no record, so it may be copied again. Delivery is at least once, and in doubt a message is copied.

use super::{
    permanent,
    rescued::{Id, Rescued},
};
use crate::moves::{Moves, error::MoveError};
use bulkhead_cell_index::{
    command::{Command, Refusal},
    feed::RowChange,
    format,
    keys::{accounts, queues, tags::AccountTag},
    queue::{Body, Message, Place, Queue, QueueId, command::QueueCommand, read},
};
use bulkhead_cell_limits::moves::UNSENT_PER_CALL;
use bulkhead_cell_ops::{encryption::OpenKey, queues::content::Content};
use bulkhead_model::{AccountId, Epoch, Timestamp};
use bulkhead_moves::{
    call::{self, Receipt},
    rescue::{Candidate, Search},
};
use bulkhead_replica::Reader;
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

/// Precedes an encoded [`Summary`] or [`Carried`]. Those of a version begin with a bucket's id or the length of its name, which are never zero.
pub(super) const MARK: &[u8] = b"\0message";

#[derive(Serialize, Deserialize)]
pub(super) struct Summary {
    /// The last epoch that the deposed cell served.
    epoch: Epoch,
    number: u64,
    queue: String,
    /// The standby had the queue's id, and the message is older than the failover. If that id is gone, the tenant has discarded the message.
    is_queue_sent: bool,
    /// A sealed body is empty, except in [`Carried`].
    message: Message,
}

#[derive(Serialize, Deserialize)]
struct Carried {
    summary: Summary,
    /// The key of a sealed body, encrypted for transit.
    account_key: Option<Vec<u8>>,
}

impl Summary {
    pub(super) fn id(&self) -> Id {
        Id::Message(self.epoch, self.message.id.0)
    }
}

/// The messages in one page of a search.
#[derive(Default)]
pub(super) struct Messages {
    pub numbers: BTreeSet<u64>,
    /// The ids of the existing queues that have unsent changes up to here. `None` in a full comparison.
    pub changed: Option<BTreeSet<u64>>,
}

impl Messages {
    /// Notes an unsent row of the feed.
    pub fn note(&mut self, view: &dyn Reader, account: AccountId, row: &RowChange) -> Result<(), MoveError> {
        let changed = self.changed.get_or_insert_default();
        let Some(value) = row.value.as_ref().filter(|_| row.family == accounts::FAMILY.index) else { return Ok(()) };
        let tag = AccountTag::of(&row.key);
        if tag == Some(AccountTag::Message) && !format::decode::<Place>(value)?.is_received {
            self.numbers.insert(queues::of_numbered(&row.key)?.1);
        } else if tag == Some(AccountTag::Queue) {
            let Queue { id, .. } = format::decode(value)?;
            changed.extend(name_of(view, account, id)?.map(|_| id.0));
        }
        Ok(())
    }

    /// Notes the next messages of the account, and returns where the search continues.
    pub fn scan(&mut self, view: &dyn Reader, account: AccountId, from: u64) -> Result<Option<Search>, MoveError> {
        let all = accounts::of_kind(AccountTag::Message, account);
        let from = queues::message(account, from).key;
        for (key, _) in read::rows::<Place>(view, &all, &from, UNSENT_PER_CALL)? {
            self.numbers.insert(queues::of_numbered(&key)?.1);
        }
        Ok(self.numbers.last().and_then(|last| last.checked_add(1)).map(|from| Search::Messages { from }))
    }

    /// Omits messages that were deleted or purged in this cell, and those of listeners, whose connections have ended.
    pub fn candidates(
        self,
        view: &dyn Reader,
        account: AccountId,
        epoch: Epoch,
        failed_over: Option<Timestamp>,
    ) -> Result<Vec<Candidate>, MoveError> {
        let mut found = Vec::new();
        for number in self.numbers {
            let Some(mut message) = queues::message(account, number).get(view)? else { continue };
            let id = message.place.queue;
            let Some(queue) = name_of(view, account, id)?.filter(|name| !name.starts_with("listener/")) else {
                continue;
            };
            if let Body::Sealed(sealed) = &mut message.body {
                sealed.clear();
            }
            // A message that has changed queues is found again at that change, when `changed` covers its new queue.
            let is_queue_sent = self.changed.as_ref().is_some_and(|changed| !changed.contains(&id.0))
                && failed_over.is_some_and(|at| message.entered < at);
            let name = format!("message {} in queue {queue}", message.id);
            let summary = marked(&Summary { epoch, number, queue, is_queue_sent, message });
            found.push(Candidate { name, is_locked: false, summary });
        }
        Ok(found)
    }
}

fn marked(value: &impl Serialize) -> Bytes {
    [MARK, &call::encode(value)[..]].concat().into()
}

fn name_of(view: &dyn Reader, account: AccountId, id: QueueId) -> Result<Option<String>, MoveError> {
    Ok(queues::backlog(account, id).get(view)?.and_then(|backlog| backlog.name))
}

/// Whether the serving cell needs the message.
pub(super) fn is_lacking(view: &dyn Reader, account: AccountId, summary: &[u8]) -> Result<bool, MoveError> {
    let Summary { number, is_queue_sent, message, .. } = call::decode(summary)?;
    let is_discarded = is_queue_sent && name_of(view, account, message.place.queue)?.is_none();
    // A message can reach the standby before its queue does, and is then about to be swept.
    let is_queued = match queues::message(account, number).get(view)? {
        Some(own) => own.is_same(&message) && name_of(view, account, own.place.queue)?.is_some(),
        None => false,
    };
    Ok(!is_discarded && !is_queued)
}

impl Moves {
    pub(super) async fn read_message(&self, account: AccountId, summary: &[u8]) -> Result<Bytes, MoveError> {
        let mut summary: Summary = call::decode(summary)?;
        let mut account_key = None;
        let view = self.cell.index.read(self.deadline()).await?;
        let stored = queues::message(account, summary.number).get(view.reader())?;
        summary.message = stored.ok_or_else(|| permanent("the message no longer exists"))?;
        // The summary comes from a worker, which must not choose the queue.
        let queue = name_of(view.reader(), account, summary.message.place.queue)?;
        summary.queue = queue.ok_or_else(|| permanent("the message's queue no longer exists"))?;
        if let Body::Sealed(_) = summary.message.body {
            let own = self.open_account_key(&view, account).await?.ok_or(Refusal::KeysChanged)?;
            account_key = Some(self.key.wrap(&self.cell.env.rng, &own.secret));
        }
        Ok(marked(&Carried { summary, account_key }))
    }

    pub(super) async fn store_message(&self, account: AccountId, carried: &[u8]) -> Result<Receipt, MoveError> {
        let Carried { summary, account_key } = call::decode(carried)?;
        let view = self.serving(account).await?;
        let rescued = Rescued::key(&view, account, summary.id())?;
        let mut key = None;
        let Summary { number, queue, mut message, .. } = summary;
        // Creating the queue here could undo its deletion, and restore a policy that the tenant has revoked.
        let queue = queues::queue(account, &queue).get(view.reader())?.ok_or_else(|| {
            permanent(if queue.contains('/') {
                "the webhook's subscription does not exist, so the message can only be abandoned"
            } else {
                "the queue does not exist; create a queue with this name to receive the message"
            })
        })?;
        if let Body::Sealed(sealed) = &mut message.body {
            let secret = self.key.open(&account_key.ok_or(MoveError::Secrets)?)?;
            let (_, own) = self.own_or_adopted(account, &secret).await?;
            // Decryption uses only the secret.
            *sealed = Content::open(sealed, &OpenKey { account, id: own.id, secret })?.seal(&self.cell.env.rng, &own);
            key = Some(own.id);
        }
        let command = QueueCommand::Rescue { queue: (&queue).into(), key, number, message: Box::new(message) };
        self.execute(Command::Queue(account, command)).await?;
        self.rescued.insert(rescued);
        Ok(Receipt::Imported(self.status(account).await?))
    }
}
