//! The encodings of commands. Like a stored record, a command can be extended with more fields at its end. A *format*
//! is a version of the encoding.
//!
//! A command's *number* is the index of its variant in `Command`. Four commands got a new number when format 4 added
//! fields to them. Without these fields they are still written under their legacy numbers, so that nodes that read only
//! older formats can apply them.
//!
//! Since format 14, any bytes after the command are its `RequestDetails`: the details of the client's request for event
//! notifications.

use super::{V1, V4, V5, V6, V7, V8, V9, V10, V11, V12, V13, V14, V15, V16, format_for_algorithm, format_for_checksum};
use crate::{
    command::{BucketChange, Command, CommandEnvelope, DeleteObject, ObjectChange, PutObject},
    identity::AccountConfigChange,
    move_state::MoveCommand,
    notification::ListenerCommand,
    replication::{IncomingVersion, ReplicationCommand},
    undo::{UndoCommand, transfer::UndoLogTransfer},
    version::VersionAttributes,
};
use bulkhead_model::{AccountId, Epoch, RequestId, Timestamp};
use bulkhead_raft_store::record::{BodyError, Record, TRUNCATED_BODY, append_unversioned, read_padded};

const PUT_PART: u8 = 12;
const PUT_SETTINGS: u8 = 21;
const CREATE_BUCKET: u8 = 22;
const PUT_OBJECT: u8 = 24;
const CREATE_UPLOAD: u8 = 25;
const DELETE_OBJECTS: u8 = 26;

/// Pairs of a command's current number and its number before format 4.
const LEGACY_NUMBERS: [(u8, u8); 4] = [(CREATE_BUCKET, 5), (PUT_OBJECT, 9), (DELETE_OBJECTS, 10), (CREATE_UPLOAD, 11)];

/// Returns, for each field that was appended to a command after format 1, the format that added it. These are the
/// command's last fields, in this order, and each has a default that is encoded as one zero byte.
fn added_field_formats(number: u8) -> &'static [u8] {
    match number {
        // The field `changes`.
        CREATE_BUCKET => &[V4],
        // Tags, retention, legal hold, ACL, encryption.
        CREATE_UPLOAD => &[V4, V4, V4, V6, V10],
        // The same fields as for an upload, and `assumes_no_default_kms_key`.
        PUT_OBJECT => &[V4, V4, V4, V6, V10, V10],
        // The part's `manifest` and `origin_blob_ids`.
        PUT_PART => &[V14, V14],
        // The account's `reserved_capacity`.
        PUT_SETTINGS => &[V7],
        _ => &[],
    }
}

/// Returns the number of trailing bytes that `format` omits from a command.
fn omitted_byte_count(number: u8, format: u8) -> usize {
    added_field_formats(number).iter().filter(|added_in| **added_in > format).count()
}

/// Whether format 1 can express the deletion.
fn fits_format_1(object: &DeleteObject) -> bool {
    object.version.is_none() && object.if_match_modified_at.is_none() && object.if_match_size.is_none()
}

/// The oldest format that can express these attributes.
fn format_for_attributes(attributes: &VersionAttributes) -> u8 {
    match attributes {
        attributes if *attributes == VersionAttributes::default() => V1,
        VersionAttributes { acl, .. } if acl.is_empty() => V4,
        VersionAttributes { .. } => V6,
    }
}

/// The oldest format that can express this change.
fn format_for_config_change(change: &AccountConfigChange) -> u8 {
    match change {
        AccountConfigChange::Identity { .. } | AccountConfigChange::Policy { .. } => V5,
        AccountConfigChange::AccessKey { value, .. } => value.as_ref().map_or(V5, |(_, key)| key.version()),
        AccountConfigChange::Provider { .. } => V8,
        AccountConfigChange::NamedKey { .. } | AccountConfigChange::Alias { .. } => V10,
        AccountConfigChange::Queue { .. } | AccountConfigChange::Topic { .. } => V14,
        AccountConfigChange::RevokeSession(_)
        | AccountConfigChange::RevokeSessionAndShareLinks(_)
        | AccountConfigChange::AddRestrictions(_) => V15,
    }
}

/// Whether a command that already existed before format 14 carries an object that needs format 14. Older builds would
/// apply such a command differently.
fn has_object_of_format_14(command: &Command) -> bool {
    if let Command::PutObject(PutObject { headers, .. }) | Command::CreateUpload { headers, .. } = command {
        return headers.storage_class().min_format() == V14;
    }
    let Command::Replication(ReplicationCommand::StoreVersion { version, .. }) = command else { return false };
    matches!(version, IncomingVersion::Replica { object, .. } | IncomingVersion::Restored { object, .. } if object.first() == Some(&V14))
}

