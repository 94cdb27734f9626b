//! Typed reads of the directory, on any [`Reader`].

pub mod backups;
pub mod hosts;
pub mod moves;
pub mod tombstones;
pub mod workers;

use super::{
    format::{self, Record},
    keys,
    record::{
        Account, AuditRecord, BlueprintRecord, Bucket, Cell, CertificateRecord, Counters, EmailHolder, IdempotencyKey,
        Idempotent, Key, Meta, OperationRecord, TokenRecord,
        expelled::{ExpelledNode, ExpelledWrites},
        fleet::{Fleet, Hold, Recovery},
        gone::{LastCheckpoint, StoredRestrictions, WrittenOff, WrittenOffCell},
        lost_node::LostNode,
        rollout::{BuildRollout, Proofs},
        setting::SettingsVersion,
    },
};
use bulkhead_model::{
    AccessKeyId, AccountId, CellId, NodeId, Timestamp, restrictions::Restrictions, restrictions::Subject,
};
use bulkhead_replica::{Family, Reader, StoreError};

pub fn get<T: Record>(view: &dyn Reader, family: Family, key: &[u8]) -> Result<Option<T>, StoreError> {
    Ok(view.get(family, key)?.map(|bytes| format::decode(&bytes)).transpose()?)
}

/// The last node of a cell that was declared lost.
pub fn lost_node(view: &dyn Reader, id: &CellId) -> Result<Option<NodeId>, StoreError> {
    let created = cell(view, id)?.map(|cell| cell.created);
    let lost: Option<LostNode> = get(view, keys::META, &keys::lost_node(id))?;
    Ok(lost.filter(|lost| Some(lost.cell_created) == created).map(|lost| lost.node))
}

/// The last rollout of a build.
pub fn rollout(view: &dyn Reader) -> Result<Option<BuildRollout>, StoreError> {
    get(view, keys::META, keys::ROLLOUT_KEY)
}

pub fn proofs(view: &dyn Reader) -> Result<Proofs, StoreError> {
    Ok(get(view, keys::META, keys::PROOFS_KEY)?.unwrap_or_default())
}

/// Decodes at most `max` entries of a family, starting at key `from`.
pub fn scan<T>(
    view: &dyn Reader,
    family: Family,
    from: &[u8],
    max: usize,
    mut read: impl FnMut(&[u8], &[u8]) -> Result<T, StoreError>,
) -> Result<Vec<T>, StoreError> {
    let mut found = Vec::new();
    let mut cursor = view.cursor(family);
    cursor.seek(from)?;
    while let Some((key, value)) = cursor.entry() {
        if found.len() == max {
            break;
        }
        found.push(read(key, value)?);
        cursor.advance()?;
    }
    Ok(found)
}

/// All records in [`keys::META`] whose keys begin with `prefix`, each with the id in the rest of its key.
pub fn within<K, T: Record>(
    view: &dyn Reader,
    prefix: &str,
    id: impl Fn(&[u8]) -> Result<K, StoreError>,
) -> Result<Vec<(K, T)>, StoreError> {
    first_within(view, prefix, usize::MAX, id)
}

pub fn first_within<K, T: Record>(
    view: &dyn Reader,
    prefix: &str,
    max: usize,
    id: impl Fn(&[u8]) -> Result<K, StoreError>,
) -> Result<Vec<(K, T)>, StoreError> {
    let mut cursor = view.cursor(keys::META);
    let mut found = Vec::new();
    cursor.seek(prefix.as_bytes())?;
    while found.len() < max
        && let Some((key, value)) = cursor.entry()
        && let Some(rest) = key.strip_prefix(prefix.as_bytes())
    {
        found.push((id(rest)?, format::decode(value)?));
        cursor.advance()?;
    }
    Ok(found)
}

/// Parses an id from a key that holds its text.
pub fn text_id<T: std::str::FromStr<Err: std::fmt::Display>>(what: &'static str, key: &[u8]) -> Result<T, StoreError> {
    let text = std::str::from_utf8(key).map_err(|error| StoreError::Corrupt { what, why: error.to_string() })?;
    text.parse().map_err(|error: T::Err| StoreError::Corrupt { what, why: error.to_string() })
}

