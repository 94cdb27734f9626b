//! Finds what lifecycle rules delete or transition, page by page in the order of keys. Pure.

use bulkhead_cell_index::{
    command::Expired,
    format,
    lifecycle::{Day, Lifecycle, Rule, Subject},
    list::{From, Histories, Stored, UploadsPage, UploadsQuery, list_uploads},
    record::{BucketId, Object, ObjectHead, UploadId},
    storage_class::StorageClass,
    transition::{Age, DueTransition},
    version::VersionId,
};
use bulkhead_cell_limits::{EXPIRED_PER_PAGE, LIFECYCLE_ROWS_PER_PAGE, TRANSITIONED_BYTES_PER_PAGE};
use bulkhead_model::Timestamp;
use bulkhead_replica::{Reader, StoreError};

/// Where a page ends and the next begins: after this version.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Position {
    key: String,
    version: VersionId,
    /// Noncurrent objects of the key so far, without delete markers.
    noncurrent: u32,
}

/// A page of versions or uploads.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Page<P> {
    /// Versions, markers and uploads to delete, each with the index of its rule in the configuration.
    pub due: Vec<(Expired, usize)>,
    pub transitions: Vec<DueTransition>,
    /// The size of the records that the transitions rewrite.
    record_bytes: usize,
    /// How many versions, markers or uploads each rule selects, due or not.
    pub examined: Vec<u64>,
    /// `None` at the end of the bucket.
    pub next: Option<P>,
}

/// The rules of a bucket and the time at which they are applied.
#[derive(Debug, Clone, Copy)]
pub struct Rules<'r> {
    pub lifecycle: &'r Lifecycle,
    pub now: Timestamp,
    pub day: Day,
}

/// A version that may be due for a transition.
struct Candidate<'c> {
    subject: Subject<'c>,
    version: VersionId,
    class: StorageClass,
    age: Age,
    record_bytes: usize,
}

impl<P> Page<P> {
    fn new(rules: &Rules<'_>) -> Self {
        Self {
            due: Vec::new(),
            transitions: Vec::new(),
            record_bytes: 0,
            examined: vec![0; rules.lifecycle.rules.len()],
            next: None,
        }
    }

    fn is_full(&self) -> bool {
        self.due.len().max(self.transitions.len()) >= EXPIRED_PER_PAGE
            || self.record_bytes >= TRANSITIONED_BYTES_PER_PAGE
    }

    /// Counts something whose earliest expiry is `expiry`, and adds it if that has come.
    fn add(&mut self, rules: &Rules<'_>, expiry: Option<(Timestamp, &Rule)>, item: impl FnOnce() -> Expired) {
        let Some((at, rule)) = expiry else { return };
        let Some(place) = rules.lifecycle.rules.iter().position(|other| std::ptr::eq(other, rule)) else { return };
        self.examined[place] += 1;
        if at <= rules.now {
            self.due.push((item(), place));
        }
    }

    /// Adds the coldest transition that is due for a version. The rule of `expiry` has counted the version already.
    fn add_transition(&mut self, rules: &Rules<'_>, candidate: &Candidate<'_>, expiry: Option<(Timestamp, &Rule)>) {
        let Candidate { subject, version, class, age, record_bytes } = *candidate;
        let scheduled = rules.lifecycle.transitions(&subject, class).into_iter().filter_map(|(rule, transition)| {
            Some((transition.schedule.due(age, rules.day)? <= rules.now, transition.class, rule))
        });
        let coldest = scheduled.max_by_key(|(is_due, class, _)| (*is_due, class.coldness()));
        let Some((is_due, class, rule)) = coldest else { return };
        if expiry.is_none_or(|(_, counted)| counted.id != rules.lifecycle.rules[rule].id) {
            self.examined[rule] += 1;
        }
        if is_due {
            self.record_bytes += record_bytes;
            let is_current = matches!(age, Age::Current { .. });
            self.transitions.push(DueTransition { key: subject.key.to_owned(), version, is_current, class, rule });
        }
    }
}

