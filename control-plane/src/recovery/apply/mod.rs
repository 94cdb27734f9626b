//! Applies the commands that set the fleet id and import records from a snapshot or from the cells.
//!
//! Cells are authoritative for the accounts, keys and bucket names that they store. An import never reassigns a bucket
//! name, access key or email address. If two accounts claim one, the second claim is skipped and reported as a
//! conflict.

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
        change_set::{ApplyResult, ChangeSet},
        command::{
            CommandResult, RecoveryStep, Rejection,
            recovery::{AdoptedAccount, AdoptedBucket, AdoptedCell, ImportedRow},
        },
        format::V13,
        keys::{self, PendingItem},
        read,
        record::{
            AccessKeyRecord, Account, BucketRecord, Cell, CertificateStatus, KeyState,
            fleet::{FleetRecord, Recovery},
        },
        rules::{account, cell},
    },
    transfers::moves,
};
use bulkhead_api::{CellState, ClosedBy};
use bulkhead_model::{
    AccessKeyId, AccountId, CellId, ClaimId, FleetId,
    api::control_plane::{AccountState, ResourceAmounts},
    routing::{AccountRoute, RoutingChange},
};
use bulkhead_raft_store::StoreError;
use std::collections::BTreeMap;

pub fn apply_step(changes: &mut ChangeSet<'_>, step: RecoveryStep) -> ApplyResult {
    changes.is_import = true;
    match step {
        RecoveryStep::Found { fleet } => create_fleet(changes, fleet),
        RecoveryStep::Begin { fleet, snapshot_hash } => start_recovery(changes, fleet, snapshot_hash),
        RecoveryStep::Import { rows } => import(changes, rows),
        RecoveryStep::FinishImport => finish_import(changes),
        RecoveryStep::Doubt => start_comparison(changes),
        RecoveryStep::AdoptCell(adopted) => import_cell(changes, adopted),
        RecoveryStep::AdoptAccounts { cell, accounts } => import_accounts(changes, &cell, accounts),
        RecoveryStep::AdoptBuckets { buckets } => import_buckets(changes, buckets),
        RecoveryStep::DropBuckets { buckets } => drop_buckets(changes, &buckets),
        RecoveryStep::DropAccounts { keys, accounts } => drop_accounts(changes, keys, accounts),
        RecoveryStep::Trust { last_claim } => finish_comparison(changes, last_claim),
        RecoveryStep::SkipVersions { to } => {
            // Leave a gap in the routing versions, which forces routers to fetch the whole table.
            changes.meta.routing_version = changes.meta.routing_version.max(to);
            Ok(CommandResult::Ok)
        }
    }
}

fn create_fleet(changes: &mut ChangeSet<'_>, id: FleetId) -> ApplyResult {
    if read::fleet(changes.view)?.is_none() {
        changes.put_fleet(&FleetRecord { id, since: changes.command_time(), recovery: Recovery::Done })?;
    }
    Ok(CommandResult::Ok)
}

/// Starts importing into an empty directory. Safe to retry with the same snapshot.
fn start_recovery(changes: &mut ChangeSet<'_>, id: FleetId, snapshot_hash: Option<String>) -> ApplyResult {
    let recovery = snapshot_hash.map_or(Recovery::Comparing, |snapshot_hash| Recovery::Importing { snapshot_hash });
    match read::fleet(changes.view)? {
        Some(existing) if existing.id == id && existing.recovery == recovery => Ok(CommandResult::Ok),
        Some(existing) => Err(Rejection::FleetIdAlreadySet(existing.id).into()),
        None => {
            changes.put_fleet(&FleetRecord { id, since: changes.command_time(), recovery })?;
            Ok(CommandResult::Ok)
        }
    }
}

fn import(changes: &mut ChangeSet<'_>, rows: Vec<ImportedRow>) -> ApplyResult {
    if !matches!(read::fleet(changes.view)?, Some(FleetRecord { recovery: Recovery::Importing { .. }, .. })) {
        return Err(Rejection::NotRecovering.into());
    }

    // Do not import the snapshot's hold record. It belongs to an earlier recovery, and would allow this recovery to
    // finish before any cell is compared.
    for row in rows.into_iter().filter(|row| (row.family, row.key.as_slice()) != (keys::META.index, keys::HOLD_KEY)) {
        let family = keys::FAMILIES.iter().find(|family| family.index == row.family);
        let unknown_family_error =
            || StoreError::Corrupt { subject: "imported row", reason: format!("unknown key family {}", row.family) };
        changes.import(*family.ok_or_else(unknown_family_error)?, row)?;
    }

    Ok(CommandResult::Ok)
}