/// Whether the command stores a version from another bucket or a backup, which older builds cannot decode.
fn stores_version_of_format_15(command: &Command) -> bool {
    let Command::Replication(ReplicationCommand::StoreVersion { version, .. }) = command else { return false };
    match version {
        IncomingVersion::RestoredWithLocks { .. } | IncomingVersion::ImportedDeleteMarker(_) => true,
        IncomingVersion::DeleteMarker(_) => false,
        IncomingVersion::Replica { object, .. }
        | IncomingVersion::ReplicaKeepingLegalHold { object, .. }
        | IncomingVersion::Restored { object, .. }
        | IncomingVersion::RestoredWithSharedBlobs { object, .. }
        | IncomingVersion::Unsent { object, .. } => object.first() == Some(&V15),
    }
}

fn format_for_move(command: &MoveCommand) -> u8 {
    match command {
        // The rows of an imported page are encoded in the formats that the source cell wrote.
        MoveCommand::Import { page, .. } => page.required_formats().fold(V11, u8::max),
        MoveCommand::ImportWithSharedBlobs { page, .. } | MoveCommand::ImportAtPosition { page, .. } => {
            page.required_formats().fold(V14, u8::max)
        }
        MoveCommand::ChangePresence { .. } | MoveCommand::AddFeedConsumer { .. } | MoveCommand::CleanUp => V11,
        MoveCommand::AddPermanentFeedConsumer { .. }
        | MoveCommand::DeleteCopy { .. }
        | MoveCommand::RecordKmsKeyRegion { .. } => V13,
        MoveCommand::ChangePresenceWithProof { .. }
        | MoveCommand::DeleteCopyWithProof { .. }
        | MoveCommand::StartImportSession { .. }
        | MoveCommand::CreateTransferPrivateKey(_) => V14,
        MoveCommand::ChangeStandbySource { .. } => V15,
    }
}

/// The fields of a [`CommandEnvelope`] that precede the command.
type EnvelopeHeader = (Timestamp, Option<RequestId>, Option<(AccountId, Epoch)>);

impl Record for CommandEnvelope {
    const TYPE_NAME: &'static str = "a command";
    const NEWEST_FORMAT: u8 = V16;

    fn version(&self) -> u8 {
        match &self.command {
            Command::Undo(UndoCommand::BucketHistory { .. }) => V16,
            Command::Recovery(_)
            | Command::Restriction(..)
            | Command::ResendReplicas(..)
            | Command::BucketImport(_)
            | Command::Secret(_) => V15,
            Command::ChangeListener { command: ListenerCommand::OpenForAccount(_), .. } => V15,
            command if stores_version_of_format_15(command) || command.has_foreign_version_id() => V15,
            command if self.request_details.is_some() || has_object_of_format_14(command) => V14,
            Command::PutSettings { settings, .. } => settings.version(),
            Command::PutObject(put) if put.encryption.is_some() || put.assumes_no_default_kms_key => V10,
            Command::CreateUpload { encryption: Some(_), .. }
            | Command::EncryptionKey(_)
            | Command::EncryptObject(_) => V10,
            Command::PutObject(put) => {
                format_for_checksum(put.checksum.as_ref()).max(format_for_attributes(&put.attributes))
            }
            Command::PutPart { part, .. } => part.version(),
            Command::CreateUpload { checksum, attributes, .. } => {
                format_for_algorithm(checksum.map(|(algorithm, _)| algorithm)).max(format_for_attributes(attributes))
            }
            Command::ChangeAccountConfig { changes, .. } => {
                changes.iter().map(format_for_config_change).fold(V5, u8::max)
            }
            Command::CreateBucket { changes, .. } => {
                changes.iter().map(BucketChange::required_format).fold(V1, u8::max)
            }
            Command::ChangeBucket { change, .. } => change.required_format(),
            Command::DeleteObjects { objects, bypass_governance, .. }
                if !bypass_governance && objects.iter().all(fits_format_1) =>
            {
                V1
            }
            Command::ChangeObject { change: ObjectChange::Acl(_), .. } | Command::RecordAccessKeyUses { .. } => V6,
            Command::ChangeObject { change: ObjectChange::RestoreObject, .. }
            | Command::TransitionStorageClass { .. } => V14,
            Command::JoinFleet { .. } => V7,
            Command::PutFleetRecoveryNotes(_)
            | Command::Queue(..)
            | Command::ChangeListener { .. }
            | Command::WriteWithSharedBlobs(_)
            | Command::ErasureCoding(_)
            | Command::MaintainPacks(_) => V14,
            Command::Rewind(_)
            | Command::Replication(ReplicationCommand::StoreVersion {
                version: IncomingVersion::ReplicaKeepingLegalHold { .. },
                ..
            }) => V14,
            Command::Replication(
                ReplicationCommand::StoreVersion {
                    version: IncomingVersion::Unsent { .. } | IncomingVersion::RestoredWithSharedBlobs { .. },
                    ..
                }
                | ReplicationCommand::StartJob { .. }
                | ReplicationCommand::CreateUnsentWritesBucket { .. }
                | ReplicationCommand::MergeUnsentWrite { .. },
            ) => V14,
            Command::Replication(_) => V13,
            Command::Move(command) => format_for_move(command),
            Command::Undo(UndoCommand::TransferLog { transfer: UndoLogTransfer::Import { page, .. }, .. }) => {
                page.required_formats().fold(V14, u8::max)
            }
            Command::Undo(UndoCommand::TransferLog { .. }) => V14,
            Command::Undo(_) => V12,
            Command::Feed(_) | Command::Metering(_) | Command::SetAccount(_) => V9,
            Command::DeleteObjects { .. }
            | Command::ChangeObject { .. }
            | Command::ExpireByLifecycle { .. }
            | Command::RecordLifecycleProgress { .. } => V4,
            Command::CreateBucketV1(placeholder)
            | Command::NeverProposed(placeholder)
            | Command::PutObjectV1(placeholder)
            | Command::DeleteObjectsV1(placeholder)
            | Command::CreateUploadV1(placeholder) => match *placeholder {},
            Command::PutAccount { .. }
            | Command::DeleteAccount { .. }
            | Command::PutCredential { .. }
            | Command::DeleteCredential { .. }
            | Command::OpenUploadEpoch { .. }
            | Command::DeleteBucket { .. }
            | Command::ResolveClaim { .. }
            | Command::AcknowledgeOutbox { .. }
            | Command::CompleteUpload(_)
            | Command::AbortUpload { .. }
            | Command::Tick { .. }
            | Command::RotateUploadEpoch { .. }
            | Command::CloseUploadEpochs { .. }
            | Command::ExpireGarbage { .. }
            | Command::PutLimits { .. }
            | Command::SetSimulatedUsage { .. } => V1,
        }
    }