pub fn big_endian(what: &'static str, key: &[u8]) -> Result<u64, StoreError> {
    let bytes = key.try_into().map_err(|_| StoreError::Corrupt { what, why: format!("{} bytes, not 8", key.len()) })?;
    Ok(u64::from_be_bytes(bytes))
}

pub fn account_key(key: &[u8]) -> Result<AccountId, StoreError> {
    let value = big_endian("account key", key)?;
    AccountId::new(value).map_err(|error| StoreError::Corrupt { what: "account key", why: error.to_string() })
}

/// The directory's counters; all zero in an empty directory.
pub fn meta(view: &dyn Reader) -> Result<Meta, StoreError> {
    Ok(get(view, keys::META, keys::META_KEY)?.unwrap_or_default())
}

/// The fleet that the directory belongs to; `None` in an empty directory, and until one of an earlier format has got its identity.
pub fn fleet(view: &dyn Reader) -> Result<Option<Fleet>, StoreError> {
    get(view, keys::META, keys::FLEET_KEY)
}

/// The cells that a recovery waits for.
pub fn hold(view: &dyn Reader) -> Result<Option<Hold>, StoreError> {
    get(view, keys::META, keys::HOLD_KEY)
}

/// Whether the directory may be behind the cells. Nothing may be deleted, given away or resumed then.
pub fn is_on_hold(view: &dyn Reader) -> Result<bool, StoreError> {
    Ok(fleet(view)?.is_some_and(|fleet| fleet.recovery != Recovery::Done) || hold(view)?.is_some())
}

/// Whether a revoked token has made changes that no operator has reviewed yet.
pub fn is_review_pending(view: &dyn Reader) -> Result<bool, StoreError> {
    Ok(restrictions(view, None)?.imposed().any(|subject| matches!(subject, Subject::MisusedToken(_))))
}

/// An account.
pub fn account(view: &dyn Reader, id: AccountId) -> Result<Option<Account>, StoreError> {
    get(view, keys::ACCOUNTS, &keys::account(id))
}

/// An account without recorded regions stays in that of its cell. `own` is the control plane's region.
pub fn allowed_regions(view: &dyn Reader, account: &Account, own: &str) -> Result<Vec<String>, StoreError> {
    if !account.regions.is_empty() {
        return Ok(account.regions.clone());
    }
    Ok(Vec::from_iter(cell(view, &account.cell)?.map(|home| home.region(own).to_owned())))
}

/// Calls `see` with every account. Nothing is collected: there may be a million.
pub fn each_account(view: &dyn Reader, mut see: impl FnMut(AccountId, Account)) -> Result<(), StoreError> {
    let all = scan(view, keys::ACCOUNTS, &[], usize::MAX, |key, value| {
        see(account_key(key)?, format::decode(value)?);
        Ok(())
    });
    all.map(drop)
}

/// Calls `see` with every bucket name.
pub fn each_bucket(view: &dyn Reader, mut see: impl FnMut(String, Bucket)) -> Result<(), StoreError> {
    let all = scan(view, keys::BUCKETS, &[], usize::MAX, |key, value| {
        see(text_id("bucket", key)?, format::decode(value)?);
        Ok(())
    });
    all.map(drop)
}

/// Up to `max` accounts with an id above `after`, in the order of their ids.
pub fn accounts_after(
    view: &dyn Reader,
    after: Option<AccountId>,
    max: usize,
) -> Result<Vec<(AccountId, Account)>, StoreError> {
    scan(view, keys::ACCOUNTS, &behind(after), max, |key, value| Ok((account_key(key)?, format::decode(value)?)))
}

pub fn behind(after: Option<AccountId>) -> Vec<u8> {
    after.map_or_else(Vec::new, |after| after.value().saturating_add(1).to_be_bytes().to_vec())
}

/// The account that holds an email address, given in its normalised form.
pub fn email(view: &dyn Reader, unique: &str) -> Result<Option<AccountId>, StoreError> {
    Ok(get(view, keys::EMAILS, unique.as_bytes())?.map(|EmailHolder(account)| account))
}

