//! Writes and expires the records of undo logs. An account's undo log stores the previous values of changed rows, so
//! that the account can be rewound to an earlier time.

use super::{ApplyResult, bucket_history, feeds, moves, ref_counts, rewind, transaction::Transaction, undo_transfer};
use crate::{
    apply::restrictions::protective_settings,
    command::{CommandResponse, Rejection},
    format,
    keys::{
        self, Row, accounts, buckets, entry_with_prefix, objects,
        row_types::{AccountRowType, RewindRule},
    },
    record::{Bucket, BucketId, Object},
    undo::{OBJECT_KIND, PreviousValue, UndoCommand, UndoDays, UndoItem, UndoLog, UndoSize, UndoWindow, existed_at},
};
use bulkhead_cell_limits::undo::RECORDS_EXPIRED_PER_COMMAND;
use bulkhead_model::{AccountId, Epoch, Timestamp, tagged::Tagged};
use bulkhead_raft_store::{StateColumnFamily, StoreError};
use bytes::Bytes;
use std::collections::{BTreeMap, btree_map::Entry};

pub(super) fn run(transaction: &mut Transaction<'_>, command: UndoCommand) -> ApplyResult {
    match command {
        UndoCommand::SetDefaultDays { days, settings_version } => {
            let now = transaction.time();
            let undo_logs = &mut transaction.cell_state.undo_logs;
            if settings_version > undo_logs.settings_version {
                undo_logs.enabled_at = if undo_logs.default_days == 0 { now } else { undo_logs.enabled_at };
                undo_logs.default_days = days;
                undo_logs.settings_version = settings_version;
            }
        }
        UndoCommand::SetDays { account, days } => protective_settings::change_undo_days(transaction, account, days)?,
        UndoCommand::ExpireRecords { account, up_to, is_before_retention_ends } => {
            expire_records(transaction, account, up_to, is_before_retention_ends)?
        }
        UndoCommand::BeginRewindV12(command) => command.apply(transaction)?,
        UndoCommand::ApplyRewindPage { account, id, expected_page_count, page } => {
            rewind::apply_page(transaction, account, (id, expected_page_count), page)?
        }
        UndoCommand::TransferLog { account, transfer } => undo_transfer::run(transaction, account, transfer)?,
        UndoCommand::BucketHistory(Tagged(change)) => {
            bucket_history::run(transaction, change.account, &change.bucket, change.command)?
        }
    }

    Ok(CommandResponse::Ok)
}

pub(super) fn covered_window(
    transaction: &Transaction<'_>,
    account: AccountId,
) -> Result<Option<UndoWindow>, StoreError> {
    Ok(transaction
        .cell_state
        .undo_logs
        .window(transaction.get(&accounts::undo_days(account))?, transaction.get(&keys::undo::log(account))?))
}

pub(super) fn set_retention_days(
    transaction: &mut Transaction<'_>,
    account: AccountId,
    days: Option<u16>,
) -> ApplyResult<()> {
    transaction.get(&accounts::record(account))?.ok_or(Rejection::NoSuchAccount)?;
    let complete_since = covered_window(transaction, account)?
        .map_or(transaction.time(), |covered_window| covered_window.complete_since);
    update_log(transaction, account, |log| log.complete_since = complete_since)?;
    match days {
        Some(days) => transaction.put(accounts::undo_days(account), &UndoDays(days)),
        None => transaction.delete(accounts::undo_days(account)),
    }

    transaction.cell_state.undo_logs.has_per_account_retention |= days.is_some();
    Ok(())
}

/// Starts the undo log of an account that is activated in this cell at `epoch`. A completely imported log is continued.
/// Otherwise the log covers only the time from now on.
pub(super) fn start_log(transaction: &mut Transaction<'_>, account: AccountId, epoch: Epoch) -> Result<(), StoreError> {
    transaction.cell_state.undo_logs.has_per_account_retention |=
        transaction.get(&accounts::undo_days(account))?.is_some();
    let now = transaction.time();
    if undo_transfer::finish_import(transaction, account, epoch)? {
        return update_log(transaction, account, |log| log.imported_at = Some(now));
    }
    if transaction.cell_state.undo_logs.may_have_logs() {
        update_log(transaction, account, |log| log.complete_since = now)
    } else {
        Ok(())
    }
}

pub(super) fn update_log(
    transaction: &mut Transaction<'_>,
    account: AccountId,
    change: impl FnOnce(&mut UndoLog),
) -> Result<(), StoreError> {
    let mut log = transaction.get(&keys::undo::log(account))?.unwrap_or_default();
    change(&mut log);
    transaction.put(keys::undo::log(account), &log);
    Ok(())
}