fn finish_import(changes: &mut ChangeSet<'_>) -> ApplyResult {
    match read::fleet(changes.view)? {
        Some(fleet) if matches!(fleet.recovery, Recovery::Importing { .. }) => {
            changes.put_fleet(&FleetRecord { recovery: Recovery::Comparing, ..fleet })?;
            Ok(CommandResult::Ok)
        }
        Some(FleetRecord { recovery: Recovery::Comparing, .. }) => Ok(CommandResult::Ok),
        Some(_) | None => Err(Rejection::NotRecovering.into()),
    }
}

fn start_comparison(changes: &mut ChangeSet<'_>) -> ApplyResult {
    if let Some(fleet) = read::fleet(changes.view)?.filter(|fleet| fleet.recovery == Recovery::Done) {
        changes.put_fleet(&FleetRecord { recovery: Recovery::Comparing, ..fleet })?;
    }
    Ok(CommandResult::Ok)
}

fn finish_comparison(changes: &mut ChangeSet<'_>, last_claim: ClaimId) -> ApplyResult {
    match read::fleet(changes.view)? {
        Some(FleetRecord { recovery: Recovery::Importing { .. }, .. }) => return Err(Rejection::NotRecovering.into()),
        Some(fleet) if fleet.recovery == Recovery::Comparing => {
            changes.put_fleet(&FleetRecord { recovery: Recovery::Done, ..fleet })?;
            if read::is_review_pending(changes.view)? {
                changes.hold_for_review()?;
            }
        }
        Some(_) | None => {}
    }

    changes.meta.last_claim = changes.meta.last_claim.max(last_claim);
    Ok(CommandResult::Ok)
}

/// Records a discovered cell with its current node addresses. If the snapshot shows the cell as still being stamped
/// (created), stamping is treated as finished.
fn import_cell(changes: &mut ChangeSet<'_>, adopted: AdoptedCell) -> ApplyResult {
    let existing = read::cell(changes.view, &adopted.cell)?;
    if existing.is_some_and(|existing| cell::is_routed(&existing.state) && existing.nodes == adopted.nodes) {
        return Ok(CommandResult::Ok);
    }
    put_cell(changes, adopted)
}

/// See [`crate::directory::command::hold::HoldCommand::RecordCell`].
pub(super) fn record_cell(changes: &mut ChangeSet<'_>, adopted: AdoptedCell) -> ApplyResult {
    let existing = read::cell(changes.view, &adopted.cell)?;
    if existing.is_none_or(|existing| cell::may_be_outdated(&existing.state) || existing.is_placeholder()) {
        return put_cell(changes, adopted);
    }
    Ok(CommandResult::Ok)
}

fn put_cell(changes: &mut ChangeSet<'_>, adopted: AdoptedCell) -> ApplyResult {
    let AdoptedCell {
        cell: id,
        blueprint,
        blueprint_hash,
        region,
        capacity,
        nodes,
        last_node_id: last_node,
        created,
        is_certificate_waived: waived,
    } = adopted;
    let existing = read::cell(changes.view, &id)?;
    let new_record = Cell::new(blueprint, blueprint_hash, CellState::Active, capacity.accounts, created);
    let previous = existing.as_ref().unwrap_or(&new_record);

    let mut record = Cell {
        account_count: previous.account_count,
        last_node_id: previous.last_node_id.max(last_node),
        created: previous.created,
        reserved: previous.reserved,
        certificate: if waived { CertificateStatus::Waived } else { previous.certificate.clone() },
        nodes,
        state_entered_at: changes.command_time(),
        region,
        declared_capacity: capacity,
        ..new_record.clone()
    };

    if let Some(reason) = record.invalid_certificate_reason(changes.command_time()) {
        let reason = if record.is_placeholder() {
            "it has not answered since the directory was restored".into()
        } else {
            reason
        };
        record.state = CellState::Closed { by: ClosedBy::Certificate { why: reason } };
    }

    changes.put_cell(&id, &record)?;
    changes.meta.cell_count += u64::from(existing.is_none());
    cells::apply::publish_to_routers(changes, id, record.nodes)?;
    Ok(CommandResult::Ok)
}

