//! Keeps the messages that a webhook has accepted because its removal arrived late, until an operator decides.

use super::{rows::ItemRow, update};
use crate::{
    apply::draft::Draft,
    keys, residence,
    restrictions::{self, Item, grants},
};
use bulkhead_model::AccountId;
use bulkhead_moves::Presence;
use bulkhead_replica::StoreError;

/// Whether the item is a webhook with messages, in an account that was in service before this command.
pub fn has_accepted_messages(draft: &Draft<'_>, account: AccountId, item: &Item) -> Result<bool, StoreError> {
    if !item.is_webhook() || !matches!(residence::of(draft.view(), account)?.presence, Presence::Serving { .. }) {
        return Ok(false);
    }
    let Some(queue) = draft.get(&keys::queues::queue(account, &String::from_utf8_lossy(&item.name)))? else {
        return Ok(false);
    };
    Ok(draft.get(&keys::queues::backlog(account, queue.id))?.is_some_and(|backlog| backlog.messages > 0))
}

/// Ends the pause of a webhook. If it was only kept for its messages, it is either deleted or allowed again.
pub fn confirm(draft: &mut Draft<'_>, row: &ItemRow, restores_access: bool) -> Result<(), StoreError> {
    let ItemRow { account, item, family, key } = row;
    if !restrictions::is_removed_webhook(draft.view(), *account, item)? {
        return Ok(());
    }

    if restores_access {
        return update(draft, *account, |record| record.lift(grants::delivery(item)));
    }
    draft.put_or_delete(*family, key, None);
    Ok(())
}
