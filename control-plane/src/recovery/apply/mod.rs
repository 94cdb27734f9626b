//! Applies the commands that set the fleet id and import records from a snapshot or from the cells.
//!
//! Cells are authoritative for the accounts, access keys and bucket names that they store. An import never reassigns a
//! bucket name, access key or email address. If two accounts have the same one, it is skipped for the second account
//! and reported as a conflict.

pub mod configuration;
pub mod hold;
#[cfg(test)]
pub(crate) mod tests;
pub mod write_off;
#[cfg(test)]
mod write_off_tests;

use crate::{
    accounts::{self, apply},
    buckets, cells,
    directory::{
        apply::backup_expiry,
        change_set::{ApplyResult, ChangeSet},
        command::{
            CommandResult, RecoveryStep, Rejection,
            recovery::{ImportedAccount, ImportedBucket, ImportedCell, ImportedRow},
        },
        format::V13,
        keys::{self, PendingItem},
        read,
        record::{
            AccessKeyRecord, Account, BucketRecord, Cell, CertificateStatus, KeyState,
            fleet::{FleetRecord, RecoveryState},
            placement::{CellPurpose, StoredCellPurpose},
            target_claims::TargetClaims,
        },
        rules::{account, cell, standalone},
    },
    provision::temporary,
    transfers::moves,
};
use bulkhead_api::{CellState, ClosedBy};
use bulkhead_model::{
    AccessKeyId, AccountId, CellId, ClaimId, FleetId,
    api::control_plane::{AccountState, ResourceAmounts},
    routing::RoutingChange,
};
use bulkhead_raft_store::StoreError;
use std::collections::BTreeMap;

pub fn apply_step(changes: &mut ChangeSet<'_>, step: RecoveryStep) -> ApplyResult {
    changes.skips_derived_restrictions = true;
    match step {
        RecoveryStep::InitialiseFleet { fleet } => create_fleet(changes, fleet),
        RecoveryStep::StartRecovery { fleet, snapshot_hash } => start_recovery(changes, fleet, snapshot_hash),
        RecoveryStep::ImportSnapshotRows { rows } => import_snapshot_rows(changes, rows),
        RecoveryStep::FinishImport => finish_import(changes),
        RecoveryStep::MarkOutOfDate => mark_directory_out_of_date(changes),
        RecoveryStep::ImportCell(imported) => import_cell(changes, imported),
        RecoveryStep::ImportAccounts { cell, accounts } => import_accounts(changes, &cell, accounts),
        RecoveryStep::ImportBuckets { buckets } => import_buckets(changes, buckets),
        RecoveryStep::DropBuckets { buckets } => drop_buckets(changes, &buckets),
        RecoveryStep::DropKeysAndAccounts { keys, accounts } => drop_keys_and_accounts(changes, keys, accounts),
        RecoveryStep::FinishComparison { last_claim } => finish_comparison(changes, last_claim),
        RecoveryStep::AdvanceRoutingVersion { to } => {
            // Leave a gap in the routing table's version numbers, which forces routers to fetch the whole table.
            changes.meta.routing_version = changes.meta.routing_version.max(to);
            Ok(CommandResult::Ok)
        }
    }
}

fn create_fleet(changes: &mut ChangeSet<'_>, id: FleetId) -> ApplyResult {
    if read::fleet(changes.view)?.is_none() {
        changes.put_fleet(&FleetRecord {
            id,
            id_assigned_at: changes.command_time(),
            recovery: RecoveryState::NotRecovering,
        })?;
    }
    Ok(CommandResult::Ok)
}

/// Starts importing into an empty directory. Safe to retry with the same snapshot.
fn start_recovery(changes: &mut ChangeSet<'_>, id: FleetId, snapshot_hash: Option<String>) -> ApplyResult {
    let recovery =
        snapshot_hash.map_or(RecoveryState::Comparing, |snapshot_hash| RecoveryState::Importing { snapshot_hash });
    match read::fleet(changes.view)? {
        Some(existing) if existing.id == id && existing.recovery == recovery => Ok(CommandResult::Ok),
        Some(existing) => Err(Rejection::FleetIdAlreadySet(existing.id).into()),
        None => {
            changes.put_fleet(&FleetRecord { id, id_assigned_at: changes.command_time(), recovery })?;
            Ok(CommandResult::Ok)
        }
    }
}