/// Adds missing accounts, and updates existing ones from their cell.
fn import_accounts(changes: &mut ChangeSet<'_>, cell: &CellId, accounts: Vec<AdoptedAccount>) -> ApplyResult {
    let original_cell = changes.require_cell(cell)?;
    let mut updated_cell = original_cell.clone();
    // Reservations to release, by cell.
    let mut released_reservations: Vec<(CellId, ResourceAmounts)> = Vec::new();
    for adopted in accounts {
        let id = adopted.account;
        let reserved = adopted.reserved;
        let existing = read::account(changes.view, id)?;
        let has_newer_epoch = existing
            .as_ref()
            .is_some_and(|existing| account::is_settled(existing.state) && adopted.epoch > existing.epoch);
        if has_newer_epoch {
            released_reservations.extend(moves::apply::end_superseded_move(changes, id, cell)?);
        }

        let (old_reservation, new_reservation) = match existing {
            Some(existing) if existing.cell == *cell => {
                (existing.reserved, update_account(changes, existing, adopted)?)
            }
            // The account moved here after the snapshot was taken.
            Some(existing) if has_newer_epoch => {
                released_reservations.push((existing.cell.clone(), existing.reserved));
                if let Some(group) = &existing.anti_affinity_group {
                    changes.delete_anti_affinity(group, &existing.cell);
                    changes.put_anti_affinity(group, cell);
                }
                updated_cell.account_count += 1;
                (
                    ResourceAmounts::default(),
                    update_account(changes, Account { cell: cell.clone(), ..existing }, adopted)?,
                )
            }
            None if add_account(changes, cell, adopted)? => {
                updated_cell.account_count += 1;
                changes.meta.account_count += 1;
                (ResourceAmounts::default(), reserved)
            }
            // Skip the account if another cell serves it, or if another account has its email address.
            Some(_) | None => continue,
        };

        updated_cell.reserved = updated_cell
            .reserved
            .zip_with(old_reservation, u64::saturating_sub)
            .zip_with(new_reservation, u64::saturating_add);
    }

    let mut cells = BTreeMap::from([(cell.clone(), updated_cell)]);
    release_capacity(changes, &mut cells, released_reservations)?;
    for (id, record) in cells.iter().filter(|(id, record)| *id != cell || **record != original_cell) {
        changes.put_cell_reservation(id, record);
    }
    Ok(CommandResult::Ok)
}

/// Subtracts one account and its reservation from the cell of each entry in `released_reservations`. Loads any record
/// that is missing from `cells`. The caller stores the records.
fn release_capacity(
    changes: &ChangeSet<'_>,
    cells: &mut BTreeMap<CellId, Cell>,
    released_reservations: Vec<(CellId, ResourceAmounts)>,
) -> Result<(), StoreError> {
    for (id, reservation) in released_reservations {
        if !cells.contains_key(&id) {
            cells.extend(read::cell(changes.view, &id)?.map(|record| (id.clone(), record)));
        }
        if let Some(record) = cells.get_mut(&id) {
            record.account_count = record.account_count.saturating_sub(1);
            record.reserved = record.reserved.zip_with(reservation, u64::saturating_sub);
        }
    }

    Ok(())
}

fn add_account(changes: &mut ChangeSet<'_>, cell: &CellId, adopted: AdoptedAccount) -> Result<bool, StoreError> {
    let id = adopted.account;
    let unique_email = account::normalize_email(&adopted.email);
    if read::account_id_by_email(changes.view, &unique_email)?.is_some_and(|owner| owner != id) {
        return Ok(false);
    }

    let record = Account {
        epoch: adopted.epoch,
        state: if adopted.suspended { AccountState::Suspended } else { AccountState::Active },
        keys: add_keys(changes, id, &adopted.keys, &adopted.disabled_keys)?,
        limits: adopted.limits,
        limits_version: adopted.limits_version,
        confirmed_limits_version: adopted.limits_version,
        quota: adopted.quota,
        reserved: adopted.reserved,
        settings_version: adopted.settings_version,
        confirmed_settings_version: adopted.settings_version,
        ..Account::new(adopted.display_name, adopted.email, cell.clone(), changes.command_time())
    };

    changes.put_email(&unique_email, id);
    changes.put_account(id, &record)?;
    changes.publish_routing_change(&RoutingChange::Account {
        account: id,
        home: AccountRoute { cell: record.cell, epoch: record.epoch },
    });
    Ok(true)
}

