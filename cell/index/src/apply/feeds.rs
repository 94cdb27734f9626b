//! Writes the change feeds of accounts that somebody follows, and keeps the digests of their buckets.

use super::{Decision, draft::Draft, moves};
use crate::{
    command::{Done, Refusal},
    copy,
    digest::{BucketDigest, Sum},
    feed::{Feed, FeedCommand, FeedEntry, Follower, PINNED, RowChange},
    format,
    keys::{
        self, buckets, feeds, objects, parts,
        subject::{Subject, subject},
        uploads, versions, within,
    },
    record::{Bucket, BucketId},
};
use bulkhead_cell_limits::feeds::{
    DIGEST_ROWS_PER_COMMAND, FEED_BYTES_MAX, FEED_ENTRIES_DELETED, FEED_KEPT, FEED_MESSAGE_BYTES, FEEDS_MAX,
    FOLLOWERS_MAX,
};
use bulkhead_model::{AccountId, Timestamp};
use bulkhead_moves::Presence;
use bulkhead_replica::{Family, StoreError};
use bytes::Bytes;
use std::collections::{BTreeMap, btree_map::Entry};

pub(super) fn run(draft: &mut Draft<'_>, command: FeedCommand) -> Decision {
    match command {
        FeedCommand::Follow { account, follower } => follow(draft, account, follower),
        FeedCommand::Read { account, follower, next } => {
            let now = draft.time();
            change(draft, account, |feed| {
                let end = feed.next;
                if let Some(known) = feed.followers.iter_mut().find(|known| known.name == follower) {
                    known.next = known.next.max(next).min(end);
                    known.seen = known.seen.max(now);
                }
            })
        }
        FeedCommand::Unfollow { account, follower } => {
            unfollow(draft, account, |name| name == follower)?;
            Ok(Done::Ok)
        }
        FeedCommand::Sum { bucket } => sum(draft, bucket),
    }
}

/// Starts the feed, if need be, and says from where the follower reads.
fn follow(draft: &mut Draft<'_>, account: AccountId, name: String) -> Decision {
    draft.get(&keys::accounts::record(account))?.ok_or(Refusal::NoSuchAccount)?;
    let row = feeds::feed(account);
    let mut feed = match draft.get(&row)? {
        Some(feed) => feed,
        None if draft.cell.feeds >= FEEDS_MAX && !draft.cell.has_pins => {
            return Err(Refusal::TooManyFeeds { max: FEEDS_MAX }.into());
        }
        None => {
            draft.cell.feeds += 1;
            let first = first_position(draft);
            Feed { first, next: first, bytes: 0, followers: Vec::new() }
        }
    };
    feed.followers.retain(|known| known.name != name);
    if feed.followers.len() >= FOLLOWERS_MAX {
        return Err(Refusal::TooManyFollowers { max: FOLLOWERS_MAX as u64 }.into());
    }
    feed.followers.push(Follower { name, next: feed.next, seen: draft.time() });
    draft.put(row, &feed);
    Ok(Done::Following { next: feed.next })
}

/// A new feed begins at the time in microseconds, so that a position in an earlier feed is never taken for one in it.
fn first_position(draft: &Draft<'_>) -> u64 {
    if draft.cell_format < format::V15 { 1 } else { draft.time().0.saturating_mul(1000).max(1) }
}

/// Adds a follower, unless it is there: that one keeps its position.
pub(super) fn keep_following(draft: &mut Draft<'_>, account: AccountId, name: String) -> Decision<()> {
    let feed = draft.get(&feeds::feed(account))?;
    if !feed.is_some_and(|feed| feed.followers.iter().any(|known| known.name == name)) {
        follow(draft, account, name)?;
    }
    Ok(())
}

pub(super) fn pin(draft: &mut Draft<'_>, account: AccountId, name: String) -> Decision<()> {
    draft.cell.has_pins = true;
    keep_following(draft, account, name.clone())?;
    let pin =
        |feed: &mut Feed| feed.followers.iter_mut().filter(|one| one.name == name).for_each(|one| one.seen = PINNED);
    change(draft, account, pin).map(drop)
}

