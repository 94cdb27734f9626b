//! Applies the commands that set the fleet id and import records from a snapshot or from the cells.
//!
//! Cells are authoritative for the accounts, keys and bucket names that they store. An import never reassigns a bucket name, access key or email
//! address. If two accounts claim one, the second claim is skipped and reported as a conflict.

pub mod configuration;
pub mod hold;
#[cfg(test)]
mod tests;
pub mod write_off;
#[cfg(test)]
mod write_off_tests;

use crate::{
    accounts::{self, apply},
    buckets, cells,
    directory::{
        change_set::{ChangeSet, Decision},
        command::{
            Done, RecoveryStep, Refusal,
            recovery::{AdoptedAccount, AdoptedBucket, AdoptedCell, ImportedRow},
        },
        format::V13,
        keys::{self, Unsettled},
        read,
        record::{
            Account, Bucket, Cell, Key, KeyState, Vouched,
            fleet::{Fleet, Recovery},
        },
        rules::{account, cell},
    },
    transfers::moves,
};
use bulkhead_api::{CellState, ClosedBy};
use bulkhead_model::{
    AccessKeyId, AccountId, CellId, ClaimId, FleetId,
    api::control_plane::{AccountState, Figures},
    routing::{Change, Home},
};
use bulkhead_replica::StoreError;
use std::collections::BTreeMap;

pub fn step(set: &mut ChangeSet<'_>, step: RecoveryStep) -> Decision {
    set.is_import = true;
    match step {
        RecoveryStep::Found { fleet } => found(set, fleet),
        RecoveryStep::Begin { fleet, copy } => begin(set, fleet, copy),
        RecoveryStep::Import { rows } => import(set, rows),
        RecoveryStep::FinishImport => finish_import(set),
        RecoveryStep::Doubt => doubt(set),
        RecoveryStep::AdoptCell(adopted) => adopt_cell(set, adopted),
        RecoveryStep::AdoptAccounts { cell, accounts } => adopt_accounts(set, &cell, accounts),
        RecoveryStep::AdoptBuckets { buckets } => adopt_buckets(set, buckets),
        RecoveryStep::DropBuckets { buckets } => drop_buckets(set, &buckets),
        RecoveryStep::DropAccounts { keys, accounts } => drop_accounts(set, keys, accounts),
        RecoveryStep::Trust { last_claim } => trust(set, last_claim),
        RecoveryStep::SkipVersions { to } => {
            // Leave a gap in the routing versions, which forces routers to fetch the whole table.
            set.meta.routing_version = set.meta.routing_version.max(to);
            Ok(Done::Ok)
        }
    }
}

fn found(set: &mut ChangeSet<'_>, id: FleetId) -> Decision {
    if read::fleet(set.view)?.is_none() {
        set.put_fleet(&Fleet { id, since: set.time(), recovery: Recovery::Done })?;
    }
    Ok(Done::Ok)
}

/// Starts importing into an empty directory. Safe to retry with the same snapshot.
fn begin(set: &mut ChangeSet<'_>, id: FleetId, copy: Option<String>) -> Decision {
    let recovery = copy.map_or(Recovery::Comparing, |copy| Recovery::Importing { copy });
    match read::fleet(set.view)? {
        Some(known) if known.id == id && known.recovery == recovery => Ok(Done::Ok),
        Some(known) => Err(Refusal::FleetKnown(known.id).into()),
        None => {
            set.put_fleet(&Fleet { id, since: set.time(), recovery })?;
            Ok(Done::Ok)
        }
    }
}

fn import(set: &mut ChangeSet<'_>, rows: Vec<ImportedRow>) -> Decision {
    if !matches!(read::fleet(set.view)?, Some(Fleet { recovery: Recovery::Importing { .. }, .. })) {
        return Err(Refusal::NotRecovering.into());
    }
    // The hold of an earlier recovery would let this one be finished before any cell is compared.
    for row in rows.into_iter().filter(|row| (row.family, row.key.as_slice()) != (keys::META.index, keys::HOLD_KEY)) {
        let family = keys::FAMILIES.iter().find(|family| family.index == row.family);
        let unknown =
            || StoreError::Corrupt { what: "imported row", why: format!("unknown key family {}", row.family) };
        set.import(*family.ok_or_else(unknown)?, row)?;
    }
    Ok(Done::Ok)
}

fn finish_import(set: &mut ChangeSet<'_>) -> Decision {
    match read::fleet(set.view)? {
        Some(fleet) if matches!(fleet.recovery, Recovery::Importing { .. }) => {
            set.put_fleet(&Fleet { recovery: Recovery::Comparing, ..fleet })?;
            Ok(Done::Ok)
        }
        Some(Fleet { recovery: Recovery::Comparing, .. }) => Ok(Done::Ok),
        Some(_) | None => Err(Refusal::NotRecovering.into()),
    }
}

