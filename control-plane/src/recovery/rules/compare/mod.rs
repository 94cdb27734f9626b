//! Compares the directory with the accounts, access keys and buckets that a cell contains. Performs no I/O.
//!
//! The fleet keeps running during the comparison, so the directory is read both before and after the cells are queried.
//! A record that is missing from only one of these two views was created or deleted in between, and is ignored.

use crate::{
    directory::{
        command::recovery::{ImportedAccount, ImportedBucket, to_imported_account},
        read,
        record::{Account, KeyState, moves::StandbyPhase},
        rules::account::{is_in_stable_state, normalize_email},
    },
    limits::RECOVERY_CONFLICTS_MAX,
    transfers::moves,
};
use bulkhead_model::{
    AccessKeyId, AccountId, CellId, ClaimId, Epoch,
    api::{
        cell::{StoredAccount, StoredBucket},
        control_plane::AccountState,
    },
    inventory::{InventoryDigest, InventoryHasher},
};
use bulkhead_raft_store::{StateReader, StoreError};
use std::collections::{BTreeMap, BTreeSet, HashMap};

/// The directory's keys and buckets for one cell, except those that are being created or deleted.
#[derive(Debug, Default)]
pub struct DirectoryRecords {
    keys: Vec<(AccountId, AccessKeyId)>,
    buckets: Vec<(AccountId, String, ClaimId)>,
}

/// The accounts and buckets that one cell holds.
#[derive(Debug, Default)]
pub struct CellContents {
    pub accounts: Vec<StoredAccount>,
    pub buckets: Vec<StoredBucket>,
}

/// How the directory differs from one cell.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct DirectoryDiff {
    /// Accounts that are missing or out of date in the directory.
    pub accounts_to_import: Vec<ImportedAccount>,
    pub buckets_to_import: Vec<ImportedBucket>,
    /// Accounts that the directory shows as being deleted or purged, but whose deletion failed or was cancelled after
    /// the directory's state was saved.
    pub undeleted_accounts: Vec<AccountId>,
    /// Keys and buckets that the cell no longer has.
    pub removed: RemovedRecords,
    /// Descriptions of the records that two accounts or two cells claim.
    pub conflicts: Vec<String>,
}

/// Keys and bucket names that an account no longer has, according to the cell that serves it. Missing accounts are
/// handled by [`super::ownership`].
#[derive(Debug, Default, PartialEq, Eq)]
pub struct RemovedRecords {
    pub keys: Vec<AccessKeyId>,
    pub buckets: Vec<(String, ClaimId)>,
}

impl RemovedRecords {
    pub fn is_empty(&self) -> bool {
        self.keys.is_empty() && self.buckets.is_empty()
    }
}

impl DirectoryDiff {
    /// Whether the cell holds records that are missing from the directory.
    pub fn has_missing_records(&self) -> bool {
        !self.accounts_to_import.is_empty() || !self.buckets_to_import.is_empty() || !self.undeleted_accounts.is_empty()
    }
}

/// Computes, for each cell, a hash and counts of the accounts, keys and buckets that the directory has for it. The cell
/// computes the same from its own records.
pub fn inventory_digests(view: &dyn StateReader) -> Result<BTreeMap<CellId, InventoryDigest>, StoreError> {
    let (mut hashers, mut cell_by_account): (BTreeMap<CellId, InventoryHasher>, HashMap<AccountId, CellId>) =
        Default::default();
    read::for_each_account(view, |id, account| {
        let hasher = hashers.entry(account.cell.clone()).or_default();
        hasher.add_account(id, account.epoch, account.limits_version, account.settings_version);
        cell_by_account.insert(id, account.cell);
    })?;

    crate::recovery::read::for_each_access_key(view, |key, record| {
        if let Some(hasher) = cell_by_account.get(&record.account).and_then(|cell| hashers.get_mut(cell)) {
            hasher.add_key(&key, record.account);
        }
    })?;

    read::for_each_bucket(view, |name, bucket| {
        if let Some(hasher) = cell_by_account.get(&bucket.account).and_then(|cell| hashers.get_mut(cell)) {
            hasher.add_bucket(&name, bucket.account, bucket.claim);
        }
    })?;

    Ok(hashers.into_iter().map(|(cell, hasher)| (cell, hasher.finish())).collect())
}