pub(super) fn unfollow(draft: &mut Draft<'_>, account: AccountId, ends: impl Fn(&str) -> bool) -> Decision<()> {
    change(draft, account, |feed| feed.followers.retain(|known| !ends(&known.name))).map(drop)
}

/// Keeps the followers of a copy from being forgotten: they have nothing to read until the cell serves it.
pub(super) fn keep_followers(draft: &mut Draft<'_>, account: AccountId) -> Decision<()> {
    let now = draft.time();
    change(draft, account, |feed| feed.followers.iter_mut().for_each(|follower| follower.seen = follower.seen.max(now)))
        .map(drop)
}

/// Gives a new bucket of a followed account its digest, which is complete from the start.
pub(super) fn begin_digest(draft: &mut Draft<'_>, owner: AccountId, bucket: BucketId) -> Result<(), StoreError> {
    if draft.cell.feeds > 0 && draft.get(&feeds::feed(owner))?.is_some_and(|feed| !feed.followers.is_empty()) {
        draft.put(buckets::digest(bucket), &BucketDigest { sum: Sum::default(), rows: 0, to: None });
    }
    Ok(())
}

/// Changes the followers of an account, if it has a feed.
fn change(draft: &mut Draft<'_>, account: AccountId, change: impl FnOnce(&mut Feed)) -> Decision {
    if let Some(mut feed) = draft.get(&feeds::feed(account))? {
        change(&mut feed);
        clear(draft, account, feed)?;
    }
    Ok(Done::Ok)
}

/// Forgets followers that are silent, and what nobody will read, in all feeds. With every tick, so that feeds also end without writes.
pub(super) fn expire(draft: &mut Draft<'_>) -> Result<(), StoreError> {
    if draft.cell.feeds == 0 {
        return Ok(());
    }
    let oldest = Timestamp(draft.time().0.saturating_sub(FEED_KEPT.as_millis().try_into().unwrap_or(u64::MAX)));
    let mut cursor = draft.cursor(keys::replays::FAMILY);
    cursor.seek(&feeds::FEEDS)?;
    while let Some((account, mut feed)) = feeds::feed_at(&*cursor)? {
        feed.followers.retain(|follower| follower.seen >= oldest);
        clear(draft, account, feed)?;
        cursor.advance()?;
    }
    Ok(())
}

/// Deletes some entries that all followers have read. Without followers and entries, the feed ends.
fn clear(draft: &mut Draft<'_>, account: AccountId, mut feed: Feed) -> Result<(), StoreError> {
    let needed = feed.followers.iter().map(|follower| follower.next).min().unwrap_or(feed.next);
    for _ in 0..FEED_ENTRIES_DELETED {
        if feed.first >= needed {
            break;
        }
        delete_first(draft, account, &mut feed)?;
    }
    let before = draft.get(&feeds::feed(account))?;
    if draft.cell.has_pins && !feed.followers.is_empty() && before.as_ref() == Some(&feed) {
        return Ok(());
    }
    let had_followers = before.is_some_and(|before| !before.followers.is_empty());
    if !feed.followers.is_empty() || feed.first < feed.next {
        draft.put(feeds::feed(account), &feed);
    } else {
        draft.delete(feeds::feed(account));
        draft.cell.feeds = draft.cell.feeds.saturating_sub(1);
    }
    if !had_followers || !feed.followers.is_empty() {
        return Ok(());
    }
    // Nobody keeps the digests from here on.
    let of_owner = buckets::of_owner(account);
    let mut cursor = draft.cursor(buckets::FAMILY);
    cursor.seek(&of_owner)?;
    while let Some((name, _)) = within(&*cursor, &of_owner) {
        if let Some(Bucket { id, .. }) = draft.get(&buckets::by_name(&buckets::name(name)?))? {
            draft.delete(buckets::digest(id));
        }
        cursor.advance()?;
    }
    Ok(())
}

