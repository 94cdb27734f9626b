//! Brings in rows of an account of another cell as they were there: versions with their ids, times, locks and places in history, unfinished uploads with
//! their parts, buckets with their claims, users and access keys.
//!
//! The rows are those of the other cell's feed and index, but with this cell's ids of buckets and blobs, with secrets sealed by its key, and with the account's key wrapped by its root key. Usage, references
//! to blobs and indexes follow from them. Steps are numbered, and one that was made already does nothing: so an import can be repeated, and never brings back
//! what is older.

use super::{
    Decision, accounts, blobs, buckets as by_name,
    draft::Draft,
    encryption,
    usage::{self, Change},
};
use crate::meta::{
    bookkeeping::{BucketState, ImportedTo},
    command::{Done, Import, Refusal},
    encryption::AccountKey,
    feed::RowChange,
    format::{self, Record},
    keys::{
        self, FAMILIES, Row, buckets, credentials, objects, parts,
        subject::{Subject, subject},
        uploads, versions,
    },
    lifecycle::Lifecycle,
    record::{BlobId, Bucket, BucketId, Credential, Layout, Object, Part, Segment, Usage},
    version::{Marker, VersionId},
};
use bulkhead_model::{AccessKeyId, AccountId};
use bulkhead_replica::{Family, StoreError};
use bytes::Bytes;
use std::collections::{BTreeMap, btree_map::Entry};

pub(super) fn run(draft: &mut Draft<'_>, import: Import) -> Decision {
    let Import { account, step, rows, bodies } = import;
    let row = keys::meta::imported(account);
    let next = draft.get(&row)?.map_or(1, |ImportedTo(step)| step + 1);
    if step < next {
        return Ok(Done::Ok);
    }
    if step > next {
        return Err(Refusal::ImportSkips { next }.into());
    }
    let mut moved = Moved { bodies: bodies.into_iter().collect(), ..Moved::default() };
    for RowChange { family, key, value } in rows {
        let family = FAMILIES.get(usize::from(family)).copied().ok_or(Refusal::NotImported)?;
        match subject(family, &key)? {
            Subject::Account(of) if of == account => put_account_row(draft, account, family, &key, value)?,
            Subject::AccessKey(id) => put_key_row(draft, account, &id, &key, value)?,
            Subject::BucketNamed(name) => put_bucket(draft, account, name, decode(value.as_ref())?)?,
            // The rows of a deleted bucket went with it.
            Subject::Bucket(bucket) if value.is_none() && draft.get(&buckets::state(bucket))?.is_none() => {}
            Subject::Bucket(bucket) => {
                moved.state(draft, account, bucket)?;
                match family {
                    objects::FAMILY | versions::FAMILY => moved.version(draft, bucket, family, &key, value)?,
                    uploads::FAMILY | parts::FAMILY => moved.upload(draft, bucket, family, &key, value)?,
                    _ => {
                        if key == buckets::lifecycle(bucket).key {
                            moved.lifecycle(bucket, decode(value.as_ref())?);
                        }
                        draft.put_or_delete(family, &key, value);
                    }
                }
            }
            Subject::Account(_) | Subject::Cell => return Err(Refusal::NotImported.into()),
        }
    }
    moved.settle(draft)?;
    draft.put(row, &ImportedTo(step));
    Ok(Done::Ok)
}

fn decode<T: Record>(value: Option<&Bytes>) -> Result<Option<T>, StoreError> {
    Ok(value.map(|value| format::decode(value)).transpose()?)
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
    if keys::accounts::record(account).key != key {
        draft.put_or_delete(family, key, value);
        return Ok(());
    }
    match decode(value.as_ref())? {
        Some(record) => accounts::put(draft, account, &record)?,
        None => accounts::delete(draft, account)?,
    };
    Ok(())
}

