//! Caps and reservations of accounts since version 7: a limit or a quota bounds what an account takes, a reservation is what its cell keeps for it.

use super::settings::{changed, not_settled};
use crate::{
    directory::{
        change_set::ChangeSet,
        command::{Done, Outcome, Refusal},
        keys::Unsettled,
        read,
    },
    placement,
};
use bulkhead_model::{
    AccountId, AccountLimits,
    api::control_plane::{Figures, Quota},
};
use bulkhead_replica::StoreError;

/// Replaces an account's limits, and hands them to the controller until the cell has them. Setting equal limits changes nothing.
pub fn cap_requests(set: &mut ChangeSet<'_>, id: AccountId, limits: AccountLimits) -> Result<Outcome, StoreError> {
    let Some(mut record) = read::account(set.view, id)? else { return Ok(Err(Refusal::NoSuchAccount(id))) };
    if let Some(refusal) = not_settled(id, &record) {
        return Ok(Err(refusal));
    }
    if record.limits != limits {
        record.limits = limits;
        record.limits_version += 1;
        set.put_account(id, &record)?;
        set.unsettled(&Unsettled::Limits(id));
    }
    Ok(Ok(Done::Ok))
}

/// Replaces an account's quota. Existing data above the quota stays; only growth is refused. What is reserved beyond the quota could never be used, and is
/// given back.
pub fn cap_storage(set: &mut ChangeSet<'_>, id: AccountId, quota: Quota) -> Result<Outcome, StoreError> {
    let Some(mut record) = read::account(set.view, id)? else { return Ok(Err(Refusal::NoSuchAccount(id))) };
    if let Some(refusal) = not_settled(id, &record) {
        return Ok(Err(refusal));
    }
    if record.quota != quota {
        let has = record.reserved;
        let (bytes, objects) = (quota.bytes.unwrap_or(u64::MAX), quota.objects.unwrap_or(u64::MAX));
        let usable = Figures { bytes: has.bytes.min(bytes), objects: has.objects.min(objects), ..has };
        record.quota = quota;
        placement::apply::reserve(set, &mut record, usable)?;
        changed(set, id, &mut record)?;
    }
    Ok(Ok(Done::Ok))
}

/// Replaces what is reserved for an account. `others` is what the other accounts of its cell hold and have reserved, as last measured; what the directory
/// says they have reserved now counts if it is more.
pub fn set(set: &mut ChangeSet<'_>, id: AccountId, wanted: Figures, others: Figures) -> Result<Outcome, StoreError> {
    let Some(mut record) = read::account(set.view, id)? else { return Ok(Err(Refusal::NoSuchAccount(id))) };
    if let Some(refusal) = not_settled(id, &record) {
        return Ok(Err(refusal));
    }
    let Some(cell) = read::cell(set.view, &record.cell)? else { return Ok(Err(Refusal::NoSuchCell(record.cell))) };
    let has = record.reserved;
    let load = cell.load(others.zip(has, u64::saturating_add));
    if let Some(why) = load.refuses_instead(has, wanted) {
        return Ok(Err(Refusal::CannotReserve { account: id, cell: record.cell, why }));
    }
    if wanted != has {
        placement::apply::reserve(set, &mut record, wanted)?;
        changed(set, id, &mut record)?;
    }
    Ok(Ok(Done::Ok))
}
