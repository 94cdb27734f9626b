//! Exports the next page (a batch of index rows) of an account from one consistent view of the index. Pure.
//!
//! The change feed identifies the changed rows, and the page contains their current values. A key that changed ten times is therefore sent once, and a
//! page never refers to deleted data. Any remaining space is filled from a scan of the whole account. The copy is up to date once it reaches the end
//! of both the feed and the scan.
//!
//! A standby may be activated after any page, so every page must leave version histories consistent. See [`super::placed`].

use super::{error::MoveError, placed};
use bulkhead_cell_index::{
    bookkeeping::BucketState,
    command::Refusal,
    copy,
    encryption::Encryption,
    feed::{self, FeedPage, Follower, RowChange},
    format::{self, Record},
    keys::{
        self, accounts, buckets, credentials, inline, objects, parts, queues,
        subject::{Subject, subject},
        tags::Belongs,
        uploads, versions, within,
    },
    metering::Meter,
    queue::Place,
    record::{BlobId, Bucket, BucketId, Layout, Object, Part, Segment, Upload},
    residence::{self, BucketHead, BucketPage, Page, Position, Scan},
    version::Versioning,
};
use bulkhead_cell_limits::moves::{
    LARGE_PAGE_BYTES_MAX, PAGE_BLOB_BYTES, PAGE_BYTES_MAX, PAGE_FEED_BYTES, PAGE_PACK_FRACTION, PAGE_ROWS_MAX,
    ROW_GROWTH_MAX,
};
use bulkhead_model::{AccountId, Timestamp};
use bulkhead_moves::{Presence, call::Blob};
use bulkhead_replica::{Family, Reader, StoreError};
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// A page in transit. Rows identify each blob by its *origin*: the id under which it was encrypted, which is the same in all cells.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Parcel {
    pub page: Page,
    /// The source's id of each blob in its chunk store, by origin.
    pub sources: BTreeMap<BlobId, BlobId>,
}

impl Record for Parcel {
    const WHAT: &'static str = "a page of an account";
    const NEWEST: u8 = format::FORMAT_OF_MOVES;

    fn version(&self) -> u8 {
        Self::NEWEST
    }
}

impl Parcel {
    pub fn encode(&self) -> Bytes {
        format::encode(self).into()
    }
}

pub struct Found {
    pub parcel: Parcel,
    /// The copy is up to date after this page.
    pub is_last: bool,
    pub follower: Follower,
    /// The blobs that the page references, with their stored sizes.
    pub blobs: Vec<Blob>,
}

/// The page after `from`. Its secrets are still sealed with this cell's keys.
///
/// # Errors
/// [`MoveError::Behind`] when the feed was not kept for `follower` all the time.
pub fn page(view: &dyn Reader, account: AccountId, follower: &str, from: Position) -> Result<Found, MoveError> {
    if keys::meta::unchecked(account).get(view)?.is_some() {
        return Err(MoveError::Unchecked);
    }
    let residence = residence::of(view, account)?;
    if let Presence::Absent { .. } | Presence::Copy { .. } = residence.presence {
        return Err(Refusal::Presence(residence.presence).into());
    }
    let kept = keys::feeds::feed(account).get(view)?.ok_or(MoveError::Behind)?;
    let follower = kept.followers.iter().find(|known| known.name == follower).cloned().ok_or(MoveError::Behind)?;
    let cell = keys::meta::cell().get(view)?.unwrap_or_default();
    // If metering has not started in this cell, treat it as starting now.
    let metering = Some(cell.metering).filter(|began| *began != Timestamp::default()).unwrap_or(cell.time);
    let mut builder = Builder {
        view,
        account,
        metering,
        size: Size::default(),
        rows: Rows::new(),
        buckets: BTreeMap::new(),
        bodies: BTreeMap::new(),
        sources: BTreeMap::new(),
        blobs: BTreeMap::new(),
    };
    // Changes made before the first page are covered by the scan.
    let feed = builder.changes(from.feed.unwrap_or((kept.next, 0)))?;
    let scan = builder.scan(from.scan)?;
    let is_last = feed == (kept.next, 0) && scan == Scan::Done;
    let Builder { rows, buckets, bodies, sources, blobs, .. } = builder;
    let bucket = |(name, (head, rows))| BucketPage { name, head, rows: listed(rows) };
    let page = Page {
        position: Position { feed: Some(feed), scan },
        time: cell.time,
        metered_since: residence.metered_since.unwrap_or(metering),
        last_bucket: cell.last_bucket,
        rows: listed(rows),
        buckets: buckets.into_iter().map(bucket).collect(),
        bodies: bodies.into_iter().collect(),
    };
    Ok(Found { parcel: Parcel { page, sources }, is_last, follower, blobs: blobs.into_values().collect() })
}