fn import_snapshot_rows(changes: &mut ChangeSet<'_>, rows: Vec<ImportedRow>) -> ApplyResult {
    if !matches!(read::fleet(changes.view)?, Some(FleetRecord { recovery: RecoveryState::Importing { .. }, .. })) {
        return Err(Rejection::NotRecovering.into());
    }

    // Do not import the snapshot's record of the cells that a recovery is waiting for. It belongs to an earlier
    // recovery, and would allow this recovery to finish before any cell is compared.
    for row in rows.into_iter().filter(|row| (row.family, row.key.as_slice()) != (keys::META.index, keys::HOLD_KEY)) {
        let family = keys::FAMILIES.iter().find(|family| family.index == row.family);
        let unknown_family_error =
            || StoreError::Corrupt { subject: "imported row", reason: format!("unknown key family {}", row.family) };
        changes.import_snapshot_row(*family.ok_or_else(unknown_family_error)?, row)?;
    }

    Ok(CommandResult::Ok)
}

fn finish_import(changes: &mut ChangeSet<'_>) -> ApplyResult {
    match read::fleet(changes.view)? {
        Some(fleet) if matches!(fleet.recovery, RecoveryState::Importing { .. }) => {
            changes.put_fleet(&FleetRecord { recovery: RecoveryState::Comparing, ..fleet })?;
            Ok(CommandResult::Ok)
        }
        Some(FleetRecord { recovery: RecoveryState::Comparing, .. }) => Ok(CommandResult::Ok),
        Some(_) | None => Err(Rejection::NotRecovering.into()),
    }
}

fn mark_directory_out_of_date(changes: &mut ChangeSet<'_>) -> ApplyResult {
    if let Some(fleet) = read::fleet(changes.view)?.filter(|fleet| fleet.recovery == RecoveryState::NotRecovering) {
        changes.put_fleet(&FleetRecord { recovery: RecoveryState::Comparing, ..fleet })?;
    }
    Ok(CommandResult::Ok)
}

fn finish_comparison(changes: &mut ChangeSet<'_>, last_claim: ClaimId) -> ApplyResult {
    match read::fleet(changes.view)? {
        Some(FleetRecord { recovery: RecoveryState::Importing { .. }, .. }) => {
            return Err(Rejection::NotRecovering.into());
        }
        Some(fleet) if fleet.recovery == RecoveryState::Comparing => {
            changes.put_fleet(&FleetRecord { recovery: RecoveryState::NotRecovering, ..fleet })?;
            crate::declarations::apply::remove_all(changes)?;
            if crate::upgrade::TARGET_CLAIMS.is_open_at(changes.format_version) {
                let claims = TargetClaims { is_recovered: true, ..read::backups::target_claims(changes.view)? };
                changes.put(keys::META, TargetClaims::KEY.into(), &claims);
            }
            if read::has_unreviewed_token_misuse(changes.view)? {
                changes.hold_for_token_misuse_review()?;
            }
        }
        Some(_) | None => {}
    }

    changes.meta.last_claim = changes.meta.last_claim.max(last_claim);
    Ok(CommandResult::Ok)
}

/// Records a discovered cell with its current node addresses. If the snapshot shows the cell as still being stamped
/// (created), stamping is treated as finished.
fn import_cell(changes: &mut ChangeSet<'_>, imported: ImportedCell) -> ApplyResult {
    let existing = read::cell(changes.view, &imported.cell)?;
    if existing.is_some_and(|existing| cell::is_routed(&existing.state) && existing.nodes == imported.nodes) {
        return Ok(CommandResult::Ok);
    }
    put_imported_cell(changes, imported)
}

/// Records a cell that is missing from the directory, whose record says that it never went into service, or whose
/// record is only a placeholder for an unreachable cell. See
/// [`crate::directory::command::hold::HoldCommand::RecordCell`].
pub(super) fn record_cell(changes: &mut ChangeSet<'_>, imported: ImportedCell) -> ApplyResult {
    let existing = read::cell(changes.view, &imported.cell)?;
    if existing.is_none_or(|existing| cell::was_never_opened(&existing.state) || existing.is_placeholder()) {
        return put_imported_cell(changes, imported);
    }
    Ok(CommandResult::Ok)
}

