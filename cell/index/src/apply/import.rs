//! Brings a page of an account into its copy: versions with their ids, times, locks and places in history, unfinished uploads with their parts, buckets with
//! their claims, users, access keys and usage.
//!
//! The rows are those of the other cell, but with this cell's ids of blobs, with secrets sealed by its key, and with the account's key wrapped by its root key.
//! Totals, references to blobs and indexes follow from them. Pages are numbered, and each is read after the one before was imported: so an import can be
//! repeated, and never brings back what is older.

use super::{
    Decision, accounts, blobs, buckets as by_name,
    draft::Draft,
    encryption, feeds, moves, shares,
    usage::{self, Change},
};
use crate::{
    bookkeeping::BucketState,
    command::Refusal,
    encryption::AccountKey,
    feed::RowChange,
    format::{self, Record},
    keys::{
        self, Row, buckets, credentials, objects, parts,
        subject::{Subject, subject},
        uploads, versions,
    },
    metering::Meter,
    record::{Account, BlobId, Bucket, BucketId, Credential, Layout, Object, Part, Segment, Upload, Usage},
    residence::{BucketHead, BucketPage, NOT_SERVED, Page, Residence},
    version::{Marker, VersionId},
};
use bulkhead_model::{AccessKeyId, AccountId, Epoch};
use bulkhead_moves::Presence;
use bulkhead_replica::Family;
use bytes::Bytes;
use std::collections::BTreeMap;

pub(super) fn run(draft: &mut Draft<'_>, account: AccountId, (began, step): (Epoch, u64), page: Page) -> Decision<()> {
    let residence = moves::residence(draft, account)?;
    if residence.presence != (Presence::Copy { began }) {
        return Err(Refusal::Presence(residence.presence).into());
    }
    if step <= residence.step {
        return Ok(());
    }
    if step > residence.step + 1 {
        return Err(Refusal::ImportSkips { next: residence.step + 1 }.into());
    }
    let Page { position, time, metered_since, last_bucket, rows, buckets, bodies } = page;
    // Later versions must get later times. The other cell's clock never sets this one's: it could end the locks of all tenants.
    if draft.time() < time {
        return Err(Refusal::ClockBehind.into());
    }
    for RowChange { family, key, value } in rows {
        let family = keys::family(family).map_err(unreadable)?;
        match subject(family, &key).map_err(unreadable)? {
            Subject::Account(of) if of == account => put_account_row(draft, account, family, &key, value)?,
            Subject::AccessKey(id) => put_key_row(draft, account, &id, &key, value)?,
            Subject::Account(_) | Subject::BucketNamed(_) | Subject::Bucket(_) | Subject::Cell => {
                return Err(Refusal::NotImported.into());
            }
        }
    }
    let mut bodies = bodies.into_iter().collect();
    for BucketPage { name, head, rows } in buckets {
        if let Some((bucket, state)) = put_bucket(draft, account, name, head)? {
            let mut contents =
                Contents { bucket, state, change: Change::default(), before: Vec::new(), after: Vec::new() };
            rows.into_iter().try_for_each(|row| contents.put(draft, row))?;
            contents.settle(draft, &mut bodies)?;
        }
    }
    draft.cell.last_bucket = draft.cell.last_bucket.max(last_bucket);
    feeds::keep_followers(draft, account)?;
    let metered_since = Some(metered_since);
    draft.put(keys::meta::residence(account), &Residence { step, position, metered_since, ..residence });
    Ok(())
}

/// Bytes of another cell that cannot be read refuse their page. They must not stop this cell, as its own would.
fn unreadable<E>(_: E) -> Refusal {
    Refusal::NotImported
}

fn decode<T: Record>(value: Option<&Bytes>) -> Result<Option<T>, Refusal> {
    value.map(|value| format::decode(value)).transpose().map_err(unreadable)
}

fn put_account_row(
    draft: &mut Draft<'_>,
    account: AccountId,
    family: Family,
    key: &[u8],
    value: Option<Bytes>,
) -> Decision<()> {
    let account_key = keys::encryption::account_key(account);
    if account_key.key == key
        && let Some(new) = decode::<AccountKey>(value.as_ref())?
    {
        if draft.get(&account_key)?.is_some_and(|old| old.id != new.id) {
            return Err(Refusal::NotImported.into());
        }
        return encryption::put_key(draft, account, &new);
    }
    let record = keys::accounts::record(account);
    if record.key == key {
        let new: Account = decode(value.as_ref())?.ok_or(Refusal::NotImported)?;
        draft.put(record, &Account { epoch: NOT_SERVED, ..new });
    } else {
        draft.put_or_delete(family, key, value);
    }
    Ok(())
}