/// Reads the directory's records for the cells in `contents_by_cell`. Omits accounts that are moving or are in another
/// cell, so that they are not mistaken for deleted accounts.
pub fn read_directory_records(
    view: &dyn StateReader,
    contents_by_cell: &BTreeMap<CellId, CellContents>,
) -> Result<BTreeMap<CellId, DirectoryRecords>, StoreError> {
    let mut records: BTreeMap<CellId, DirectoryRecords> =
        contents_by_cell.keys().map(|cell| (cell.clone(), DirectoryRecords::default())).collect();
    let mut moved_accounts: BTreeSet<AccountId> =
        moves::read::running_moves(view)?.into_iter().map(|(account, _)| account).collect();
    for (cell, account) in contents_by_cell
        .iter()
        .flat_map(|(cell, cell_contents)| cell_contents.accounts.iter().map(move |account| (cell, account)))
    {
        if read::account(view, account.account_id)?
            .is_some_and(|record| record.cell != *cell && record.epoch < account.epoch)
        {
            moved_accounts.insert(account.account_id);
        }
    }

    let mut cell_by_account: HashMap<AccountId, CellId> = HashMap::new();
    read::for_each_account(view, |id, Account { cell, state, .. }| {
        if records.contains_key(&cell) && is_in_stable_state(state) && !moved_accounts.contains(&id) {
            cell_by_account.insert(id, cell);
        }
    })?;

    crate::recovery::read::for_each_access_key(view, |key, record| {
        let owning_cell = cell_by_account.get(&record.account).filter(|_| record.state == KeyState::Active);
        if let Some(directory_records) = owning_cell.and_then(|cell| records.get_mut(cell)) {
            directory_records.keys.push((record.account, key));
        }
    })?;

    read::for_each_bucket(view, |name, bucket| {
        let owning_cell = cell_by_account.get(&bucket.account).filter(|_| bucket.committed);
        if let Some(directory_records) = owning_cell.and_then(|cell| records.get_mut(cell)) {
            directory_records.buckets.push((bucket.account, name, bucket.claim));
        }
    })?;

    Ok(records)
}

/// Returns how the directory differs from the contents of one cell. `directory_records` must have been read from
/// `view_before_cell_queries`.
pub fn diff_against_cell(
    cell: &CellId,
    cell_contents: &CellContents,
    directory_records: &DirectoryRecords,
    view_before_cell_queries: &dyn StateReader,
    view_after_cell_queries: &dyn StateReader,
) -> Result<DirectoryDiff, StoreError> {
    let mut differences = DirectoryDiff::default();
    let mut superseded_accounts = BTreeSet::new();
    for account in &cell_contents.accounts {
        if is_superseded(cell, account, view_after_cell_queries, &mut differences.conflicts)? {
            superseded_accounts.insert(account.account_id);
        } else {
            compare_account(cell, account, view_before_cell_queries, view_after_cell_queries, &mut differences)?;
        }
    }

    for bucket in cell_contents.buckets.iter().filter(|bucket| !superseded_accounts.contains(&bucket.account)) {
        compare_bucket(cell, bucket, view_before_cell_queries, view_after_cell_queries, &mut differences)?;
    }

    differences.conflicts.truncate(RECOVERY_CONFLICTS_MAX);
    let RemovedRecords { keys, buckets } =
        find_removed_records(cell_contents, directory_records, view_after_cell_queries)?;
    differences.removed.keys = keys;
    differences.removed.buckets.extend(buckets);
    Ok(differences)
}

