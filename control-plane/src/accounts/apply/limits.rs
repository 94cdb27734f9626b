//! Request limits of accounts. They are recorded here first; the controller then sends them to the account's cell.

use crate::{
    directory::{
        change_set::{ChangeSet, Decision},
        command::Done,
        keys::Unsettled,
        read,
    },
    placement,
};
use bulkhead_model::{AccountId, AccountLimits};

/// Replaces an account's limits, and hands them to the controller until the cell has them. Setting equal limits changes nothing. Reserves the rates too, as
/// all versions before 7.
pub fn set(set: &mut ChangeSet<'_>, id: AccountId, limits: AccountLimits) -> Decision {
    let mut record = set.require_active_account(id)?;
    if record.limits != limits {
        let wanted = record.reserves_with(&limits, &record.quota);
        record.limits = limits;
        record.limits_version += 1;
        placement::apply::reserve(set, &mut record, wanted)?;
        set.put_account(id, &record)?;
        set.unsettled(&Unsettled::Limits(id));
    }
    Ok(Done::Ok)
}

/// Records the version of the limits that the cell has. Older versions are ignored. If the limits changed in the meantime, the account stays unsettled.
pub fn in_force(set: &mut ChangeSet<'_>, id: AccountId, version: u64) -> Decision {
    let Some(mut record) = read::account(set.view, id)? else {
        set.settled(&Unsettled::Limits(id));
        return Ok(Done::Ok);
    };
    if version > record.limits_in_cell {
        record.limits_in_cell = version;
        set.put_account(id, &record)?;
    }
    if record.limits_in_cell >= record.limits_version {
        set.settled(&Unsettled::Limits(id));
    }
    Ok(Done::Ok)
}
