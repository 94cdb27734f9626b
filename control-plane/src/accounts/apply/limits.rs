//! Applies the confirmation that an account's cell has received its request limits.

use crate::directory::{
    change_set::{ApplyResult, ChangeSet},
    command::CommandResult,
    keys::PendingItem,
    read,
};
use bulkhead_model::AccountId;

/// Records the version of the limits that the cell has applied. Older versions are ignored. If the limits have changed
/// since, they stay marked as pending.
pub fn confirm_applied(changes: &mut ChangeSet<'_>, id: AccountId, version: u64) -> ApplyResult {
    let Some(mut record) = read::account(changes.view, id)? else {
        changes.clear_pending(&PendingItem::Limits(id));
        return Ok(CommandResult::Ok);
    };

    if version > record.confirmed_limits_version {
        record.confirmed_limits_version = version;
        changes.put_account(id, &record)?;
    }

    if record.confirmed_limits_version >= record.limits_version {
        changes.clear_pending(&PendingItem::Limits(id));
    }
    Ok(CommandResult::Ok)
}
