//! ListDeletedObjects: returns the period for which point-in-time aliases (bucket names that include a past time) can
//! be read, and a page of the objects deleted in that period.

use super::{
    Caller, NodeContext, OpError, bucket,
    context::run_blocking,
    list_objects::{self, Request},
    point_in_time,
};
use bulkhead_cell_index::{
    list::{
        ListQuery,
        deleted::{DeletedObject, list_deleted},
    },
    past::PointInTimeBucket,
    undo,
};
use bulkhead_cell_limits::LIST_KEYS_MAX;
use bulkhead_model::Timestamp;
use bulkhead_s3::Call;

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Response {
    /// `None` if the account has no undo log.
    pub window: Option<Window>,
    pub objects: Vec<Entry>,
    pub prefixes: Vec<String>,
    /// [`Request::start_after`] for the next page; `None` if this is the last.
    pub next: Option<String>,
}

/// The period that point-in-time aliases can read. Both bounds are inclusive.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Window {
    pub days: u16,
    pub earliest: Timestamp,
    pub latest: Timestamp,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Entry {
    pub object: list_objects::Entry,
    pub deleted_at: Timestamp,
    /// The point in time that `alias` refers to.
    pub readable_at: Timestamp,
    /// A point-in-time alias of the bucket that contains the object.
    pub alias: String,
}

/// Requires the same permissions as listing a point-in-time alias.
///
/// # Errors
/// Fails with `NoSuchBucket` or [`OpError::AccessDenied`].
pub async fn run(cell: &NodeContext, caller: &Caller, request: Request) -> Result<Response, OpError> {
    let view = cell.linearizable_view(caller).await?;
    let Request { bucket: name, prefix, delimiter, start_after: after, entries_max: max } = request;
    bucket::find_authorised(&view, caller, Call::ListDeletedObjects, &name)?;

    let live_bucket = bucket::find_authorised(&view, caller, Call::ListObjectsV2, &name)?;
    if !caller.belongs_to(live_bucket.owner) {
        return Err(OpError::AccessDenied(Some("Only the account that owns a bucket can read its undo log.".into())));
    }

    let Some(undo_window) = undo::window(view.reader(), live_bucket.owner)? else { return Ok(Response::default()) };
    let latest = cell.env.clock.wall_time();
    let window = Window { days: undo_window.days, earliest: undo_window.earliest_time(latest), latest };
    let bucket =
        PointInTimeBucket { account: live_bucket.owner, name, id: Some(live_bucket.id), as_of: window.earliest };
    run_blocking(cell, move || {
        let delimiter = delimiter.as_deref();
        let after = after.as_deref();
        let query = ListQuery { prefix: &prefix, delimiter, after, max_keys: max.min(LIST_KEYS_MAX) };
        let page = list_deleted(view.reader(), &bucket, &query)?;
        let entry = |DeletedObject { object, deleted_at, last_readable_at: readable_at }| Entry {
            object: list_objects::entry(object),
            deleted_at,
            readable_at,
            alias: point_in_time::alias(&bucket.name, readable_at),
        };

        let objects = page.objects.into_iter().map(entry).collect();
        Ok(Response { window: Some(window), objects, prefixes: page.common_prefixes, next: page.next_marker })
    })
    .await
}
