//! Bucket notifications: rules, events, and listeners (clients that stream the events of a bucket). All of these
//! records require at least data format 14.

use crate::{
    queue::{MessageDestination, QueueId},
    record::{BucketId, Etag, Object, UploadId},
    storage_class::StorageClass,
    version::{ClientVersionId, Tags, Version},
};
use bulkhead_model::Timestamp;
use serde::{Deserialize, Serialize};
use std::net::IpAddr;

macro_rules! kinds {
    ($($kind:ident: $name:literal,)+) => {
        /// The type of an event. New types go at the end.
        #[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
        pub enum Kind { $($kind),+ }

        impl Kind {
            pub const ALL: &[Self] = &[$(Self::$kind),+];

            /// The name in a notification configuration.
            pub fn name(self) -> &'static str {
                match self { $(Self::$kind => $name),+ }
            }
        }
    };
}

kinds! {
    Put: "s3:ObjectCreated:Put",
    Post: "s3:ObjectCreated:Post",
    Copy: "s3:ObjectCreated:Copy",
    UploadCompleted: "s3:ObjectCreated:CompleteMultipartUpload",
    Deleted: "s3:ObjectRemoved:Delete",
    MarkerCreated: "s3:ObjectRemoved:DeleteMarkerCreated",
    Expired: "s3:LifecycleExpiration:Delete",
    ExpiredByMarker: "s3:LifecycleExpiration:DeleteMarkerCreated",
    TagsPut: "s3:ObjectTagging:Put",
    TagsDeleted: "s3:ObjectTagging:Delete",
    AclPut: "s3:ObjectAcl:Put",
    RetentionPut: "s3:ObjectRetention:Put",
    ReplicationFailed: "s3:Replication:OperationFailedReplication",
    PartUploaded: "s3:MultipartUpload:PartUploaded",
    PartCopied: "s3:MultipartUpload:PartCopied",
    UploadAborted: "s3:MultipartUpload:Aborted",
    Transitioned: "s3:LifecycleTransition",
    RestoreRequested: "s3:ObjectRestore:Post",
    RestoreCompleted: "s3:ObjectRestore:Completed",
}

/// Selects events by their type and object key.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct EventFilter {
    pub kinds: Vec<Kind>,
    pub prefix: String,
    pub suffix: String,
}

impl EventFilter {
    pub fn selects(&self, event: &ObjectEvent) -> bool {
        self.kinds.contains(&event.kind) && event.key.starts_with(&self.prefix) && event.key.ends_with(&self.suffix)
    }

    /// Whether both filters could select the same event.
    pub fn overlaps(&self, other: &Self) -> bool {
        self.kinds.iter().any(|kind| other.kinds.contains(kind))
            && (self.prefix.starts_with(&other.prefix) || other.prefix.starts_with(&self.prefix))
            && (self.suffix.ends_with(&other.suffix) || other.suffix.ends_with(&self.suffix))
    }
}

/// The rules of a bucket. No two of them overlap.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct NotificationRules(pub Vec<NotificationRule>);

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NotificationRule {
    pub id: String,
    pub destination: MessageDestination,
    pub filter: EventFilter,
    pub original_rule: OriginalRule,
}

/// The destination and filter as the client wrote them. The state machine stores these fields without interpreting
/// them.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct OriginalRule {
    pub arn: String,
    pub events: Vec<String>,
    pub filter: Tags,
}

/// The bucket name under which the listeners of a whole account are stored. Requires data format 15.
pub const ALL_BUCKETS: &str = "";

/// The listeners of one bucket, or of [`ALL_BUCKETS`].
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Listeners(pub Vec<Listener>);

/// A running ListenBucketNotification request. Its events are buffered in an internal queue that SQS clients cannot
/// see.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Listener {
    pub id: QueueId,
    pub filter: EventFilter,
    pub expires_at: Timestamp,
}

/// The name of a listener's queue.
pub fn listener_queue_name(id: QueueId) -> String {
    format!("listener/{:016x}", id.0)
}

/// Commands that open, renew and close a listener. Each of them is idempotent.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum ListenerCommand {
    Open(BucketId, EventFilter),
    /// Extends the listener's expiry time. Rejected if the listener has already been removed, because it may have
    /// missed events.
    Renew,
    Close,
    /// Opens a listener of [`ALL_BUCKETS`].
    OpenForAccount(EventFilter),
}

/// The client's request that led to a command.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RequestDetails {
    pub verb: RequestVerb,
    /// The value of `aws:userid`.
    pub principal: String,
    pub source_ip: Option<IpAddr>,
    /// The request id that the client sees, in big-endian order. It can differ from the ids of the commands that the
    /// request submits.
    pub request_id: [u8; 16],
}

/// Distinguishes the S3 calls that submit the same command but produce different event types, such as PutObject,
/// PostObject and CopyObject.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum RequestVerb {
    Other,
    Post,
    Copy,
}

/// This type and [`ObjectEvent`] can gain optional fields: see [`bulkhead_model::tagged`]. An event that sets such a
/// field is stored tagged.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct BucketEvent {
    pub time: Timestamp,
    pub sequencer: u64,
    pub bucket: String,
    /// The id of the rule. Empty for a listener.
    pub rule_id: String,
    /// `None` if the cell made the change itself.
    pub request_details: Option<RequestDetails>,
    /// `None` in the test event that is sent when a notification rule is configured.
    pub object: Option<ObjectEvent>,
}

/// A change of a version or of a multipart upload.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ObjectEvent {
    pub kind: Kind,
    pub key: String,
    pub version: Option<ClientVersionId>,
    /// The size and ETag of the object or part.
    pub size_and_etag: Option<(u64, Etag)>,
    pub upload_id: Option<UploadId>,
    /// Only in events of uploads.
    pub part_number: Option<u16>,
    /// Only in events of transitions and restores.
    pub storage_class: Option<StorageClass>,
}

impl ObjectEvent {
    pub fn for_version(kind: Kind, key: &str, version: Option<ClientVersionId>) -> Self {
        Self {
            kind,
            key: key.to_owned(),
            version,
            size_and_etag: None,
            upload_id: None,
            part_number: None,
            storage_class: None,
        }
    }

    pub fn for_object(kind: Kind, key: &str, object: &Object) -> Self {
        Self {
            size_and_etag: Some((object.len, object.etag)),
            ..Self::for_version(kind, key, object.version.map(Version::client_version_id))
        }
    }

    pub fn for_upload(kind: Kind, key: &str, upload_id: UploadId) -> Self {
        Self { upload_id: Some(upload_id), ..Self::for_version(kind, key, None) }
    }
}
