//! Shared by GetObject, HeadObject and GetObjectAttributes: an object's metadata, and which bytes of it a request selects.

use super::{
    Caller, NodeContext, OpError,
    authorise::{Resource, authorise},
    conditions::{self, ReadConditions, Verdict},
    data_keys::Shown,
    range::{self, RangeSpec},
};
use bulkhead_cell_index::{
    command::Refusal,
    history::Found,
    lifecycle::{Day, Subject},
    record::{Bucket, Checksum, ChecksumKind, ContentHeaders, Etag, Object, PartSummary},
    replication::Status,
    version::{Marks, VersionName, Versioning},
    view::IndexView,
};
use bulkhead_model::Timestamp;
use bulkhead_replica::StoreError;
use bulkhead_s3::Call;
use std::ops::Range;

/// The metadata of an object, without the location of its bytes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ObjectHead {
    /// Bytes of the whole object.
    pub len: u64,
    pub etag: Etag,
    pub modified: Timestamp,
    /// Checksum of the bytes that a GET would send: those of the whole object or of a part; `None` for any other range.
    pub checksum: Option<Checksum>,
    pub headers: ContentHeaders,
    /// Number of parts of a multipart object (`x-amz-mp-parts-count`).
    pub parts: Option<u32>,
    /// Set if the bucket has versioning.
    pub version: Option<VersionName>,
    pub marks: Marks,
    /// When a lifecycle rule deletes the object.
    pub expiry: Option<Expiry>,
    /// `None` if the object is not encrypted.
    pub encryption: Option<Shown>,
    pub replication: Option<Status>,
}

/// The date from which a lifecycle rule deletes an object, and the rule's id.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Expiry {
    pub at: Timestamp,
    pub rule: String,
}

impl Expiry {
    /// The expiry of a current object; `None` without rules for it.
    pub fn of(
        view: &IndexView,
        bucket: &Bucket,
        subject: &Subject<'_>,
        written: Timestamp,
        day: Day,
    ) -> Result<Option<Self>, StoreError> {
        if !bucket.mode.has_lifecycle {
            return Ok(None);
        }
        let rules = view.lifecycle(bucket.id)?;
        let expiry = rules.as_ref().and_then(|rules| rules.expiry(subject, written, day));
        Ok(expiry.map(|(at, rule)| Self { at, rule: rule.id.clone() }))
    }
}

impl ObjectHead {
    /// Adds what depends on the bucket: the version's id, the ARN of its key, and when the current one expires.
    pub fn add_bucket(
        &mut self,
        cell: &NodeContext,
        view: &IndexView,
        bucket: &Bucket,
        found: &Read<'_>,
    ) -> Result<(), StoreError> {
        self.encryption = Shown::of(cell, bucket.owner, found.object.encryption.as_ref());
        if bucket.mode.versioning != Versioning::Never {
            self.version = Some(found.object.version().name());
        }
        if found.is_current {
            let subject = Subject { key: found.key, len: found.object.len, tags: &found.object.marks.tags };
            self.expiry = Expiry::of(view, bucket, &subject, found.object.modified, cell.days.day())?;
        }
        Ok(())
    }

    /// Removes tags, retention and legal hold, unless the caller may read them too.
    ///
    /// # Errors
    /// When the index cannot be read.
    pub fn hide_marks(
        &mut self,
        view: &IndexView,
        caller: &Caller,
        bucket: &Bucket,
        on: Resource<'_>,
    ) -> Result<(), OpError> {
        let is_hidden = |call| match authorise(view, caller, call, bucket, on) {
            Ok(()) => Ok(false),
            Err(OpError::AccessDenied(_)) => Ok(true),
            Err(error) => Err(error),
        };
        let marks = &mut self.marks;
        if !marks.tags.is_empty() && is_hidden(Call::GetObjectTagging)? {
            marks.tags.clear();
        }
        if marks.retention.is_some() && is_hidden(Call::GetObjectRetention)? {
            marks.retention = None;
        }
        if marks.legal_hold && is_hidden(Call::GetObjectLegalHold)? {
            marks.legal_hold = false;
        }
        Ok(())
    }
}

/// A version that is read.
pub struct Read<'k> {
    pub key: &'k str,
    pub object: Object,
    pub is_current: bool,
}