fn doubt(set: &mut ChangeSet<'_>) -> Decision {
    if let Some(fleet) = read::fleet(set.view)?.filter(|fleet| fleet.recovery == Recovery::Done) {
        set.put_fleet(&Fleet { recovery: Recovery::Comparing, ..fleet })?;
    }
    Ok(Done::Ok)
}

fn trust(set: &mut ChangeSet<'_>, last_claim: ClaimId) -> Decision {
    match read::fleet(set.view)? {
        Some(Fleet { recovery: Recovery::Importing { .. }, .. }) => return Err(Refusal::NotRecovering.into()),
        Some(fleet) if fleet.recovery == Recovery::Comparing => {
            set.put_fleet(&Fleet { recovery: Recovery::Done, ..fleet })?;
            if read::is_review_pending(set.view)? {
                set.hold_for_review()?;
            }
        }
        Some(_) | None => {}
    }
    set.meta.last_claim = set.meta.last_claim.max(last_claim);
    Ok(Done::Ok)
}

/// Records a cell with its current node addresses. A cell that the snapshot shows as being stamped is treated as finished.
fn adopt_cell(set: &mut ChangeSet<'_>, adopted: AdoptedCell) -> Decision {
    let known = read::cell(set.view, &adopted.cell)?;
    if known.is_some_and(|known| cell::is_routed(&known.state) && known.nodes == adopted.nodes) {
        return Ok(Done::Ok);
    }
    put_cell(set, adopted)
}

/// See [`crate::directory::command::hold::HoldCommand::RecordCell`].
pub(super) fn record_cell(set: &mut ChangeSet<'_>, adopted: AdoptedCell) -> Decision {
    let known = read::cell(set.view, &adopted.cell)?;
    if known.is_none_or(|known| cell::may_be_outdated(&known.state) || known.is_placeholder()) {
        return put_cell(set, adopted);
    }
    Ok(Done::Ok)
}

fn put_cell(set: &mut ChangeSet<'_>, adopted: AdoptedCell) -> Decision {
    let AdoptedCell { cell: id, blueprint, blueprint_hash, region, capacity, nodes, last_node, created, waived } =
        adopted;
    let known = read::cell(set.view, &id)?;
    let fresh = Cell::new(blueprint, blueprint_hash, CellState::Active, capacity.accounts, created);
    let before = known.as_ref().unwrap_or(&fresh);
    let mut record = Cell {
        accounts: before.accounts,
        last_node: before.last_node.max(last_node),
        created: before.created,
        reserved: before.reserved,
        vouched: if waived { Vouched::Waived } else { before.vouched.clone() },
        nodes,
        since: set.time(),
        region,
        declared: capacity,
        ..fresh.clone()
    };
    if let Some(why) = record.unvouched(set.time()) {
        let why =
            if record.is_placeholder() { "it has not answered since the directory was restored".into() } else { why };
        record.state = CellState::Closed { by: ClosedBy::Certificate { why } };
    }
    set.put_cell(&id, &record)?;
    set.meta.cells += u64::from(known.is_none());
    cells::apply::publish(set, id, record.nodes)?;
    Ok(Done::Ok)
}

/// Adds missing accounts, and updates existing ones from their cell.
fn adopt_accounts(set: &mut ChangeSet<'_>, cell: &CellId, accounts: Vec<AdoptedAccount>) -> Decision {
    let known = set.require_cell(cell)?;
    let mut home = known.clone();
    // Reservations to release, by cell.
    let mut freed: Vec<(CellId, Figures)> = Vec::new();
    for adopted in accounts {
        let id = adopted.account;
        let reserved = adopted.reserved;
        let known = read::account(set.view, id)?;
        let is_later =
            known.as_ref().is_some_and(|known| account::is_settled(known.state) && adopted.epoch > known.epoch);
        if is_later {
            freed.extend(moves::apply::overtaken(set, id, cell)?);
        }
        let (was, is) = match known {
            Some(known) if known.cell == *cell => (known.reserved, update_account(set, known, adopted)?),
            // The account moved here after the snapshot was taken.
            Some(known) if is_later => {
                freed.push((known.cell.clone(), known.reserved));
                if let Some(group) = &known.apart {
                    set.delete_apart(group, &known.cell);
                    set.put_apart(group, cell);
                }
                home.accounts += 1;
                (Figures::default(), update_account(set, Account { cell: cell.clone(), ..known }, adopted)?)
            }
            None if add_account(set, cell, adopted)? => {
                home.accounts += 1;
                set.meta.accounts += 1;
                (Figures::default(), reserved)
            }
            // Another cell serves the account, or another account has its address.
            Some(_) | None => continue,
        };
        home.reserved = home.reserved.zip(was, u64::saturating_sub).zip(is, u64::saturating_add);
    }
    let mut cells = BTreeMap::from([(cell.clone(), home)]);
    free_places(set, &mut cells, freed)?;
    for (id, record) in cells.iter().filter(|(id, record)| *id != cell || **record != known) {
        set.reserve(id, record);
    }
    Ok(Done::Ok)
}