/// Returns whether the cell's record of an account is outdated. This is the case if the account has moved or failed
/// over to another cell, or was deleted afterwards, and this cell has not been told yet.
fn is_superseded(
    cell: &CellId,
    cell_account: &StoredAccount,
    view: &dyn StateReader,
    conflicts: &mut Vec<String>,
) -> Result<bool, StoreError> {
    let id = cell_account.account_id;
    if let Some((assigned_cell, epoch)) = assigned_cell_and_epoch(view, id)? {
        return Ok(assigned_cell != *cell && epoch > cell_account.epoch);
    }
    if read::tombstones::account(view, id)?.is_some_and(|tombstone| tombstone.epoch >= cell_account.epoch) {
        return Ok(true);
    }

    // An account that was deleted before directory format 12 has no tombstone. If the directory records that the cell
    // lost the account in a failover, do not import it, and report a conflict instead.
    let is_deposed = read::moves::account_copy(view, id, cell)?
        .is_some_and(|copy| copy.standby_phase() == Some(StandbyPhase::Deposed));
    if is_deposed && read::written_off_account(view, id)?.is_none() {
        conflicts.push(unserved_account_message(id, cell));
        return Ok(true);
    }
    Ok(false)
}

/// Returns the conflict message for an account of which a cell has a copy although no cell serves it.
pub fn unserved_account_message(account: AccountId, cell: &CellId) -> String {
    format!(
        "account {account}: cell {cell} has a copy, but no cell serves the account and its deletion is not recorded, \
         so the copy is kept"
    )
}

fn compare_account(
    cell: &CellId,
    cell_account: &StoredAccount,
    view_before_cell_queries: &dyn StateReader,
    view_after_cell_queries: &dyn StateReader,
    differences: &mut DirectoryDiff,
) -> Result<(), StoreError> {
    let id = cell_account.account_id;
    let mut missing_keys = Vec::new();
    for key in &cell_account.keys {
        match read::access_key(view_after_cell_queries, key)? {
            Some(record) if record.account != id => {
                let other_account = record.account;
                differences.conflicts.push(format!(
                    "access key {key} is claimed by both account {other_account} and account {id} in cell {cell}"
                ));
            }
            Some(_) => {}
            None if read::access_key(view_before_cell_queries, key)?.is_none() => missing_keys.push(key.clone()),
            None => {}
        }
    }

    let Some(record) = read::account(view_after_cell_queries, id)? else {
        if read::account(view_before_cell_queries, id)?.is_some() {
            return Ok(());
        }

        match read::account_id_by_email(view_after_cell_queries, &normalize_email(&cell_account.email))?
            .filter(|owner| *owner != id)
        {
            Some(other_account) => differences.conflicts.push(format!(
                "e-mail address {} is claimed by both account {other_account} and account {id} in cell {cell}; the \
                 second account was not recovered",
                cell_account.email
            )),
            None => differences.accounts_to_import.push(to_imported_account(cell_account, missing_keys)),
        }

        return Ok(());
    };

    let has_newer_epoch =
        assigned_cell_and_epoch(view_after_cell_queries, id)?.is_some_and(|(_, epoch)| cell_account.epoch > epoch);
    if record.cell != *cell && !has_newer_epoch {
        differences
            .conflicts
            .push(format!("account {id} is assigned to cell {}, but also exists in cell {cell}", record.cell));
        return Ok(());
    }

    let is_newer = cell_account.limits_version > record.limits_version
        || cell_account.settings_version > record.settings_version
        || has_newer_epoch;
    if is_in_stable_state(record.state) && (is_newer || !missing_keys.is_empty()) {
        differences.accounts_to_import.push(to_imported_account(cell_account, missing_keys));
    }

    let is_being_deleted = matches!(record.state, AccountState::Purging | AccountState::Deleting);
    if is_being_deleted && cell_account.epoch == record.epoch && cell_account.settings_version > record.settings_version
    {
        differences.undeleted_accounts.push(id);
    }
    Ok(())
}