/// The version that a read asks for.
///
/// # Errors
/// `NoSuchKey`, `NoSuchVersion`, `IsMarker`.
pub fn find<'k>(
    view: &IndexView,
    bucket: &Bucket,
    key: &'k str,
    name: Option<VersionName>,
) -> Result<Read<'k>, OpError> {
    match view.version(bucket, key, name)? {
        Some(Found::Current(object)) => Ok(Read { key, object, is_current: true }),
        Some(Found::Old(object)) => Ok(Read { key, object, is_current: false }),
        Some(Found::Marker(marker)) => Err(Refusal::IsMarker { version: marker, is_current: name.is_none() }.into()),
        None if name.is_some() => Err(Refusal::NoSuchVersion.into()),
        None => Err(Refusal::NoSuchKey.into()),
    }
}

impl From<&Object> for ObjectHead {
    fn from(object: &Object) -> Self {
        Self {
            len: object.len,
            etag: object.etag,
            modified: object.modified,
            checksum: object.checksum.clone(),
            headers: object.headers.clone(),
            parts: object.etag.parts,
            version: None,
            marks: object.marks.clone(),
            expiry: None,
            encryption: None,
            replication: object.replication,
        }
    }
}

/// The metadata and bytes that a read returns.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Selection {
    pub head: ObjectHead,
    /// Set if the response is partial.
    pub range: Option<Range<u64>>,
    /// The bytes to return, partial or not.
    pub bytes: Range<u64>,
}

/// Checks the conditions, then selects the bytes: those of a part, a range, or all. Pure.
///
/// # Errors
/// [`OpError::NotModified`], [`OpError::ReadConditionFailed`], [`OpError::InvalidRange`], [`OpError::InvalidPartNumber`].
pub fn select(
    object: &Object,
    conditions: &ReadConditions,
    range: Option<RangeSpec>,
    part: Option<u16>,
    now: Timestamp,
) -> Result<Selection, OpError> {
    match conditions::evaluate(conditions, &object.etag, object.modified, now) {
        Verdict::Proceed => {}
        Verdict::NotModified(_) => {
            return Err(OpError::NotModified(Box::new(ObjectHead::from(object))));
        }
        Verdict::Failed(condition) => return Err(OpError::ReadConditionFailed(condition)),
    }
    let head = ObjectHead::from(object);
    let range = range.filter(|_| conditions.allow_range(&object.etag, object.modified));
    match (range, part) {
        (None, None) => Ok(Selection { head, range: None, bytes: 0..object.len }),
        (Some(spec), None) => {
            let bytes = range::resolve(spec, object.len)?;
            let checksum = head.checksum.filter(|_| bytes == (0..object.len));
            Ok(Selection { head: ObjectHead { checksum, ..head }, range: Some(bytes.clone()), bytes })
        }
        (None, Some(number)) => part_of(object, head, number),
        (Some(_), Some(_)) => {
            Err(OpError::InvalidRequest("Cannot specify both Range header and partNumber query parameter"))
        }
    }
}

/// The bytes of one part. An object that is not multipart is its own part 1.
fn part_of(object: &Object, head: ObjectHead, number: u16) -> Result<Selection, OpError> {
    let partial = |bytes: Range<u64>| Some(bytes).filter(|bytes| !bytes.is_empty());
    if object.parts.is_empty() {
        let bytes = 0..object.len;
        let selection = Selection { head, range: partial(bytes.clone()), bytes };
        return if number == 1 { Ok(selection) } else { Err(OpError::InvalidPartNumber { number, parts: 1 }) };
    }
    let mut start = 0;
    for PartSummary { number: this, len, checksum } in &object.parts {
        if *this == number {
            let algorithm = object.checksum.as_ref().map(|checksum| checksum.algorithm);
            let of_part = |(algorithm, value)| Checksum { algorithm, kind: ChecksumKind::FullObject, value };
            let head = ObjectHead { checksum: algorithm.zip(checksum.clone()).map(of_part), ..head };
            let bytes = start..start + len;
            return Ok(Selection { head, range: partial(bytes.clone()), bytes });
        }
        start += len;
    }
    Err(OpError::InvalidPartNumber { number, parts: u32::try_from(object.parts.len()).unwrap_or(u32::MAX) })
}

#[cfg(test)]
mod tests;
