//! CopyObject: makes a new object that shares the source's bytes if it can, and otherwise stores them like a PUT.

use super::{
    Caller, NodeContext, OpError, bucket,
    conditions::{self, ReadConditions, Verdict},
    context::{replayed, unexpected},
    data_keys::{self, CustomerKey, Place, RequestedEncryption, Shown},
    put_object::{self, New},
    read::{self, Expiry},
    retention, upgrade, validate,
    written::{Destination, Original},
};
use bulkhead_cell_index::{
    command::{Command, Condition, Done, Refusal},
    format::V15,
    history::Found,
    record::{Bucket, Checksum, ChecksumAlgorithm, ContentHeaders, Etag},
    restrictions::{RestrictCommand, may_have_unsent, must_record_copy},
    version::{Marks, Tags, VersionId, VersionName, Versioning},
    view::IndexView,
};
use bulkhead_cell_limits::PART_BYTES_MAX;
use bulkhead_model::Timestamp;
use bulkhead_s3::Call;

const TO_ITSELF: &str = "This copy request is illegal because it is trying to copy an object to itself without changing \
                         the object's metadata, storage class, website redirect location or encryption attributes.";
const OF_MARKER: &str = "The source of a copy request may not specifically refer to a delete marker by version id.";
pub(super) const TOO_LARGE: &str =
    "The specified copy source is larger than the maximum allowable size for a copy source: 5368709120";

/// The object to copy, and the conditions on it.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Source {
    pub bucket: String,
    pub key: String,
    /// `None` is the current version.
    pub version: Option<VersionName>,
    pub conditions: ReadConditions,
    pub customer_key: Option<CustomerKey>,
}