/// An access key.
pub fn key(view: &dyn Reader, id: &AccessKeyId) -> Result<Option<Key>, StoreError> {
    get(view, keys::KEYS, &keys::key(id))
}

/// A bucket name.
pub fn bucket(view: &dyn Reader, name: &str) -> Result<Option<Bucket>, StoreError> {
    get(view, keys::BUCKETS, name.as_bytes())
}

/// An account whose cell was written off.
pub fn written_off(view: &dyn Reader, id: AccountId) -> Result<Option<WrittenOff>, StoreError> {
    get(view, keys::WRITTEN_OFF, &keys::account(id))
}

/// A cell.
pub fn cell(view: &dyn Reader, id: &CellId) -> Result<Option<Cell>, StoreError> {
    get(view, keys::CELLS, &keys::cell(id))
}

/// All cells, in the order of their names.
pub fn cells(view: &dyn Reader) -> Result<Vec<(CellId, Cell)>, StoreError> {
    scan(view, keys::CELLS, &[], usize::MAX, |key, value| Ok((text_id("cell", key)?, format::decode(value)?)))
}

/// Up to `max` unsettled items of all kinds, in key order, starting after the key `after`.
pub fn unsettled(view: &dyn Reader, after: &[u8], max: usize) -> Result<Vec<keys::Unsettled>, StoreError> {
    let from = [after, &[0]].concat();
    scan(view, keys::UNSETTLED, &from, max, |key, _| unsettled_key(key))
}

pub fn unsettled_key(key: &[u8]) -> Result<keys::Unsettled, StoreError> {
    let why = || format!("unknown kind: {}", String::from_utf8_lossy(key));
    keys::Unsettled::decode(key).ok_or_else(|| StoreError::Corrupt { what: "unsettled key", why: why() })
}

/// The counters that version 2 added; all zero before the first is counted.
pub fn counters(view: &dyn Reader) -> Result<Counters, StoreError> {
    Ok(get(view, keys::META, keys::COUNTERS_KEY)?.unwrap_or_default())
}

/// The signed certificate of a cell.
pub fn certificate(view: &dyn Reader, cell: &CellId) -> Result<Option<CertificateRecord>, StoreError> {
    get(view, keys::CERTIFICATES, &keys::cell(cell))
}

/// The blueprint with this hash, if a cell was requested with it.
pub fn blueprint(view: &dyn Reader, hash: &str) -> Result<Option<BlueprintRecord>, StoreError> {
    get(view, keys::BLUEPRINTS, hash.as_bytes())
}

/// Whether an anti-affinity group has an account in a cell.
pub fn is_apart(view: &dyn Reader, group: &str, cell: &CellId) -> Result<bool, StoreError> {
    Ok(get::<()>(view, keys::APART, &keys::apart(group, cell))?.is_some())
}

/// An operation.
pub fn operation(view: &dyn Reader, number: u64) -> Result<Option<OperationRecord>, StoreError> {
    get(view, keys::OPERATIONS, &keys::number(number))
}

/// The last `max` operations, oldest first.
pub fn operations(view: &dyn Reader, max: usize) -> Result<Vec<(u64, OperationRecord)>, StoreError> {
    let from = counters(view)?.last_operation.saturating_sub(max as u64) + 1;
    scan(view, keys::OPERATIONS, &keys::number(from), max, |key, value| {
        Ok((big_endian("operation key", key)?, format::decode(value)?))
    })
}

/// An API token.
pub fn token(view: &dyn Reader, name: &str) -> Result<Option<TokenRecord>, StoreError> {
    get(view, keys::TOKENS, name.as_bytes())
}

/// All API tokens, in the order of their names.
pub fn tokens(view: &dyn Reader) -> Result<Vec<(String, TokenRecord)>, StoreError> {
    scan(view, keys::TOKENS, &[], usize::MAX, |key, value| Ok((text_id("token", key)?, format::decode(value)?)))
}

/// The record of a request by its idempotency key.
pub fn idempotent(view: &dyn Reader, key: &str) -> Result<Option<Idempotent>, StoreError> {
    get(view, keys::IDEMPOTENT, &keys::idempotent(key))
}

