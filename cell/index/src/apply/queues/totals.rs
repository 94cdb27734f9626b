//! Derives the totals of queues, accounts and the cell from the rows that a command has changed.

use crate::{
    apply::draft::Draft,
    digest,
    format::{self, Record},
    keys::{
        Row, accounts, queues,
        subject::{Subject, subject},
        tags::AccountTag,
    },
    queue::{Backlog, CellQueues, MessageTotals, Place, Queue, QueueId},
};
use bulkhead_cell_limits::queues::MESSAGE_OVERHEAD_BYTES;
use bulkhead_model::AccountId;
use bulkhead_replica::StoreError;
use std::collections::{BTreeMap, btree_map::Entry};

/// The totals that one command changes.
pub(in crate::apply) struct Totals {
    cell: CellQueues,
    accounts: BTreeMap<AccountId, MessageTotals>,
    backlogs: BTreeMap<(AccountId, QueueId), Backlog>,
}

impl Totals {
    pub fn new(draft: &Draft<'_>) -> Self {
        Self { cell: draft.cell.queues, accounts: BTreeMap::new(), backlogs: BTreeMap::new() }
    }

    /// Adds or subtracts one value of a row. Returns its entry in the schedule, if it is a message.
    pub fn count(
        &mut self,
        draft: &Draft<'_>,
        key: &[u8],
        value: &[u8],
        is_added: bool,
    ) -> Result<Option<Row<()>>, StoreError> {
        let Subject::Account(account) = subject(accounts::FAMILY, key)? else { return Ok(None) };
        self.cell.is_used = true;
        // The row exists as soon as the account has any row of a queue or topic. The deletion of an account relies on that.
        let totals = load(self.accounts.entry(account), draft, || queues::totals(account))?;
        if AccountTag::of(key) == Some(AccountTag::Queue) {
            let Queue { id, name, .. } = format::decode(value)?;
            load(self.backlogs.entry((account, id)), draft, || queues::backlog(account, id))?.name =
                is_added.then_some(name);
        }
        if AccountTag::of(key) != Some(AccountTag::Message) {
            return Ok(None);
        }
        let place: Place = format::decode(value)?;
        let (_, number) = queues::of_numbered(key)?;
        let backlog =
            load(self.backlogs.entry((account, place.queue)), draft, || queues::backlog(account, place.queue))?;
        let hash = digest::leaf(accounts::FAMILY, key, value);
        let position = (place.visible, number);
        if is_added {
            totals.sum.add(hash);
            backlog.head = if backlog.messages == 0 { position } else { backlog.head.min(position) };
            // An imported message has a number from another cell.
            self.cell.last_number = self.cell.last_number.max(number);
        } else {
            totals.sum.subtract(hash);
        }
        let bytes = value.len() as u64 + MESSAGE_OVERHEAD_BYTES;
        for (total, amount) in [
            (&mut backlog.messages, 1),
            (&mut totals.messages, 1),
            (&mut backlog.bytes, bytes),
            (&mut totals.bytes, bytes),
            (&mut self.cell.bytes, bytes),
        ] {
            *total = if is_added { *total + amount } else { total.saturating_sub(amount) };
        }
        Ok(Some(queues::scheduled(account, place, number)))
    }

    pub fn store(self, draft: &mut Draft<'_>) {
        draft.cell.queues = self.cell;
        for (account, totals) in self.accounts {
            draft.put(queues::totals(account), &totals);
        }
        for ((account, id), backlog) in self.backlogs {
            let row = queues::backlog(account, id);
            if backlog.name.is_none() && backlog.messages == 0 { draft.delete(row) } else { draft.put(row, &backlog) }
        }
    }
}

fn load<'m, K: Ord, T: Record + Default>(
    entry: Entry<'m, K, T>,
    draft: &Draft<'_>,
    row: impl FnOnce() -> Row<T>,
) -> Result<&'m mut T, StoreError> {
    Ok(match entry {
        Entry::Occupied(known) => known.into_mut(),
        Entry::Vacant(new) => new.insert(draft.get(&row())?.unwrap_or_default()),
    })
}