    fn write(&self, format: u8, bytes: Vec<u8>) -> Vec<u8> {
        let bytes = append_unversioned(&(self.proposed_at, self.request_id, self.routed_account_and_epoch), bytes);
        let command_offset = bytes.len();
        let mut bytes = match &self.command {
            Command::DeleteObjects { bucket, objects, .. } if format < V4 => {
                let objects: Vec<_> = objects.iter().map(|object| (&object.key, &object.condition)).collect();
                append_unversioned(&(DELETE_OBJECTS, bucket, objects), bytes)
            }
            command => append_unversioned(command, bytes),
        };

        let number = bytes[command_offset];
        if format < V4
            && let Some((_, legacy_number)) =
                LEGACY_NUMBERS.iter().find(|(current_number, _)| *current_number == number)
        {
            bytes[command_offset] = *legacy_number;
        }

        bytes.truncate(bytes.len() - omitted_byte_count(number, format));
        match &self.request_details {
            Some(request_details) => append_unversioned(request_details, bytes),
            None => bytes,
        }
    }

    fn read(format: u8, body: &[u8]) -> Result<(Self, usize), BodyError> {
        let ((proposed_at, request_id, routed_account_and_epoch), rest): (EnvelopeHeader, _) =
            postcard::take_from_bytes(body)?;
        let (&number, fields) = rest.split_first().ok_or(TRUNCATED_BODY)?;
        let current_number = LEGACY_NUMBERS.iter().find(|(_, legacy_number)| *legacy_number == number && format < V4);
        let number = current_number.map_or(number, |(current_number, _)| *current_number);
        let (command, trailing_bytes) = if number == DELETE_OBJECTS && format < V4 {
            let ((bucket, objects), rest) = postcard::take_from_bytes::<(_, Vec<_>)>(fields)?;
            let to_delete_object = |(key, condition)| DeleteObject {
                key,
                version: None,
                condition,
                if_match_modified_at: None,
                if_match_size: None,
            };
            let objects = objects.into_iter().map(to_delete_object).collect();
            (Command::DeleteObjects { bucket, objects, bypass_governance: false }, rest.len())
        } else {
            read_padded(Some(number), fields, omitted_byte_count(number, format))?
        };

        let (request_details, trailing_bytes) = if format >= V14 && trailing_bytes > 0 {
            postcard::take_from_bytes(&body[body.len() - trailing_bytes..])
                .map(|(details, rest)| (Some(details), rest.len()))?
        } else {
            (None, trailing_bytes)
        };

        Ok((Self { proposed_at, request_id, routed_account_and_epoch, request_details, command }, trailing_bytes))
    }
}
