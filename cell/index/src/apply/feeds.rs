//! Writes the change feeds of accounts, and maintains the digests of their buckets. A feed is the ordered list of an
//! account's changes. It exists only while it has consumers: the moves, standbys and backups that read it. A *pinned*
//! consumer never expires. A bucket's *digest* is a checksum over its index rows, which is used to compare a copy of
//! the bucket with its source.

use super::{ApplyResult, moves, transaction::Transaction};
use crate::{
    account_scan,
    command::{CommandResponse, Rejection},
    digest::{BucketDigest, HashSum},
    feed::{CONSUMER_NEVER_EXPIRES, Feed, FeedCommand, FeedConsumer, FeedEntry, RowChange},
    format,
    keys::{
        self, buckets, entry_with_prefix, feeds, objects,
        owner::{RowOwner, owner_from_key},
        parts, uploads, versions,
    },
    record::{Bucket, BucketId},
};
use bulkhead_cell_limits::feeds::{
    DIGEST_ROWS_PER_COMMAND, FEED_BYTES_MAX, FEED_CONSUMER_IDLE_TIMEOUT, FEED_CONSUMERS_MAX,
    FEED_ENTRY_DELETES_PER_COMMAND, FEED_MESSAGE_PREFIX_BYTES, FEEDS_MAX,
};
use bulkhead_model::{AccountId, Timestamp};
use bulkhead_raft_store::{StateColumnFamily, StoreError};
use bulkhead_transfer::AccountPresence;
use bytes::Bytes;
use std::collections::{BTreeMap, btree_map::Entry};

pub(super) fn run(transaction: &mut Transaction<'_>, command: FeedCommand) -> ApplyResult {
    match command {
        FeedCommand::AddConsumer { account, consumer } => add_consumer(transaction, account, consumer),
        FeedCommand::Acknowledge { account, consumer, next_entry: acknowledged_position } => {
            let now = transaction.time();
            update_feed(transaction, account, |feed| {
                let feed_end = feed.next_entry;
                if let Some(existing) = feed.consumers.iter_mut().find(|existing| existing.name == consumer) {
                    existing.next_entry = existing.next_entry.max(acknowledged_position).min(feed_end);
                    existing.last_reported_at = existing.last_reported_at.max(now);
                }
            })
        }
        FeedCommand::RemoveConsumer { account, consumer } => {
            remove_consumers(transaction, account, |name| name == consumer)?;
            Ok(CommandResponse::Ok)
        }
        FeedCommand::HashNextDigestBatch { bucket } => extend_digest(transaction, bucket),
    }
}

/// Adds a consumer at the end of the account's feed, and starts the feed if necessary. Returns the position from which
/// the consumer reads. Once the cell has had a pinned consumer, every account may have a feed, and [`FEEDS_MAX`] no
/// longer applies.
fn add_consumer(transaction: &mut Transaction<'_>, account: AccountId, name: String) -> ApplyResult {
    transaction.get(&keys::accounts::record(account))?.ok_or(Rejection::NoSuchAccount)?;
    let row = feeds::feed(account);
    let mut feed = match transaction.get(&row)? {
        Some(feed) => feed,
        None if transaction.cell_state.feed_count >= FEEDS_MAX
            && !transaction.cell_state.has_had_permanent_consumer =>
        {
            return Err(Rejection::TooManyFeeds { max: FEEDS_MAX }.into());
        }
        None => {
            transaction.cell_state.feed_count += 1;
            let first = first_position(transaction);
            Feed { first_entry: first, next_entry: first, bytes: 0, consumers: Vec::new() }
        }
    };

    feed.consumers.retain(|existing| existing.name != name);
    if feed.consumers.len() >= FEED_CONSUMERS_MAX {
        return Err(Rejection::TooManyConsumersOrListeners { max: FEED_CONSUMERS_MAX as u64 }.into());
    }

    feed.consumers.push(FeedConsumer { name, next_entry: feed.next_entry, last_reported_at: transaction.time() });
    transaction.put(row, &feed);
    Ok(CommandResponse::FeedConsumerAdded { next_entry: feed.next_entry })
}