/// Updates an existing account from its cell's report, and returns the account's new reservation.
fn update_account(
    changes: &mut ChangeSet<'_>,
    mut existing: Account,
    adopted: AdoptedAccount,
) -> Result<ResourceAmounts, StoreError> {
    if !account::is_settled(existing.state) {
        return Ok(existing.reserved);
    }

    let id = adopted.account;
    let original = existing.clone();
    let missing_keys: Vec<_> = adopted.keys.into_iter().filter(|key| !existing.keys.contains(key)).collect();
    let added_keys = add_keys(changes, id, &missing_keys, &adopted.disabled_keys)?;
    existing.keys.extend(added_keys);
    if adopted.limits_version > existing.limits_version {
        existing.limits = adopted.limits;
        (existing.limits_version, existing.confirmed_limits_version) = (adopted.limits_version, adopted.limits_version);
    }

    // An account that was restored from a backup has the backup's settings version, which may be lower than the
    // directory's. Its settings must still be imported.
    let may_be_restored = changes.format_version >= V13
        && existing.state == AccountState::Deleted
        && adopted.epoch > existing.epoch
        && is_recovering(changes)?;

    if adopted.settings_version > existing.settings_version || may_be_restored {
        // Copy the disabled flag from the cell, because keys that were disabled before format 13 have no restriction
        // record that could restore it.
        for key in &adopted.disabled_keys {
            if let Some(record) = read::access_key(changes.view, key)?
                .filter(|record| changes.format_version >= V13 && record.account == id)
            {
                changes.put_key(key, &AccessKeyRecord { disabled: true, ..record })?;
            }
        }

        existing.quota = adopted.quota;
        existing.reserved = adopted.reserved;
        (existing.settings_version, existing.confirmed_settings_version) =
            (adopted.settings_version, adopted.settings_version);

        let state = if adopted.suspended { AccountState::Suspended } else { AccountState::Active };
        if existing.state == AccountState::Deleted {
            // Cancel the scheduled purge, because the account may have been undeleted after the snapshot. If it was in
            // fact still deleted, it becomes suspended, which also blocks access but never leads to a purge.
            changes.remove_deletion_record(id);
        }

        if existing.state != state {
            existing.state = state;
            existing.state_entered_at = changes.command_time();
        }
    }

    if adopted.epoch > existing.epoch {
        existing.epoch = adopted.epoch;
        changes.publish_routing_change(&RoutingChange::Account {
            account: id,
            home: AccountRoute { cell: existing.cell.clone(), epoch: existing.epoch },
        });
    }

    if existing != original {
        changes.put_account(id, &existing)?;
        // Schedule a delivery of the account's settings, which also sends the cell any restrictions that it has missed.
        if !read::restrictions(changes.view, Some(id))?.is_empty() {
            changes.mark_pending(&PendingItem::Settings(id));
        }
    }

    Ok(existing.reserved)
}

/// Records the keys that do not belong to another account, and returns them.
fn add_keys(
    changes: &mut ChangeSet<'_>,
    account: AccountId,
    keys: &[AccessKeyId],
    disabled: &[AccessKeyId],
) -> Result<Vec<AccessKeyId>, StoreError> {
    let mut added_keys = Vec::new();
    for key in keys {
        if read::access_key(changes.view, key)?.is_some_and(|existing| existing.account != account) {
            continue;
        }
        let record = AccessKeyRecord {
            account,
            state: KeyState::Active,
            created: changes.command_time(),
            disabled: disabled.contains(key),
        };
        changes.put_key(key, &record)?;
        changes.publish_routing_change(&RoutingChange::Key { key: key.clone(), account });
        added_keys.push(key.clone());
    }

    Ok(added_keys)
}

