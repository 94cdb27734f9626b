//! ListDeletedObjects: the period that time aliases can read, and a page of the objects deleted in that period.

use super::{
    Caller, NodeContext, OpError, bucket,
    context::off_thread,
    list_objects::{self, Request},
    past,
};
use bulkhead_cell_index::{
    list::{
        ListQuery,
        deleted::{DeletedObject, list_deleted},
    },
    past::PastBucket,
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
    /// [`Request::after`] for the next page; `None` if this is the last.
    pub next: Option<String>,
}

/// The moments that time aliases can read. Both bounds are included.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Window {
    pub days: u16,
    pub earliest: Timestamp,
    pub latest: Timestamp,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Entry {
    pub object: list_objects::Entry,
    pub deleted: Timestamp,
    /// The moment of `alias`.
    pub readable: Timestamp,
    /// A time alias that contains the object.
    pub alias: String,
}

/// Requires the same permissions as listing a time alias.
///
/// # Errors
/// `NoSuchBucket`, [`OpError::AccessDenied`].
pub async fn run(cell: &NodeContext, caller: &Caller, request: Request) -> Result<Response, OpError> {
    let view = cell.view(caller).await?;
    let Request { bucket: name, prefix, delimiter, after, max } = request;
    bucket::in_view(&view, caller, Call::ListDeletedObjects, &name)?;
    let found = bucket::in_view(&view, caller, Call::ListObjectsV2, &name)?;
    if !caller.is_of(found.owner) {
        return Err(OpError::AccessDenied(Some("Only the account that owns a bucket can read its undo log.".into())));
    }
    let Some(log) = undo::window(view.reader(), found.owner)? else { return Ok(Response::default()) };
    let latest = cell.env.clock.wall();
    let window = Window { days: log.days, earliest: log.earliest(latest), latest };
    let bucket = PastBucket { account: found.owner, name, id: Some(found.id), at: window.earliest };
    off_thread(cell, move || {
        let delimiter = delimiter.as_deref();
        let after = after.as_deref();
        let query = ListQuery { prefix: &prefix, delimiter, after, max_keys: max.min(LIST_KEYS_MAX) };
        let page = list_deleted(view.reader(), &bucket, &query)?;
        let entry = |DeletedObject { object, deleted, readable }| Entry {
            object: list_objects::entry(object),
            deleted,
            readable,
            alias: past::alias(&bucket.name, readable),
        };
        let objects = page.objects.into_iter().map(entry).collect();
        Ok(Response { window: Some(window), objects, prefixes: page.common_prefixes, next: page.next })
    })
    .await
}
