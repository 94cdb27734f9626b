//! Finds the versions, messages and KMS keys that exist only in the cell that served an account before a failover. Pure.

use super::{
    Payload,
    messages::{self, Messages},
    named_keys, overwritten, permanent,
};
use crate::moves::{error::MoveError, export::bucket_from};
use bulkhead_cell_index::{
    command::Refusal,
    copy,
    encryption::NamedKeyId,
    feed::{self, FeedEntry, FeedPage, RowChange},
    format,
    keys::{self, objects, tags::AccountTag},
    record::{BucketId, Etag, Object},
    residence::{self, Position},
    restrictions::{self, StoredRestriction, guards::Guard},
    unsent::{self, Kept, Locks, Origin},
    version::VersionId,
    view::IndexView,
};
use bulkhead_cell_limits::moves::{PAGE_FEED_BYTES, UNSENT_PER_CALL};
use bulkhead_cell_ops::version_id;
use bulkhead_model::{AccountId, Timestamp, restrictions::Restrictions};
use bulkhead_moves::{
    Presence, call,
    rescue::{Candidate, Candidates, Search},
};
use bulkhead_replica::Reader;
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

/// A version in the deposed cell: its bucket, key and id there.
pub(super) type Place = (BucketId, String, VersionId);

/// What the serving cell needs to decide whether it has a version.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct Summary {
    pub place: Place,
    pub kept: Kept,
    pub etag: Etag,
    locks: Locks,
}

impl Summary {
    pub fn decode(bytes: &[u8]) -> Result<Self, call::Failure> {
        let unmarked =
            [overwritten::MARK, overwritten::UNLOGGED_MARK].iter().find_map(|mark| bytes.strip_prefix(*mark));
        call::decode(unmarked.unwrap_or(bytes))
    }
}

/// The next versions and messages of a fenced account or a copy that may not have been sent.
///
/// # Errors
/// When the cell serves the account or lacks it, or the store cannot be read.
pub fn candidates<R: Reader>(
    view: &IndexView<R>,
    account: AccountId,
    from: Search,
    failed_over: Option<Timestamp>,
) -> Result<Candidates, MoveError> {
    let presence = residence::of(view.reader(), account)?.presence;
    candidates_as(view, account, presence, from, failed_over)
}

/// The same in the index of an expelled node, where the expulsion takes the place of the fence.
pub(super) fn candidates_of_expelled(
    view: &IndexView,
    account: AccountId,
    from: Search,
    failed_over: Option<Timestamp>,
) -> Result<Candidates, MoveError> {
    let presence = match residence::of(view.reader(), account)?.presence {
        Presence::Serving { epoch } => Presence::Fenced { epoch },
        other @ (Presence::Fenced { .. } | Presence::Copy { .. } | Presence::Absent { .. }) => other,
    };
    candidates_as(view, account, presence, from, failed_over)
}

fn candidates_as<R: Reader>(
    view: &IndexView<R>,
    account: AccountId,
    presence: Presence,
    from: Search,
    failed_over: Option<Timestamp>,
) -> Result<Candidates, MoveError> {
    let reader = view.reader();
    let now = view.time()?;
    let (Presence::Fenced { epoch } | Presence::Copy { began: epoch }) = presence else {
        return Err(Refusal::Presence(presence).into());
    };

    let mut messages = Messages::default();
    let mut key_ids = if from == Search::ALL { keys::named_keys::ids(reader, account)? } else { Vec::new() };
    let (places, next) = match from {
        // This sorts before the name of every bucket.
        _ if !key_ids.is_empty() => (BTreeSet::new(), Some(Search::All { bucket: "\0".into(), after: None })),
        Search::Feed(position) => in_feed(reader, account, call::decode(&position)?, &mut messages, &mut key_ids)?,
        Search::FeedWithQueues { position, changed } => {
            messages.changed = Some(changed);
            in_feed(reader, account, call::decode(&position)?, &mut messages, &mut key_ids)?
        }
        Search::Messages { from } => (BTreeSet::new(), messages.scan(reader, account, from)?),
        Search::All { bucket, after } => in_buckets(reader, account, &bucket, after)?,
    };

    let is_fenced = matches!(presence, Presence::Fenced { .. });
    let coverage = overwritten::Coverage::of(reader, account)?;
    let mut found = named_keys::candidates(reader, account, key_ids)?;
    for place in places {
        let (bucket, key, id) = &place;
        let Some(state) = view.bucket_state(*bucket)? else { continue };
        let (object, mark) = match unsent::version(reader, *bucket, key, *id)? {
            Some(object) => (Some(object), &[][..]),
            None => (overwritten::in_log(reader, &place)?, overwritten::MARK),
        };
        // Any other version that the tenant has deleted or overwritten since is not kept.
        let Some(object) = object else { continue };

        let is_in_bucket = mark.is_empty() && !unsent::is_hidden(&state.name);
        let kept = kept_as(state.name, key, &object, failed_over)?;
        let version = version_id::show(kept.origin.version.name());
        let name = format!("{}/{} (version {version})", kept.bucket, kept.key.escape_debug());
        let locks = Locks::of(&object.marks, now);
        let may_hide_losses = is_fenced && is_in_bucket && coverage.misses_predecessors(&object);
        let summary = call::encode(&Summary { place, kept, etag: object.etag, locks });
        if may_hide_losses {
            let name = format!("any object that was overwritten by {name}");
            let summary = [overwritten::UNLOGGED_MARK, &summary].concat().into();
            found.push(Candidate { name, is_locked: false, summary });
        }
        found.push(Candidate { name, is_locked: locks.is_locked(), summary: [mark, &summary].concat().into() });
    }
    found.extend(messages.candidates(reader, account, epoch, failed_over)?);
    Ok(Candidates { found, next })
}

