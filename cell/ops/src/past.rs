//! Read-only names of buckets at a moment: `photos-20261226t140500z-s3alias` is `photos` as it was at that second.
//! Three more digits before the `z` select a millisecond.
//!
//! No bucket can be created with this suffix. So routers send such a request to the signer's cell, and only the owner's account finds the bucket.

use super::{
    Caller, NodeContext, OpError, Requester,
    authorise::{Resource, authorise_action},
    bucket,
};
use bulkhead_cell_index::{command::Refusal, date, past::PastBucket, undo, version::VersionName, view::IndexView};
use bulkhead_cell_limits::undo::LISTED_FOLDERS_MAX;
use bulkhead_model::Timestamp;
use bulkhead_policy::{Key, Values};
use bulkhead_s3::Call;
use std::{borrow::Cow, sync::Arc};

/// The bucket and the moment in a name of this form.
pub(super) fn bucket_at(name: &str) -> Option<(&str, Timestamp)> {
    let (bucket, time) = name.strip_suffix("-s3alias")?.rsplit_once('-')?;
    let time = time.to_ascii_uppercase();
    Some((bucket, date::parse_basic(&time).or_else(|| date::parse_basic_exact(&time))?))
}

/// The alias of a bucket at a moment.
pub fn alias(bucket: &str, at: Timestamp) -> String {
    format!("{bucket}-{}-s3alias", date::exact_date(at).replace(['-', ':', '.'], "").to_ascii_lowercase())
}

/// The view and the name of the bucket that a read is for. Any name but one of a moment changes neither.
///
/// The past has objects that were deleted, so reading it also needs the permissions for old versions.
///
/// # Errors
/// `NoSuchBucket`, [`OpError::AccessDenied`], [`OpError::NoSuchMoment`].
pub fn resolve(
    cell: &NodeContext,
    view: IndexView,
    caller: &Caller,
    name: &mut String,
    object: Option<(&str, Option<VersionName>)>,
) -> Result<IndexView, OpError> {
    let Some((real, at)) = bucket_at(name) else { return Ok(view) };
    let found = view.bucket(real)?.filter(|bucket| caller.is_of(bucket.owner)).ok_or(Refusal::NoSuchBucket)?;
    *name = real.to_owned();
    match object {
        Some((key, _)) => authorise_listing(&view, caller, name, key)?,
        None => drop(bucket::in_view(&view, caller, Call::ListObjectVersions, &*name)?),
    }
    if let Some(why) = undo::refuses(view.reader(), found.owner, at, cell.env.clock.wall())? {
        return Err(OpError::NoSuchMoment(why));
    }
    let view = view.with_past(PastBucket { account: found.owner, name: name.clone(), id: Some(found.id), at });
    match object {
        Some((_, Some(_))) => {
            return Err(OpError::InvalidRequest("Versions are not available in a point-in-time view of a bucket."));
        }
        Some((key, None)) => {
            let on = Resource { key: Some(key), ..Resource::from(&*name) };
            authorise_action(&view, caller, Call::GetObject.permission_for_version(), &found, on)?;
        }
        None => {}
    }
    Ok(view)
}

/// Checks that the caller may list the versions of `key`: with the whole bucket, by the key itself, or with a folder that contains the key.
fn authorise_listing(view: &IndexView, caller: &Caller, name: &String, key: &str) -> Result<(), OpError> {
    let folders = || std::iter::once("").chain(key.match_indices('/').filter_map(|(at, _)| key.get(..=at)));
    let direct = [(None, None), (Some(key), None), (Some(key), Some("/")), (folders().next_back(), Some("/"))];
    let recursive = folders().take(LISTED_FOLDERS_MAX).map(|folder| (Some(folder), None));
    let request = &caller.requester;
    let mut reason = None;
    for (prefix, delimiter) in direct.into_iter().chain(recursive) {
        let requester = Arc::new(Requester {
            identity: request.identity.clone(),
            own: request.own.clone(),
            values: Box::new(Listing { request: Arc::clone(request), prefix: prefix.map(str::to_owned), delimiter }),
            policies: request.policies.clone(),
        });
        match bucket::in_view(view, &Caller { requester, ..caller.clone() }, Call::ListObjectVersions, name) {
            Err(OpError::AccessDenied(why)) => reason = why,
            decided => return decided.map(drop),
        }
    }
    Err(OpError::AccessDenied(reason))
}

/// The values of a request, as if it were a listing with these parameters.
struct Listing {
    request: Arc<Requester>,
    prefix: Option<String>,
    delimiter: Option<&'static str>,
}

impl Values for Listing {
    fn get(&self, key: &Key) -> Vec<Cow<'_, str>> {
        match key {
            Key::Prefix => self.prefix.iter().map(Cow::from).collect(),
            Key::Delimiter => self.delimiter.into_iter().map(Cow::from).collect(),
            other => self.request.values.get(other),
        }
    }
}
