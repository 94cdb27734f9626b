//! Finds the items that lifecycle rules delete or transition, page by page in key order. Only reads the index.

use crate::{
    command::ExpirationTarget,
    format,
    lifecycle::{DayLength, FilterInput, Lifecycle, LifecycleRule},
    list::{EncodedVersion, StartPosition, UploadsPage, UploadsQuery, VersionCursor, list_uploads},
    record::{BucketId, Object, ObjectHead, UploadId},
    storage_class::StorageClass,
    transition::{AgeBasis, DueTransition},
    version::{Version, VersionId, VersionName},
};
use bulkhead_cell_limits::{LIFECYCLE_ACTIONS_PER_PAGE, LIFECYCLE_ROWS_PER_PAGE, TRANSITIONED_BYTES_PER_PAGE};
use bulkhead_model::Timestamp;
use bulkhead_raft_store::{StateReader, StoreError};
use serde::{Deserialize, Serialize};

/// The last version of a page. The next page starts after it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct VersionPosition {
    key: String,
    version: VersionId,
    /// The number of noncurrent versions of this key up to this position, excluding delete markers.
    noncurrent_count: u32,
    /// When this version was written, if the time in its id may be wrong. Continuation tokens omit it.
    #[serde(skip)]
    date: Option<Timestamp>,
}

impl VersionPosition {
    /// `date` is the version's date as clients see it.
    fn new(key: String, version: Version, date: Timestamp, now: Timestamp, noncurrent_count: u32) -> Self {
        // An imported or merged version may have a date from before it replaced its predecessor.
        let uses_date = version.name == VersionName::Own || (version.is_null() && version.id.written_at() > now);
        Self { key, version: version.id, noncurrent_count, date: uses_date.then_some(date) }
    }

    /// When the next older version became noncurrent.
    fn written_at(&self) -> Timestamp {
        self.date.unwrap_or(self.version.written_at())
    }
}

/// The items that are due in one page of a bucket's versions or multipart uploads. `P` is the type of a position in
/// that listing.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct LifecyclePage<P> {
    /// Versions, markers and uploads to delete, each with the index of its rule in the configuration.
    pub expirations: Vec<(ExpirationTarget, usize)>,
    pub transitions: Vec<DueTransition>,
    /// The total size of the object records in the index that the transitions rewrite.
    transition_record_bytes: usize,
    /// For each rule, the number of versions, delete markers or uploads that it selects, whether or not they are due.
    pub examined_per_rule: Vec<u64>,
    /// Where the next page starts. `None` at the end of the bucket.
    pub next_position: Option<P>,
}

/// The rules of a bucket and the time at which they are applied.
#[derive(Debug, Clone, Copy)]
pub struct RuleContext<'r> {
    pub lifecycle: &'r Lifecycle,
    pub now: Timestamp,
    pub day_length: DayLength,
}

/// A version that may be due for a transition.
struct TransitionCandidate<'c> {
    filter_input: FilterInput<'c>,
    version: VersionId,
    class: StorageClass,
    age: AgeBasis,
    record_bytes: usize,
}

impl<P> LifecyclePage<P> {
    fn new(rule_context: &RuleContext<'_>) -> Self {
        Self {
            expirations: Vec::new(),
            transitions: Vec::new(),
            transition_record_bytes: 0,
            examined_per_rule: vec![0; rule_context.lifecycle.rules.len()],
            next_position: None,
        }
    }

    fn is_full(&self) -> bool {
        self.expirations.len().max(self.transitions.len()) >= LIFECYCLE_ACTIONS_PER_PAGE
            || self.transition_record_bytes >= TRANSITIONED_BYTES_PER_PAGE
    }

    /// Counts an item as examined, and adds it to the page if it has expired. `expiry` is the item's earliest expiry
    /// time with the rule that sets it, or `None` if no rule selects the item.
    fn add_expiration(
        &mut self,
        rule_context: &RuleContext<'_>,
        expiry: Option<(Timestamp, &LifecycleRule)>,
        item: impl FnOnce() -> ExpirationTarget,
    ) {
        let Some((expires_at, rule)) = expiry else { return };
        let Some(rule_index) = rule_context.lifecycle.rules.iter().position(|other| std::ptr::eq(other, rule)) else {
            return;
        };
        self.examined_per_rule[rule_index] += 1;
        if expires_at <= rule_context.now {
            self.expirations.push((item(), rule_index));
        }
    }