fn put_key_row(
    draft: &mut Draft<'_>,
    account: AccountId,
    id: &AccessKeyId,
    key: &[u8],
    value: Option<Bytes>,
) -> Decision<()> {
    if draft.get(&credentials::by_key(id))?.is_some_and(|known| known.account != account) {
        return Err(Refusal::KeyOfAnotherAccount.into());
    }
    if credentials::by_key(id).key != key {
        draft.put_or_delete(credentials::FAMILY, key, value);
        return Ok(());
    }
    match decode::<Credential>(value.as_ref())? {
        Some(credential) if credential.account != account => return Err(Refusal::KeyOfAnotherAccount.into()),
        // Only the keys of the root user are counted.
        Some(credential) if id.account().is_none() => {
            accounts::put_credential(draft, id, &credential)?;
        }
        Some(credential) => {
            draft.put(credentials::by_key(id), &credential);
            draft.put(credentials::by_account(account, id), &());
        }
        None if id.account().is_none() => {
            accounts::delete_credential(draft, id, account)?;
        }
        None => {
            draft.delete(credentials::by_key(id));
            draft.delete(credentials::by_account(account, id));
        }
    }
    Ok(())
}

/// Makes the copy's bucket of this name that of the source. Returns its id and state if the page's rows are to go into it.
fn put_bucket(
    draft: &mut Draft<'_>,
    account: AccountId,
    name: String,
    head: Option<BucketHead>,
) -> Decision<Option<(BucketId, BucketState)>> {
    let known = draft.get(&buckets::by_name(&name))?;
    let Some(BucketHead { bucket, last_version, last_lifecycle, metered_as, held: (byte_ms, to) }) = head else {
        if let Some(known) = known.filter(|known| known.owner == account) {
            by_name::discard(draft, known.id)?;
        }
        return Ok(None);
    };
    let bucket = Bucket { owner: account, ..bucket };
    let id = match known {
        Some(known) if (known.owner, known.claim) == (account, bucket.claim) => known.id,
        // The bucket was deleted since the page was read, and a later page says so.
        Some(known) if known.claim > bucket.claim => return Ok(None),
        known => {
            if let Some(known) = known {
                by_name::evict(draft, &known, bucket.claim)?;
            }
            by_name::add(draft, name.clone(), bucket.clone())?
        }
    };
    let state = usage::bucket(draft, id)?;
    let state = BucketState {
        mode: bucket.mode,
        has_default_key: bucket.encryption.has_default_key(),
        last_version,
        last_lifecycle,
        metered: Meter { byte_ms, to, ..state.metered },
        metered_as: Some(metered_as),
        ..state
    };
    draft.put(buckets::by_name(&name), &Bucket { id, ..bucket });
    Ok(Some((id, state)))
}

/// A bucket's usage and its references to blobs, as the rows of one page change them.
struct Contents {
    bucket: BucketId,
    state: BucketState,
    change: Change,
    /// The blobs of the rows that the page replaces or deletes. In the copy that a source keeps, several rows may share one.
    before: Vec<(BlobId, Held)>,
    after: Vec<(BlobId, Held)>,
}

/// Where a blob is, and who references it.
struct Held {
    key: String,
    /// `None` for an inline body.
    segment: Option<Segment>,
    is_encrypted: bool,
}

impl Contents {
    fn put(&mut self, draft: &mut Draft<'_>, RowChange { family, key, value }: RowChange) -> Decision<()> {
        let family = keys::family(family).map_err(unreadable)?;
        if !matches!(subject(family, &key).map_err(unreadable)?, Subject::Bucket(_)) {
            return Err(Refusal::NotImported.into());
        }
        let key = keys::in_bucket(family, &key, self.bucket);
        for (value, is_new) in [(draft.now(family, &key)?, false), (value.clone(), true)] {
            let Some(value) = value else { continue };
            match family {
                objects::FAMILY | versions::FAMILY => self.version(draft, (family, &key), &value, is_new)?,
                uploads::FAMILY => self.upload(&key, &value, is_new)?,
                parts::FAMILY => self.part(draft, &key, &value, is_new)?,
                _ => {}
            }
        }
        draft.put_or_delete(family, &key, value);
        Ok(())
    }