/// Values by family and key, which is the order in which they are imported. `None` is a row that does not exist.
type Rows = BTreeMap<(u8, Bytes), Option<Bytes>>;

fn listed(rows: Rows) -> Vec<RowChange> {
    rows.into_iter().map(|((family, key), value)| RowChange { family, key, value }).collect()
}

#[derive(Default)]
struct Size {
    rows: usize,
    bytes: usize,
    blob_bytes: u64,
    /// The page has reached a [large](is_large) row.
    is_large: bool,
}

impl Size {
    fn bytes_max(&self) -> usize {
        if self.is_large { LARGE_PAGE_BYTES_MAX } else { PAGE_BYTES_MAX }
    }
}

/// Whether a row is large and needs format 14, whose commands have room for larger pages.
fn is_large(value: Option<&Bytes>) -> bool {
    value.is_some_and(|value| value.len() > ROW_GROWTH_MAX && value[0] >= format::V14)
}

/// The share of [`PAGE_BLOB_BYTES`] that a record of `len` bytes takes if it adds blobs of `added` bytes to its page.
pub(super) fn blob_weight(has_manifest: bool, len: u64, added: u64) -> u64 {
    if has_manifest { len.clamp(added / PAGE_PACK_FRACTION, added) } else { added }
}

struct Builder<'v> {
    view: &'v dyn Reader,
    account: AccountId,
    /// Since when this cell counts usage.
    metering: Timestamp,
    size: Size,
    rows: Rows,
    buckets: BTreeMap<String, (Option<BucketHead>, Rows)>,
    bodies: BTreeMap<BlobId, Bytes>,
    sources: BTreeMap<BlobId, BlobId>,
    blobs: BTreeMap<BlobId, Blob>,
}