/// Applies the rules to the versions that follow `after`.
pub fn versions<R: Reader>(
    reader: &R,
    bucket: BucketId,
    rules: &Rules<'_>,
    after: Option<&Position>,
) -> Result<Page<Position>, StoreError> {
    let from = after.map_or(From::Prefix(""), |after| From::AfterVersion(&after.key, after.version));
    let mut walk = Histories::new(reader, bucket, from)?;
    let mut page = Page::new(rules);
    let mut last = after.cloned();
    let mut rows = 0;
    while let Some((key, is_newest, stored)) = walk.entry() {
        if rows == LIFECYCLE_ROWS_PER_PAGE || page.is_full() {
            page.next = last;
            break;
        }
        rows += 1;
        let key = key.to_owned();
        let newer = last.take().filter(|_| !is_newest);
        let version = match stored {
            Stored::Current(value) => current(&mut page, rules, &key, value)?,
            Stored::Marker(version) if is_newest => {
                walk.advance()?;
                if walk.entry().is_none_or(|(next, _, _)| next != key) {
                    let expiry = rules.lifecycle.marker_expiry(&key, version.id.written(), rules.day);
                    page.add(rules, expiry, || Expired::Marker { key: key.clone(), version: version.id });
                }
                last = Some(Position { key, version: version.id, noncurrent: 0 });
                continue;
            }
            Stored::Old(version, _) | Stored::Marker(version) => {
                noncurrent(&mut page, rules, &key, stored, newer.as_ref())?;
                version.id
            }
        };
        let is_old_object = matches!(stored, Stored::Old(..));
        let noncurrent = newer.map_or(0, |newer| newer.noncurrent + u32::from(is_old_object));
        last = Some(Position { key, version, noncurrent });
        walk.advance()?;
    }
    Ok(page)
}

/// Applies the rules to a current object. Returns its version id.
fn current(page: &mut Page<Position>, rules: &Rules<'_>, key: &str, value: &[u8]) -> Result<VersionId, StoreError> {
    // The front of the object says enough, unless a rule looks at tags.
    let head: ObjectHead = format::decode(value)?;
    let object: Option<Object> = if rules.lifecycle.needs_tags() { Some(format::decode(value)?) } else { None };
    let tags = object.as_ref().map_or(&[][..], |object| &object.marks.tags);
    let subject = Subject { key, len: head.len, tags };
    let expiry = rules.lifecycle.expiry(&subject, head.modified, rules.day);
    let version = format::version_of(value, &head)?.id;
    page.add(rules, expiry, || Expired::Current { key: key.to_owned(), version });
    let class = format::class_of(value)?;
    let age = Age::Current { written: head.modified };
    page.add_transition(rules, &Candidate { subject, version, class, age, record_bytes: value.len() }, expiry);
    Ok(version)
}

/// Applies the rules to a version that is not the newest of its key.
fn noncurrent(
    page: &mut Page<Position>,
    rules: &Rules<'_>,
    key: &str,
    stored: Stored<'_>,
    newer: Option<&Position>,
) -> Result<(), StoreError> {
    let Some(newer) = newer else { return Ok(()) };
    let (version, object): (_, Option<Object>) = match stored {
        Stored::Old(version, value) => (version.id, Some(format::decode(value)?)),
        Stored::Marker(version) => (version.id, None),
        Stored::Current(_) => return Ok(()),
    };
    let tags = object.as_ref().map_or(&[][..], |object| &object.marks.tags);
    let subject = Subject { key, len: object.as_ref().map_or(0, |object| object.len), tags };
    let newer_objects = object.as_ref().map(|_| newer.noncurrent);
    let expiry = rules.lifecycle.noncurrent_expiry(&subject, newer_objects, newer.version.written(), rules.day);
    page.add(rules, expiry, || Expired::Noncurrent { key: key.to_owned(), version });
    if let (Some(object), Stored::Old(_, value)) = (&object, stored) {
        let class = object.headers.class();
        let record_bytes = value.len();
        let age = Age::Noncurrent { replaced: newer.version.written(), newer: newer.noncurrent };
        page.add_transition(rules, &Candidate { subject, version, class, age, record_bytes }, expiry);
    }
    Ok(())
}

/// Applies the rules to the uploads that follow `after`.
pub fn uploads<R: Reader>(
    reader: &R,
    bucket: BucketId,
    rules: &Rules<'_>,
    after: Option<&(String, UploadId)>,
) -> Result<Page<(String, UploadId)>, StoreError> {
    let mut page = Page::new(rules);
    if rules.lifecycle.rules.iter().all(|rule| rule.abort_uploads_days.is_none()) {
        return Ok(page);
    }
    let query = UploadsQuery {
        key_marker: after.map(|(key, _)| key.as_str()),
        upload_id_marker: after.map(|(_, upload)| *upload),
        max_uploads: EXPIRED_PER_PAGE,
        ..UploadsQuery::default()
    };
    let UploadsPage { uploads, next, .. } = list_uploads(reader, bucket, &query)?;
    for listed in &uploads {
        let expiry = rules.lifecycle.upload_expiry(&listed.key, listed.record.initiated, rules.day);
        page.add(rules, expiry, || Expired::Upload { key: listed.key.clone(), upload: listed.upload });
    }
    page.next = next.and_then(|next| Some((next.key, next.upload?)));
    Ok(page)
}