fn import_buckets(changes: &mut ChangeSet<'_>, buckets: Vec<AdoptedBucket>) -> ApplyResult {
    let mut bucket_counts_by_account = BTreeMap::new();
    for AdoptedBucket { bucket: name, account, claim } in buckets {
        let existing = read::bucket(changes.view, &name)?;
        if existing.as_ref().is_some_and(|existing| existing.account != account)
            || read::account(changes.view, account)?.is_none()
        {
            continue;
        }

        if existing.as_ref().is_some_and(|existing| existing.committed && existing.claim == claim) {
            continue;
        }

        changes
            .put_bucket(&name, &BucketRecord { account, claim, committed: true, claimed_at: changes.command_time() });
        changes.clear_pending(&PendingItem::BucketClaim(name.clone()));
        changes.meta.last_claim = changes.meta.last_claim.max(claim);
        if existing.is_none() {
            changes.publish_routing_change(&RoutingChange::Bucket { bucket: name, account });
            changes.meta.bucket_count += 1;
            *bucket_counts_by_account.entry(account).or_insert(0_u64) += 1;
        }
    }

    for (id, added_count) in bucket_counts_by_account {
        if let Some(mut account) = read::account(changes.view, id)? {
            account.bucket_count += added_count;
            changes.put_account_bucket_count(id, &account);
        }
    }

    Ok(CommandResult::Ok)
}

fn is_recovering(changes: &ChangeSet<'_>) -> Result<bool, StoreError> {
    Ok(read::fleet(changes.view)?.is_some_and(|fleet| fleet.recovery == Recovery::Comparing)
        || read::recovery_hold(changes.view)?.is_some())
}

fn drop_buckets(changes: &mut ChangeSet<'_>, buckets: &[(String, ClaimId)]) -> ApplyResult {
    if !is_recovering(changes)? {
        return Err(Rejection::NotRecovering.into());
    }

    let mut bucket_counts_by_account = BTreeMap::new();
    for (name, claim) in buckets {
        let Some(bucket) = read::bucket(changes.view, name)?.filter(|bucket| bucket.claim == *claim) else { continue };
        buckets::apply::release_name(changes, name.clone());
        *bucket_counts_by_account.entry(bucket.account).or_insert(0_u64) += 1;
    }

    for (id, removed_count) in bucket_counts_by_account {
        if let Some(mut account) = read::account(changes.view, id)? {
            account.bucket_count = account.bucket_count.saturating_sub(removed_count);
            changes.put_account_bucket_count(id, &account);
        }
    }

    Ok(CommandResult::Ok)
}

fn drop_accounts(changes: &mut ChangeSet<'_>, keys: Vec<AccessKeyId>, accounts: Vec<AccountId>) -> ApplyResult {
    if !is_recovering(changes)? {
        return Err(Rejection::NotRecovering.into());
    }

    let mut removed_keys_by_account: BTreeMap<AccountId, Vec<AccessKeyId>> = BTreeMap::new();
    for key in keys {
        if let Some(record) = read::access_key(changes.view, &key)?.filter(|record| !accounts.contains(&record.account))
        {
            apply::keys::remove(changes, &key)?;
            removed_keys_by_account.entry(record.account).or_default().push(key);
        }
    }

    for (id, removed_keys) in removed_keys_by_account {
        if let Some(mut account) = read::account(changes.view, id)? {
            account.keys.retain(|key| !removed_keys.contains(key));
            changes.put_account(id, &account)?;
        }
    }

    let mut released_by_cell: BTreeMap<CellId, (u64, ResourceAmounts)> = BTreeMap::new();
    for id in accounts {
        let Some(record) = read::account(changes.view, id)? else { continue };
        accounts::apply::unpublish_routes(changes, id, &record)?;
        accounts::apply::remove_account_records(changes, id, &record)?;
        let (count, reserved) = released_by_cell.entry(record.cell.clone()).or_default();
        *count += 1;
        *reserved = reserved.zip_with(record.reserved, u64::saturating_add);
    }

    for (id, (count, reserved)) in released_by_cell {
        if let Some(mut cell) = read::cell(changes.view, &id)? {
            cell.account_count = cell.account_count.saturating_sub(count);
            cell.reserved = cell.reserved.zip_with(reserved, u64::saturating_sub);
            changes.put_cell_reservation(&id, &cell);
        }
    }

    Ok(CommandResult::Ok)
}