/// The idempotency key that was stored as the `number`th, if it is still kept.
pub fn idempotent_number(view: &dyn Reader, number: u64) -> Result<Option<String>, StoreError> {
    Ok(get(view, keys::IDEMPOTENT, &keys::idempotent_number(number))?.map(|IdempotencyKey(key)| key))
}

/// The version counter of all settings; 0 before the first change.
pub fn settings_version(view: &dyn Reader) -> Result<SettingsVersion, StoreError> {
    Ok(get(view, keys::META, keys::SETTINGS_KEY)?.unwrap_or_default())
}

/// The current generation of version numbers.
pub fn generation(view: &dyn Reader) -> Result<super::record::generation::Generation, StoreError> {
    Ok(get(view, keys::META, keys::GENERATION_KEY)?.unwrap_or_default())
}

/// Whether a controller must still finish this item.
pub fn is_unsettled(view: &dyn Reader, thing: &keys::Unsettled) -> Result<bool, StoreError> {
    Ok(view.get(keys::UNSETTLED, &thing.encode())?.is_some())
}

/// Whether the configuration's admin token with this digest is revoked.
pub fn is_revoked(view: &dyn Reader, digest: &str) -> Result<bool, StoreError> {
    Ok(view.get(keys::META, &keys::revoked(digest))?.is_some())
}

/// The restrictions of an account, or with `None` those of the fleet.
pub fn restrictions(view: &dyn Reader, account: Option<AccountId>) -> Result<Restrictions, StoreError> {
    let stored = get(view, keys::META, &keys::restrictions(account))?;
    Ok(stored.map(|StoredRestrictions(restrictions)| restrictions).unwrap_or_default())
}

/// Zero if the cell has no checkpoint yet.
pub fn checkpoint(view: &dyn Reader, id: &CellId) -> Result<Timestamp, StoreError> {
    let created = cell(view, id)?.map(|record| record.created);
    let stored: Option<LastCheckpoint> = get(view, keys::META, &keys::checkpoint(id))?;
    Ok(stored.filter(|last| Some(last.created) == created).map(|last| last.at).unwrap_or_default())
}

/// `None` unless a recovery has expelled the node, and the node has not been replaced.
pub fn expelled_writes(view: &dyn Reader, id: &CellId, node: NodeId) -> Result<Option<ExpelledWrites>, StoreError> {
    if !restrictions(view, None)?.is_expelled(id, node) {
        return Ok(None);
    }
    let Some(cell) = cell(view, id)?.filter(|cell| cell.nodes.iter().any(|known| known.node == node)) else {
        return Ok(None);
    };

    let stored: Option<ExpelledNode> = get(view, keys::META, &keys::expelled_node(id, node))?;
    let stored = stored.filter(|stored| stored.cell_created == cell.created);
    Ok(Some(stored.map_or(ExpelledWrites::Pending, |stored| stored.writes)))
}

/// Whether the node is expelled, and may have writes that no other node has.
pub fn has_unsaved_writes(view: &dyn Reader, id: &CellId, node: NodeId) -> Result<bool, StoreError> {
    Ok(expelled_writes(view, id, node)?.is_some_and(|writes| writes != ExpelledWrites::Saved))
}

pub fn written_off_cell(view: &dyn Reader, cell: &CellId) -> Result<Option<WrittenOffCell>, StoreError> {
    get(view, keys::META, &keys::written_off_cell(cell))
}

pub fn written_off_cells(view: &dyn Reader) -> Result<Vec<(CellId, WrittenOffCell)>, StoreError> {
    within(view, keys::WRITTEN_OFF_CELLS, |rest| text_id("a written-off cell", rest))
}

/// Up to `max` entries of the audit log after `after`, oldest first.
pub fn audit(view: &dyn Reader, after: u64, max: usize) -> Result<Vec<(u64, AuditRecord)>, StoreError> {
    scan(view, keys::AUDIT, &keys::number(after.saturating_add(1)), max, |key, value| {
        Ok((big_endian("audit key", key)?, format::decode(value)?))
    })
}