    fn version(
        &mut self,
        draft: &mut Draft<'_>,
        (family, row): (Family, &[u8]),
        value: &[u8],
        is_new: bool,
    ) -> Decision<()> {
        let (key, marker) = match family {
            objects::FAMILY => (objects::key(row.get(8..).unwrap_or_default()).map_err(unreadable)?, None),
            _ => match versions::parse(row).map_err(unreadable)? {
                (key, versions::Kind::Marker(id)) => (key, Some(id)),
                (key, versions::Kind::Object(_) | versions::Kind::Null) => (key, None),
            },
        };
        let (id, is_null, bytes) = match marker {
            Some(id) => (id, format::decode::<Marker>(value).map_err(unreadable)?.is_null, 0),
            None => {
                let object: Object = format::decode(value).map_err(unreadable)?;
                self.hold(is_new, &key, &object.layout, object.encryption.is_some());
                (object.version().id, object.version().is_null, object.len)
            }
        };
        self.count(Usage { bytes, objects: 1 }, is_new);
        if is_null && family == versions::FAMILY {
            index_null(draft, self.bucket, &key, id, is_new)?;
        }
        Ok(())
    }

    fn upload(&mut self, row: &[u8], value: &[u8], is_new: bool) -> Decision<()> {
        uploads::parse(row).map_err(unreadable)?;
        format::decode::<Upload>(value).map_err(unreadable)?;
        *(if is_new { &mut self.change.uploads_added } else { &mut self.change.uploads_removed }) += 1;
        Ok(())
    }

    fn part(&mut self, draft: &Draft<'_>, row: &[u8], value: &[u8], is_new: bool) -> Decision<()> {
        let (key, id) = uploads::parse(parts::upload(row)).map_err(unreadable)?;
        let upload = draft.get(&uploads::row(self.bucket, &key, id))?;
        let part: Part = format::decode(value).map_err(unreadable)?;
        self.count(Usage { bytes: part.len, objects: 0 }, is_new);
        self.hold(is_new, &key, &Layout::Segments(part.segments), upload.is_some_and(|of| of.encryption.is_some()));
        Ok(())
    }

    fn count(&mut self, usage: Usage, is_new: bool) {
        if is_new { self.change.add(usage) } else { self.change.remove(usage) }
    }

    fn hold(&mut self, is_new: bool, key: &str, layout: &Layout, is_encrypted: bool) {
        let blobs = if is_new { &mut self.after } else { &mut self.before };
        let held = |segment| Held { key: key.to_owned(), segment, is_encrypted };
        match layout {
            Layout::Inline(blob) => blobs.extend([(*blob, held(None))]),
            Layout::Segments(segments) => {
                blobs.extend(segments.iter().map(|segment| (segment.blob, held(Some(*segment)))))
            }
        }
    }

    /// Names blobs that are new and releases those that no row references any more. A version that moved to another row keeps its blobs.
    fn settle(self, draft: &mut Draft<'_>, bodies: &mut BTreeMap<BlobId, Bytes>) -> Decision<()> {
        let mut unused = BTreeMap::<BlobId, Vec<Held>>::new();
        self.before.into_iter().for_each(|(blob, held)| unused.entry(blob).or_default().push(held));
        for (blob, Held { key, segment, is_encrypted }) in &self.after {
            match segment {
                _ if unused.get_mut(blob).and_then(Vec::pop).is_some() => {}
                Some(segment) => blobs::name(draft, self.bucket, key, &[*segment], *is_encrypted)?,
                None => draft.put_body(*blob, &bodies.remove(blob).ok_or(Refusal::NotImported)?),
            }
        }
        for (blob, rows) in unused {
            rows.iter().try_for_each(|held| shares::drop_row(draft, (blob, held.segment)))?;
        }
        // The quota does not count: an account may hold more than one that was lowered.
        usage::within_capacity(draft, &self.state, self.change)?;
        usage::count(draft, self.bucket, &self.state, self.change)
    }
}

/// Keeps the index of a key's `null` version among the old ones.
fn index_null(draft: &mut Draft<'_>, bucket: BucketId, key: &str, id: VersionId, is_new: bool) -> Decision<()> {
    let row: Row<VersionId> = versions::null(bucket, key);
    if is_new {
        draft.put(row, &id);
    } else if draft.get(&row)? == Some(id) {
        draft.delete(row);
    }
    Ok(())
}
