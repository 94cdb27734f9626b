//! Typed reads of the directory, on any [`StateReader`].

pub mod backups;
pub mod host_config;
pub mod hosts;
pub mod key_claims;
pub mod moves;
pub mod placement;
pub mod secrets;
pub mod tombstones;
pub mod workers;

use super::{
    format::{self, Record},
    keys,
    record::{
        AccessKeyRecord, Account, AuditRecord, BlueprintRecord, BucketRecord, Cell, CertificateRecord, Counters,
        DirectoryMeta, EmailOwner, IdempotencyKey, IdempotentRequest, OperationRecord, TokenRecord,
        disaster_recovery::{LastFreshnessMarker, StoredRestrictions, WrittenOffAccount, WrittenOffCell},
        expelled::{ExpelledNode, ExpelledWriteRecovery},
        fleet::{DirectoryHold, FleetRecord, RecoveryState},
        lost_node::LostNode,
        rollout::{BuildProofs, BuildRollout},
        setting::SettingsVersion,
    },
};
use bulkhead_model::{
    AccessKeyId, AccountId, CellId, NodeId, Timestamp, restrictions::Restriction, restrictions::Restrictions,
};
use bulkhead_raft_store::{StateColumnFamily, StateReader, StoreError};

pub fn get<T: Record>(view: &dyn StateReader, family: StateColumnFamily, key: &[u8]) -> Result<Option<T>, StoreError> {
    Ok(view.get(family, key)?.map(|bytes| format::decode(&bytes)).transpose()?)
}

/// Returns the node that was most recently declared lost in a cell.
pub fn lost_node(view: &dyn StateReader, id: &CellId) -> Result<Option<NodeId>, StoreError> {
    let created_at = cell(view, id)?.map(|cell| cell.created);
    let lost: Option<LostNode> = get(view, keys::META, &keys::lost_node(id))?;
    Ok(lost.filter(|lost| Some(lost.cell_created) == created_at).map(|lost| lost.node))
}

/// The last rollout of a build.
pub fn last_rollout(view: &dyn StateReader) -> Result<Option<BuildRollout>, StoreError> {
    get(view, keys::META, keys::ROLLOUT_KEY)
}

pub fn proven_builds(view: &dyn StateReader) -> Result<BuildProofs, StoreError> {
    Ok(get(view, keys::META, keys::BUILD_PROOFS_KEY)?.unwrap_or_default())
}

/// Decodes at most `max` entries of a column family, starting at key `from`.
pub fn scan<T>(
    view: &dyn StateReader,
    family: StateColumnFamily,
    from: &[u8],
    max: usize,
    mut decode_entry: impl FnMut(&[u8], &[u8]) -> Result<T, StoreError>,
) -> Result<Vec<T>, StoreError> {
    let mut records = Vec::new();
    let mut cursor = view.cursor(family);
    cursor.seek(from)?;
    while let Some((key, value)) = cursor.entry() {
        if records.len() == max {
            break;
        }
        records.push(decode_entry(key, value)?);
        cursor.advance()?;
    }

    Ok(records)
}

/// Returns all records in [`keys::META`] whose keys begin with `prefix`, each with the id that `parse_id` reads from
/// the rest of its key.
pub fn scan_prefix<K, T: Record>(
    view: &dyn StateReader,
    prefix: &str,
    parse_id: impl Fn(&[u8]) -> Result<K, StoreError>,
) -> Result<Vec<(K, T)>, StoreError> {
    scan_prefix_up_to(view, prefix, usize::MAX, parse_id)
}

pub fn scan_prefix_up_to<K, T: Record>(
    view: &dyn StateReader,
    prefix: &str,
    max: usize,
    parse_id: impl Fn(&[u8]) -> Result<K, StoreError>,
) -> Result<Vec<(K, T)>, StoreError> {
    let mut cursor = view.cursor(keys::META);
    let mut records = Vec::new();
    cursor.seek(prefix.as_bytes())?;
    while records.len() < max
        && let Some((key, value)) = cursor.entry()
        && let Some(key_suffix) = key.strip_prefix(prefix.as_bytes())
    {
        records.push((parse_id(key_suffix)?, format::decode(value)?));
        cursor.advance()?;
    }

    Ok(records)
}

/// Parses an id from a key that holds its text.
pub fn parse_text_id<T: std::str::FromStr<Err: std::fmt::Display>>(
    record_kind: &'static str,
    key: &[u8],
) -> Result<T, StoreError> {
    let text = std::str::from_utf8(key)
        .map_err(|error| StoreError::Corrupt { subject: record_kind, reason: error.to_string() })?;
    text.parse().map_err(|error: T::Err| StoreError::Corrupt { subject: record_kind, reason: error.to_string() })
}

