//! What the cell keeps so that a lost directory can be rebuilt: the control plane's notes, and tombstones. Also lists the copies of accounts.

use super::{
    feed::PINNED,
    format, holdings,
    keys::{self, within},
    residence::{Residence, Scan},
};
use bulkhead_model::{
    AccountId,
    api::{
        cell::{CopyKind, HeldConfiguration, HeldCopy},
        control_plane::Quota,
    },
    tombstone::Tombstone,
};
use bulkhead_moves::{Presence, backup, call};
use bulkhead_replica::{Reader, StoreError};
use serde::{Deserialize, Serialize};

/// Text of the control plane. The cell writes tombstones only once it has this row, which proves that all of its nodes read format 14.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FleetNotes(pub String);

/// Kept for good, also after its account is deleted.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoredTombstone(pub Tombstone);

/// Up to `max` tombstones whose paths come after `after`, in the order of their paths.
pub fn tombstones(view: &dyn Reader, after: &str, max: usize) -> Result<Vec<Tombstone>, StoreError> {
    let mut cursor = view.cursor(keys::meta::FAMILY);
    let mut found = Vec::new();
    cursor.seek(&keys::meta::tombstone(&format!("{after}\0")).key)?;
    while let Some((_, value)) = within(&*cursor, &keys::meta::TOMBSTONES).filter(|_| found.len() < max) {
        found.push(format::decode::<StoredTombstone>(value)?.0);
        cursor.advance()?;
    }
    Ok(found)
}

/// Up to `max` copies and fenced accounts with an id above `after`, in the order of their ids.
pub fn copies(
    view: &dyn Reader,
    default: &Quota,
    after: Option<AccountId>,
    max: usize,
) -> Result<Vec<HeldCopy>, StoreError> {
    let mut found = Vec::new();
    each_residence(view, |account, residence| {
        if Some(account) > after {
            found.extend(copy(view, default, account, &residence)?);
        }
        Ok(found.len() < max)
    })?;
    Ok(found)
}

fn copy(
    view: &dyn Reader,
    default: &Quota,
    account: AccountId,
    residence: &Residence,
) -> Result<Option<HeldCopy>, StoreError> {
    let (epoch, is_fenced) = match residence.presence {
        Presence::Copy { began } => (began, false),
        Presence::Fenced { epoch } => (epoch, true),
        Presence::Absent { .. } | Presence::Serving { .. } => return Ok(None),
    };
    let Some(mut record) = keys::accounts::record(account).get(view)? else { return Ok(None) };
    record.epoch = epoch;
    // A copy keeps a feed for its source, so that the account can go back there.
    let followers = keys::feeds::feed(account).get(view)?.map(|feed| feed.followers).unwrap_or_default();
    let source = followers.iter().find_map(|follower| Some((call::cell_of(&follower.name)?, follower.seen == PINNED)));
    let (kind, follows) = match source {
        _ if is_fenced => (CopyKind::Fenced, None),
        Some((cell, true)) => (CopyKind::Standby, Some(cell)),
        Some((cell, false)) => (CopyKind::Move, Some(cell)),
        None if followers.is_empty() => (CopyKind::Move, None),
        None => (CopyKind::Restore, None),
    };
    let is_complete = is_fenced || residence.position.scan == Scan::Done;
    Ok(Some(HeldCopy { account: holdings::one(view, default, account, record)?, kind, follows, is_complete }))
}

/// Calls `see` for each account that has taken part in a move, until it returns false.
pub(super) fn each_residence(
    view: &dyn Reader,
    mut see: impl FnMut(AccountId, Residence) -> Result<bool, StoreError>,
) -> Result<(), StoreError> {
    let mut cursor = view.cursor(keys::meta::FAMILY);
    cursor.seek(&keys::meta::RESIDENCES)?;
    while let Some((rest, value)) = within(&*cursor, &keys::meta::RESIDENCES) {
        let account = AccountId::new(keys::meta::number(rest)?);
        let account = account.map_err(|error| StoreError::Corrupt { what: "a residence", why: error.to_string() })?;
        if !see(account, format::decode(value)?)? {
            break;
        }
        cursor.advance()?;
    }
    Ok(())
}

pub fn configuration(view: &dyn Reader) -> Result<HeldConfiguration, StoreError> {
    let mut cursor = view.cursor(keys::replays::FAMILY);
    let mut backed_up = Vec::new();
    cursor.seek(&keys::feeds::FEEDS)?;
    while let Some((account, feed)) = keys::feeds::feed_at(&*cursor)? {
        if feed.followers.iter().any(|follower| follower.name.starts_with(backup::FOLLOWER)) {
            backed_up.push(account);
        }
        cursor.advance()?;
    }
    Ok(HeldConfiguration {
        notes: keys::meta::notes().get(view)?.map(|FleetNotes(text)| text),
        undo_days: keys::meta::cell().get(view)?.unwrap_or_default().undo.days,
        backed_up,
    })
}