/// Updates the size of an account's log, and the total size of all logs.
pub(super) fn update_log_size(
    transaction: &mut Transaction<'_>,
    account: AccountId,
    change: impl Fn(&mut UndoSize),
) -> Result<(), StoreError> {
    change(&mut transaction.cell_state.undo_logs.size);
    update_log(transaction, account, |log| change(&mut log.size))
}

/// A changed row that an undo log covers.
struct ChangedItem {
    account: AccountId,
    bucket: String,
    kind: u8,
    key: String,
    old_value: Option<Bytes>,
}

/// Writes an undo record for each value that the command has replaced. If a row changes several times in one
/// millisecond, only the first change gets a record, because a rewind cannot target a time between them.
pub(super) fn write_records(transaction: &mut Transaction<'_>) -> Result<(), StoreError> {
    if !transaction.cell_state.undo_logs.may_have_logs() {
        return Ok(());
    }

    let mut changed_items = Vec::new();
    let mut bucket_cache = BTreeMap::new();
    for ((family, key), value) in transaction.pending_writes() {
        changed_items.extend(changed_item(transaction, (*family, key), value.as_deref(), &mut bucket_cache)?);
    }

    let now = transaction.time();
    let mut has_log_by_scope = BTreeMap::new();
    for ChangedItem { account, bucket, kind, key, old_value } in changed_items {
        let has_log = match has_log_by_scope.entry((account, (kind == OBJECT_KIND).then(|| bucket.clone()))) {
            Entry::Occupied(occupied) => *occupied.get(),
            Entry::Vacant(vacant) => {
                let has_log = has_log(transaction, account, vacant.key().1.as_deref())?;
                *vacant.insert(has_log)
            }
        };

        let item = UndoItem { bucket: &bucket, kind, key: &key };
        let row = keys::undo::previous_value(account, item, now);
        if !has_log || transaction.get(&row)?.is_some() {
            continue;
        }
        if let Some(object) = old_value.as_ref().filter(|_| kind == OBJECT_KIND) {
            ref_counts::add_undo_references(transaction, account, &format::decode(object)?)?;
        }

        transaction.put(row, &PreviousValue(old_value));
        transaction.put(keys::undo::by_time(account, item, now), &());
        update_log_size(transaction, account, |size| size.records += 1)?;
    }

    Ok(())
}

/// Whether changes get undo records: those of the objects in `bucket`, or else those of settings and identities.
fn has_log(transaction: &Transaction<'_>, account: AccountId, bucket: Option<&str>) -> Result<bool, StoreError> {
    if account.is_reserved_for_testing()
        || covered_window(transaction, account)?.is_none()
        || moves::is_fenced_or_copy(transaction, account)?
    {
        return Ok(false);
    }

    let Some(bucket) = bucket else { return Ok(true) };
    Ok(transaction.get(&accounts::bucket_history(account, bucket))?.is_none_or(|history| !history.is_disabled()))
}

