//! Applies the commands that change an account's request limits. The limits are recorded in the directory first, and
//! the account controller then sends them to the account's cell.

use crate::{
    directory::{
        change_set::{ApplyResult, ChangeSet},
        command::CommandResult,
        keys::PendingItem,
        read,
    },
    placement,
};
use bulkhead_model::{AccountId, AccountLimits};

/// Replaces an account's limits and marks them as pending, so that the controller sends them to the cell. Setting the
/// same limits again changes nothing.
///
/// This is the command for directory formats before 7, in which a limit also reserves that request rate in the cell.
pub fn set_limits_and_reserve(changes: &mut ChangeSet<'_>, id: AccountId, limits: AccountLimits) -> ApplyResult {
    let mut record = changes.require_active_account(id)?;
    if record.limits != limits {
        let reservation = record.legacy_reservation_after_change(&limits, &record.quota);
        record.limits = limits;
        record.limits_version += 1;
        placement::apply::set_reservation(changes, &mut record, reservation)?;
        changes.put_account(id, &record)?;
        changes.mark_pending(&PendingItem::Limits(id));
    }

    Ok(CommandResult::Ok)
}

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