/// `x-amz-metadata-directive`.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum MetadataDirective {
    #[default]
    Copy,
    Replace,
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Request {
    pub source: Source,
    pub bucket: String,
    pub key: String,
    pub directive: MetadataDirective,
    /// As in the request. With [`MetadataDirective::Copy`] only the website redirect and the storage class count.
    pub headers: ContentHeaders,
    /// Whether the request names a storage class, which makes a copy of an object onto itself legal.
    pub names_class: bool,
    /// The requested algorithm; the source's if absent.
    pub checksum: Option<ChecksumAlgorithm>,
    /// Write condition on the destination.
    pub condition: Condition,
    /// The new object's tags; `None` copies those of the source.
    pub tags: Option<Tags>,
    /// Retention and legal hold, which are never copied. Its tags do not count.
    pub lock: Marks,
    /// The encryption of the new object. The source's is never copied.
    pub encryption: RequestedEncryption,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Response {
    pub etag: Etag,
    pub modified: Timestamp,
    pub checksum: Option<Checksum>,
    pub version: Option<VersionId>,
    /// The version that was copied, if its bucket has versioning.
    pub source: Option<VersionName>,
    pub expiry: Option<Expiry>,
    pub encryption: Option<Shown>,
}

/// # Errors
/// As GET for the source (its conditions fail with `412` only) and as PUT for the destination.
pub async fn run(cell: &NodeContext, caller: &Caller, request: Request) -> Result<Response, OpError> {
    let Request {
        mut source,
        bucket,
        key,
        directive,
        headers,
        names_class,
        checksum,
        condition,
        tags,
        lock,
        encryption,
    } = request;
    validate::key(&key)?;
    validate::headers(&headers)?;
    upgrade::require_class(cell, caller, headers.class()).await?;
    let to_itself = source.bucket == bucket && source.key == key;
    let changes = directive == MetadataDirective::Replace
        || names_class
        || encryption.method.is_some()
        || source.customer_key.is_some()
        || headers.website_redirect_location.is_some()
        || source.version.is_some();
    if to_itself && !changes {
        return Err(OpError::InvalidRequest(TO_ITSELF));
    }
    let target = bucket::for_write(cell, caller, Call::CopyObject, (&bucket, &key)).await?;
    let view = cell.view(caller).await?;
    let outcome = replayed(&view, caller)?;
    if let Some(outcome) = outcome.filter(|outcome| !matches!(outcome, Err(Refusal::NoSuchBucket))) {
        let done = outcome.map_err(|refusal| target.explained(refusal.into()))?;
        return copied(cell, &view, &target.in_view(&view, caller)?, &key, done);
    }
    retention::check(cell, caller, lock.retention).await?;
    let view = super::past::resolve(cell, view, caller, &mut source.bucket, Some((&source.key, source.version)))?;
    let (original, copied) = find(cell, &view, caller, &source).await?;
    let object = &original.object;
    if object.len > PART_BYTES_MAX {
        return Err(OpError::InvalidRequest(TOO_LARGE));
    }
    let headers = match directive {
        MetadataDirective::Copy => kept(&object.headers, headers),
        MetadataDirective::Replace => headers,
    };
    let algorithm = checksum.or(object.checksum.as_ref().map(|checksum| checksum.algorithm));
    if tags.is_none() && !object.marks.tags.is_empty() {
        bucket::in_view(&view, caller, Call::GetObjectTagging, (&source.bucket, &source.key, source.version))?;
    }
    if tags.is_none() {
        record_copy(cell, caller, &view, &source, &target).await?;
    } else if to_itself {
        record_retagging(cell, caller, &view, &target).await?;
    }
    let marks = Marks { tags: tags.unwrap_or_else(|| object.marks.tags.clone()), ..lock };
    target.check_marks(cell, caller, &marks).await?;
    let len = object.len;
    let chosen = data_keys::choose(cell, caller, &target, &encryption, true).await?;
    let destination = Destination { cell, caller, target: &target, key: chosen.key.as_ref(), part: None };
    let taken = destination.copy(view, original, 0..len, algorithm).await?;
    let put_object::Response { etag, modified, checksum, version, expiry, encryption, .. } =
        put_object::name(cell, caller, &target, taken, New { key, headers, condition, marks, chosen }).await?;
    Ok(Response { etag, modified, checksum, version, source: copied, expiry, encryption })
}

/// Keeps tags that a recovery has left outdated from granting access in the bucket to which they are copied.
pub(super) async fn record_copy(
    cell: &NodeContext,
    caller: &Caller,
    view: &IndexView,
    source: &Source,
    target: &bucket::Target,
) -> Result<(), OpError> {
    let owner = target.bucket.owner;
    let destination = target.resource().bucket;
    if source.bucket != destination && must_record_copy(view.reader(), owner, &source.bucket, destination)? {
        let command = RestrictCommand::RecordCopy { source: source.bucket.clone(), destination: destination.into() };
        cell.execute(caller, caller.nth_request(1), Command::Restrict(owner, command), caller.deadline).await?;
    }
    Ok(())
}

/// A copy onto itself that replaces the tags overrides an unsent change of them, even if it changes nothing here.
async fn record_retagging(
    cell: &NodeContext,
    caller: &Caller,
    view: &IndexView,
    target: &bucket::Target,
) -> Result<(), OpError> {
    let owner = target.bucket.owner;
    if cell.index.replica().version() >= V15 && may_have_unsent(view.reader(), owner)? {
        let command = RestrictCommand::RecordRetagging { bucket: target.resource().bucket.into() };
        cell.execute(caller, caller.nth_request(1), Command::Restrict(owner, command), caller.deadline).await?;
    }
    Ok(())
}

/// Answers a retry of a copy that was already made. The source may have changed since, even by the copy itself if it was made onto its source.
fn copied(cell: &NodeContext, view: &IndexView, bucket: &Bucket, key: &str, done: Done) -> Result<Response, OpError> {
    let (done, version) = done.and_version();
    let Done::ObjectPut { etag, modified } = done else { return Err(unexpected(&done)) };
    let object = view.version(bucket, key, version.map(VersionName::Id))?.and_then(Found::object);
    let object = object.filter(|object| object.etag == etag);
    let encryption = Shown::of(cell, bucket.owner, object.as_ref().and_then(|object| object.encryption.as_ref()));
    let checksum = object.and_then(|object| object.checksum);
    Ok(Response { etag, modified, checksum, version, source: None, expiry: None, encryption })
}

/// The source in `view`, if its conditions hold, with its key, and its version if the bucket has versioning. Shared with UploadPartCopy.
pub(super) async fn find(
    cell: &NodeContext,
    view: &IndexView,
    caller: &Caller,
    source: &Source,
) -> Result<(Original, Option<VersionName>), OpError> {
    let bucket = bucket::in_view(view, caller, Call::GetObject, (&source.bucket, &source.key, source.version))?;
    let object = match read::find(view, &bucket, &source.key, source.version) {
        Err(OpError::Refused(Refusal::IsMarker { is_current: false, .. })) => {
            return Err(OpError::InvalidRequest(OF_MARKER));
        }
        found => found?.object,
    };
    let version = (bucket.mode.versioning != Versioning::Never).then(|| object.version().name());
    let stored = (Place { owner: bucket.owner, bucket: &source.bucket, key: &source.key }, object.encryption.as_ref());
    let key = data_keys::open(cell, caller, view, stored, source.customer_key.as_ref()).await?;
    match conditions::evaluate(&source.conditions, &object.etag, object.modified, cell.env.clock.wall()) {
        Verdict::Proceed => Ok((Original { bucket, object, key }, version)),
        Verdict::NotModified(condition) | Verdict::Failed(condition) => Err(OpError::ReadConditionFailed(condition)),
    }
}

/// The directive COPY keeps the source's headers except the website redirect and the storage class, which are never copied. Pure.
pub fn kept(source: &ContentHeaders, requested: ContentHeaders) -> ContentHeaders {
    let source = source.clone().with_class(requested.class());
    ContentHeaders { website_redirect_location: requested.website_redirect_location, ..source }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_redirect_is_not_copied() {
        let headers = |text: &str| ContentHeaders {
            content_type: Some(text.into()),
            website_redirect_location: Some(text.into()),
            ..ContentHeaders::default()
        };
        let copied = kept(&headers("old"), ContentHeaders::default());
        assert_eq!((copied.content_type.as_deref(), copied.website_redirect_location), (Some("old"), None));
        let copied = kept(&headers("old"), headers("new"));
        assert_eq!(copied.content_type.as_deref(), Some("old"));
        assert_eq!(copied.website_redirect_location.as_deref(), Some("new"));
    }
}