/// Describes the change of a written row, or returns `None` if the row needs no undo record. `bucket_cache` caches the
/// owners and names of buckets.
fn changed_item(
    transaction: &Transaction<'_>,
    (family, row_key): (StateColumnFamily, &[u8]),
    value: Option<&[u8]>,
    bucket_cache: &mut BTreeMap<BucketId, Option<(AccountId, String)>>,
) -> Result<Option<ChangedItem>, StoreError> {
    let kind = row_key.first().copied().unwrap_or_default();
    let is_covered = match family {
        objects::FAMILY => true,
        buckets::FAMILY => buckets::setting_row_types().any(|row_type| row_type as u8 == kind),
        accounts::FAMILY => {
            AccountRowType::of(row_key).is_some_and(|row_type| row_type.rewind_rule() == RewindRule::Restored)
        }
        StateColumnFamily { .. } => false,
    };

    let mut old_value =
        if is_covered { transaction.get_raw_before_transaction(family, row_key)? } else { return Ok(None) };
    let is_new_object = match (&old_value, value) {
        (None, Some(object)) if family == objects::FAMILY => {
            !existed_at(object, Timestamp(transaction.time().0.saturating_sub(1)))?
        }
        _ => false,
    };

    if is_new_object || old_value.as_deref() == value {
        return Ok(None);
    }

    let mut owner_and_name = |id| match bucket_cache.entry(id) {
        Entry::Occupied(occupied) => Ok::<_, StoreError>(occupied.get().clone()),
        Entry::Vacant(vacant) => Ok(vacant
            .insert(transaction.get_or_previous(&buckets::state(id))?.map(|state| (state.owner, state.name)))
            .clone()),
    };

    let (owner_and_bucket, kind, key) = match family {
        objects::FAMILY => (
            owner_and_name(buckets::parse_id(row_key)?)?,
            OBJECT_KIND,
            objects::parse_key(row_key.get(8..).unwrap_or_default())?,
        ),
        buckets::FAMILY if buckets::is_by_name_key(row_key) => {
            let owner = feeds::owning_account_and_bucket(transaction, family, row_key, value)?.map(|(owner, _)| owner);
            // Ignore the old value if it belonged to another account. This happens when a new bucket takes over the
            // name of a bucket in another account, of which this cell has only a copy.
            let old_bucket: Option<Bucket> = old_value.as_deref().map(format::decode).transpose()?;
            old_value = old_value.filter(|_| old_bucket.map(|bucket| bucket.owner) == owner);
            (owner.zip(Some(buckets::parse_name(&row_key[1..])?)), kind, String::new())
        }
        buckets::FAMILY => (owner_and_name(buckets::parse_id(&row_key[1..])?)?, kind, String::new()),
        StateColumnFamily { .. } => {
            let (account, name) = accounts::parse_key_with_name(row_key)?;
            (Some((account, String::new())), kind, name)
        }
    };

    Ok(owner_and_bucket.map(|(account, bucket)| ChangedItem { account, bucket, kind, key, old_value }))
}

/// Deletes the value of a record and releases its blobs. Returns the amount of work, as it counts towards
/// [`RECORDS_EXPIRED_PER_COMMAND`].
pub(super) fn delete_record(
    transaction: &mut Transaction<'_>,
    kind: u8,
    row: Row<PreviousValue>,
) -> Result<usize, StoreError> {
    let mut work_units = 1;
    if let Some(PreviousValue(Some(object))) = transaction.get(&row)?.filter(|_| kind == OBJECT_KIND) {
        let object: Object = format::decode(&object)?;
        ref_counts::drop_undo_references(transaction, &object)?;
        work_units = object.layout.blob_count().max(1);
    }

    transaction.delete(row);
    Ok(work_units)
}

pub(super) fn expire_records(
    transaction: &mut Transaction<'_>,
    account: AccountId,
    until: Timestamp,
    is_before_retention_ends: bool,
) -> Result<(), StoreError> {
    let Some(log) = transaction.get(&keys::undo::log(account))? else { return Ok(()) };
    let running_rewind =
        transaction.get(&keys::undo::latest_rewind(account))?.filter(|rewind| rewind.ended_at.is_none());
    let until = running_rewind.map_or(until, |rewind| until.min(rewind.scope.target_time));
    let mut cursor = transaction.cursor(keys::mixed_records::MIXED_RECORDS_FAMILY);
    let time_prefix = keys::undo::time_prefix(account);

    // Start at the time of the last expired record, to avoid scanning the storage engine's tombstones of the records
    // that were deleted earlier.
    cursor.seek(&[&time_prefix[..], &log.expired_up_to.0.to_be_bytes()].concat())?;

    let mut expiry_work_units = 0;
    let mut expired_count = 0;
    let mut last_time = None;
    while let Some((rest, _)) =
        entry_with_prefix(&*cursor, &time_prefix).filter(|_| expiry_work_units < RECORDS_EXPIRED_PER_COMMAND)
    {
        let (time, kind, row) = keys::undo::record_for_time_key(account, rest)?;
        if time > until {
            break;
        }

        expiry_work_units += delete_record(transaction, kind, row)?;
        transaction.delete_raw(keys::mixed_records::MIXED_RECORDS_FAMILY, [&time_prefix, rest].concat());
        expired_count += 1;
        last_time = Some(time);
        cursor.advance()?;
    }

    if let Some(last_time) = last_time {
        let shortened_at = is_before_retention_ends.then_some(transaction.time());
        update_log_size(transaction, account, |size| size.records = size.records.saturating_sub(expired_count))?;
        update_log(transaction, account, |log| {
            log.expired_up_to = last_time;
            log.complete_since = log.complete_since.max(last_time);
            log.shortened_at = shortened_at.or(log.shortened_at);
        })?;
    }

    if expired_count >= log.size.records && transaction.get(&accounts::record(account))?.is_none() {
        transaction.delete(keys::undo::log(account));
    }
    Ok(())
}