pub fn parse_big_endian(record_kind: &'static str, key: &[u8]) -> Result<u64, StoreError> {
    let bytes = key
        .try_into()
        .map_err(|_| StoreError::Corrupt { subject: record_kind, reason: format!("{} bytes, not 8", key.len()) })?;
    Ok(u64::from_be_bytes(bytes))
}

pub fn decode_account_id(key: &[u8]) -> Result<AccountId, StoreError> {
    let value = parse_big_endian("account key", key)?;
    AccountId::new(value).map_err(|error| StoreError::Corrupt { subject: "account key", reason: error.to_string() })
}

/// Returns the routing version, the last claim id, and the numbers of accounts, buckets and cells. All are zero in an
/// empty directory.
pub fn meta(view: &dyn StateReader) -> Result<DirectoryMeta, StoreError> {
    Ok(get(view, keys::META, keys::META_KEY)?.unwrap_or_default())
}

/// Returns the fleet that the directory belongs to. Returns `None` for an empty directory, and for a directory of an
/// earlier format that has no fleet id yet.
pub fn fleet(view: &dyn StateReader) -> Result<Option<FleetRecord>, StoreError> {
    get(view, keys::META, keys::FLEET_RECORD_KEY)
}

/// Returns the record of the directory's hold, which lists the cells that the directory's recovery is waiting for.
pub fn directory_hold(view: &dyn StateReader) -> Result<Option<DirectoryHold>, StoreError> {
    get(view, keys::META, keys::HOLD_KEY)
}

/// Returns whether the directory may lack changes that the cells have, in which case nothing may be deleted, reassigned
/// or resumed.
pub fn is_on_hold(view: &dyn StateReader) -> Result<bool, StoreError> {
    Ok(fleet(view)?.is_some_and(|fleet| fleet.recovery != RecoveryState::NotRecovering)
        || directory_hold(view)?.is_some())
}

/// Whether an API token was used to make changes after it was revoked, and no operator has reviewed those changes yet.
pub fn has_unreviewed_token_misuse(view: &dyn StateReader) -> Result<bool, StoreError> {
    Ok(restrictions(view, None)?.imposed().any(|restriction| matches!(restriction, Restriction::MisusedToken(_))))
}

/// An account.
pub fn account(view: &dyn StateReader, id: AccountId) -> Result<Option<Account>, StoreError> {
    get(view, keys::ACCOUNTS, &keys::account(id))
}

/// Returns the regions that an account may be in. An account without recorded regions stays in the region of its cell.
/// `default_region` is the control plane's region.
pub fn allowed_regions(
    view: &dyn StateReader,
    account: &Account,
    default_region: &str,
) -> Result<Vec<String>, StoreError> {
    if !account.allowed_regions.is_empty() {
        return Ok(account.allowed_regions.clone());
    }
    Ok(Vec::from_iter(cell(view, &account.cell)?.map(|cell| cell.region_or(default_region).to_owned())))
}

/// Calls `visit` with every account. The accounts are not collected, because there may be a million.
pub fn for_each_account(view: &dyn StateReader, mut visit: impl FnMut(AccountId, Account)) -> Result<(), StoreError> {
    let result = scan(view, keys::ACCOUNTS, &[], usize::MAX, |key, value| {
        visit(decode_account_id(key)?, format::decode(value)?);
        Ok(())
    });
    result.map(drop)
}

/// Calls `visit` with every bucket name.
pub fn for_each_bucket(view: &dyn StateReader, mut visit: impl FnMut(String, BucketRecord)) -> Result<(), StoreError> {
    let result = scan(view, keys::BUCKETS, &[], usize::MAX, |key, value| {
        visit(parse_text_id("bucket", key)?, format::decode(value)?);
        Ok(())
    });
    result.map(drop)
}

/// Up to `max` accounts with an id above `after`, in the order of their ids.
pub fn accounts_after(
    view: &dyn StateReader,
    after: Option<AccountId>,
    max: usize,
) -> Result<Vec<(AccountId, Account)>, StoreError> {
    scan(view, keys::ACCOUNTS, &first_key_after_account(after), max, |key, value| {
        Ok((decode_account_id(key)?, format::decode(value)?))
    })
}

pub fn first_key_after_account(after: Option<AccountId>) -> Vec<u8> {
    after.map_or_else(Vec::new, |after| after.value().saturating_add(1).to_be_bytes().to_vec())
}

/// The account that holds an email address, given in its normalised form.
pub fn account_id_by_email(view: &dyn StateReader, normalized_email: &str) -> Result<Option<AccountId>, StoreError> {
    Ok(get(view, keys::EMAILS, normalized_email.as_bytes())?.map(|EmailOwner(account)| account))
}

/// An access key.
pub fn access_key(view: &dyn StateReader, id: &AccessKeyId) -> Result<Option<AccessKeyRecord>, StoreError> {
    get(view, keys::ACCESS_KEYS, &keys::access_key(id))
}