/// Subtracts one account and its reservation for each entry of `freed`. Reads any record that `cells` lacks; the caller stores them.
fn free_places(
    set: &ChangeSet<'_>,
    cells: &mut BTreeMap<CellId, Cell>,
    freed: Vec<(CellId, Figures)>,
) -> Result<(), StoreError> {
    for (id, room) in freed {
        if !cells.contains_key(&id) {
            cells.extend(read::cell(set.view, &id)?.map(|record| (id.clone(), record)));
        }
        if let Some(record) = cells.get_mut(&id) {
            record.accounts = record.accounts.saturating_sub(1);
            record.reserved = record.reserved.zip(room, u64::saturating_sub);
        }
    }
    Ok(())
}

fn add_account(set: &mut ChangeSet<'_>, cell: &CellId, adopted: AdoptedAccount) -> Result<bool, StoreError> {
    let id = adopted.account;
    let unique = account::unique_email(&adopted.email);
    if read::email(set.view, &unique)?.is_some_and(|holder| holder != id) {
        return Ok(false);
    }
    let record = Account {
        epoch: adopted.epoch,
        state: if adopted.suspended { AccountState::Suspended } else { AccountState::Active },
        keys: add_keys(set, id, &adopted.keys, &adopted.disabled_keys)?,
        limits: adopted.limits,
        limits_version: adopted.limits_version,
        limits_in_cell: adopted.limits_version,
        quota: adopted.quota,
        reserved: adopted.reserved,
        settings_version: adopted.settings_version,
        settings_in_cell: adopted.settings_version,
        ..Account::new(adopted.display_name, adopted.email, cell.clone(), set.time())
    };
    set.put_email(&unique, id);
    set.put_account(id, &record)?;
    set.publish(&Change::Account { account: id, home: Home { cell: record.cell, epoch: record.epoch } });
    Ok(true)
}

/// Returns what is reserved for the account now.
fn update_account(set: &mut ChangeSet<'_>, mut known: Account, adopted: AdoptedAccount) -> Result<Figures, StoreError> {
    if !account::is_settled(known.state) {
        return Ok(known.reserved);
    }
    let id = adopted.account;
    let before = known.clone();
    let missing: Vec<_> = adopted.keys.into_iter().filter(|key| !known.keys.contains(key)).collect();
    let added = add_keys(set, id, &missing, &adopted.disabled_keys)?;
    known.keys.extend(added);
    if adopted.limits_version > known.limits_version {
        known.limits = adopted.limits;
        (known.limits_version, known.limits_in_cell) = (adopted.limits_version, adopted.limits_version);
    }
    // A restore takes the version of the settings back to that of the backup.
    let may_be_restored =
        set.format >= V13 && known.state == AccountState::Deleted && adopted.epoch > known.epoch && is_recovering(set)?;
    if adopted.settings_version > known.settings_version || may_be_restored {
        // Keys that were disabled before format 13 have no restriction.
        for key in &adopted.disabled_keys {
            if let Some(record) = read::key(set.view, key)?.filter(|record| set.format >= V13 && record.account == id) {
                set.put_key(key, &Key { disabled: true, ..record })?;
            }
        }
        known.quota = adopted.quota;
        known.reserved = adopted.reserved;
        (known.settings_version, known.settings_in_cell) = (adopted.settings_version, adopted.settings_version);
        let state = if adopted.suspended { AccountState::Suspended } else { AccountState::Active };
        if known.state == AccountState::Deleted {
            // The account may have been undeleted after the snapshot. Suspension also blocks access, but never leads to a purge.
            set.delete_deletion(id);
        }
        if known.state != state {
            known.state = state;
            known.since = set.time();
        }
    }
    if adopted.epoch > known.epoch {
        known.epoch = adopted.epoch;
        set.publish(&Change::Account { account: id, home: Home { cell: known.cell.clone(), epoch: known.epoch } });
    }
    if known != before {
        set.put_account(id, &known)?;
        // The delivery imposes the restrictions that the cell has missed.
        if !read::restrictions(set.view, Some(id))?.is_empty() {
            set.unsettled(&Unsettled::Settings(id));
        }
    }
    Ok(known.reserved)
}