    /// Adds a version to the page if a transition is due for it. If several are due, chooses the coldest storage class.
    /// Counts the version as examined, unless [`Self::add_expiration`] has already counted it for the same rule (the
    /// one in `expiry`).
    fn add_transition(
        &mut self,
        rule_context: &RuleContext<'_>,
        candidate: &TransitionCandidate<'_>,
        expiry: Option<(Timestamp, &LifecycleRule)>,
    ) {
        let TransitionCandidate { filter_input, version, class, age, record_bytes } = *candidate;
        let scheduled_transitions = rule_context.lifecycle.transitions(&filter_input, class).into_iter().filter_map(
            |(rule_index, transition)| {
                Some((
                    transition.schedule.due_at(age, rule_context.day_length)? <= rule_context.now,
                    transition.storage_class,
                    rule_index,
                ))
            },
        );

        let coldest_transition =
            scheduled_transitions.max_by_key(|(is_due, class, _)| (*is_due, class.transition_rank()));
        let Some((is_due, class, rule_index)) = coldest_transition else { return };
        if expiry.is_none_or(|(_, expiry_rule)| expiry_rule.id != rule_context.lifecycle.rules[rule_index].id) {
            self.examined_per_rule[rule_index] += 1;
        }

        if is_due {
            self.transition_record_bytes += record_bytes;
            let is_current = matches!(age, AgeBasis::Current { .. });
            self.transitions.push(DueTransition {
                key: filter_input.key.to_owned(),
                version,
                is_current,
                storage_class: class,
                rule_index,
            });
        }
    }
}

/// Finds the expirations and transitions that are due in the page of versions that follows `after`.
pub fn plan_versions<R: StateReader>(
    reader: &R,
    bucket: BucketId,
    rule_context: &RuleContext<'_>,
    after: Option<&VersionPosition>,
) -> Result<LifecyclePage<VersionPosition>, StoreError> {
    let start_position =
        after.map_or(StartPosition::Prefix(""), |after| StartPosition::AfterVersion(&after.key, after.version));
    let mut cursor = VersionCursor::new(reader, bucket, start_position)?;
    let mut page = LifecyclePage::new(rule_context);
    let mut last_position = after.cloned();
    let mut row_count = 0;

    while let Some((key, is_newest, encoded_version)) = cursor.entry() {
        if row_count == LIFECYCLE_ROWS_PER_PAGE || page.is_full() {
            page.next_position = last_position;
            break;
        }

        row_count += 1;
        let key = key.to_owned();
        let date = cursor.date()?;
        let newer_version = last_position.take().filter(|_| !is_newest);
        let version = match encoded_version {
            EncodedVersion::Current(value) => evaluate_current(&mut page, rule_context, &key, value)?,
            EncodedVersion::DeleteMarker(version) if is_newest => {
                cursor.advance()?;
                if cursor.entry().is_none_or(|(next, _, _)| next != key) {
                    let expiry = rule_context.lifecycle.delete_marker_expiry(&key, date, rule_context.day_length);
                    page.add_expiration(rule_context, expiry, || ExpirationTarget::DeleteMarker {
                        key: key.clone(),
                        version: version.id,
                    });
                }

                last_position = Some(VersionPosition::new(key, version, date, rule_context.now, 0));
                continue;
            }
            EncodedVersion::Noncurrent(version, _) | EncodedVersion::DeleteMarker(version) => {
                evaluate_noncurrent(&mut page, rule_context, &key, encoded_version, newer_version.as_ref())?;
                version
            }
        };

        let is_noncurrent_object = matches!(encoded_version, EncodedVersion::Noncurrent(..));
        let noncurrent_count = newer_version
            .map_or(0, |newer_version| newer_version.noncurrent_count.saturating_add(u32::from(is_noncurrent_object)));
        last_position = Some(VersionPosition::new(key, version, date, rule_context.now, noncurrent_count));
        cursor.advance()?;
    }

    Ok(page)
}