/// The name and origin under which a version is kept.
pub(super) fn kept_as(
    bucket: String,
    key: &str,
    object: &Object,
    failed_over: Option<Timestamp>,
) -> Result<Kept, MoveError> {
    if unsent::is_hidden(&bucket) {
        return Kept::parse(key).ok_or_else(|| permanent(format!("the kept version {key:?} has an invalid id")));
    }
    let version = object.version();
    let modified = object.modified;
    let replica = object.replication.filter(|status| status.is_replica());
    let origin = Origin { version, modified, failed_over, has_lost_key: false, replica };
    Ok(Kept { bucket, key: key.to_owned(), origin })
}

type Found = (BTreeSet<Place>, Option<Search>);

fn in_feed(
    view: &dyn Reader,
    account: AccountId,
    from: Position,
    messages: &mut Messages,
    key_ids: &mut Vec<NamedKeyId>,
) -> Result<Found, MoveError> {
    let mut places = BTreeSet::new();
    let Some((mut next, mut done)) = from.feed else { return Ok((places, Some(Search::ALL))) };
    let FeedPage::Entries(entries) = feed::read(view, account, next, PAGE_FEED_BYTES)? else {
        return Ok((places, Some(Search::ALL)));
    };
    'entries: for (number, entry) in &entries {
        for row in entry.rows.iter().skip(done as usize) {
            // A key ends the page, so that it is saved before the versions that need it.
            if places.len() + messages.numbers.len() >= UNSENT_PER_CALL || !key_ids.is_empty() {
                break 'entries;
            }
            // The new cell may have overwritten versions or expired messages that this one has kept.
            if affects_retention(row)? || deletes_counted_version(view, row)? {
                return Ok((places, Some(Search::ALL)));
            }
            places.extend(written(row)?.filter(|place| !entry.is_relocation && !is_displaced(entry, row, place)));
            messages.note(view, account, row)?;
            key_ids.extend(named_keys::written(row)?);
            done += 1;
        }
        next = number + 1;
        done = 0;
    }
    let position = call::encode(&Position { feed: Some((next, done)), ..from });
    let next = match messages.changed.clone().filter(|changed| !changed.is_empty()) {
        Some(changed) => Search::FeedWithQueues { position, changed },
        None => Search::Feed(position),
    };
    Ok((places, (!entries.is_empty()).then_some(next)))
}

fn affects_retention(row: &RowChange) -> Result<bool, MoveError> {
    let is_restriction =
        row.family == keys::accounts::FAMILY.index && AccountTag::of(&row.key) == Some(AccountTag::Restriction);
    let Some(value) = row.value.as_ref().filter(|_| is_restriction) else { return Ok(false) };
    Ok(format::decode::<StoredRestriction>(value)?.affects_retention())
}

/// Where such a version still exists, a lifecycle rule that keeps a number of versions expires another one.
fn deletes_counted_version(view: &dyn Reader, row: &RowChange) -> Result<bool, MoveError> {
    if row.value.is_some() || row.family != keys::versions::FAMILY.index {
        return Ok(false);
    }
    let (bucket, ..) = keys::version_row(keys::versions::FAMILY, &row.key)?;
    let rules = keys::buckets::lifecycle(bucket).get(view)?.map(|lifecycle| lifecycle.rules).unwrap_or_default();
    Ok(rules.iter().any(|rule| rule.noncurrent.is_some_and(|expiration| expiration.keep.is_some())))
}