/// Records keys that no account has, and returns them.
fn add_keys(
    set: &mut ChangeSet<'_>,
    account: AccountId,
    keys: &[AccessKeyId],
    disabled: &[AccessKeyId],
) -> Result<Vec<AccessKeyId>, StoreError> {
    let mut added = Vec::new();
    for key in keys {
        if read::key(set.view, key)?.is_some_and(|known| known.account != account) {
            continue;
        }
        let record = Key { account, state: KeyState::Active, created: set.time(), disabled: disabled.contains(key) };
        set.put_key(key, &record)?;
        set.publish(&Change::Key { key: key.clone(), account });
        added.push(key.clone());
    }
    Ok(added)
}

fn adopt_buckets(set: &mut ChangeSet<'_>, buckets: Vec<AdoptedBucket>) -> Decision {
    let mut counts = BTreeMap::new();
    for AdoptedBucket { bucket: name, account, claim } in buckets {
        let known = read::bucket(set.view, &name)?;
        if known.as_ref().is_some_and(|known| known.account != account) || read::account(set.view, account)?.is_none() {
            continue;
        }
        if known.as_ref().is_some_and(|known| known.committed && known.claim == claim) {
            continue;
        }
        set.put_bucket(&name, &Bucket { account, claim, committed: true, claimed: set.time() });
        set.settled(&Unsettled::Bucket(name.clone()));
        set.meta.last_claim = set.meta.last_claim.max(claim);
        if known.is_none() {
            set.publish(&Change::Bucket { bucket: name, account });
            set.meta.buckets += 1;
            *counts.entry(account).or_insert(0_u64) += 1;
        }
    }
    for (id, added) in counts {
        if let Some(mut account) = read::account(set.view, id)? {
            account.buckets += added;
            set.count_buckets(id, &account);
        }
    }
    Ok(Done::Ok)
}

fn is_recovering(set: &ChangeSet<'_>) -> Result<bool, StoreError> {
    Ok(read::fleet(set.view)?.is_some_and(|fleet| fleet.recovery == Recovery::Comparing)
        || read::hold(set.view)?.is_some())
}

fn drop_buckets(set: &mut ChangeSet<'_>, buckets: &[(String, ClaimId)]) -> Decision {
    if !is_recovering(set)? {
        return Err(Refusal::NotRecovering.into());
    }
    let mut counts = BTreeMap::new();
    for (name, claim) in buckets {
        let Some(bucket) = read::bucket(set.view, name)?.filter(|bucket| bucket.claim == *claim) else { continue };
        buckets::apply::free(set, name.clone());
        *counts.entry(bucket.account).or_insert(0_u64) += 1;
    }
    for (id, removed) in counts {
        if let Some(mut account) = read::account(set.view, id)? {
            account.buckets = account.buckets.saturating_sub(removed);
            set.count_buckets(id, &account);
        }
    }
    Ok(Done::Ok)
}

fn drop_accounts(set: &mut ChangeSet<'_>, keys: Vec<AccessKeyId>, accounts: Vec<AccountId>) -> Decision {
    if !is_recovering(set)? {
        return Err(Refusal::NotRecovering.into());
    }
    let mut holders: BTreeMap<AccountId, Vec<AccessKeyId>> = BTreeMap::new();
    for key in keys {
        if let Some(record) = read::key(set.view, &key)?.filter(|record| !accounts.contains(&record.account)) {
            apply::keys::remove(set, &key)?;
            holders.entry(record.account).or_default().push(key);
        }
    }
    for (id, gone) in holders {
        if let Some(mut account) = read::account(set.view, id)? {
            account.keys.retain(|key| !gone.contains(key));
            set.put_account(id, &account)?;
        }
    }
    let mut homes: BTreeMap<CellId, (u64, Figures)> = BTreeMap::new();
    for id in accounts {
        let Some(record) = read::account(set.view, id)? else { continue };
        accounts::apply::unpublish(set, id, &record)?;
        accounts::apply::remove(set, id, &record)?;
        let (count, reserved) = homes.entry(record.cell.clone()).or_default();
        *count = *count + 1;
        *reserved = reserved.zip(record.reserved, u64::saturating_add);
    }
    for (id, (count, reserved)) in homes {
        if let Some(mut cell) = read::cell(set.view, &id)? {
            cell.accounts = cell.accounts.saturating_sub(count);
            cell.reserved = cell.reserved.zip(reserved, u64::saturating_sub);
            set.reserve(&id, &cell);
        }
    }
    Ok(Done::Ok)
}
