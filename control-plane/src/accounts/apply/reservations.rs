//! Limits, quotas and reservations, since format 7. Limits and quotas cap an account's usage; a reservation sets capacity aside for the account.

use super::settings::{changed, check_settled};
use crate::{
    directory::{
        change_set::{ChangeSet, Decision},
        command::{Done, Refusal},
        keys::Unsettled,
    },
    placement,
};
use bulkhead_model::{
    AccountId, AccountLimits,
    api::control_plane::{Figures, Quota},
};

/// Replaces an account's limits, and hands them to the controller until the cell has them. Setting equal limits changes nothing.
pub fn cap_requests(set: &mut ChangeSet<'_>, id: AccountId, limits: AccountLimits) -> Decision {
    let mut record = set.require_account(id)?;
    check_settled(id, &record)?;
    if record.limits != limits {
        record.limits = limits;
        record.limits_version += 1;
        set.put_account(id, &record)?;
        set.unsettled(&Unsettled::Limits(id));
    }
    Ok(Done::Ok)
}

/// Replaces an account's quota. Existing data above the quota stays; only growth is refused. What is reserved beyond the quota could never be used, and is
/// given back.
pub fn cap_storage(set: &mut ChangeSet<'_>, id: AccountId, quota: Quota) -> Decision {
    let mut record = set.require_account(id)?;
    check_settled(id, &record)?;
    if record.quota != quota {
        let has = record.reserved;
        let bytes = quota.bytes.unwrap_or(u64::MAX);
        let objects = quota.objects.unwrap_or(u64::MAX);
        let usable = Figures { bytes: has.bytes.min(bytes), objects: has.objects.min(objects), ..has };
        record.quota = quota;
        placement::apply::reserve(set, &mut record, usable)?;
        changed(set, id, &mut record)?;
    }
    Ok(Done::Ok)
}

/// Replaces what is reserved for an account. `others` is what the other accounts of its cell hold and have reserved, as last measured; what the directory
/// says they have reserved now counts if it is more.
pub fn set(set: &mut ChangeSet<'_>, id: AccountId, wanted: Figures, others: Figures) -> Decision {
    let mut record = set.require_account(id)?;
    check_settled(id, &record)?;
    let cell = set.require_cell(&record.cell)?;
    let has = record.reserved;
    let load = cell.load(others.zip(has, u64::saturating_add));
    if let Some(why) = load.refuses_instead(has, wanted) {
        return Err(Refusal::CannotReserve { account: id, cell: record.cell, why }.into());
    }
    if wanted != has {
        placement::apply::reserve(set, &mut record, wanted)?;
        changed(set, id, &mut record)?;
    }
    Ok(Done::Ok)
}
