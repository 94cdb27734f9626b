//! Exports the next page (a batch of index rows) of an account from one consistent view of the index. Exporting has no
//! side effects.
//!
//! The change feed identifies the changed rows, and the page contains their current values. A key that changed ten
//! times is therefore sent once, and a page never refers to deleted data. Any remaining space is filled from a scan of
//! the whole account. The receiver's copy is up to date once the export reaches the end of both the feed and the scan.
//!
//! A failover to a standby may happen after any page, so every page must leave version histories consistent. See
//! [`super::version_rows`].

use super::{error::TransferError, version_rows};
use bulkhead_cell_index::{
    account_scan,
    bookkeeping::BucketState,
    command::Rejection,
    encryption::Encryption,
    feed::{self, FeedConsumer, FeedPage, RowChange},
    format::{self, Record},
    keys::{
        self, accounts, buckets, credentials, entry_with_prefix, inline, objects,
        owner::{RowOwner, owner_from_key},
        parts, queues,
        row_types::RowCategory,
        uploads, versions,
    },
    metering::StorageMeter,
    move_state::{self, BucketMetadata, BucketPage, CopyPosition, CopyScanProgress, ImportPage},
    queue::MessagePlacement,
    record::{BlobId, Bucket, BucketId, Layout, Object, Part, Segment, Upload},
    version::Versioning,
};
use bulkhead_cell_limits::moves::{
    LARGE_PAGE_BYTES_MAX, PACK_DISCOUNT_FACTOR_MAX, PAGE_BLOB_BYTES, PAGE_BYTES_MAX, PAGE_FEED_BYTES, PAGE_ROWS_MAX,
    ROW_GROWTH_BYTES_MAX,
};
use bulkhead_model::{AccountId, Timestamp};
use bulkhead_raft_store::{StateColumnFamily, StateReader, StoreError};
use bulkhead_transfer::{AccountPresence, call::Blob};
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// A page in transit. Rows identify each blob by its *origin*: the id under which it was encrypted, which is the same
/// in all cells.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TransferPage {
    pub page: ImportPage,
    /// Maps each origin to the blob's id in the source cell's chunk store.
    pub source_ids_by_origin: BTreeMap<BlobId, BlobId>,
}

impl Record for TransferPage {
    const TYPE_NAME: &'static str = "a page of an account";
    const NEWEST_FORMAT: u8 = format::MOVES_MIN_FORMAT;

    fn version(&self) -> u8 {
        Self::NEWEST_FORMAT
    }
}

impl TransferPage {
    pub fn encode(&self) -> Bytes {
        format::encode(self).into()
    }
}

pub struct ExportedPage {
    pub transfer_page: TransferPage,
    /// Whether the receiver's copy is up to date after this page.
    pub is_last: bool,
    pub feed_consumer: FeedConsumer,
    /// The blobs that the page references, with their stored sizes.
    pub blobs: Vec<Blob>,
}

