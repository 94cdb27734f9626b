//! Decides what a listener is told about each event.
//!
//! A stored event does not contain the object's headers, so they are looked up when the event is sent.

use super::{
    event_json,
    known_buckets::{BucketLifeEvent, BucketListChange, KnownBuckets, is_allowed},
};
use crate::{Caller, NodeContext, OpError, authorise::Resource};
use bulkhead_cell_index::{
    encryption::EncryptionKeyKind,
    notification::{BucketEvent, EventFilter, Kind, ObjectEvent},
    record::{Bucket, ContentHeaders},
    version_lookup::StoredVersion,
    view::IndexView,
};
use bulkhead_s3::Call;

/// The event types that have another name in MinIO.
pub const MINIO_EVENT_NAMES: [(Kind, &str); 5] = [
    (Kind::Expired, "s3:ObjectRemoved:Delete"),
    (Kind::ExpiredByMarker, "s3:ObjectRemoved:DeleteMarkerCreated"),
    (Kind::TagsPut, "s3:ObjectCreated:PutTagging"),
    (Kind::TagsDeleted, "s3:ObjectCreated:DeleteTagging"),
    (Kind::Transitioned, "s3:ObjectTransition:Complete"),
];

/// The events that a listener has asked for.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RequestedEvents {
    pub filter: EventFilter,
    /// The rows of [`MINIO_EVENT_NAMES`] for the types that were requested only under MinIO's name.
    pub renamed_kinds: Vec<(Kind, &'static str)>,
    /// Sent only to a listener of a whole account.
    pub bucket_events: Vec<BucketLifeEvent>,
}

/// The lines of one read of a listener's queue.
pub(super) struct ListenerLines<'a> {
    pub node: &'a NodeContext,
    pub view: &'a IndexView,
    pub caller: &'a Caller,
    pub requested: &'a RequestedEvents,
    pub text: String,
}

impl ListenerLines<'_> {
    /// Adds an event of any bucket of the account, if the caller may listen to that bucket.
    pub(super) fn add_if_allowed(&mut self, event: &BucketEvent, known: &mut KnownBuckets) -> Result<(), OpError> {
        let account = self.caller.account;
        let bucket = self.view.bucket(&event.bucket)?;
        let Some(bucket) = bucket.filter(|bucket| bucket.owner == account && bucket.created_at <= event.time) else {
            // The bucket was deleted together with its policy, which may have denied access to a user.
            return if self.caller.is_root_of(account) { self.add(event, None) } else { Ok(()) };
        };

        if is_allowed(self.view, self.caller, Call::ListenBucketNotification, &bucket, Resource::from(&event.bucket))? {
            self.add_bucket_changes(known.add(&event.bucket, bucket.id));
            self.add(event, Some(&bucket))?;
        }
        Ok(())
    }

    /// Adds an event. `bucket` is `None` if it has been deleted.
    pub(super) fn add(&mut self, event: &BucketEvent, bucket: Option<&Bucket>) -> Result<(), OpError> {
        let Some(change) = &event.object else { return Ok(()) };
        let minio_name = self.requested.renamed_kinds.iter().find(|(kind, _)| *kind == change.kind).map(|row| row.1);

        let mut headers = None;
        if let Some(bucket) = bucket {
            // `mc mirror` ignores the version, and would delete its copy of the current object when an old one expires.
            let is_expiry_of_version = minio_name.is_some() && change.kind == Kind::Expired && change.version.is_some();
            if is_expiry_of_version && self.view.object(bucket.id, &change.key)?.is_some() {
                return Ok(());
            }
            headers = self.readable_headers(bucket, event, change)?;
        }

        self.push(event, minio_name.unwrap_or(change.kind.name()), headers.as_ref());
        Ok(())
    }

    pub(super) fn add_bucket_changes(&mut self, changes: Vec<BucketListChange>) {
        for (life_event, bucket) in changes {
            if self.requested.bucket_events.contains(&life_event) {
                let event = BucketEvent {
                    time: self.node.env.clock.wall_time(),
                    sequencer: 0,
                    bucket,
                    rule_id: String::new(),
                    request_details: None,
                    object: None,
                };
                self.push(&event, life_event.name(), None);
            }
        }
    }

    fn push(&mut self, event: &BucketEvent, name: &str, headers: Option<&ContentHeaders>) {
        let account = self.caller.account;
        let line = event_json::to_listener_line(event, name, headers, account, &self.node.arn_region(account));
        self.text.push_str(&line);
    }

    /// Returns the headers of the event's object, if it still exists and HeadObject would show them to the caller.
    fn readable_headers(
        &self,
        bucket: &Bucket,
        event: &BucketEvent,
        change: &ObjectEvent,
    ) -> Result<Option<ContentHeaders>, OpError> {
        if change.size_and_etag.is_none() || change.part_number.is_some() {
            return Ok(None);
        }

        let (object, version) = match self.view.version(bucket, &change.key, change.version)? {
            Some(StoredVersion::Current(object)) => (object, None),
            Some(StoredVersion::Noncurrent(object)) => (object, change.version),
            Some(StoredVersion::DeleteMarker(_)) | None => return Ok(None),
        };

        let is_replaced = change.size_and_etag != Some((object.len, object.etag)) || object.modified_at > event.time;
        let key_kind = object.encryption.as_ref().map(|encryption| &encryption.key_kind);
        if is_replaced || matches!(key_kind, Some(EncryptionKeyKind::Customer { .. })) {
            return Ok(None);
        }

        let resource = Resource::from((&event.bucket, &change.key, version));
        Ok(is_allowed(self.view, self.caller, Call::HeadObject, bucket, resource)?.then_some(object.headers))
    }
}