/// Returns the record of a claimed bucket name.
pub fn bucket(view: &dyn StateReader, name: &str) -> Result<Option<BucketRecord>, StoreError> {
    get(view, keys::BUCKETS, name.as_bytes())
}

/// An account whose cell was written off.
pub fn written_off_account(view: &dyn StateReader, id: AccountId) -> Result<Option<WrittenOffAccount>, StoreError> {
    get(view, keys::WRITTEN_OFF, &keys::account(id))
}

/// A cell.
pub fn cell(view: &dyn StateReader, id: &CellId) -> Result<Option<Cell>, StoreError> {
    get(view, keys::CELLS, &keys::cell(id))
}

/// All cells, in the order of their names.
pub fn cells(view: &dyn StateReader) -> Result<Vec<(CellId, Cell)>, StoreError> {
    scan(view, keys::CELLS, &[], usize::MAX, |key, value| Ok((parse_text_id("cell", key)?, format::decode(value)?)))
}

/// Returns up to `max` of the changes that controllers must still complete in the cells, in key order, starting after
/// the key `after`.
pub fn pending_items(view: &dyn StateReader, after: &[u8], max: usize) -> Result<Vec<keys::PendingItem>, StoreError> {
    let from = [after, &[0]].concat();
    scan(view, keys::PENDING, &from, max, |key, _| parse_pending_key(key))
}

pub fn parse_pending_key(key: &[u8]) -> Result<keys::PendingItem, StoreError> {
    let reason = || format!("unknown kind: {}", String::from_utf8_lossy(key));
    keys::PendingItem::decode(key).ok_or_else(|| StoreError::Corrupt { subject: "unsettled key", reason: reason() })
}

/// Returns the counters of operations, audit entries and idempotent requests. They are all zero until one is first
/// incremented.
pub fn counters(view: &dyn StateReader) -> Result<Counters, StoreError> {
    Ok(get(view, keys::META, keys::COUNTERS_KEY)?.unwrap_or_default())
}

/// The signed certificate of a cell.
pub fn certificate(view: &dyn StateReader, cell: &CellId) -> Result<Option<CertificateRecord>, StoreError> {
    get(view, keys::CERTIFICATES, &keys::cell(cell))
}

/// The blueprint with this hash, if a cell was requested with it.
pub fn blueprint(view: &dyn StateReader, hash: &str) -> Result<Option<BlueprintRecord>, StoreError> {
    get(view, keys::BLUEPRINTS, hash.as_bytes())
}

/// Whether an anti-affinity group has an account in a cell.
pub fn has_anti_affinity_member(view: &dyn StateReader, group: &str, cell: &CellId) -> Result<bool, StoreError> {
    Ok(get::<()>(view, keys::ANTI_AFFINITY, &keys::anti_affinity(group, cell))?.is_some())
}

/// Returns the progress record of a long-running operation.
pub fn operation(view: &dyn StateReader, operation_id: u64) -> Result<Option<OperationRecord>, StoreError> {
    get(view, keys::OPERATIONS, &keys::numbered_record(operation_id))
}

/// The last `max` operations, oldest first.
pub fn recent_operations(view: &dyn StateReader, max: usize) -> Result<Vec<(u64, OperationRecord)>, StoreError> {
    let from = counters(view)?.last_operation_id.saturating_sub(max as u64) + 1;
    scan(view, keys::OPERATIONS, &keys::numbered_record(from), max, |key, value| {
        Ok((parse_big_endian("operation key", key)?, format::decode(value)?))
    })
}

/// An API token.
pub fn token(view: &dyn StateReader, name: &str) -> Result<Option<TokenRecord>, StoreError> {
    get(view, keys::TOKENS, name.as_bytes())
}

/// All API tokens, in the order of their names.
pub fn tokens(view: &dyn StateReader) -> Result<Vec<(String, TokenRecord)>, StoreError> {
    scan(view, keys::TOKENS, &[], usize::MAX, |key, value| Ok((parse_text_id("token", key)?, format::decode(value)?)))
}

/// The record of a request by its idempotency key.
pub fn idempotent_request(view: &dyn StateReader, key: &str) -> Result<Option<IdempotentRequest>, StoreError> {
    get(view, keys::IDEMPOTENT_REQUESTS, &keys::idempotent_request(key))
}

/// Returns the idempotency key with this sequence number, if it is still retained.
pub fn idempotency_key_by_number(view: &dyn StateReader, number: u64) -> Result<Option<String>, StoreError> {
    Ok(get(view, keys::IDEMPOTENT_REQUESTS, &keys::idempotency_sequence_number(number))?.map(|IdempotencyKey(key)| key))
}

