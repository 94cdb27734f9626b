//! Updates the message counts and sizes of queues, accounts and the cell from the rows that a command has changed.

use crate::{
    apply::transaction::Transaction,
    digest,
    format::{self, Record},
    keys::{
        Row, accounts,
        owner::{RowOwner, owner_from_key},
        queues,
        row_types::AccountRowType,
    },
    queue::{CellQueueState, MessagePlacement, MessageTotals, Queue, QueueBacklog, QueueId},
};
use bulkhead_cell_limits::queues::MESSAGE_OVERHEAD_BYTES;
use bulkhead_model::AccountId;
use bulkhead_raft_store::StoreError;
use std::collections::{BTreeMap, btree_map::Entry};

/// The totals that one command has updated and not stored yet.
pub(in crate::apply) struct QueueTotalsUpdate {
    cell_totals: CellQueueState,
    account_totals: BTreeMap<AccountId, MessageTotals>,
    backlogs: BTreeMap<(AccountId, QueueId), QueueBacklog>,
}

impl QueueTotalsUpdate {
    pub fn new(transaction: &Transaction<'_>) -> Self {
        Self { cell_totals: transaction.cell_state.queues, account_totals: BTreeMap::new(), backlogs: BTreeMap::new() }
    }

    /// Adds a row's new value to the totals, or subtracts its old value. If the row is a message, returns its entry in
    /// the queue's schedule, the index of messages by the time at which they become visible.
    pub fn add_or_subtract_row(
        &mut self,
        transaction: &Transaction<'_>,
        key: &[u8],
        value: &[u8],
        is_added: bool,
    ) -> Result<Option<Row<()>>, StoreError> {
        let RowOwner::Account(account) = owner_from_key(accounts::FAMILY, key)? else { return Ok(None) };
        self.cell_totals.has_ever_been_used = true;
        // The totals row must exist as soon as the account has any queue or topic row, because deleting an account
        // removes those rows only if it finds the totals row.
        let totals = get_or_load(self.account_totals.entry(account), transaction, || queues::totals(account))?;

        if AccountRowType::of(key) == Some(AccountRowType::Queue) {
            let Queue { id, name, .. } = format::decode(value)?;
            get_or_load(self.backlogs.entry((account, id)), transaction, || queues::backlog(account, id))?.queue_name =
                is_added.then_some(name);
        }

        if AccountRowType::of(key) != Some(AccountRowType::Message) {
            return Ok(None);
        }

        let message_placement: MessagePlacement = format::decode(value)?;
        let (_, number) = queues::parse_numbered_key(key)?;
        let backlog = get_or_load(self.backlogs.entry((account, message_placement.queue)), transaction, || {
            queues::backlog(account, message_placement.queue)
        })?;
        let hash = digest::hash_unnormalized_row(accounts::FAMILY, key, value);
        let schedule_position = (message_placement.visible_at, number);

        if is_added {
            totals.checksum.add(hash);
            backlog.schedule_start =
                if backlog.messages == 0 { schedule_position } else { backlog.schedule_start.min(schedule_position) };
            // An imported message was numbered by another cell. Advance this cell's counter so that it does not reuse
            // the number.
            self.cell_totals.last_message_number = self.cell_totals.last_message_number.max(number);
        } else {
            totals.checksum.subtract(hash);
        }

        let bytes = value.len() as u64 + MESSAGE_OVERHEAD_BYTES;
        for (total, amount) in [
            (&mut backlog.messages, 1),
            (&mut totals.messages, 1),
            (&mut backlog.bytes, bytes),
            (&mut totals.bytes, bytes),
            (&mut self.cell_totals.bytes, bytes),
        ] {
            *total = if is_added { *total + amount } else { total.saturating_sub(amount) };
        }

        Ok(Some(queues::schedule_entry(account, message_placement, number)))
    }

    pub fn store(self, transaction: &mut Transaction<'_>) {
        transaction.cell_state.queues = self.cell_totals;
        for (account, totals) in self.account_totals {
            transaction.put(queues::totals(account), &totals);
        }

        for ((account, id), backlog) in self.backlogs {
            let row = queues::backlog(account, id);
            if backlog.queue_name.is_none() && backlog.messages == 0 {
                transaction.delete(row)
            } else {
                transaction.put(row, &backlog)
            }
        }
    }
}

fn get_or_load<'m, K: Ord, T: Record + Default>(
    entry: Entry<'m, K, T>,
    transaction: &Transaction<'_>,
    row: impl FnOnce() -> Row<T>,
) -> Result<&'m mut T, StoreError> {
    Ok(match entry {
        Entry::Occupied(occupied) => occupied.into_mut(),
        Entry::Vacant(vacant) => vacant.insert(transaction.get(&row())?.unwrap_or_default()),
    })
}
