//! The records that a cell keeps so that the control plane can rebuild its database (the directory) after losing it:
//! text that the control plane has stored, and tombstones of deleted items. Also lists the cell's copies of accounts.

use super::{
    feed::CONSUMER_NEVER_EXPIRES,
    format, inventory,
    keys::{self, entry_with_prefix},
    move_state::{CopyScanProgress, MoveState},
};
use bulkhead_model::{
    AccountId,
    api::{
        cell::{CopyKind, StoredConfiguration, StoredCopy},
        control_plane::Quota,
    },
    tombstone::Tombstone,
};
use bulkhead_raft_store::{StateReader, StoreError};
use bulkhead_transfer::{AccountPresence, backup, call};
use serde::{Deserialize, Serialize};

/// Opaque text that the control plane stores in the cell, and reads back to rebuild its directory.
///
/// This row also enables tombstones, which require data format 14. That is safe because the control plane stores the
/// row only after all nodes can read that format.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DirectoryRecoveryNotes(pub String);

/// A tombstone is kept permanently, even after its account is deleted.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoredTombstone(pub Tombstone);

/// Up to `max` tombstones whose storage keys come after `after`, in the order of those keys.
pub fn tombstones(view: &dyn StateReader, after: &str, max: usize) -> Result<Vec<Tombstone>, StoreError> {
    let mut cursor = view.cursor(keys::meta::FAMILY);
    let mut listed_tombstones = Vec::new();
    cursor.seek(&keys::meta::tombstone(&format!("{after}\0")).key)?;
    while let Some((_, value)) =
        entry_with_prefix(&*cursor, &keys::meta::TOMBSTONE_PREFIX).filter(|_| listed_tombstones.len() < max)
    {
        listed_tombstones.push(format::decode::<StoredTombstone>(value)?.0);
        cursor.advance()?;
    }

    Ok(listed_tombstones)
}

/// Returns up to `max` accounts that the cell stores but does not serve, in id order after `after`. Each is either a
/// copy, or was fenced when it started to move away.
pub fn unserved_accounts(
    view: &dyn StateReader,
    default_quota: &Quota,
    after: Option<AccountId>,
    max: usize,
) -> Result<Vec<StoredCopy>, StoreError> {
    let mut listed_copies = Vec::new();
    for_each_move_state(view, |account, move_state| {
        if Some(account) > after {
            listed_copies.extend(describe_copy(view, default_quota, account, &move_state)?);
        }
        Ok(listed_copies.len() < max)
    })?;
    Ok(listed_copies)
}

fn describe_copy(
    view: &dyn StateReader,
    default_quota: &Quota,
    account: AccountId,
    move_state: &MoveState,
) -> Result<Option<StoredCopy>, StoreError> {
    let (epoch, is_fenced) = match move_state.presence {
        AccountPresence::Copy { start_epoch } => (start_epoch, false),
        AccountPresence::Fenced { epoch } => (epoch, true),
        AccountPresence::Absent { .. } | AccountPresence::Serving { .. } => return Ok(None),
    };

    let Some(mut record) = keys::accounts::record(account).get(view)? else { return Ok(None) };
    record.epoch = epoch;
    // A copy's change feed has a consumer that is named after the source cell, so that the account can move back there.
    // That consumer identifies the source cell. If the copy is a standby, the consumer never expires.
    let consumers = keys::feeds::feed(account).get(view)?.map(|feed| feed.consumers).unwrap_or_default();
    let source_cell_and_is_standby = consumers.iter().find_map(|consumer| {
        Some((call::feed_consumer_cell(&consumer.name)?, consumer.last_reported_at == CONSUMER_NEVER_EXPIRES))
    });

    let (kind, source_cell) = match source_cell_and_is_standby {
        _ if is_fenced => (CopyKind::FencedSource, None),
        Some((cell, true)) => (CopyKind::Standby, Some(cell)),
        Some((cell, false)) => (CopyKind::Move, Some(cell)),
        None if consumers.is_empty() => (CopyKind::Move, None),
        None => (CopyKind::Restore, None),
    };

    let is_complete = is_fenced || move_state.position.scan == CopyScanProgress::Done;
    Ok(Some(StoredCopy {
        account: inventory::describe_account(view, default_quota, account, record)?,
        kind,
        source_cell,
        is_complete,
    }))
}

/// Calls `visit` for each account that has taken part in a move. Stops early if `visit` returns false.
pub(super) fn for_each_move_state(
    view: &dyn StateReader,
    mut visit: impl FnMut(AccountId, MoveState) -> Result<bool, StoreError>,
) -> Result<(), StoreError> {
    let mut cursor = view.cursor(keys::meta::FAMILY);
    cursor.seek(&keys::meta::MOVE_STATE_PREFIX)?;
    while let Some((rest, value)) = entry_with_prefix(&*cursor, &keys::meta::MOVE_STATE_PREFIX) {
        let account = AccountId::new(keys::meta::parse_number(rest)?);
        let account =
            account.map_err(|error| StoreError::Corrupt { subject: "a residence", reason: error.to_string() })?;
        if !visit(account, format::decode(value)?)? {
            break;
        }
        cursor.advance()?;
    }

    Ok(())
}

pub fn stored_configuration(view: &dyn StateReader) -> Result<StoredConfiguration, StoreError> {
    let mut cursor = view.cursor(keys::mixed_records::MIXED_RECORDS_FAMILY);
    let mut backed_up_accounts = Vec::new();
    cursor.seek(&keys::feeds::FEED_PREFIX)?;
    while let Some((account, feed)) = keys::feeds::feed_at(&*cursor)? {
        if feed.consumers.iter().any(|consumer| consumer.name.starts_with(backup::FEED_CONSUMER_PREFIX)) {
            backed_up_accounts.push(account);
        }
        cursor.advance()?;
    }

    Ok(StoredConfiguration {
        recovery_notes_text: keys::meta::fleet_recovery_notes().get(view)?.map(|DirectoryRecoveryNotes(text)| text),
        undo_days: keys::meta::cell_state().get(view)?.unwrap_or_default().undo_logs.default_days,
        backed_up_accounts,
    })
}