fn put_key_row(
    draft: &mut Draft<'_>,
    account: AccountId,
    id: &AccessKeyId,
    key: &[u8],
    value: Option<Bytes>,
) -> Decision<()> {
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

fn put_bucket(draft: &mut Draft<'_>, account: AccountId, name: String, bucket: Option<Bucket>) -> Decision<()> {
    let known = draft.get(&buckets::by_name(&name))?;
    if known.as_ref().is_some_and(|known| known.owner != account) {
        return Err(Refusal::BucketAlreadyExists.into());
    }
    match (known, bucket) {
        (None, None) => {}
        (Some(known), None) => {
            by_name::delete(draft, known.id, &name)?;
        }
        (None, Some(bucket)) => {
            by_name::add(draft, name, Bucket { owner: account, ..bucket })?;
        }
        (Some(known), Some(bucket)) => {
            let state = usage::bucket(draft, known.id)?;
            let has_default_key = bucket.encryption.has_default_key();
            draft.put(buckets::state(known.id), &BucketState { mode: bucket.mode, has_default_key, ..state });
            draft.put(buckets::by_name(&name), &Bucket { id: known.id, ..bucket });
        }
    }
    Ok(())
}

/// Usage of buckets and references to blobs, as the rows of one step change them.
#[derive(Default)]
struct Moved {
    states: BTreeMap<BucketId, (BucketState, Change)>,
    /// Blobs that rows referenced before this step.
    before: BTreeMap<BlobId, Held>,
    after: BTreeMap<BlobId, Held>,
    bodies: BTreeMap<BlobId, Bytes>,
}

/// Where a blob is, and who references it.
struct Held {
    bucket: BucketId,
    key: String,
    /// `None` for an inline body.
    segment: Option<Segment>,
    is_encrypted: bool,
}

impl Moved {
    fn state(&mut self, draft: &Draft<'_>, account: AccountId, bucket: BucketId) -> Decision<()> {
        let Entry::Vacant(new) = self.states.entry(bucket) else { return Ok(()) };
        let state = usage::bucket(draft, bucket)?;
        if state.owner != account {
            return Err(Refusal::NotImported.into());
        }
        new.insert((state, Change::default()));
        Ok(())
    }

    fn change(&mut self, bucket: BucketId, change: impl FnOnce(&mut BucketState, &mut Change)) {
        if let Some((state, of_bucket)) = self.states.get_mut(&bucket) {
            change(state, of_bucket);
        }
    }

    /// Revisions of lifecycle rules go on from here.
    fn lifecycle(&mut self, bucket: BucketId, rules: Option<Lifecycle>) {
        let revision = rules.map_or(0, |rules| rules.revision);
        self.change(bucket, |state, _| state.last_lifecycle = state.last_lifecycle.max(revision));
    }

    fn version(
        &mut self,
        draft: &mut Draft<'_>,
        bucket: BucketId,
        family: Family,
        row: &[u8],
        value: Option<Bytes>,
    ) -> Decision<()> {
        let (key, marker) = match family {
            objects::FAMILY => (objects::key(row.get(8..).unwrap_or_default())?, None),
            _ => match versions::parse(row)? {
                (key, versions::Kind::Marker(id)) => (key, Some(id)),
                (key, versions::Kind::Object(_) | versions::Kind::Null) => (key, None),
            },
        };
        let stored = draft.now(family, row)?;
        for (value, is_new) in [(stored, false), (value.clone(), true)] {
            let Some(value) = value else { continue };
            let (id, is_null, len) = match marker {
                Some(id) => (id, format::decode::<Marker>(&value)?.is_null, 0),
                None => {
                    let object: Object = format::decode(&value)?;
                    let version = object.version();
                    self.hold(is_new, bucket, &key, &object.layout, object.encryption.is_some());
                    (version.id, version.is_null, object.len)
                }
            };
            let usage = Usage { bytes: len, objects: 1 };
            self.change(bucket, |state, change| {
                if is_new {
                    change.add(usage);
                    state.last_version = state.last_version.max(id.number());
                } else {
                    change.remove(usage);
                }
            });
            if is_null && family == versions::FAMILY {
                index_null(draft, bucket, &key, id, is_new)?;
            }
        }
        draft.put_or_delete(family, row, value);
        Ok(())
    }

    fn upload(
        &mut self,
        draft: &mut Draft<'_>,
        bucket: BucketId,
        family: Family,
        row: &[u8],
        value: Option<Bytes>,
    ) -> Decision<()> {
        // The key of a part is that of its upload, and a number.
        let upload = if family == parts::FAMILY { row.get(..row.len().saturating_sub(2)).unwrap_or(row) } else { row };
        let (key, id) = uploads::parse(upload)?;
        let is_encrypted =
            draft.get(&uploads::row(bucket, &key, id))?.is_some_and(|upload| upload.encryption.is_some());
        let stored = draft.now(family, row)?;
        for (value, is_new) in [(stored, false), (value.clone(), true)] {
            let Some(value) = value else { continue };
            if family == parts::FAMILY {
                let part: Part = format::decode(&value)?;
                let usage = Usage { bytes: part.len, objects: 0 };
                self.change(bucket, |_, change| if is_new { change.add(usage) } else { change.remove(usage) });
                self.hold(is_new, bucket, &key, &Layout::Segments(part.segments), is_encrypted);
            } else {
                self.change(bucket, |_, change| match is_new {
                    true => change.uploads_added += 1,
                    false => change.uploads_removed += 1,
                });
            }
        }
        draft.put_or_delete(family, row, value);
        Ok(())
    }

    fn hold(&mut self, is_new: bool, bucket: BucketId, key: &str, layout: &Layout, is_encrypted: bool) {
        let held = if is_new { &mut self.after } else { &mut self.before };
        match layout {
            Layout::Inline(blob) => {
                held.insert(*blob, Held { bucket, key: key.to_owned(), segment: None, is_encrypted });
            }
            Layout::Segments(segments) => {
                for segment in segments {
                    held.insert(
                        segment.blob,
                        Held { bucket, key: key.to_owned(), segment: Some(*segment), is_encrypted },
                    );
                }
            }
        }
    }

    /// Names blobs that are new and releases those that no row references any more. A version that moved to another row keeps its blobs.
    fn settle(mut self, draft: &mut Draft<'_>) -> Decision<()> {
        for (blob, Held { bucket, key, segment, is_encrypted }) in &self.after {
            match segment {
                _ if self.before.contains_key(blob) => {}
                Some(segment) => blobs::name(draft, *bucket, key, &[*segment], *is_encrypted)?,
                None => {
                    let body = self.bodies.remove(blob).ok_or(Refusal::BadDigest)?;
                    draft.put_body(*blob, &body);
                }
            }
        }
        for (blob, held) in self.before {
            if !self.after.contains_key(&blob) {
                blobs::release(draft, &held.segment.map_or(Layout::Inline(blob), |of| Layout::Segments(vec![of])));
            }
        }
        for (bucket, (state, change)) in self.states {
            usage::charge(draft, bucket, &state, change)?;
        }
        Ok(())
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