impl Builder<'_> {
    /// Adds changed rows, starting at this feed entry and row. Returns the next position.
    fn changes(&mut self, (mut next, mut done): (u64, u32)) -> Result<(u64, u32), MoveError> {
        let FeedPage::Entries(entries) = feed::read(self.view, self.account, next, PAGE_FEED_BYTES)? else {
            return Err(MoveError::Behind);
        };
        for (number, entry) in entries {
            // A blob can move between rows within one entry. Keeping the entry in one page avoids sending the blob twice.
            if self.size.blob_bytes >= PAGE_BLOB_BYTES {
                break;
            }
            for row in entry.rows.iter().skip(done as usize) {
                if !self.add_change(&entry.rows, row)? {
                    return Ok((next, done));
                }
                done += 1;
            }
            next = number + 1;
            done = 0;
        }
        Ok((next, done))
    }

    /// Adds a changed row. A current version and the versions that it swapped rows with go into the same page, if they fit.
    fn add_change(&mut self, entry: &[RowChange], row: &RowChange) -> Result<bool, StoreError> {
        let others = placed::with(entry, row)?;
        let all = others.iter().copied().chain([row]);
        let bytes = |row: &RowChange| row.key.len() + row.value.as_ref().map_or(0, Bytes::len) + ROW_GROWTH_MAX;
        self.size.is_large |= !others.is_empty() && all.clone().any(|row| is_large(row.value.as_ref()));
        let fits = self.size.rows + others.len() + 2 <= PAGE_ROWS_MAX
            && self.size.bytes + all.clone().map(bytes).sum::<usize>() <= self.size.bytes_max();
        if !fits && !others.is_empty() && self.size.rows > 0 {
            return Ok(false);
        }
        for row in all.skip(if fits { 0 } else { others.len() }) {
            if !self.add_as(keys::family(row.family)?, &row.key, Some(row))? {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Adds rows of the whole account until the page is full. Returns where it has stopped.
    fn scan(&mut self, mut scan: Scan) -> Result<Scan, StoreError> {
        // Each round adds a row, or continues to the next part.
        loop {
            let (rows, then) = self.following(&scan)?;
            for (family, key, reached) in rows {
                if self.size.blob_bytes >= PAGE_BLOB_BYTES || !self.add(family, &key)? {
                    return Ok(scan);
                }
                scan = reached.unwrap_or(scan);
            }
            match then {
                Some(Scan::Done) => return Ok(Scan::Done),
                Some(then) => scan = then,
                None => {}
            }
        }
    }

    /// Returns the next rows of the scan, each with the new scan position if it changes. Also returns the next section of the scan if these rows
    /// finish the current one.
    #[expect(clippy::type_complexity, reason = "used in one place")]
    fn following(&self, scan: &Scan) -> Result<(Vec<(Family, Bytes, Option<Scan>)>, Option<Scan>), StoreError> {
        let view = self.view;
        let account = self.account;
        let max = PAGE_ROWS_MAX;
        Ok(match scan {
            Scan::NotBegun => (Vec::new(), Some(Scan::Account { after: Bytes::new() })),
            Scan::Account { after } => {
                let kinds = [Belongs::ToTenant, Belongs::ToUsage, Belongs::ToMessages];
                let rows = copy::account_page(view, account, &kinds, after, (max, PAGE_BYTES_MAX))?;
                let then = rows.is_empty().then(|| Scan::AccessKeys { after: Bytes::new() });
                let row = |row: RowChange| (accounts::FAMILY, row.key.clone(), Some(Scan::Account { after: row.key }));
                (rows.into_iter().map(row).collect(), then)
            }
            Scan::AccessKeys { after } => {
                let ids = copy::access_keys(view, account, after, max)?;
                let mut rows = Vec::new();
                for id in &ids {
                    rows.extend(credentials::rows_of(id).map(|key| (credentials::FAMILY, Bytes::from(key), None)));
                    if let Some((_, _, reached)) = rows.last_mut() {
                        *reached = Some(Scan::AccessKeys { after: Bytes::copy_from_slice(id.as_str().as_bytes()) });
                    }
                }
                (rows, (ids.len() < max).then(|| Scan::Bucket { name: String::new(), after: None }))
            }
            Scan::Bucket { name: from, after } => {
                let Some((name, bucket)) = bucket_from(view, account, from)? else {
                    return Ok((Vec::new(), Some(Scan::Done)));
                };
                // The position may be in another bucket, which was deleted meanwhile.
                let after = after.as_ref().filter(|(_, key)| key.starts_with(&bucket.id.0.to_be_bytes()));
                let mut rows = Vec::new();
                if after.is_none() {
                    rows.extend(
                        copy::settings(view, bucket.id, &name)?.into_iter().map(|row| (buckets::FAMILY, row.key, None)),
                    );
                }
                let after = after.map(|(family, key)| (*family, &key[..]));
                let (contents, is_end) = copy::contents_page(view, bucket.id, after, (max, PAGE_BYTES_MAX))?;
                // Bucket names contain no zero byte, so this sorts just before the next bucket.
                let then = is_end.then(|| Scan::Bucket { name: format!("{name}\0"), after: None });
                for RowChange { family, key, .. } in contents {
                    let reached = Scan::Bucket { name: name.clone(), after: Some((family, key.clone())) };
                    rows.push((keys::family(family)?, key, Some(reached)));
                }
                (rows, then)
            }
            Scan::Done => (Vec::new(), Some(Scan::Done)),
        })
    }

    /// Adds a row as it is now. Returns false if the page has no room for it.
    fn add(&mut self, family: Family, key: &Bytes) -> Result<bool, StoreError> {
        self.add_as(family, key, None)
    }

    /// Like `add`, but in a versioned bucket the row gets the version that it held after the change `then`.
    fn add_as(&mut self, family: Family, key: &Bytes, then: Option<&RowChange>) -> Result<bool, StoreError> {
        let mut has_versions = false;
        let bucket = match subject(family, key)? {
            Subject::Cell => return Ok(true),
            Subject::Account(_) | Subject::AccessKey(_) => None,
            Subject::BucketNamed(name) => return self.add_bucket(&name),
            // A deleted bucket's rows are removed when the feed reaches the bucket's deletion.
            Subject::Bucket(id) => match buckets::state(id).get(self.view)? {
                Some(state) => {
                    has_versions = state.mode.versioning != Versioning::Never;
                    Some((id, state.name))
                }
                None => return Ok(true),
            },
        };
        let place = (family.index, key.clone());
        let rows = match &bucket {
            Some((_, name)) => self.buckets.get(name).map(|(_, rows)| rows),
            None => Some(&self.rows),
        };
        let value = match then.filter(|_| has_versions && [objects::FAMILY, versions::FAMILY].contains(&family)) {
            Some(then) => placed::value(self.view, then)?,
            None if rows.is_some_and(|rows| rows.contains_key(&place)) => return Ok(true),
            None => self.view.get(family, key)?,
        };
        let Some((id, name)) = bucket else {
            let fits = match &value {
                Some(message) if copy::is_message(family, key) => self.take_room_for_message(key, message)?,
                _ => self.take_room(key.len() + value.as_ref().map_or(0, Bytes::len)),
            };
            self.rows.extend(fits.then_some((place, value)));
            return Ok(fits);
        };
        // The target needs the upload record to know how a part is encrypted.
        let upload = (family == parts::FAMILY).then(|| Bytes::copy_from_slice(parts::upload(key)));
        if !self.add_bucket(&name)? || !upload.map_or(Ok(true), |upload| self.add(uploads::FAMILY, &upload))? {
            return Ok(false);
        }
        self.size.is_large |= family != buckets::FAMILY && is_large(value.as_ref());
        // A bucket's settings are small, and the scan cannot resume in the middle of them.
        if !self.take_room(key.len() + value.as_ref().map_or(0, Bytes::len)) && family != buckets::FAMILY {
            return Ok(false);
        }
        let value = value.map(|value| self.by_origins(id, family, key, value)).transpose()?;
        self.buckets.entry(name).or_default().1.insert(place, value);
        Ok(true)
    }

    /// Counts a row, unless the page is full. Every page has room for a bucket, an upload and one more row, however large.
    ///
    /// A [large](is_large) row may overfill the page. Otherwise a few changes per page would keep the scan from ever passing it.
    fn take_room(&mut self, bytes: usize) -> bool {
        let Size { rows, bytes: taken, is_large, .. } = self.size;
        let fits = rows < PAGE_ROWS_MAX
            && ((rows < 3 || is_large) && taken < PAGE_BYTES_MAX || taken + bytes <= self.size.bytes_max());
        if fits {
            self.size.rows = rows + 1;
            self.size.bytes = taken + bytes;
        }
        fits
    }

    /// Adds the message's queue, which a standby may not have yet. After a failover, messages without a queue are deleted.
    ///
    /// The last message may overfill the page. Otherwise a few changes per page would keep the scan from ever passing a large one.
    fn take_room_for_message(&mut self, key: &[u8], message: &[u8]) -> Result<bool, StoreError> {
        let Place { queue, .. } = format::decode(message)?;
        if let Some(name) = queues::backlog(self.account, queue).get(self.view)?.and_then(|backlog| backlog.name)
            && !self.add(accounts::FAMILY, &queues::queue(self.account, &name).key.into())?
        {
            return Ok(false);
        }
        let fits = self.take_room(key.len());
        self.size.bytes += if fits { message.len() } else { 0 };
        Ok(fits)
    }

    /// Adds the bucket, or its deletion if it does not exist. Returns false if the page is full.
    fn add_bucket(&mut self, name: &str) -> Result<bool, StoreError> {
        if self.buckets.contains_key(name) {
            return Ok(true);
        }
        if !self.take_room(name.len()) {
            return Ok(false);
        }
        let bucket = buckets::by_name(name).get(self.view)?.filter(|bucket| bucket.owner == self.account);
        let state = bucket.as_ref().map(|bucket| buckets::state(bucket.id).get(self.view)).transpose()?.flatten();
        let head = bucket.zip(state).map(|(bucket, state)| head(bucket, state, self.metering));
        self.buckets.insert(name.to_owned(), (head, Rows::new()));
        Ok(true)
    }

    /// Replaces the blob ids in a value with their origins, and records where the target can read each blob.
    fn by_origins(&mut self, bucket: BucketId, family: Family, key: &[u8], value: Bytes) -> Result<Bytes, StoreError> {
        let encoded = if family == uploads::FAMILY {
            let mut upload: Upload = format::decode(&value)?;
            upload.encryption.iter_mut().for_each(|encryption| encryption.origins.clear());
            format::encode(&upload)
        } else if family == parts::FAMILY {
            let mut part: Part = format::decode(&value)?;
            let (key, id) = uploads::parse(parts::upload(key))?;
            let upload = uploads::row(bucket, &key, id).get(self.view)?;
            let mut encryption = upload.and_then(|upload| upload.encryption);
            encryption.iter_mut().for_each(|encryption| encryption.origins.append(&mut part.origins));
            let added = part.segments.iter_mut().map(|segment| self.rename(segment, encryption.as_ref())).sum();
            self.size.blob_bytes += blob_weight(part.manifest.is_some(), part.len, added);
            format::encode(&part)
        } else if copy::is_object(family, key)? {
            let mut object: Object = format::decode(&value)?;
            let encryption = object.encryption.as_ref();
            match &mut object.layout {
                Layout::Inline(blob) => {
                    let absent = || StoreError::Corrupt {
                        what: "an inline body",
                        why: format!("{blob:?} is referenced but missing"),
                    };
                    let body =
                        format::decode_body(&self.view.get(inline::FAMILY, &inline::key(*blob))?.ok_or_else(absent)?)?;
                    *blob = origin(*blob, encryption);
                    self.size.bytes += body.len();
                    self.bodies.insert(*blob, body);
                }
                Layout::Segments(segments) => {
                    let added = segments.iter_mut().map(|segment| self.rename(segment, encryption)).sum();
                    self.size.blob_bytes += blob_weight(object.manifest.is_some(), object.len, added);
                }
            }
            object.encryption.iter_mut().for_each(|encryption| encryption.origins.clear());
            format::encode(&object)
        } else {
            return Ok(value);
        };
        Ok(encoded.into())
    }

    /// Returns the blob's stored size, or 0 if the page has the blob already.
    fn rename(&mut self, segment: &mut Segment, encryption: Option<&Encryption>) -> u64 {
        let Segment { blob: own, len, chunk_bytes } = if encryption.is_some() { segment.encrypted() } else { *segment };
        segment.blob = origin(own, encryption);
        // Of two blobs with one origin, the newer one may have been restored because the older one is damaged.
        self.sources.entry(segment.blob).and_modify(|known| *known = own.max(*known)).or_insert(own);
        self.blobs.insert(own, Blob { id: own.into(), len, chunk_bytes }).map_or(len, |_| 0)
    }
}

fn origin(blob: BlobId, encryption: Option<&Encryption>) -> BlobId {
    encryption.map_or(blob, |encryption| encryption.origin(blob))
}

/// The account's first bucket whose name is not before `from`.
pub(super) fn bucket_from(
    view: &dyn Reader,
    account: AccountId,
    from: &str,
) -> Result<Option<(String, Bucket)>, StoreError> {
    let mut cursor = view.cursor(buckets::FAMILY);
    cursor.seek(&buckets::by_owner(account, from).key)?;
    let Some((name, _)) = within(&*cursor, &buckets::of_owner(account)) else { return Ok(None) };
    let name = buckets::name(name)?;
    Ok(buckets::by_name(&name).get(view)?.map(|bucket| (name, bucket)))
}

fn head(bucket: Bucket, state: BucketState, metering: Timestamp) -> BucketHead {
    // No `..` here, so that adding a field forces a decision on whether it moves. Ignored fields are derived from the bucket's rows.
    let BucketState {
        owner: _,
        name: _,
        usage: _,
        uploads: _,
        mode: _,
        has_default_key: _,
        last_version,
        last_lifecycle,
        metered,
        metered_as,
    } = state;
    let Meter { byte_ms, to, versions: _ } = metered;
    let to = if metered_as.is_some() { to } else { to.max(metering) };
    BucketHead {
        last_version,
        last_lifecycle,
        metered_as: metered_as.unwrap_or(bucket.id),
        held: (byte_ms, to),
        bucket,
    }
}