/// Returns the first position of a new feed. Since data format 15 it is the time in microseconds, so that a position in
/// an earlier feed is never mistaken for one in the new feed.
fn first_position(transaction: &Transaction<'_>) -> u64 {
    if transaction.cell_format < format::V15 { 1 } else { transaction.time().0.saturating_mul(1000).max(1) }
}

/// Adds a consumer if it does not exist yet. An existing consumer keeps its position.
pub(super) fn ensure_consumer(transaction: &mut Transaction<'_>, account: AccountId, name: String) -> ApplyResult<()> {
    let feed = transaction.get(&feeds::feed(account))?;
    if !feed.is_some_and(|feed| feed.consumers.iter().any(|existing| existing.name == name)) {
        add_consumer(transaction, account, name)?;
    }
    Ok(())
}

pub(super) fn ensure_permanent_consumer(
    transaction: &mut Transaction<'_>,
    account: AccountId,
    name: String,
) -> ApplyResult<()> {
    transaction.cell_state.has_had_permanent_consumer = true;
    ensure_consumer(transaction, account, name.clone())?;
    let disable_expiry = |feed: &mut Feed| {
        feed.consumers
            .iter_mut()
            .filter(|consumer| consumer.name == name)
            .for_each(|consumer| consumer.last_reported_at = CONSUMER_NEVER_EXPIRES)
    };

    update_feed(transaction, account, disable_expiry).map(drop)
}

pub(super) fn remove_consumers(
    transaction: &mut Transaction<'_>,
    account: AccountId,
    should_remove: impl Fn(&str) -> bool,
) -> ApplyResult<()> {
    update_feed(transaction, account, |feed| feed.consumers.retain(|existing| !should_remove(&existing.name))).map(drop)
}

/// Restarts the idle timeout of the feed consumers of an account of which this cell has only a copy, so that they do
/// not expire. They have nothing to read until this cell serves the account.
pub(super) fn reset_consumer_idle_times(transaction: &mut Transaction<'_>, account: AccountId) -> ApplyResult<()> {
    let now = transaction.time();
    update_feed(transaction, account, |feed| {
        feed.consumers.iter_mut().for_each(|consumer| consumer.last_reported_at = consumer.last_reported_at.max(now))
    })
    .map(drop)
}

/// Creates an empty digest for a new bucket if its account's feed has consumers. The bucket has no rows yet, so the
/// digest is already complete.
pub(super) fn start_digest(
    transaction: &mut Transaction<'_>,
    owner: AccountId,
    bucket: BucketId,
) -> Result<(), StoreError> {
    if transaction.cell_state.feed_count > 0
        && transaction.get(&feeds::feed(owner))?.is_some_and(|feed| !feed.consumers.is_empty())
    {
        transaction
            .put(buckets::digest(bucket), &BucketDigest { sum: HashSum::default(), row_count: 0, hashed_up_to: None });
    }
    Ok(())
}

/// Applies `update` to the feed of an account, if it has one.
fn update_feed(transaction: &mut Transaction<'_>, account: AccountId, update: impl FnOnce(&mut Feed)) -> ApplyResult {
    if let Some(mut feed) = transaction.get(&feeds::feed(account))? {
        update(&mut feed);
        trim_and_store(transaction, account, feed)?;
    }
    Ok(CommandResponse::Ok)
}