/// Exports the page after `from`. Its secrets are still encrypted with this cell's keys.
///
/// # Errors
/// Returns [`TransferError::TooFarBehindFeed`] if `feed_consumer` is not registered with the change feed, or if entries
/// that it needs have been discarded.
pub fn export_page(
    view: &dyn StateReader,
    account: AccountId,
    feed_consumer: &str,
    from: CopyPosition,
) -> Result<ExportedPage, TransferError> {
    if keys::meta::unchecked_after_recovery(account).get(view)?.is_some() {
        return Err(TransferError::UncheckedAfterRecovery);
    }

    let move_state = move_state::load(view, account)?;
    if let AccountPresence::Absent { .. } | AccountPresence::Copy { .. } = move_state.presence {
        return Err(Rejection::UnexpectedAccountState(move_state.presence).into());
    }

    let feed_state = keys::feeds::feed(account).get(view)?.ok_or(TransferError::TooFarBehindFeed)?;
    let feed_consumer = feed_state
        .consumers
        .iter()
        .find(|existing| existing.name == feed_consumer)
        .cloned()
        .ok_or(TransferError::TooFarBehindFeed)?;

    let cell_state = keys::meta::cell_state().get(view)?.unwrap_or_default();
    // If metering has not started in this cell, treat it as starting now.
    let metering_start = Some(cell_state.metering_started_at)
        .filter(|started_at| *started_at != Timestamp::default())
        .unwrap_or(cell_state.last_applied_at);

    let mut builder = PageBuilder {
        view,
        account,
        metering_start,
        size: PageSize::default(),
        rows: Rows::new(),
        buckets: BTreeMap::new(),
        inline_bodies: BTreeMap::new(),
        source_ids_by_origin: BTreeMap::new(),
        blobs: BTreeMap::new(),
    };

    // For the first page, start at the current end of the feed. The scan covers all earlier changes.
    let feed_position = builder.add_changes(from.feed_position.unwrap_or((feed_state.next_entry, 0)))?;
    let scan = builder.scan(from.scan)?;
    let is_last = feed_position == (feed_state.next_entry, 0) && scan == CopyScanProgress::Done;
    let PageBuilder { rows, buckets, inline_bodies, source_ids_by_origin, blobs, .. } = builder;
    let to_bucket_page =
        |(name, (metadata, rows))| BucketPage { name, bucket_metadata: metadata, rows: to_row_changes(rows) };

    let page = ImportPage {
        position: CopyPosition { feed_position: Some(feed_position), scan },
        source_time: cell_state.last_applied_at,
        metered_since: move_state.metered_since.unwrap_or(metering_start),
        last_bucket_id: cell_state.last_bucket_id,
        rows: to_row_changes(rows),
        buckets: buckets.into_iter().map(to_bucket_page).collect(),
        inline_bodies: inline_bodies.into_iter().collect(),
    };

    Ok(ExportedPage {
        transfer_page: TransferPage { page, source_ids_by_origin },
        is_last,
        feed_consumer,
        blobs: blobs.into_values().collect(),
    })
}

/// Row values by column family and key, which is the order in which they are imported. `None` means that the row does
/// not exist.
type Rows = BTreeMap<(u8, Bytes), Option<Bytes>>;

fn to_row_changes(rows: Rows) -> Vec<RowChange> {
    rows.into_iter().map(|((family, key), value)| RowChange { family_index: family, key, value }).collect()
}

#[derive(Default)]
struct PageSize {
    rows: usize,
    bytes: usize,
    blob_bytes: u64,
    /// Whether the builder has tried to add a [large](is_large_row) row to this page, which raises the page's size
    /// limit.
    has_large_row: bool,
}

impl PageSize {
    fn bytes_max(&self) -> usize {
        if self.has_large_row { LARGE_PAGE_BYTES_MAX } else { PAGE_BYTES_MAX }
    }
}

/// Whether a row is large and encoded in storage format 14 or later. Such a row may use a larger page, because that
/// format allows larger commands.
fn is_large_row(value: Option<&Bytes>) -> bool {
    value.is_some_and(|value| value.len() > ROW_GROWTH_BYTES_MAX && value[0] >= format::V14)
}

/// Returns how many bytes an object or part of `len` bytes counts towards the page limit [`PAGE_BLOB_BYTES`], given
/// that it adds `added_bytes` of blobs to the page.
///
/// An object or part with a manifest refers to shared blobs, most of which the target cell usually has already. It
/// therefore counts as `len` bytes, clamped to between `added_bytes / PACK_DISCOUNT_FACTOR_MAX` and `added_bytes`.
pub(super) fn counted_blob_bytes(has_manifest: bool, len: u64, added_bytes: u64) -> u64 {
    if has_manifest { len.clamp(added_bytes / PACK_DISCOUNT_FACTOR_MAX, added_bytes) } else { added_bytes }
}

struct PageBuilder<'v> {
    view: &'v dyn StateReader,
    account: AccountId,
    /// The time since which this cell has metered usage.
    metering_start: Timestamp,
    size: PageSize,
    rows: Rows,
    buckets: BTreeMap<String, (Option<BucketMetadata>, Rows)>,
    inline_bodies: BTreeMap<BlobId, Bytes>,
    source_ids_by_origin: BTreeMap<BlobId, BlobId>,
    blobs: BTreeMap<BlobId, Blob>,
}