fn put_imported_cell(changes: &mut ChangeSet<'_>, imported: ImportedCell) -> ApplyResult {
    let ImportedCell {
        cell: id,
        blueprint,
        blueprint_hash,
        region,
        capacity,
        nodes,
        last_node_id,
        created,
        is_certificate_waived,
    } = imported;
    let existing = read::cell(changes.view, &id)?;
    let new_record = Cell::new(blueprint, blueprint_hash, CellState::Active, capacity.accounts, created);
    let previous = existing.as_ref().unwrap_or(&new_record);

    let (certificate, declared_bytes) = match &previous.certificate {
        // The capacity of a standalone cell is not in its blueprint. The server reports the size of its disk again.
        _ if standalone::is_blueprint_hash(&new_record.blueprint_hash) => {
            (CertificateStatus::Standalone, previous.declared_capacity.bytes)
        }
        _ if is_certificate_waived => (CertificateStatus::Waived, capacity.bytes),
        CertificateStatus::Standalone => (CertificateStatus::Missing, capacity.bytes),
        previous_certificate => (previous_certificate.clone(), capacity.bytes),
    };

    let mut record = Cell {
        account_count: previous.account_count,
        last_node_id: previous.last_node_id.max(last_node_id),
        created: previous.created,
        reserved: previous.reserved,
        certificate,
        nodes,
        state_entered_at: changes.command_time(),
        region,
        declared_capacity: ResourceAmounts { bytes: declared_bytes, ..capacity },
        ..new_record.clone()
    };

    if let Some(reason) = record.invalid_certificate_reason(changes.command_time()) {
        let reason = if record.is_placeholder() {
            "it has not answered since the directory was restored".into()
        } else {
            reason
        };
        record.state = CellState::Closed { by: ClosedBy::Certificate { reason } };
    }

    // The drill or rollout that needed a temporary cell cannot continue, so the cell only waits to be removed.
    if changes.format_version >= V13 && temporary::is_generated_name(&record.blueprint) {
        let purpose = if id.as_str().starts_with("drill-") { CellPurpose::Drill } else { CellPurpose::Trial };
        changes.put(keys::META, keys::cell_purpose(&id), &StoredCellPurpose { cell_created: record.created, purpose });
        record.state = CellState::Closed { by: ClosedBy::Operator };
    }

    changes.put_cell(&id, &record)?;
    changes.meta.cell_count += u64::from(existing.is_none());
    cells::apply::publish_to_routers(changes, id, record.nodes)?;
    Ok(CommandResult::Ok)
}