/// Removes inactive consumers and unneeded entries from all feeds. Runs on every tick (a periodic command), so that
/// unused feeds are deleted even when there are no writes.
pub(super) fn expire_consumers_and_entries(transaction: &mut Transaction<'_>) -> Result<(), StoreError> {
    if transaction.cell_state.feed_count == 0 {
        return Ok(());
    }

    let idle_cutoff = Timestamp(
        transaction
            .expiry_time()
            .0
            .saturating_sub(FEED_CONSUMER_IDLE_TIMEOUT.as_millis().try_into().unwrap_or(u64::MAX)),
    );
    let mut cursor = transaction.cursor(keys::mixed_records::MIXED_RECORDS_FAMILY);
    cursor.seek(&feeds::FEED_PREFIX)?;

    while let Some((account, mut feed)) = feeds::feed_at(&*cursor)? {
        feed.consumers.retain(|consumer| consumer.last_reported_at >= idle_cutoff);
        trim_and_store(transaction, account, feed)?;
        cursor.advance()?;
    }

    Ok(())
}

/// Deletes a batch of the entries that all consumers have read, and stores the feed. A feed without consumers and
/// entries is deleted. Once the cell has had a pinned consumer, an unchanged feed that has consumers is not written
/// again.
fn trim_and_store(transaction: &mut Transaction<'_>, account: AccountId, mut feed: Feed) -> Result<(), StoreError> {
    let first_unread = feed.consumers.iter().map(|consumer| consumer.next_entry).min().unwrap_or(feed.next_entry);
    for _ in 0..FEED_ENTRY_DELETES_PER_COMMAND {
        if feed.first_entry >= first_unread {
            break;
        }
        delete_oldest_entry(transaction, account, &mut feed)?;
    }

    let old_feed = transaction.get(&feeds::feed(account))?;
    if transaction.cell_state.has_had_permanent_consumer
        && !feed.consumers.is_empty()
        && old_feed.as_ref() == Some(&feed)
    {
        return Ok(());
    }

    let had_consumers = old_feed.is_some_and(|old_feed| !old_feed.consumers.is_empty());
    if !feed.consumers.is_empty() || feed.first_entry < feed.next_entry {
        transaction.put(feeds::feed(account), &feed);
    } else {
        transaction.delete(feeds::feed(account));
        transaction.cell_state.feed_count = transaction.cell_state.feed_count.saturating_sub(1);
    }

    if !had_consumers || !feed.consumers.is_empty() {
        return Ok(());
    }

    // The last consumer was removed, so the digests are no longer maintained and must be deleted.
    let owner_prefix = buckets::owner_prefix(account);
    let mut cursor = transaction.cursor(buckets::FAMILY);
    cursor.seek(&owner_prefix)?;
    while let Some((name, _)) = entry_with_prefix(&*cursor, &owner_prefix) {
        if let Some(Bucket { id, .. }) = transaction.get(&buckets::by_name(&buckets::parse_name(name)?))? {
            transaction.delete(buckets::digest(id));
        }
        cursor.advance()?;
    }

    Ok(())
}

fn delete_oldest_entry(
    transaction: &mut Transaction<'_>,
    account: AccountId,
    feed: &mut Feed,
) -> Result<(), StoreError> {
    let row = feeds::entry(account, feed.first_entry);
    let bytes = transaction.get_raw_before_transaction(row.family, &row.key)?.map_or(0, |value| value.len());
    feed.bytes = feed.bytes.saturating_sub(bytes as u64);
    feed.first_entry += 1;
    transaction.delete(row);
    Ok(())
}