impl PageBuilder<'_> {
    /// Adds the changed rows from the feed, starting at the given entry number and row offset. Returns the position at
    /// which the next page continues.
    fn add_changes(
        &mut self,
        (mut next_entry, mut exported_row_count): (u64, u32),
    ) -> Result<(u64, u32), TransferError> {
        let FeedPage::Entries(entries) = feed::read_page(self.view, self.account, next_entry, PAGE_FEED_BYTES)? else {
            return Err(TransferError::TooFarBehindFeed);
        };
        for (entry_number, entry) in entries {
            // Apply the blob size limit only between feed entries. One entry can move a blob from one row to another,
            // and splitting that entry across pages would send the blob twice.
            if self.size.blob_bytes >= PAGE_BLOB_BYTES {
                break;
            }

            for row in entry.rows.iter().skip(exported_row_count as usize) {
                if !self.add_change(&entry.rows, row)? {
                    return Ok((next_entry, exported_row_count));
                }
                exported_row_count += 1;
            }

            next_entry = entry_number + 1;
            exported_row_count = 0;
        }

        Ok((next_entry, exported_row_count))
    }

    /// Adds a changed row. If it is an object's current version, the related rows of the version history are added to
    /// the same page if they fit. Returns false if the page is full.
    fn add_change(&mut self, feed_entry_rows: &[RowChange], row: &RowChange) -> Result<bool, StoreError> {
        let related_rows = version_rows::related_rows(feed_entry_rows, row)?;
        let row_group = related_rows.iter().copied().chain([row]);
        let max_row_bytes =
            |row: &RowChange| row.key.len() + row.value.as_ref().map_or(0, Bytes::len) + ROW_GROWTH_BYTES_MAX;
        self.size.has_large_row |=
            !related_rows.is_empty() && row_group.clone().any(|row| is_large_row(row.value.as_ref()));

        let fits = self.size.rows + related_rows.len() + 2 <= PAGE_ROWS_MAX
            && self.size.bytes + row_group.clone().map(max_row_bytes).sum::<usize>() <= self.size.bytes_max();
        if !fits && !related_rows.is_empty() && self.size.rows > 0 {
            return Ok(false);
        }

        for row in row_group.skip(if fits { 0 } else { related_rows.len() }) {
            if !self.add_row_as_of_change(keys::family_by_index(row.family_index)?, &row.key, Some(row))? {
                return Ok(false);
            }
        }

        Ok(true)
    }

    /// Adds rows of the whole account until the page is full. Returns the position at which the scan stopped.
    fn scan(&mut self, mut scan: CopyScanProgress) -> Result<CopyScanProgress, StoreError> {
        // Each iteration adds a row, or continues to the next section of the scan. The sections are the account's own
        // rows, its access keys, and each of its buckets.
        loop {
            let (rows, next_section) = self.next_scan_rows(&scan)?;
            for (family, key, new_position) in rows {
                if self.size.blob_bytes >= PAGE_BLOB_BYTES || !self.add_row(family, &key)? {
                    return Ok(scan);
                }
                scan = new_position.unwrap_or(scan);
            }

            match next_section {
                Some(CopyScanProgress::Done) => return Ok(CopyScanProgress::Done),
                Some(next_section) => scan = next_section,
                None => {}
            }
        }
    }

    /// Returns the next rows of the scan, each with the new scan position if it changes. Also returns the next section
    /// of the scan if these rows finish the current one.
    #[expect(clippy::type_complexity, reason = "used in one place")]
    fn next_scan_rows(
        &self,
        scan: &CopyScanProgress,
    ) -> Result<(Vec<(StateColumnFamily, Bytes, Option<CopyScanProgress>)>, Option<CopyScanProgress>), StoreError> {
        let view = self.view;
        let account = self.account;
        let max_rows = PAGE_ROWS_MAX;
        Ok(match scan {
            CopyScanProgress::NotStarted => (Vec::new(), Some(CopyScanProgress::Account { after: Bytes::new() })),
            CopyScanProgress::Account { after } => {
                let row_categories = [RowCategory::Tenant, RowCategory::Usage, RowCategory::Messages];
                let rows =
                    account_scan::account_rows_page(view, account, &row_categories, after, (max_rows, PAGE_BYTES_MAX))?;
                let next_section = rows.is_empty().then(|| CopyScanProgress::AccessKeys { after: Bytes::new() });
                let to_scan_row = |row: RowChange| {
                    (accounts::FAMILY, row.key.clone(), Some(CopyScanProgress::Account { after: row.key }))
                };
                (rows.into_iter().map(to_scan_row).collect(), next_section)
            }
            CopyScanProgress::AccessKeys { after } => {
                let ids = account_scan::access_key_ids(view, account, after, max_rows)?;
                let mut rows = Vec::new();
                for id in &ids {
                    rows.extend(credentials::row_keys(id).map(|key| (credentials::FAMILY, Bytes::from(key), None)));
                    if let Some((_, _, new_position)) = rows.last_mut() {
                        *new_position = Some(CopyScanProgress::AccessKeys {
                            after: Bytes::copy_from_slice(id.as_str().as_bytes()),
                        });
                    }
                }

                (rows, (ids.len() < max_rows).then(|| CopyScanProgress::Bucket { name: String::new(), after: None }))
            }
            CopyScanProgress::Bucket { name: from, after } => {
                let Some((name, bucket)) = first_bucket_from(view, account, from)? else {
                    return Ok((Vec::new(), Some(CopyScanProgress::Done)));
                };

                // Ignore the saved position if it belongs to another bucket, which happens when that bucket was deleted
                // during the scan.
                let after = after.as_ref().filter(|(_, key)| key.starts_with(&bucket.id.0.to_be_bytes()));
                let mut rows = Vec::new();
                if after.is_none() {
                    rows.extend(
                        account_scan::bucket_setting_rows(view, bucket.id, &name)?
                            .into_iter()
                            .map(|row| (buckets::FAMILY, row.key, None)),
                    );
                }

                let after = after.map(|(family, key)| (*family, &key[..]));
                let (contents, is_end) =
                    account_scan::bucket_content_page(view, bucket.id, after, (max_rows, PAGE_BYTES_MAX))?;
                // Append a zero byte to get a position after this bucket and before the next one. Bucket names contain
                // no zero byte.
                let next_section = is_end.then(|| CopyScanProgress::Bucket { name: format!("{name}\0"), after: None });
                for RowChange { family_index: family, key, .. } in contents {
                    let new_position =
                        CopyScanProgress::Bucket { name: name.clone(), after: Some((family, key.clone())) };
                    rows.push((keys::family_by_index(family)?, key, Some(new_position)));
                }
                (rows, next_section)
            }
            CopyScanProgress::Done => (Vec::new(), Some(CopyScanProgress::Done)),
        })
    }

    /// Adds a row with its current value. Returns false if the page is full.
    fn add_row(&mut self, family: StateColumnFamily, key: &Bytes) -> Result<bool, StoreError> {
        self.add_row_as_of_change(family, key, None)
    }

    /// Like `add_row`, but in a versioned bucket it exports the version that the row held just after `change`, instead
    /// of the row's current value.
    fn add_row_as_of_change(
        &mut self,
        family: StateColumnFamily,
        key: &Bytes,
        change: Option<&RowChange>,
    ) -> Result<bool, StoreError> {
        let mut is_versioned = false;
        let bucket = match owner_from_key(family, key)? {
            RowOwner::Cell => return Ok(true),
            RowOwner::Account(_) | RowOwner::AccessKey(_) => None,
            RowOwner::BucketByName(name) => return self.add_bucket(&name),
            // Skip the rows of a deleted bucket. The target removes them when it imports the bucket's deletion from the
            // feed.
            RowOwner::Bucket(id) => match buckets::state(id).get(self.view)? {
                Some(state) => {
                    is_versioned = state.mode.versioning != Versioning::Never;
                    Some((id, state.name))
                }
                None => return Ok(true),
            },
        };

        let row_key = (family.index, key.clone());
        let rows = match &bucket {
            Some((_, name)) => self.buckets.get(name).map(|(_, rows)| rows),
            None => Some(&self.rows),
        };

        let value = match change.filter(|_| is_versioned && [objects::FAMILY, versions::FAMILY].contains(&family)) {
            Some(change) => version_rows::export_value(self.view, change)?,
            None if rows.is_some_and(|rows| rows.contains_key(&row_key)) => return Ok(true),
            None => self.view.get(family, key)?,
        };

        let Some((id, name)) = bucket else {
            let fits = match &value {
                Some(message) if account_scan::is_queue_message_row(family, key) => {
                    self.reserve_space_for_message(key, message)?
                }
                _ => self.reserve_space(key.len() + value.as_ref().map_or(0, Bytes::len)),
            };
            self.rows.extend(fits.then_some((row_key, value)));
            return Ok(fits);
        };

        // Send a part together with its upload record, which the target needs to know how the part is encrypted.
        let upload = (family == parts::FAMILY).then(|| Bytes::copy_from_slice(parts::upload_key(key)));
        if !self.add_bucket(&name)? || !upload.map_or(Ok(true), |upload| self.add_row(uploads::FAMILY, &upload))? {
            return Ok(false);
        }

        self.size.has_large_row |= family != buckets::FAMILY && is_large_row(value.as_ref());
        // Add a bucket's settings even if the page is full. They are small, and the scan cannot resume in the middle of
        // them.
        if !self.reserve_space(key.len() + value.as_ref().map_or(0, Bytes::len)) && family != buckets::FAMILY {
            return Ok(false);
        }

        let value = value.map(|value| self.replace_ids_with_origins(id, family, key, value)).transpose()?;
        self.buckets.entry(name).or_default().1.insert(row_key, value);
        Ok(true)
    }

    /// Reserves space for a row, and returns false if the page is full. The first three rows may exceed the byte limit,
    /// so that a page can always hold a row together with its bucket and upload.
    ///
    /// A [large](is_large_row) row may also exceed the limit. Otherwise, a continuous flow of small changes would leave
    /// too little space in every page, and the scan would never get past that row.
    fn reserve_space(&mut self, bytes: usize) -> bool {
        let PageSize { rows, bytes: used_bytes, has_large_row, .. } = self.size;
        let fits = rows < PAGE_ROWS_MAX
            && ((rows < 3 || has_large_row) && used_bytes < PAGE_BYTES_MAX
                || used_bytes + bytes <= self.size.bytes_max());
        if fits {
            self.size.rows = rows + 1;
            self.size.bytes = used_bytes + bytes;
        }
        fits
    }

    /// Reserves space for a queue message, and adds the message's queue to the page. A standby may not have the queue
    /// yet, and after a failover it would delete any message whose queue is missing.
    ///
    /// The last message may exceed the page's size limit. Otherwise, a continuous flow of small changes would leave too
    /// little space in every page, and the scan would never get past a large message.
    fn reserve_space_for_message(&mut self, key: &[u8], message: &[u8]) -> Result<bool, StoreError> {
        let MessagePlacement { queue, .. } = format::decode(message)?;
        if let Some(name) = queues::backlog(self.account, queue).get(self.view)?.and_then(|backlog| backlog.queue_name)
            && !self.add_row(accounts::FAMILY, &queues::queue(self.account, &name).key.into())?
        {
            return Ok(false);
        }

        // A page that large rows have already enlarged could otherwise outgrow a Raft entry.
        let has_room = self.size.bytes <= PAGE_BYTES_MAX || self.size.bytes + message.len() <= LARGE_PAGE_BYTES_MAX;
        let fits = has_room && self.reserve_space(key.len());
        self.size.bytes += if fits { message.len() } else { 0 };
        Ok(fits)
    }

    /// Adds the bucket, or its deletion if it does not exist. Returns false if the page is full.
    fn add_bucket(&mut self, name: &str) -> Result<bool, StoreError> {
        if self.buckets.contains_key(name) {
            return Ok(true);
        }
        if !self.reserve_space(name.len()) {
            return Ok(false);
        }

        let bucket = buckets::by_name(name).get(self.view)?.filter(|bucket| bucket.owner == self.account);
        let state = bucket.as_ref().map(|bucket| buckets::state(bucket.id).get(self.view)).transpose()?.flatten();
        let metadata = bucket.zip(state).map(|(bucket, state)| bucket_metadata(bucket, state, self.metering_start));
        self.buckets.insert(name.to_owned(), (metadata, Rows::new()));
        Ok(true)
    }

    /// Replaces the blob ids in a row's value with their origins, and records the local id under which the target cell
    /// can read each blob.
    fn replace_ids_with_origins(
        &mut self,
        bucket: BucketId,
        family: StateColumnFamily,
        key: &[u8],
        value: Bytes,
    ) -> Result<Bytes, StoreError> {
        let encoded = if family == uploads::FAMILY {
            let mut upload: Upload = format::decode(&value)?;
            upload.encryption.iter_mut().for_each(|encryption| encryption.origin_blob_ids.clear());
            format::encode(&upload)
        } else if family == parts::FAMILY {
            let mut part: Part = format::decode(&value)?;
            let (key, id) = uploads::parse_key(parts::upload_key(key))?;
            let upload = uploads::row(bucket, &key, id).get(self.view)?;
            let mut encryption = upload.and_then(|upload| upload.encryption);
            encryption.iter_mut().for_each(|encryption| encryption.origin_blob_ids.append(&mut part.origin_blob_ids));

            let added_bytes =
                part.segments.iter_mut().map(|segment| self.replace_id_with_origin(segment, encryption.as_ref())).sum();
            self.size.blob_bytes += counted_blob_bytes(part.manifest.is_some(), part.len, added_bytes);
            format::encode(&part)
        } else if account_scan::is_object_row(family, key)? {
            let mut object: Object = format::decode(&value)?;
            let encryption = object.encryption.as_ref();
            match &mut object.layout {
                Layout::Inline(blob) => {
                    let missing_body = || StoreError::Corrupt {
                        subject: "an inline body",
                        reason: format!("{blob:?} is referenced but missing"),
                    };

                    let body = format::decode_inline_body(
                        &self.view.get(inline::FAMILY, &inline::key(*blob))?.ok_or_else(missing_body)?,
                    )?;
                    *blob = origin(*blob, encryption);
                    self.size.bytes += body.len();
                    self.inline_bodies.insert(*blob, body);
                }
                Layout::Segments(segments) => {
                    let added_bytes =
                        segments.iter_mut().map(|segment| self.replace_id_with_origin(segment, encryption)).sum();
                    self.size.blob_bytes += counted_blob_bytes(object.manifest.is_some(), object.len, added_bytes);
                }
            }

            object.encryption.iter_mut().for_each(|encryption| encryption.origin_blob_ids.clear());
            format::encode(&object)
        } else {
            return Ok(value);
        };

        Ok(encoded.into())
    }

    /// Replaces the segment's blob id with its origin. Returns the blob's stored size, or 0 if the page already has the
    /// blob.
    fn replace_id_with_origin(&mut self, segment: &mut Segment, encryption: Option<&Encryption>) -> u64 {
        let Segment { blob: local_id, len, chunk_bytes } =
            if encryption.is_some() { segment.with_encrypted_sizes() } else { *segment };
        segment.blob = origin(local_id, encryption);
        // If two local blobs have the same origin, send the newer one, which may have been restored from a backup to
        // replace a damaged older one.
        self.source_ids_by_origin
            .entry(segment.blob)
            .and_modify(|existing| *existing = local_id.max(*existing))
            .or_insert(local_id);
        self.blobs.insert(local_id, Blob { id: local_id.into(), len, chunk_bytes }).map_or(len, |_| 0)
    }
}