fn delete_first(draft: &mut Draft<'_>, account: AccountId, feed: &mut Feed) -> Result<(), StoreError> {
    let row = feeds::entry(account, feed.first);
    let bytes = draft.stored(row.family, &row.key)?.map_or(0, |value| value.len());
    feed.bytes = feed.bytes.saturating_sub(bytes as u64);
    feed.first += 1;
    draft.delete(row);
    Ok(())
}

/// Adds what the command has changed to the feeds and digests of followed accounts. The last step of every command.
pub(super) fn record(draft: &mut Draft<'_>) -> Result<(), StoreError> {
    if draft.cell.feeds == 0 {
        return Ok(());
    }
    let mut changed = Changed::default();
    for ((family, key), value) in draft.writes() {
        let before = || draft.stored(*family, key);
        let Some((account, bucket)) = owner(draft, *family, key, value.as_deref())? else { continue };
        if !changed.is_followed(draft, account)? {
            continue;
        }
        let before = before()?;
        if before.as_deref() == value.as_deref() {
            continue;
        }
        if let Some(bucket) = bucket
            && let Some(digest) = changed.digest(draft, bucket)?
            && digest.has(*family, key)
        {
            // A name may pass from one bucket to another within a command.
            let is_new = draft.stored(buckets::FAMILY, &buckets::state(bucket).key)?.is_none();
            digest.change(*family, key, before.as_deref().filter(|_| !is_new), value.as_deref())?;
        }
        let kept = if copy::is_message(*family, key) { FEED_MESSAGE_BYTES } else { usize::MAX };
        let value = value.as_ref().map(|value| Bytes::copy_from_slice(&value[..value.len().min(kept)]));
        let row = RowChange { family: family.index, key: Bytes::copy_from_slice(key), value };
        changed.rows.entry(account).or_default().push(row);
    }
    for (bucket, digest) in changed.digests {
        // The digest of a bucket that this command deletes goes with it.
        if let Some(digest) = digest
            && draft.get(&buckets::state(bucket))?.is_some()
        {
            draft.put(buckets::digest(bucket), &digest);
        }
    }
    for (account, rows) in changed.rows {
        // The source of a copy has its changes already.
        if draft.cell.withheld == 0 || !matches!(moves::residence(draft, account)?.presence, Presence::Copy { .. }) {
            append(draft, account, rows)?;
        }
    }
    Ok(())
}

/// What a command has changed of followed accounts.
#[derive(Default)]
struct Changed {
    followed: BTreeMap<AccountId, bool>,
    digests: BTreeMap<BucketId, Option<BucketDigest>>,
    rows: BTreeMap<AccountId, Vec<RowChange>>,
}

impl Changed {
    fn is_followed(&mut self, draft: &Draft<'_>, account: AccountId) -> Result<bool, StoreError> {
        match self.followed.entry(account) {
            Entry::Occupied(known) => Ok(*known.get()),
            Entry::Vacant(new) => {
                let feed = draft.get(&feeds::feed(account))?;
                Ok(*new.insert(feed.is_some_and(|feed| !feed.followers.is_empty())))
            }
        }
    }

    fn digest(&mut self, draft: &Draft<'_>, bucket: BucketId) -> Result<Option<&mut BucketDigest>, StoreError> {
        Ok(match self.digests.entry(bucket) {
            Entry::Occupied(known) => known.into_mut(),
            Entry::Vacant(new) => new.insert(draft.get(&buckets::digest(bucket))?),
        }
        .as_mut())
    }
}

