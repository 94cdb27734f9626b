//! The stored forms of a bucket event. The form of format 14 is positional, and has one field for a part number and a
//! storage class.
//!
//! An event keeps that form whenever it loses nothing in it, also in a cell of a newer format. Moves, standbys and
//! restores copy a message's bytes, so a tagged event would keep its account out of every cell at the floor.

use crate::{
    notification::{BucketEvent, Kind, ObjectEvent, RequestDetails},
    queue::MessageBody,
    record::{Etag, UploadId},
    storage_class::StorageClass,
    version::ClientVersionId,
};
use bulkhead_model::{Timestamp, tagged::Tagged};
use bytes::Bytes;
use serde::{Deserialize, Serialize};

#[derive(Serialize, Deserialize)]
pub(crate) enum StoredMessageBody {
    Encrypted(Bytes),
    EventV14(Box<BucketEventV14>),
    /// Needs format 16.
    Event(Tagged<Box<BucketEvent>>),
}

/// Whether the event would lose something in the form of format 14.
pub(crate) fn needs_tagged_form(event: &BucketEvent) -> bool {
    BucketEvent::from(BucketEventV14::from(event.clone())) != *event
}

impl From<MessageBody> for StoredMessageBody {
    fn from(body: MessageBody) -> Self {
        match body {
            MessageBody::Encrypted(ciphertext) => Self::Encrypted(ciphertext),
            MessageBody::Event(event) if needs_tagged_form(&event) => Self::Event(Tagged(event)),
            MessageBody::Event(event) => Self::EventV14(Box::new((*event).into())),
        }
    }
}

impl From<StoredMessageBody> for MessageBody {
    fn from(stored: StoredMessageBody) -> Self {
        match stored {
            StoredMessageBody::Encrypted(ciphertext) => Self::Encrypted(ciphertext),
            StoredMessageBody::EventV14(event) => Self::Event(Box::new((*event).into())),
            StoredMessageBody::Event(Tagged(event)) => Self::Event(event),
        }
    }
}

#[derive(Serialize, Deserialize)]
pub(crate) struct BucketEventV14 {
    time: Timestamp,
    sequencer: u64,
    bucket: String,
    rule_id: String,
    request_details: Option<RequestDetails>,
    object: Option<ObjectEventV14>,
}

impl From<BucketEvent> for BucketEventV14 {
    fn from(BucketEvent { time, sequencer, bucket, rule_id, request_details, object }: BucketEvent) -> Self {
        Self { time, sequencer, bucket, rule_id, request_details, object: object.map(Into::into) }
    }
}

impl From<BucketEventV14> for BucketEvent {
    fn from(BucketEventV14 { time, sequencer, bucket, rule_id, request_details, object }: BucketEventV14) -> Self {
        Self { time, sequencer, bucket, rule_id, request_details, object: object.map(Into::into) }
    }
}

#[derive(Serialize, Deserialize)]
struct ObjectEventV14 {
    kind: Kind,
    key: String,
    version: Option<ClientVersionId>,
    size_and_etag: Option<(u64, Etag)>,
    upload_id: Option<UploadId>,
    /// With an upload id, the number of the part. Otherwise the discriminant of the storage class.
    part_or_class: Option<u16>,
}

impl From<ObjectEvent> for ObjectEventV14 {
    fn from(event: ObjectEvent) -> Self {
        let ObjectEvent { kind, key, version, size_and_etag, upload_id, part_number, storage_class } = event;
        let part_or_class = if upload_id.is_some() { part_number } else { storage_class.map(|class| class as u16) };
        Self { kind, key, version, size_and_etag, upload_id, part_or_class }
    }
}

impl From<ObjectEventV14> for ObjectEvent {
    fn from(stored: ObjectEventV14) -> Self {
        let ObjectEventV14 { kind, key, version, size_and_etag, upload_id, part_or_class } = stored;
        let (part_number, storage_class) = match upload_id {
            Some(_) => (part_or_class, None),
            None => (None, StorageClass::ALL.into_iter().find(|class| Some(*class as u16) == part_or_class)),
        };
        Self { kind, key, version, size_and_etag, upload_id, part_number, storage_class }
    }
}