/// Adds missing accounts, and updates existing ones from their cell.
fn import_accounts(changes: &mut ChangeSet<'_>, cell: &CellId, accounts: Vec<ImportedAccount>) -> ApplyResult {
    let original_cell = changes.require_cell(cell)?;
    let mut updated_cell = original_cell.clone();
    // The reserved capacity that accounts give back, each with the cell in which it was reserved.
    let mut released_reservations: Vec<(CellId, ResourceAmounts)> = Vec::new();
    for imported in accounts {
        let id = imported.account;
        backup_expiry::end(changes, id)?;

        let reserved = imported.reserved;
        let existing = read::account(changes.view, id)?;
        let has_newer_epoch = existing
            .as_ref()
            .is_some_and(|existing| account::is_in_stable_state(existing.state) && imported.epoch > existing.epoch);
        if has_newer_epoch {
            released_reservations.extend(moves::apply::end_superseded_move(changes, id, cell)?);
        }

        let (old_reservation, new_reservation) = match existing {
            Some(existing) if existing.cell == *cell => {
                (existing.reserved, update_account(changes, existing, imported)?)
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
                    update_account(changes, Account { cell: cell.clone(), ..existing }, imported)?,
                )
            }
            None if add_account(changes, cell, imported)? => {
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
        changes.put_cell_without_audit(id, record);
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

fn add_account(changes: &mut ChangeSet<'_>, cell: &CellId, imported: ImportedAccount) -> Result<bool, StoreError> {
    let id = imported.account;
    let normalized_email = account::normalize_email(&imported.email);
    if read::account_id_by_email(changes.view, &normalized_email)?.is_some_and(|owner| owner != id) {
        return Ok(false);
    }

    let record = Account {
        epoch: imported.epoch,
        state: if imported.suspended { AccountState::Suspended } else { AccountState::Active },
        keys: add_access_keys(changes, id, &imported.keys, &imported.disabled_keys)?,
        limits: imported.limits,
        limits_version: imported.limits_version,
        confirmed_limits_version: imported.limits_version,
        quota: imported.quota,
        reserved: imported.reserved,
        settings_version: imported.settings_version,
        confirmed_settings_version: imported.settings_version,
        ..Account::new(imported.display_name, imported.email, cell.clone(), changes.command_time())
    };

    changes.put_email(&normalized_email, id);
    changes.put_account(id, &record)?;
    changes.publish_account_route(id, record.cell, record.epoch);
    Ok(true)
}

/// Updates an existing account from its cell's report, and returns the account's new reservation.
fn update_account(
    changes: &mut ChangeSet<'_>,
    mut existing: Account,
    imported: ImportedAccount,
) -> Result<ResourceAmounts, StoreError> {
    if !account::is_in_stable_state(existing.state) {
        return Ok(existing.reserved);
    }

    let id = imported.account;
    let original = existing.clone();
    let missing_keys: Vec<_> = imported.keys.into_iter().filter(|key| !existing.keys.contains(key)).collect();
    let added_keys = add_access_keys(changes, id, &missing_keys, &imported.disabled_keys)?;
    existing.keys.extend(added_keys);
    if imported.limits_version > existing.limits_version {
        existing.limits = imported.limits;
        (existing.limits_version, existing.confirmed_limits_version) =
            (imported.limits_version, imported.limits_version);
    }

    // An account that was restored from a backup has the backup's settings version, which may be lower than the
    // directory's. Its settings must still be imported.
    let may_be_restored_from_backup = changes.format_version >= V13
        && existing.state == AccountState::Deleted
        && imported.epoch > existing.epoch
        && is_recovering(changes)?;

    if imported.settings_version > existing.settings_version || may_be_restored_from_backup {
        // Copy each access key's disabled flag from the cell, because keys that were disabled before directory format
        // 13 have no restriction from which the flag could be restored.
        for key in &imported.disabled_keys {
            if let Some(record) = read::access_key(changes.view, key)?
                .filter(|record| changes.format_version >= V13 && record.account == id)
            {
                changes.put_access_key(key, &AccessKeyRecord { disabled: true, ..record })?;
            }
        }

        existing.quota = imported.quota;
        existing.reserved = imported.reserved;
        (existing.settings_version, existing.confirmed_settings_version) =
            (imported.settings_version, imported.settings_version);

        let state = if imported.suspended { AccountState::Suspended } else { AccountState::Active };
        if existing.state == AccountState::Deleted {
            // Cancel the scheduled purge, because the account may have been undeleted after the snapshot. If it was in
            // fact still deleted, it becomes suspended, which also blocks access but never leads to a purge.
            changes.remove_soft_deletion(id);
        }

        if existing.state != state {
            existing.state = state;
            existing.state_entered_at = changes.command_time();
        }
    }

    if imported.epoch > existing.epoch {
        existing.epoch = imported.epoch;
        changes.publish_account_route(id, existing.cell.clone(), existing.epoch);
    }

    if existing != original {
        changes.put_account(id, &existing)?;
        // Schedule sending the account's settings to its cell, which also sends any restrictions that the cell has
        // missed.
        if !read::restrictions(changes.view, Some(id))?.is_empty() {
            changes.mark_pending(&PendingItem::Settings(id));
        }
    }

    Ok(existing.reserved)
}

/// Records those of the access keys that do not belong to another account, and returns them.
fn add_access_keys(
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
            created_at: changes.command_time(),
            disabled: disabled.contains(key),
        };
        changes.put_access_key(key, &record)?;
        changes.publish_routing_change(&RoutingChange::Key { key: key.clone(), account });
        added_keys.push(key.clone());
    }

    Ok(added_keys)
}

fn import_buckets(changes: &mut ChangeSet<'_>, buckets: Vec<ImportedBucket>) -> ApplyResult {
    let mut bucket_counts_by_account = BTreeMap::new();
    for ImportedBucket { bucket: name, account, claim } in buckets {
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
            changes.put_account_without_audit(id, &account);
        }
    }

    Ok(CommandResult::Ok)
}

fn is_recovering(changes: &ChangeSet<'_>) -> Result<bool, StoreError> {
    Ok(read::fleet(changes.view)?.is_some_and(|fleet| fleet.recovery == RecoveryState::Comparing)
        || read::directory_hold(changes.view)?.is_some())
}

fn drop_buckets(changes: &mut ChangeSet<'_>, buckets: &[(String, ClaimId)]) -> ApplyResult {
    if !is_recovering(changes)? {
        return Err(Rejection::NotRecovering.into());
    }

    let mut bucket_counts_by_account = BTreeMap::new();
    for (name, claim) in buckets {
        let Some(bucket) = read::bucket(changes.view, name)?.filter(|bucket| bucket.claim == *claim) else { continue };
        buckets::apply::remove_name_record(changes, name.clone());
        *bucket_counts_by_account.entry(bucket.account).or_insert(0_u64) += 1;
    }

    for (id, removed_count) in bucket_counts_by_account {
        if let Some(mut account) = read::account(changes.view, id)? {
            account.bucket_count = account.bucket_count.saturating_sub(removed_count);
            changes.put_account_without_audit(id, &account);
        }
    }

    Ok(CommandResult::Ok)
}

fn drop_keys_and_accounts(
    changes: &mut ChangeSet<'_>,
    keys: Vec<AccessKeyId>,
    accounts: Vec<AccountId>,
) -> ApplyResult {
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
            changes.put_cell_without_audit(&id, &cell);
        }
    }

    Ok(CommandResult::Ok)
}