/// Adds the command's changes to the feeds and bucket digests of accounts that have feed consumers. Must run after
/// every other part of the command that changes an account's rows.
pub(super) fn record_changes(transaction: &mut Transaction<'_>) -> Result<(), StoreError> {
    if transaction.cell_state.feed_count == 0 {
        return Ok(());
    }

    let mut changes = FeedChanges::default();
    for ((family, key), value) in transaction.pending_writes() {
        let read_old_value = || transaction.get_raw_before_transaction(*family, key);
        let Some((account, bucket)) = owning_account_and_bucket(transaction, *family, key, value.as_deref())? else {
            continue;
        };
        if !changes.has_consumers(transaction, account)? {
            continue;
        }

        let old_value = read_old_value()?;
        if old_value.as_deref() == value.as_deref() {
            continue;
        }

        if let Some(bucket) = bucket
            && let Some(digest) = changes.digest(transaction, bucket)?
            && digest.includes_row(*family, key)
        {
            // Ignore the old value if the bucket is new. A command may replace a bucket with a new one of the same
            // name, and the old value of the row for that name then belongs to the replaced bucket.
            let is_new_bucket =
                transaction.get_raw_before_transaction(buckets::FAMILY, &buckets::state(bucket).key)?.is_none();
            digest.apply_row_change(*family, key, old_value.as_deref().filter(|_| !is_new_bucket), value.as_deref())?;
        }

        let max_bytes =
            if account_scan::is_queue_message_row(*family, key) { FEED_MESSAGE_PREFIX_BYTES } else { usize::MAX };
        let value = value.as_ref().map(|value| Bytes::copy_from_slice(&value[..value.len().min(max_bytes)]));
        let row = RowChange { family_index: family.index, key: Bytes::copy_from_slice(key), value };
        changes.rows.entry(account).or_default().push(row);
    }

    for (bucket, digest) in changes.digests {
        // Do not write back the digest of a bucket that this command has deleted.
        if let Some(digest) = digest
            && transaction.get(&buckets::state(bucket))?.is_some()
        {
            transaction.put(buckets::digest(bucket), &digest);
        }
    }

    for (account, rows) in changes.rows {
        // Skip accounts of which this cell has only a copy. Their changes are imported from the source cell, which
        // already has them.
        if transaction.cell_state.non_serving_account_count == 0
            || !matches!(moves::move_state(transaction, account)?.presence, AccountPresence::Copy { .. })
        {
            append(transaction, account, rows)?;
        }
    }

    Ok(())
}

/// A command's changes to the accounts that have feed consumers.
#[derive(Default)]
struct FeedChanges {
    has_consumers_by_account: BTreeMap<AccountId, bool>,
    digests: BTreeMap<BucketId, Option<BucketDigest>>,
    rows: BTreeMap<AccountId, Vec<RowChange>>,
}

impl FeedChanges {
    fn has_consumers(&mut self, transaction: &Transaction<'_>, account: AccountId) -> Result<bool, StoreError> {
        match self.has_consumers_by_account.entry(account) {
            Entry::Occupied(existing) => Ok(*existing.get()),
            Entry::Vacant(vacant) => {
                let feed = transaction.get(&feeds::feed(account))?;
                Ok(*vacant.insert(feed.is_some_and(|feed| !feed.consumers.is_empty())))
            }
        }
    }

    fn digest(
        &mut self,
        transaction: &Transaction<'_>,
        bucket: BucketId,
    ) -> Result<Option<&mut BucketDigest>, StoreError> {
        Ok(match self.digests.entry(bucket) {
            Entry::Occupied(existing) => existing.into_mut(),
            Entry::Vacant(vacant) => vacant.insert(transaction.get(&buckets::digest(bucket))?),
        }
        .as_mut())
    }
}

/// Returns the account that a changed row belongs to, and its bucket if any. Returns `None` for rows that belong to the
/// cell.
pub(super) fn owning_account_and_bucket(
    transaction: &Transaction<'_>,
    family: StateColumnFamily,
    key: &[u8],
    value: Option<&[u8]>,
) -> Result<Option<(AccountId, Option<BucketId>)>, StoreError> {
    match owner_from_key(family, key)? {
        RowOwner::Cell => Ok(None),
        RowOwner::Account(account) => Ok(Some((account, None))),
        RowOwner::AccessKey(key) => {
            let credential = transaction.get_or_previous(&keys::credentials::by_access_key(&key))?;
            Ok(credential.map(|credential| (credential.account, None)))
        }
        RowOwner::BucketByName(_) => {
            let old_value = transaction.get_raw_before_transaction(family, key)?;
            let bucket: Option<Bucket> = value.or(old_value.as_deref()).map(format::decode).transpose()?;
            Ok(bucket.map(|bucket| (bucket.owner, Some(bucket.id))))
        }
        // If the bucket was deleted by an earlier command, the remaining rows of its multipart uploads belong to no
        // account.
        RowOwner::Bucket(bucket) => {
            Ok(transaction.get_or_previous(&buckets::state(bucket))?.map(|state| (state.owner, Some(bucket))))
        }
    }
}

