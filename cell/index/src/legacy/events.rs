//! The stored form of an object's event, which has one field for a part number and a storage class.
//!
//! Every cell and every backup can hold this form, so events keep it for as long as it can express them. An event with
//! a further field needs a new variant of [`MessageBody`](crate::queue::MessageBody) that is
//! [`Tagged`](bulkhead_model::tagged::Tagged).

use crate::{
    notification::{Kind, ObjectEvent},
    record::{Etag, UploadId},
    storage_class::StorageClass,
    version::ClientVersionId,
};
use serde::{Deserialize, Serialize};

#[derive(Serialize, Deserialize)]
pub(crate) struct StoredObjectEvent {
    kind: Kind,
    key: String,
    version: Option<ClientVersionId>,
    size_and_etag: Option<(u64, Etag)>,
    upload_id: Option<UploadId>,
    /// With an upload id, the number of the part. Otherwise the discriminant of the storage class.
    part_or_class: Option<u16>,
}

impl From<ObjectEvent> for StoredObjectEvent {
    fn from(event: ObjectEvent) -> Self {
        let ObjectEvent { kind, key, version, size_and_etag, upload_id, part_number, storage_class } = event;
        let part_or_class = if upload_id.is_some() { part_number } else { storage_class.map(|class| class as u16) };
        Self { kind, key, version, size_and_etag, upload_id, part_or_class }
    }
}

impl From<StoredObjectEvent> for ObjectEvent {
    fn from(stored: StoredObjectEvent) -> Self {
        let StoredObjectEvent { kind, key, version, size_and_etag, upload_id, part_or_class } = stored;
        let (part_number, storage_class) = match upload_id {
            Some(_) => (part_or_class, None),
            None => (None, StorageClass::ALL.into_iter().find(|class| Some(*class as u16) == part_or_class)),
        };
        Self { kind, key, version, size_and_etag, upload_id, part_number, storage_class }
    }
}
