//! Applies changes to limits, quotas and reservations in version 7 and later of the directory's data format. Limits and
//! quotas cap an account's usage; a reservation sets capacity aside for the account.

use super::settings::{check_modifiable, store_changed_settings};
use crate::{
    directory::{
        change_set::{ApplyResult, ChangeSet},
        command::{CommandResult, Rejection},
        keys::PendingItem,
    },
    placement,
};
use bulkhead_model::{
    AccountId, AccountLimits,
    api::control_plane::{Quota, ResourceAmounts},
};

/// Replaces an account's limits and marks them as pending, so that the controller sends them to the cell. Setting the
/// same limits again changes nothing.
pub fn set_limits_without_reserving(changes: &mut ChangeSet<'_>, id: AccountId, limits: AccountLimits) -> ApplyResult {
    let mut record = changes.require_account(id)?;
    check_modifiable(id, &record)?;
    if record.limits != limits {
        record.limits = limits;
        record.limits_version += 1;
        changes.put_account(id, &record)?;
        changes.mark_pending(&PendingItem::Limits(id));
    }

    Ok(CommandResult::Ok)
}

/// Replaces an account's quota. Existing data above the quota stays, and only growth is rejected. Any reservation above
/// the quota could never be used, so it is released.
pub fn set_quota_without_reserving(changes: &mut ChangeSet<'_>, id: AccountId, quota: Quota) -> ApplyResult {
    let mut record = changes.require_account(id)?;
    check_modifiable(id, &record)?;
    if record.quota != quota {
        let current_reservation = record.reserved;
        let quota_bytes = quota.bytes.unwrap_or(u64::MAX);
        let quota_objects = quota.objects.unwrap_or(u64::MAX);
        let usable_reservation = ResourceAmounts {
            bytes: current_reservation.bytes.min(quota_bytes),
            objects: current_reservation.objects.min(quota_objects),
            ..current_reservation
        };
        record.quota = quota;
        placement::apply::set_reservation(changes, &mut record, usable_reservation)?;
        store_changed_settings(changes, id, &mut record)?;
    }

    Ok(CommandResult::Ok)
}

/// Replaces an account's reservation if its cell has enough capacity. `other_accounts_usage` is the capacity that the
/// other accounts in the cell use or have reserved, as last measured. If the reservations that the directory now
/// records for them are larger, those are used instead.
pub fn set_reservation(
    changes: &mut ChangeSet<'_>,
    id: AccountId,
    requested: ResourceAmounts,
    other_accounts_usage: ResourceAmounts,
) -> ApplyResult {
    let mut record = changes.require_account(id)?;
    check_modifiable(id, &record)?;
    let cell = changes.require_cell(&record.cell)?;
    let current_reservation = record.reserved;
    let capacity_usage = cell.capacity_usage(other_accounts_usage.zip_with(current_reservation, u64::saturating_add));
    if let Some(reason) = capacity_usage.increase_rejection_reason(current_reservation, requested) {
        return Err(Rejection::CannotReserve { account: id, cell: record.cell, reason }.into());
    }

    if requested != current_reservation {
        placement::apply::set_reservation(changes, &mut record, requested)?;
        store_changed_settings(changes, id, &mut record)?;
    }
    Ok(CommandResult::Ok)
}