/// Whether the row only records that a version became noncurrent, which is not a new write.
fn is_displaced(entry: &FeedEntry, row: &RowChange, (bucket, key, _): &Place) -> bool {
    let current = objects::row(*bucket, key).key;
    let current = (objects::FAMILY.index, &current[..]);
    row.family != current.0 && entry.rows.binary_search_by(|other| (other.family, &other.key[..]).cmp(&current)).is_ok()
}

fn in_buckets(
    view: &dyn Reader,
    account: AccountId,
    from: &str,
    after: Option<(u8, Bytes)>,
) -> Result<Found, MoveError> {
    let mut places = BTreeSet::new();
    let Some((name, bucket)) = bucket_from(view, account, from)? else {
        return Ok((places, keys::queues::totals(account).get(view)?.map(|_| Search::Messages { from: 0 })));
    };
    let after = after.filter(|_| name == from);
    // Bucket names contain no zero byte, so this sorts just before the next bucket.
    let next_bucket = Search::All { bucket: format!("{name}\0"), after: None };
    let in_log = |position| Search::All { bucket: name.clone(), after: Some((keys::replays::FAMILY.index, position)) };
    if let Some((_, position)) = after.as_ref().filter(|(family, _)| *family == keys::replays::FAMILY.index) {
        let rest = overwritten::scan(view, account, &name, position, &mut places)?;
        return Ok((places, Some(rest.map_or(next_bucket, in_log))));
    }

    let rows =
        copy::contents(view, bucket.id, after.as_ref().map(|(family, key)| (*family, &key[..])), UNSENT_PER_CALL)?;
    for row in &rows {
        places.extend(written(row)?);
    }
    let next = match rows.last().filter(|_| rows.len() >= UNSENT_PER_CALL) {
        Some(last) => Search::All { bucket: name, after: Some((last.family, last.key.clone())) },
        None if restrictions::lacks_changes(view, account)? => in_log(Bytes::new()),
        None => next_bucket,
    };
    Ok((places, Some(next)))
}

/// The version in a row, if the row has an object.
fn written(row: &RowChange) -> Result<Option<Place>, MoveError> {
    let (family, Some(value)) = (keys::family(row.family)?, &row.value) else { return Ok(None) };
    if !copy::is_object(family, &row.key)? {
        return Ok(None);
    }
    let (bucket, key, _) = keys::version_row(family, &row.key)?;
    Ok(Some((bucket, key, format::decode::<Object>(value)?.version().id)))
}

/// The candidates that the cell lacks, or has with weaker locks.
///
/// # Errors
/// When the cell does not serve the account, or the store cannot be read.
pub fn lacking<R: Reader>(
    view: &IndexView<R>,
    account: AccountId,
    candidates: Vec<Candidate>,
) -> Result<Vec<Candidate>, MoveError> {
    let presence = residence::of(view.reader(), account)?.presence;
    if !matches!(presence, Presence::Serving { .. }) {
        return Err(Refusal::Presence(presence).into());
    }
    let record = restrictions::of(view.reader(), account)?;
    let mut lacking = Vec::new();
    for candidate in candidates {
        let is_lacking = match Payload::of(&candidate.summary) {
            Payload::Message(summary) => messages::is_lacking(view.reader(), account, summary)?,
            Payload::NamedKey(summary) => named_keys::is_lacking(view.reader(), account, summary)?,
            Payload::Version(summary) => lacks_version(view.reader(), account, &record, summary)?,
        };
        lacking.extend(is_lacking.then_some(candidate));
    }
    Ok(lacking)
}

fn lacks_version(
    view: &impl Reader,
    account: AccountId,
    record: &Restrictions,
    summary: &[u8],
) -> Result<bool, MoveError> {
    let Summary { kept, etag, locks, .. } = Summary::decode(summary)?;
    let was_versioned = || Guard::Versioning.was_on(record, &kept.bucket, kept.origin.modified);
    if summary.starts_with(overwritten::UNLOGGED_MARK) {
        return Ok(was_versioned());
    }
    if summary.starts_with(overwritten::MARK) && !was_versioned() {
        return Ok(false);
    }

    // The deposed cell has already decided which retention periods have expired, so the local clock is not used.
    let is_it = |own: &Object| {
        own.etag == etag
            && Locks::of(&own.marks, Timestamp::default()).covers(locks)
            && !kept.origin.takes_over_hold(locks.legal_hold, own)
    };
    Ok(!unsent::instances(view, account, &kept)?.iter().any(is_it))
}