/// Returns the cell and the epoch that the directory has assigned to an account, even if routers do not know them yet.
fn assigned_cell_and_epoch(view: &dyn StateReader, account: AccountId) -> Result<Option<(CellId, Epoch)>, StoreError> {
    if let Some(record) = read::moves::running_move(view, account)? {
        let (cell, epoch) = record.state.current_owner();
        return Ok(Some((cell.clone(), epoch)));
    }
    Ok(read::account(view, account)?.map(|record| (record.cell, record.epoch)))
}

fn compare_bucket(
    cell: &CellId,
    cell_bucket: &StoredBucket,
    view_before_cell_queries: &dyn StateReader,
    view_after_cell_queries: &dyn StateReader,
    differences: &mut DirectoryDiff,
) -> Result<(), StoreError> {
    let StoredBucket { bucket, account, claim } = cell_bucket;
    match read::bucket(view_after_cell_queries, bucket)? {
        // The name has changed owners since the directory's state was saved. If the earlier owner still has the bucket,
        // the comparison with its cell reports the conflict.
        Some(record)
            if record.account != *account
                && record.claim < *claim
                && read::account(view_after_cell_queries, *account)?.is_some()
                && read::bucket(view_before_cell_queries, bucket)?
                    .is_some_and(|earlier| earlier.claim == record.claim) =>
        {
            differences.removed.buckets.push((bucket.clone(), record.claim));
            differences.buckets_to_import.push(to_imported_bucket(cell_bucket));
        }
        Some(record) if record.account != *account => {
            let other_account = record.account;
            differences.conflicts.push(format!(
                "bucket {bucket} is claimed by both account {other_account} and account {account} in cell {cell}"
            ));
        }
        Some(record) if record.claim >= *claim => {}
        // The name was released and claimed again, but the directory has lost that change.
        Some(_) => differences.buckets_to_import.push(to_imported_bucket(cell_bucket)),
        None if read::bucket(view_before_cell_queries, bucket)?.is_none() => {
            differences.buckets_to_import.push(to_imported_bucket(cell_bucket))
        }
        None => {}
    }

    Ok(())
}

fn to_imported_bucket(cell_bucket: &StoredBucket) -> ImportedBucket {
    ImportedBucket { bucket: cell_bucket.bucket.clone(), account: cell_bucket.account, claim: cell_bucket.claim }
}

fn find_removed_records(
    cell_contents: &CellContents,
    directory_records: &DirectoryRecords,
    view_after_cell_queries: &dyn StateReader,
) -> Result<RemovedRecords, StoreError> {
    let accounts: BTreeSet<AccountId> = cell_contents.accounts.iter().map(|account| account.account_id).collect();
    let keys: BTreeSet<&AccessKeyId> = cell_contents.accounts.iter().flat_map(|account| &account.keys).collect();
    let buckets: BTreeSet<&str> = cell_contents.buckets.iter().map(|bucket| bucket.bucket.as_str()).collect();
    let mut removed = RemovedRecords::default();
    for (_, key) in directory_records.keys.iter().filter(|(owner, key)| accounts.contains(owner) && !keys.contains(key))
    {
        if read::access_key(view_after_cell_queries, key)?.is_some_and(|record| record.state == KeyState::Active) {
            removed.keys.push(key.clone());
        }
    }

    for (owner, name, claim) in &directory_records.buckets {
        let is_missing = accounts.contains(owner) && !buckets.contains(name.as_str());
        if is_missing && read::bucket(view_after_cell_queries, name)?.is_some_and(|record| record.claim == *claim) {
            removed.buckets.push((name.clone(), *claim));
        }
    }

    Ok(removed)
}

#[cfg(test)]
pub(crate) mod tests;
