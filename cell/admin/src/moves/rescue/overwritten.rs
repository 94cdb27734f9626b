//! Finds the objects that a cell may have overwritten only because it did not know that their bucket had versioning.
//! They are in its undo log, which is deleted when the cell becomes a standby. If that log is incomplete, the rescue
//! fails until an operator abandons them.

use super::search::Place;
use crate::moves::error::MoveError;
use bulkhead_cell_index::{
    format,
    keys::{self, within},
    record::Object,
    restrictions,
    undo::{self, Before, Item, OBJECT},
    unsent,
};
use bulkhead_cell_limits::moves::UNSENT_PER_CALL;
use bulkhead_model::{AccountId, Timestamp, restrictions::Subject};
use bulkhead_replica::Reader;
use bytes::Bytes;

/// Precedes the summary of such an object. The serving cell wants it only if versioning was enabled before it was written.
pub(super) const MARK: &[u8] = b"\0overwritten";

/// Precedes the summary of a version that may have replaced such objects at a time that the undo log does not cover.
pub(super) const UNLOGGED_MARK: &[u8] = b"\0unlogged";

/// What the undo log says about the periods in which the account lacked changes.
pub(super) struct Coverage {
    /// When the account was activated with changes that it still lacks.
    recoveries: Vec<Timestamp>,
    /// `None` if the log is off.
    logged_since: Option<Timestamp>,
}

impl Coverage {
    pub fn of(view: &dyn Reader, account: AccountId) -> Result<Self, MoveError> {
        let mut recoveries = Vec::new();
        for subject in restrictions::of(view, account)?.imposed() {
            if let Subject::LostChanges { .. } = subject {
                recoveries.extend(keys::restrictions::entry(account, subject).get(view)?.map(|stored| stored.applied));
            }
        }
        Ok(Self { recoveries, logged_since: undo::window(view, account)?.map(|window| window.since) })
    }

    /// Whether the object may have replaced others that were written after a recovery, and that the log lacks.
    pub fn misses_predecessors(&self, object: &Object) -> bool {
        let recovered = self.recoveries.iter().filter(|at| **at <= object.modified).max();
        object.version().is_null && recovered.is_some_and(|at| self.logged_since.is_none_or(|since| since > *at))
    }
}

/// A version in its bucket, or else in the undo log.
pub(super) fn find(view: &impl Reader, place: &Place) -> Result<Option<Object>, MoveError> {
    let (bucket, key, id) = place;
    unsent::version(view, *bucket, key, *id)?.map_or_else(|| in_log(view, place), |object| Ok(Some(object)))
}

/// The last state of an object that was overwritten or deleted while the account lacked changes.
pub(super) fn in_log(view: &dyn Reader, (bucket, key, id): &Place) -> Result<Option<Object>, MoveError> {
    let Some(state) = keys::buckets::state(*bucket).get(view)? else { return Ok(None) };
    let Some(since) = restrictions::lacks_changes_since(view, state.owner)? else { return Ok(None) };

    let item = Item { bucket: &state.name, kind: OBJECT, key };
    let prefix = keys::undo::of_item(state.owner, item);
    let mut cursor = view.cursor(keys::replays::FAMILY);
    cursor.seek(&keys::undo::before(state.owner, item, since.max(id.written())).key)?;

    let mut found = None;
    while let Some((_, record)) = within(&*cursor, &prefix) {
        match object_in(record)? {
            Some(object) if object.version().id == *id => found = object.version().is_null.then_some(object),
            _ if found.is_some() => break,
            Some(object) if object.modified > id.written() => break,
            Some(_) | None => {}
        }
        cursor.advance()?;
    }
    Ok(found)
}

/// Adds the objects in the next records of a bucket to `places`. Returns the position of the remaining records.
pub(super) fn scan(
    view: &dyn Reader,
    account: AccountId,
    name: &str,
    from: &[u8],
    places: &mut impl Extend<Place>,
) -> Result<Option<Bytes>, MoveError> {
    let Some(bucket) = keys::buckets::by_name(name).get(view)? else { return Ok(None) };
    let prefix = keys::undo::of_kind(account, name, OBJECT);
    let mut cursor = view.cursor(keys::replays::FAMILY);
    cursor.seek(&[&prefix, from].concat())?;

    for _ in 0..UNSENT_PER_CALL {
        let Some((rest, record)) = within(&*cursor, &prefix) else { break };
        if let Some(object) = object_in(record)? {
            places.extend([(bucket.id, keys::undo::name(rest)?, object.version().id)]);
        }
        cursor.advance()?;
    }
    Ok(within(&*cursor, &prefix).map(|(rest, _)| Bytes::copy_from_slice(rest)))
}

fn object_in(record: &[u8]) -> Result<Option<Object>, MoveError> {
    let Before(value) = format::decode(record)?;
    Ok(value.as_deref().map(format::decode).transpose()?)
}