/// The version counter of all settings; 0 before the first change.
pub fn settings_version(view: &dyn StateReader) -> Result<SettingsVersion, StoreError> {
    Ok(get(view, keys::META, keys::SETTINGS_VERSION_KEY)?.unwrap_or_default())
}

/// Returns the current generation: the range from which routing and settings version numbers are taken.
pub fn version_generation(view: &dyn StateReader) -> Result<super::record::generation::VersionGeneration, StoreError> {
    Ok(get(view, keys::META, keys::GENERATION_KEY)?.unwrap_or_default())
}

/// Whether a controller must still finish this item.
pub fn is_pending(view: &dyn StateReader, item: &keys::PendingItem) -> Result<bool, StoreError> {
    Ok(view.get(keys::PENDING, &item.encode())?.is_some())
}

/// Whether the token with this digest is revoked. This covers the configuration's admin token and the tokens of removed
/// hosts.
pub fn is_token_revoked(view: &dyn StateReader, digest: &str) -> Result<bool, StoreError> {
    Ok(view.get(keys::META, &keys::revoked_token(digest))?.is_some())
}

/// The restrictions of an account, or with `None` those of the fleet.
pub fn restrictions(view: &dyn StateReader, account: Option<AccountId>) -> Result<Restrictions, StoreError> {
    let stored = get(view, keys::META, &keys::restrictions(account))?;
    Ok(stored.map(|StoredRestrictions(restrictions)| restrictions).unwrap_or_default())
}

/// Returns the time of a cell's last freshness marker (a timestamp that reveals a rollback of the cell's disks), or
/// zero if it has none yet.
pub fn last_freshness_marker_at(view: &dyn StateReader, id: &CellId) -> Result<Timestamp, StoreError> {
    let created_at = cell(view, id)?.map(|record| record.created);
    let stored: Option<LastFreshnessMarker> = get(view, keys::META, &keys::freshness_marker(id))?;
    Ok(stored.filter(|last| Some(last.cell_created) == created_at).map(|last| last.committed_at).unwrap_or_default())
}

/// Returns the progress of saving the writes of a node that was expelled when its cell was recovered without it.
/// Returns `None` if the node was not expelled, or has been replaced.
pub fn expelled_write_recovery(
    view: &dyn StateReader,
    id: &CellId,
    node: NodeId,
) -> Result<Option<ExpelledWriteRecovery>, StoreError> {
    Ok(expelled_node(view, id, node)?.map(|record| record.unsent_writes_state))
}

/// Like [`expelled_write_recovery`], but returns the whole record.
pub fn expelled_node(view: &dyn StateReader, id: &CellId, node: NodeId) -> Result<Option<ExpelledNode>, StoreError> {
    if !restrictions(view, None)?.is_expelled(id, node) {
        return Ok(None);
    }
    let Some(cell) = cell(view, id)?.filter(|cell| cell.nodes.iter().any(|cell_node| cell_node.node == node)) else {
        return Ok(None);
    };

    let stored: Option<ExpelledNode> = get(view, keys::META, &keys::expelled_node(id, node))?;
    let stored = stored.filter(|stored| stored.cell_created == cell.created);
    Ok(Some(stored.unwrap_or(ExpelledNode {
        cell_created: cell.created,
        unsent_writes_state: ExpelledWriteRecovery::Pending,
        loss_count: 0,
    })))
}

/// Returns the cell's expelled nodes that may have writes which no other node has.
pub fn nodes_with_unsaved_writes(view: &dyn StateReader, id: &CellId) -> Result<Vec<NodeId>, StoreError> {
    let mut unsaved_nodes = Vec::new();
    for member in cell(view, id)?.into_iter().flat_map(|cell| cell.nodes) {
        if expelled_write_recovery(view, id, member.node)?.is_some_and(|state| state != ExpelledWriteRecovery::Saved) {
            unsaved_nodes.push(member.node);
        }
    }
    Ok(unsaved_nodes)
}

pub fn written_off_cell(view: &dyn StateReader, cell: &CellId) -> Result<Option<WrittenOffCell>, StoreError> {
    get(view, keys::META, &keys::written_off_cell(cell))
}

pub fn written_off_cells(view: &dyn StateReader) -> Result<Vec<(CellId, WrittenOffCell)>, StoreError> {
    scan_prefix(view, keys::WRITTEN_OFF_CELL_PREFIX, |key_suffix| parse_text_id("a written-off cell", key_suffix))
}

/// Up to `max` entries of the audit log after `after`, oldest first.
pub fn audit_entries(view: &dyn StateReader, after: u64, max: usize) -> Result<Vec<(u64, AuditRecord)>, StoreError> {
    scan(view, keys::AUDIT, &keys::numbered_record(after.saturating_add(1)), max, |key, value| {
        Ok((parse_big_endian("audit key", key)?, format::decode(value)?))
    })
}
