//! ListDeletedObjects: returns the period for which point-in-time aliases (bucket names that include a past time) can
//! be read, and a page of the objects deleted in that period.

use super::{
    Caller, NodeContext, OpError, bucket,
    context::run_listing,
    list_objects::{self, Request},
    point_in_time,
};
use bulkhead_cell_index::{
    list::{
        ListQuery,
        deleted_objects::{DeletedObject, list_deleted},
    },
    point_in_time::PointInTimeBucket,
    undo::{self, bucket_history::BucketHistory},
};
use bulkhead_cell_limits::LIST_KEYS_MAX;
use bulkhead_model::Timestamp;
use bulkhead_s3::Call;

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Response {
    /// `None` if the account has no undo log, or the bucket keeps no history.
    pub readable_period: Option<ReadablePeriod>,
    pub objects: Vec<Entry>,
    pub common_prefixes: Vec<String>,
    /// [`Request::start_after`] for the next page; `None` if this is the last.
    pub next_marker: Option<String>,
}

/// The period of past times at which a bucket can be read through a point-in-time alias. Both bounds are inclusive.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ReadablePeriod {
    pub days: u16,
    pub earliest: Timestamp,
    pub latest: Timestamp,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Entry {
    pub object: list_objects::Entry,
    pub deleted_at: Timestamp,
    /// The last time at which the object existed. `point_in_time_alias` refers to this time.
    pub last_readable_at: Timestamp,
    /// A point-in-time alias under which the bucket still contains the object.
    pub point_in_time_alias: String,
}

/// Lists the deleted objects. Requires the same permissions as listing a point-in-time alias.
///
/// # Errors
/// Fails with `NoSuchBucket` or [`OpError::AccessDenied`].
pub async fn run(node: &NodeContext, caller: &Caller, request: Request) -> Result<Response, OpError> {
    let view = node.linearizable_view(caller).await?;
    let Request { bucket: bucket_name, prefix, delimiter, start_after: after, entries_max } = request;
    let live_bucket = bucket::find_and_authorise(&view, caller, Call::ListObjectsV2, &bucket_name)?;
    if !caller.belongs_to(live_bucket.owner) {
        return Err(OpError::AccessDenied(Some("Only the account that owns a bucket can read its undo log.".into())));
    }
    point_in_time::authorise_undo_log(&view, caller, Call::ListDeletedObjects, &bucket_name)?;

    let history = BucketHistory::load(view.reader(), live_bucket.owner, &bucket_name)?;
    let undo_window = undo::window(view.reader(), live_bucket.owner)?
        .and_then(|account_window| history.readable_window(account_window, live_bucket.created_at));
    let Some(undo_window) = undo_window else { return Ok(Response::default()) };
    let latest = node.env.clock.wall_time();
    let readable_period =
        ReadablePeriod { days: undo_window.days, earliest: undo_window.earliest_time(latest), latest };
    let past_bucket = PointInTimeBucket {
        account: live_bucket.owner,
        name: bucket_name,
        id: Some(live_bucket.id),
        as_of: readable_period.earliest,
    };
    run_listing(node, caller, move || {
        let delimiter = delimiter.as_deref();
        let after = after.as_deref();
        let query = ListQuery { prefix: &prefix, delimiter, after, max_keys: entries_max.min(LIST_KEYS_MAX) };
        let page = list_deleted(view.reader(), &past_bucket, &query)?;
        let to_entry = |DeletedObject { object, deleted_at, last_readable_at }| Entry {
            object: list_objects::to_entry(object),
            deleted_at,
            last_readable_at,
            point_in_time_alias: point_in_time::alias(&past_bucket.name, last_readable_at),
        };

        let objects = page.objects.into_iter().map(to_entry).collect();
        Ok(Response {
            readable_period: Some(readable_period),
            objects,
            common_prefixes: page.common_prefixes,
            next_marker: page.next_marker,
        })
    })
    .await
}