/// Appends an entry to the account's feed. If the feed exceeds [`FEED_BYTES_MAX`], the oldest entries are deleted even
/// if consumers have not read them.
fn append(transaction: &mut Transaction<'_>, account: AccountId, rows: Vec<RowChange>) -> Result<(), StoreError> {
    let Some(mut feed) = transaction.get(&feeds::feed(account))? else { return Ok(()) };
    let entry = format::encode(&FeedEntry {
        time: transaction.time(),
        rows,
        is_storage_maintenance: transaction.is_storage_maintenance,
    });
    feed.bytes += entry.len() as u64;

    let row = feeds::entry(account, feed.next_entry);
    transaction.put_or_delete(row.family, &row.key, Some(entry.into()));
    feed.next_entry += 1;
    for _ in 0..FEED_ENTRY_DELETES_PER_COMMAND {
        if feed.bytes <= FEED_BYTES_MAX || feed.first_entry + 1 >= feed.next_entry {
            break;
        }
        delete_oldest_entry(transaction, account, &mut feed)?;
    }

    transaction.put(feeds::feed(account), &feed);
    Ok(())
}

/// Adds the next batch of a bucket's rows to its digest, ordered by column family and key. The first call adds the
/// bucket's settings.
fn extend_digest(transaction: &mut Transaction<'_>, bucket: BucketId) -> ApplyResult {
    let state = transaction.get(&buckets::state(bucket))?.ok_or(Rejection::NoSuchBucket)?;
    transaction
        .get(&feeds::feed(state.owner))?
        .filter(|feed| !feed.consumers.is_empty())
        .ok_or(Rejection::NoChangeFeed)?;

    let Some(mut digest) = transaction.get(&buckets::digest(bucket))? else {
        let mut digest = BucketDigest {
            sum: HashSum::default(),
            row_count: 0,
            hashed_up_to: Some((buckets::FAMILY.index, vec![u8::MAX])),
        };
        for key in buckets::setting_keys(bucket, &state.name) {
            digest.apply_row_change(
                buckets::FAMILY,
                &key,
                None,
                transaction.get_raw_before_transaction(buckets::FAMILY, &key)?.as_deref(),
            )?;
        }

        transaction.put(buckets::digest(bucket), &digest);
        return Ok(CommandResponse::ScanProgress { is_complete: false });
    };

    let mut row_budget = DIGEST_ROWS_PER_COMMAND;
    for family in [objects::FAMILY, versions::FAMILY, uploads::FAMILY, parts::FAMILY] {
        let Some((last_family, last_key)) =
            digest.hashed_up_to.clone().filter(|(last_family, _)| *last_family <= family.index)
        else {
            continue;
        };

        let bucket_prefix = bucket.0.to_be_bytes();
        let mut cursor = transaction.cursor(family);
        let is_resuming = last_family == family.index;
        cursor.seek(if is_resuming { &last_key } else { &bucket_prefix })?;
        while let Some((key, value)) = cursor.entry().filter(|(key, _)| key.starts_with(&bucket_prefix)) {
            if is_resuming && key <= last_key.as_slice() {
                cursor.advance()?;
                continue;
            }

            if row_budget == 0 {
                transaction.put(buckets::digest(bucket), &digest);
                return Ok(CommandResponse::ScanProgress { is_complete: false });
            }

            row_budget -= 1;
            if owner_from_key(family, key)? != RowOwner::Cell {
                digest.apply_row_change(family, key, None, Some(value))?;
            }

            digest.hashed_up_to = Some((family.index, key.to_vec()));
            cursor.advance()?;
        }
    }

    digest.hashed_up_to = None;
    transaction.put(buckets::digest(bucket), &digest);
    Ok(CommandResponse::ScanProgress { is_complete: true })
}