fn origin(blob: BlobId, encryption: Option<&Encryption>) -> BlobId {
    encryption.map_or(blob, |encryption| encryption.origin_blob_id(blob))
}

/// Returns the account's first bucket whose name sorts at or after `from`.
pub(super) fn first_bucket_from(
    view: &dyn StateReader,
    account: AccountId,
    from: &str,
) -> Result<Option<(String, Bucket)>, StoreError> {
    let mut cursor = view.cursor(buckets::FAMILY);
    cursor.seek(&buckets::by_owner(account, from).key)?;
    let Some((name, _)) = entry_with_prefix(&*cursor, &buckets::owner_prefix(account)) else { return Ok(None) };
    let name = buckets::parse_name(name)?;
    Ok(buckets::by_name(&name).get(view)?.map(|bucket| (name, bucket)))
}

fn bucket_metadata(bucket: Bucket, state: BucketState, metering_start: Timestamp) -> BucketMetadata {
    // The pattern has no `..`, so that adding a field forces a decision on whether to export it. Ignored fields are
    // derived from the bucket's rows.
    let BucketState {
        owner: _,
        name: _,
        usage: _,
        upload_count: _,
        mode: _,
        has_default_kms_key: _,
        version_counter,
        last_lifecycle_revision,
        storage_meter,
        metering_bucket_id,
    } = state;

    let StorageMeter { byte_ms, last_changed_at: metered_until, noncurrent_versions: _ } = storage_meter;
    let metered_until = if metering_bucket_id.is_some() { metered_until } else { metered_until.max(metering_start) };
    BucketMetadata {
        version_counter,
        last_lifecycle_revision,
        metering_bucket_id: metering_bucket_id.unwrap_or(bucket.id),
        metered_byte_ms: (byte_ms, metered_until),
        bucket,
    }
}