/// Adds a current object to the page if it is due to expire or transition. Returns its version.
fn evaluate_current(
    page: &mut LifecyclePage<VersionPosition>,
    rule_context: &RuleContext<'_>,
    key: &str,
    value: &[u8],
) -> Result<Version, StoreError> {
    // Decode only the first fields of the record, unless a rule filters by tags.
    let head: ObjectHead = format::decode(value)?;
    let object: Option<Object> = if rule_context.lifecycle.needs_tags() { Some(format::decode(value)?) } else { None };
    let tags = object.as_ref().map_or(&[][..], |object| &object.attributes.tags);
    let filter_input = FilterInput { key, len: head.len, tags };
    let expiry =
        rule_context.lifecycle.current_version_expiry(&filter_input, head.modified_at, rule_context.day_length);
    let current_version = format::decode_object_version(value, &head)?;
    let version = current_version.id;
    page.add_expiration(rule_context, expiry, || ExpirationTarget::Current { key: key.to_owned(), version });

    let class = format::decode_storage_class(value)?;
    let age = AgeBasis::Current { written_at: head.modified_at };
    page.add_transition(
        rule_context,
        &TransitionCandidate { filter_input, version, class, age, record_bytes: value.len() },
        expiry,
    );

    Ok(current_version)
}

/// Adds a version that is not the newest of its key to the page, if it is due to expire or transition.
fn evaluate_noncurrent(
    page: &mut LifecyclePage<VersionPosition>,
    rule_context: &RuleContext<'_>,
    key: &str,
    encoded_version: EncodedVersion<'_>,
    newer_version: Option<&VersionPosition>,
) -> Result<(), StoreError> {
    let Some(newer_version) = newer_version else { return Ok(()) };
    let (version, object): (_, Option<Object>) = match encoded_version {
        EncodedVersion::Noncurrent(version, value) => (version.id, Some(format::decode(value)?)),
        EncodedVersion::DeleteMarker(version) => (version.id, None),
        EncodedVersion::Current(_) => return Ok(()),
    };

    let tags = object.as_ref().map_or(&[][..], |object| &object.attributes.tags);
    let filter_input = FilterInput { key, len: object.as_ref().map_or(0, |object| object.len), tags };
    let newer_noncurrent_count = object.as_ref().map(|_| newer_version.noncurrent_count);
    let expiry = rule_context.lifecycle.noncurrent_expiry(
        &filter_input,
        newer_noncurrent_count,
        newer_version.written_at(),
        rule_context.day_length,
    );

    page.add_expiration(rule_context, expiry, || ExpirationTarget::Noncurrent { key: key.to_owned(), version });
    if let (Some(object), EncodedVersion::Noncurrent(_, value)) = (&object, encoded_version) {
        let class = object.headers.storage_class();
        let record_bytes = value.len();
        let age = AgeBasis::Noncurrent {
            replaced_at: newer_version.written_at(),
            newer_count: newer_version.noncurrent_count,
        };

        page.add_transition(
            rule_context,
            &TransitionCandidate { filter_input, version, class, age, record_bytes },
            expiry,
        );
    }

    Ok(())
}

/// Finds the multipart uploads that are due to be aborted in the page that follows `after`.
pub fn plan_uploads<R: StateReader>(
    reader: &R,
    bucket: BucketId,
    rule_context: &RuleContext<'_>,
    after: Option<&(String, UploadId)>,
) -> Result<LifecyclePage<(String, UploadId)>, StoreError> {
    let mut page = LifecyclePage::new(rule_context);
    if rule_context.lifecycle.rules.iter().all(|rule| rule.abort_uploads_after_days.is_none()) {
        return Ok(page);
    }

    let query = UploadsQuery {
        key_marker: after.map(|(key, _)| key.as_str()),
        upload_id_marker: after.map(|(_, upload)| *upload),
        max_uploads: LIFECYCLE_ACTIONS_PER_PAGE,
        ..UploadsQuery::default()
    };

    let UploadsPage { uploads, next_marker: next, .. } = list_uploads(reader, bucket, &query)?;
    for upload in &uploads {
        let expiry =
            rule_context.lifecycle.upload_expiry(&upload.key, upload.record.initiated_at, rule_context.day_length);
        page.add_expiration(rule_context, expiry, || ExpirationTarget::Upload {
            key: upload.key.clone(),
            upload_id: upload.upload_id,
        });
    }

    page.next_position = next.and_then(|next| Some((next.key, next.upload_id?)));
    Ok(page)
}