/// The account that a changed row belongs to, and the bucket; `None` for rows of the cell.
pub(super) fn owner(
    draft: &Draft<'_>,
    family: Family,
    key: &[u8],
    value: Option<&[u8]>,
) -> Result<Option<(AccountId, Option<BucketId>)>, StoreError> {
    match subject(family, key)? {
        Subject::Cell => Ok(None),
        Subject::Account(account) => Ok(Some((account, None))),
        Subject::AccessKey(key) => {
            let credential = draft.now_or_before(&keys::credentials::by_key(&key))?;
            Ok(credential.map(|credential| (credential.account, None)))
        }
        Subject::BucketNamed(_) => {
            let before = draft.stored(family, key)?;
            let bucket: Option<Bucket> = value.or(before.as_deref()).map(format::decode).transpose()?;
            Ok(bucket.map(|bucket| (bucket.owner, Some(bucket.id))))
        }
        // The rows that are left of a deleted bucket's uploads belong to no account.
        Subject::Bucket(bucket) => {
            Ok(draft.now_or_before(&buckets::state(bucket))?.map(|state| (state.owner, Some(bucket))))
        }
    }
}

/// Adds an entry. Beyond [`FEED_BYTES_MAX`] the oldest ones go, whoever has not read them.
fn append(draft: &mut Draft<'_>, account: AccountId, rows: Vec<RowChange>) -> Result<(), StoreError> {
    let Some(mut feed) = draft.get(&feeds::feed(account))? else { return Ok(()) };
    let entry = format::encode(&FeedEntry { time: draft.time(), rows, is_relocation: draft.is_relocation });
    feed.bytes += entry.len() as u64;
    let row = feeds::entry(account, feed.next);
    draft.put_or_delete(row.family, &row.key, Some(entry.into()));
    feed.next += 1;
    for _ in 0..FEED_ENTRIES_DELETED {
        if feed.bytes <= FEED_BYTES_MAX || feed.first + 1 >= feed.next {
            break;
        }
        delete_first(draft, account, &mut feed)?;
    }
    draft.put(feeds::feed(account), &feed);
    Ok(())
}

/// Adds the next rows of a bucket to its digest, in the order of families and keys. The first time these are its settings.
fn sum(draft: &mut Draft<'_>, bucket: BucketId) -> Decision {
    let state = draft.get(&buckets::state(bucket))?.ok_or(Refusal::NoSuchBucket)?;
    draft.get(&feeds::feed(state.owner))?.filter(|feed| !feed.followers.is_empty()).ok_or(Refusal::NotFollowed)?;
    let Some(mut digest) = draft.get(&buckets::digest(bucket))? else {
        let mut digest =
            BucketDigest { sum: Sum::default(), rows: 0, to: Some((buckets::FAMILY.index, vec![u8::MAX])) };
        for key in buckets::settings_of(bucket, &state.name) {
            digest.change(buckets::FAMILY, &key, None, draft.stored(buckets::FAMILY, &key)?.as_deref())?;
        }
        draft.put(buckets::digest(bucket), &digest);
        return Ok(Done::Summed { is_complete: false });
    };
    let mut room = DIGEST_ROWS_PER_COMMAND;
    for family in [objects::FAMILY, versions::FAMILY, uploads::FAMILY, parts::FAMILY] {
        let Some((last, to)) = digest.to.clone().filter(|(last, _)| *last <= family.index) else { continue };
        let of_bucket = bucket.0.to_be_bytes();
        let mut cursor = draft.cursor(family);
        let is_begun = last == family.index;
        cursor.seek(if is_begun { &to } else { &of_bucket })?;
        while let Some((key, value)) = cursor.entry().filter(|(key, _)| key.starts_with(&of_bucket)) {
            if is_begun && key <= to.as_slice() {
                cursor.advance()?;
                continue;
            }
            if room == 0 {
                draft.put(buckets::digest(bucket), &digest);
                return Ok(Done::Summed { is_complete: false });
            }
            room -= 1;
            if subject(family, key)? != Subject::Cell {
                digest.change(family, key, None, Some(value))?;
            }
            digest.to = Some((family.index, key.to_vec()));
            cursor.advance()?;
        }
    }
    digest.to = None;
    draft.put(buckets::digest(bucket), &digest);
    Ok(Done::Summed { is_complete: true })
}
