//! Read-only point-in-time aliases of buckets: `photos-20261226t140500z-s3alias` is `photos` as it was at that second.
//! Three more digits before the `z` select a millisecond.
//!
//! No bucket can be created with this suffix, so routers find no bucket of that name and send the request to the cell
//! of the account that signed it. Only the account that owns the bucket can use an alias, and its users
//! need [`READ_UNDO_LOG`].

use super::{
    AuthorizationContext, Caller, NodeContext, OpError,
    authorise::{Resource, authorise_action},
    bucket,
};
use bulkhead_cell_index::{
    command::Rejection,
    date,
    point_in_time::PointInTimeBucket,
    record::Bucket,
    undo::{self, bucket_history::BucketHistory},
    version::ClientVersionId,
    view::IndexView,
};
use bulkhead_cell_limits::undo::PARENT_FOLDERS_TRIED_MAX;
use bulkhead_model::Timestamp;
use bulkhead_policy::{ConditionValueSource, Key, READ_UNDO_LOG};
use bulkhead_s3::Call;
use std::{borrow::Cow, sync::Arc};

/// Returns the bucket name and the time in a point-in-time alias.
pub fn parse_alias(name: &str) -> Option<(&str, Timestamp)> {
    let (bucket, time) = name.strip_suffix("-s3alias")?.rsplit_once('-')?;
    let time = time.to_ascii_uppercase();
    Some((bucket, date::parse_amz_date(&time).or_else(|| date::parse_amz_date_with_millis(&time))?))
}

/// Returns the alias of a bucket at the given time.
pub fn alias(bucket: &str, timestamp: Timestamp) -> String {
    format!(
        "{bucket}-{}-s3alias",
        date::xml_date_with_millis(timestamp).replace(['-', ':', '.'], "").to_ascii_lowercase()
    )
}

/// If `name` is a point-in-time alias, replaces it with the real bucket name and returns a view of that time. Otherwise
/// leaves the name and the view unchanged.
///
/// A point-in-time view contains deleted objects, so reading it also requires [`READ_UNDO_LOG`] and the permissions
/// for old versions.
///
/// # Errors
/// Fails with `NoSuchBucket`, [`OpError::AccessDenied`] or [`OpError::PointInTimeUnavailable`].
pub fn resolve_alias(
    node: &NodeContext,
    view: IndexView,
    caller: &Caller,
    name: &mut String,
    object: Option<(&str, Option<ClientVersionId>)>,
) -> Result<IndexView, OpError> {
    let Some((real_name, timestamp)) = parse_alias(name) else { return Ok(view) };
    let live_bucket =
        view.bucket(real_name)?.filter(|bucket| caller.belongs_to(bucket.owner)).ok_or(Rejection::NoSuchBucket)?;
    *name = real_name.to_owned();
    match object {
        Some((key, _)) => authorise_listing(&view, caller, name, key)?,
        None => authorise_undo_log(&view, caller, Call::ListObjectVersions, name)?,
    }

    let key = object.map(|(key, _)| key);
    check_history_is_known(&view, (name, &live_bucket), key, timestamp, node.env.clock.wall_time())?;

    let view = view.at_point_in_time(PointInTimeBucket {
        account: live_bucket.owner,
        name: name.clone(),
        id: Some(live_bucket.id),
        as_of: timestamp,
    });

    match object {
        Some((_, Some(_))) => {
            return Err(OpError::InvalidRequest("Versions are not available in a point-in-time view of a bucket."));
        }
        Some((key, None)) => {
            let resource = Resource { key: Some(key), ..Resource::from(&*name) };
            authorise_action(&view, caller, Call::GetObject.permission_for_version(), &live_bucket, resource)?;
        }
        None => {}
    }

    Ok(view)
}

/// Checks that the caller may make the listing `call`, and may read the bucket's undo log.
pub(super) fn authorise_undo_log(view: &IndexView, caller: &Caller, call: Call, name: &String) -> Result<(), OpError> {
    let bucket = bucket::find_and_authorise(view, caller, call, name)?;
    authorise_action(view, caller, READ_UNDO_LOG, &bucket, name.into())
}

/// Checks that the undo log has the state of the bucket, and of `key` if there is one, at `time`.
fn check_history_is_known(
    view: &IndexView,
    (name, bucket): (&str, &Bucket),
    key: Option<&str>,
    time: Timestamp,
    now: Timestamp,
) -> Result<(), OpError> {
    let unavailable = |reason| Err(OpError::PointInTimeUnavailable(reason));
    let Some(account_window) = undo::retention_window(view.reader(), bucket.owner)? else {
        return unavailable(format!("account {} has no undo log", bucket.owner));
    };
    let history = BucketHistory::load(view.reader(), bucket.owner, name)?;
    let Some(window) = history.readable_window(account_window, bucket.created_at) else {
        return unavailable(format!("bucket {name} keeps no history"));
    };

    let earliest = window.earliest_time(now);
    if !(earliest..=now).contains(&time) {
        let [requested_date, from, to] = [time, earliest, now].map(date::xml_date_with_millis);
        return unavailable(format!(
            "{requested_date} is outside the undo log of bucket {name}, which covers {from} to {to}"
        ));
    }

    match key.map(|key| history.known_since(key)).filter(|erased_at| time < *erased_at) {
        Some(erased_at) => {
            unavailable(format!("the history of this key was erased at {}", date::xml_date_with_millis(erased_at)))
        }
        None => Ok(()),
    }
}

/// Checks that the caller may list the past of `key`. It is enough that the caller's permissions allow one listing
/// that would include the key: of the whole bucket, of the key itself, or of a folder that contains the key.
fn authorise_listing(view: &IndexView, caller: &Caller, name: &String, key: &str) -> Result<(), OpError> {
    let folders = || std::iter::once("").chain(key.match_indices('/').filter_map(|(index, _)| key.get(..=index)));
    let direct_listings = [(None, None), (Some(key), None), (Some(key), Some("/")), (folders().next_back(), Some("/"))];
    let recursive_listings = folders().take(PARENT_FOLDERS_TRIED_MAX).map(|folder| (Some(folder), None));
    let original_requester = &caller.requester;
    let mut last_denial = None;

    for (prefix, delimiter) in direct_listings.into_iter().chain(recursive_listings) {
        let requester = Arc::new(AuthorizationContext {
            identity: original_requester.identity.clone(),
            caller_policies: original_requester.caller_policies.clone(),
            condition_values: Box::new(ListingConditionValues {
                original_requester: Arc::clone(original_requester),
                prefix: prefix.map(str::to_owned),
                delimiter,
            }),
            policy_cache: original_requester.policy_cache.clone(),
        });

        match authorise_undo_log(view, &Caller { requester, ..caller.clone() }, Call::ListObjectVersions, name) {
            Err(OpError::AccessDenied(denial)) => last_denial = denial,
            result => return result,
        }
    }

    Err(OpError::AccessDenied(last_denial))
}

/// The condition values of a request, as if it were a listing with these parameters.
struct ListingConditionValues {
    original_requester: Arc<AuthorizationContext>,
    prefix: Option<String>,
    delimiter: Option<&'static str>,
}

impl ConditionValueSource for ListingConditionValues {
    fn get(&self, key: &Key) -> Vec<Cow<'_, str>> {
        match key {
            Key::Prefix => self.prefix.iter().map(Cow::from).collect(),
            Key::Delimiter => self.delimiter.into_iter().map(Cow::from).collect(),
            other => self.original_requester.condition_values.get(other),
        }
    }
}
