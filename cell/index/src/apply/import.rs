//! Brings a page of an account into its copy: versions with their ids, times, locks and places in history, unfinished uploads with their parts, buckets with
//! their claims, users, access keys and usage.
//!
//! The rows are those of the other cell, but with this cell's ids of blobs, with secrets sealed by its key, and with the account's key wrapped by its root key.
//! Totals, references to blobs and indexes follow from them. Pages are numbered, and each is read after the one before it: so an import can be
//! repeated, and never brings back what is older.

use super::{
    Decision, accounts, blobs, buckets as by_name,
    draft::Draft,
    encryption, feeds, moves, shares, sharing, usage,
    write::{self, At, Limit, unreadable},
};
use crate::{
    bookkeeping::BucketState,
    command::Refusal,
    encryption::{AccountKey, stored_bytes},
    feed::RowChange,
    format::{self, Record},
    keys::{
        self, buckets, credentials,
        subject::{Subject, subject},
    },
    manifest::{self, Manifest, Origins, Source},
    metering::Meter,
    record::{Account, BlobId, Bucket, BucketId, Credential, Layout, Segment},
    residence::{BucketHead, BucketPage, NOT_SERVED, Page, Residence},
};
use bulkhead_model::{AccessKeyId, AccountId, Epoch};
use bulkhead_moves::Presence;
use bulkhead_replica::Family;
use bytes::Bytes;
use std::collections::BTreeMap;

/// The state that the buckets of one page have in common.
pub(super) struct PageBlobs {
    /// Whether rows may share blobs. False for commands from before format 14, which keep their meaning.
    pub may_share: bool,
    /// The inline bodies that no row has taken yet.
    pub bodies: BTreeMap<BlobId, Bytes>,
    /// The references of replaced rows. They are dropped last, because a later bucket of the page may share their blobs.
    pub replaced: Vec<shares::Blob>,
}

pub(super) fn run(
    draft: &mut Draft<'_>,
    account: AccountId,
    (began, step): (Epoch, u64),
    page: Page,
    may_share: bool,
) -> Decision<()> {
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
    let mut blobs = PageBlobs { may_share, bodies: bodies.into_iter().collect(), replaced: Vec::new() };
    for BucketPage { name, head, rows } in buckets {
        if let Some(bucket) = put_bucket(draft, account, name, head)? {
            // An account may hold more than its quota if that was lowered.
            write::batch(draft, bucket, Limit::Capacity, |writer| writer.mirror(rows, &mut blobs))?;
        }
    }
    blobs.replaced.into_iter().try_for_each(|blob| shares::drop_row(draft, blob))?;
    draft.cell.last_bucket = draft.cell.last_bucket.max(last_bucket);
    feeds::keep_followers(draft, account)?;
    let metered_since = Some(metered_since);
    draft.put(keys::meta::residence(account), &Residence { step, position, metered_since, ..residence });
    Ok(())
}

/// The blobs of a record from another cell, in the order of its layout. Refused if its manifest is invalid. `origins` is `None` without encryption.
pub(super) fn sources(
    (layout, len): (&Layout, u64),
    manifest: Option<&Manifest>,
    origins: Option<&Origins>,
) -> Result<Vec<Source>, Refusal> {
    let segments = match (layout, manifest) {
        (&Layout::Inline(blob), None) => vec![Segment { blob, len, chunk_bytes: 0 }],
        (Layout::Segments(segments), None) => segments.clone(),
        (Layout::Segments(segments), Some(_)) if origins.is_some() && manifest::is_valid(segments, manifest, len) => {
            segments.clone()
        }
        (Layout::Inline(_) | Layout::Segments(_), Some(_)) => return Err(Refusal::NotImported),
    };
    let source = |(at, segment): (usize, Segment)| Source {
        segment,
        origin: origins.and_then(|origins| origins.get(&segment.blob)).copied().unwrap_or(segment.blob),
        pieces: manifest.map_or(0, |manifest| manifest.pieces[at]),
    };
    Ok(segments.into_iter().enumerate().map(source).collect())
}

/// Adds a row's reference to an encrypted blob that is either new or live. A new inline blob comes with its `body`.
pub(super) fn reference(
    draft: &mut Draft<'_>,
    (account, at): (AccountId, At<'_>),
    source: Source,
    body: Option<Bytes>,
) -> Decision<()> {
    let Segment { blob, len, chunk_bytes } = source.segment;
    match body {
        Some(body) if u32::try_from(len).is_ok_and(|len| stored_bytes(len) as usize == body.len()) => {
            draft.put_body(blob, &body)
        }
        Some(_) => return Err(Refusal::NotImported.into()),
        // A blob that the garbage collector has removed has no state either. Its epoch is closed, so it cannot pass for a new one.
        None if chunk_bytes > 0 && draft.get(&keys::blobs::row(blob))?.is_none() => {
            blobs::name(draft, at.bucket, at.key, &[source.segment], true)?;
        }
        None => return sharing::share(draft, account, source, None),
    }
    Ok(sharing::track(draft, account, source, BTreeMap::new())?)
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
