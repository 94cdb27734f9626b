//! The encodings of commands, and the format that each one needs.
//!
//! Since format 14, any bytes after the command are its `RequestDetails`: the details of the client's request for event
//! notifications.

use super::{V1, V4, V5, V6, V7, V8, V9, V10, V11, V12, V13, V14, V15, V16, format_for_algorithm, format_for_checksum};
use crate::{
    command::{BucketChange, Command, CommandEnvelope, DeleteObject, ObjectChange, PutObject},
    identity::AccountConfigChange,
    legacy::{self, first_commands},
    move_state::MoveCommand,
    notification::ListenerCommand,
    replication::{IncomingVersion, ReplicationCommand},
    undo::{UndoCommand, transfer::UndoLogTransfer},
    version::VersionAttributes,
};
use bulkhead_model::{AccountId, Epoch, RequestId, Timestamp};
use bulkhead_raft_store::record::{BodyError, Record, append_unversioned};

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
    matches!(
        version,
        IncomingVersion::ReplicaV13(legacy::Replica { object, .. }) | IncomingVersion::Restored { object, .. }
            if object.first() == Some(&V14)
    )
}

/// Whether the command stores a version from another bucket or a backup, which older builds cannot decode.
fn stores_version_of_format_15(command: &Command) -> bool {
    let Command::Replication(ReplicationCommand::StoreVersion { version, .. }) = command else { return false };
    match version {
        IncomingVersion::RestoredWithLocks { .. } | IncomingVersion::ImportedDeleteMarker(_) => true,
        IncomingVersion::DeleteMarker(_) => false,
        IncomingVersion::ReplicaV13(legacy::Replica { object, .. })
        | IncomingVersion::Replica { object, .. }
        | IncomingVersion::Restored { object, .. }
        | IncomingVersion::RestoredWithSharedBlobs { object, .. }
        | IncomingVersion::Unsent { object, .. } => object.first() == Some(&V15),
    }
}

fn format_for_move(command: &MoveCommand) -> u8 {
    match command {
        // The rows of an imported page are encoded in the formats that the source cell wrote.
        MoveCommand::ImportV11(legacy::Import { page, .. }) => page.required_formats().fold(V11, u8::max),
        MoveCommand::Import { page, .. } | MoveCommand::ImportAtPosition { page, .. } => {
            page.required_formats().fold(V14, u8::max)
        }
        MoveCommand::ChangePresenceV11(_) | MoveCommand::AddFeedConsumer { .. } | MoveCommand::CleanUp => V11,
        MoveCommand::AddPermanentFeedConsumer { .. }
        | MoveCommand::DeleteCopyV13(_)
        | MoveCommand::RecordKmsKeyRegion { .. } => V13,
        MoveCommand::ChangePresence { .. }
        | MoveCommand::DeleteCopy { .. }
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
            Command::Undo(UndoCommand::BucketHistory(_)) => V16,
            Command::ChangeBucket { change, .. } if change.required_format() > V15 => change.required_format(),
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
                version: IncomingVersion::Replica { .. }, ..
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
        let bytes = first_commands::write(&self.command, format, bytes);
        match &self.request_details {
            Some(request_details) => append_unversioned(request_details, bytes),
            None => bytes,
        }
    }

    fn read(format: u8, body: &[u8]) -> Result<(Self, usize), BodyError> {
        let ((proposed_at, request_id, routed_account_and_epoch), rest): (EnvelopeHeader, _) =
            postcard::take_from_bytes(body)?;
        let (command, trailing_bytes) = first_commands::read(format, rest)?;

        let (request_details, trailing_bytes) = if format >= V14 && trailing_bytes > 0 {
            postcard::take_from_bytes(&body[body.len() - trailing_bytes..])
                .map(|(details, rest)| (Some(details), rest.len()))?
        } else {
            (None, trailing_bytes)
        };

        Ok((Self { proposed_at, request_id, routed_account_and_epoch, request_details, command }, trailing_bytes))
    }
}
