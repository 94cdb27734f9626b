//! The formats of commands. A command may get more fields at its end, as a record may.
//!
//! Four commands got their fields with a number of their own in format 4. Without these fields they are still written under their first numbers, so that nodes
//! that read only older formats can apply them.
//!
//! From format 14 on, any bytes after the command are its cause.

use super::{V1, V4, V5, V6, V7, V8, V9, V10, V11, V12, V13, V14, V15, of_algorithm, of_checksum};
use crate::{
    command::{BucketChange, Command, DeleteObject, Envelope, ObjectChange, PutObject},
    identity::IdentityChange,
    replication::{Received, ReplicationCommand},
    residence::MoveCommand,
    undo::{UndoCommand, transfer::LogTransfer},
    version::Marks,
};
use bulkhead_model::{AccountId, Epoch, RequestId, Timestamp};
use bulkhead_replica::record::{Record, append, read_padded};

const PUT_PART: u8 = 12;
const PUT_SETTINGS: u8 = 21;
const CREATE_BUCKET: u8 = 22;
const PUT_OBJECT: u8 = 24;
const CREATE_UPLOAD: u8 = 25;
const DELETE_OBJECTS: u8 = 26;

/// Today's numbers of commands, and their numbers before format 4.
const FIRST_NUMBERS: [(u8, u8); 4] = [(CREATE_BUCKET, 5), (PUT_OBJECT, 9), (DELETE_OBJECTS, 10), (CREATE_UPLOAD, 11)];

/// The format that brought each later field of a command. They are its last fields, in this order, and each has a default that is one zero byte.
fn fields_of(number: u8) -> &'static [u8] {
    match number {
        // The changes.
        CREATE_BUCKET => &[V4],
        // Tags, retention, legal hold, ACL, encryption.
        CREATE_UPLOAD => &[V4, V4, V4, V6, V10],
        // The same, and what the proposer assumes.
        PUT_OBJECT => &[V4, V4, V4, V6, V10, V10],
        // The part's manifest and origins.
        PUT_PART => &[V14, V14],
        // The reservation.
        PUT_SETTINGS => &[V7],
        _ => &[],
    }
}

/// How many bytes a command takes less in `format`.
fn missing(number: u8, format: u8) -> usize {
    fields_of(number).iter().filter(|brought| **brought > format).count()
}

/// Whether format 1 can express the deletion.
fn is_plain(object: &DeleteObject) -> bool {
    object.version.is_none() && object.modified.is_none() && object.len.is_none()
}

/// The oldest format that can express these marks.
fn of_marks(marks: &Marks) -> u8 {
    match marks {
        marks if *marks == Marks::default() => V1,
        Marks { acl, .. } if acl.is_empty() => V4,
        Marks { .. } => V6,
    }
}

/// The oldest format that can express this change.
fn of_identity_change(change: &IdentityChange) -> u8 {
    match change {
        IdentityChange::Identity { .. } | IdentityChange::Policy { .. } | IdentityChange::Key { .. } => V5,
        IdentityChange::Provider { .. } => V8,
        IdentityChange::NamedKey { .. } | IdentityChange::Alias { .. } => V10,
        IdentityChange::Queue { .. } | IdentityChange::Topic { .. } => V14,
        IdentityChange::RevokeSession(_) | IdentityChange::RevokeSessionAndLinks(_) | IdentityChange::Restrict(_) => {
            V15
        }
    }
}

/// Whether a command of an older format carries an object that needs format 14. Older builds would apply such a command differently.
fn has_object_of_format_14(command: &Command) -> bool {
    if let Command::PutObject(PutObject { headers, .. }) | Command::CreateUpload { headers, .. } = command {
        return headers.class().format() == V14;
    }
    let Command::Replica(ReplicationCommand::Receive { version, .. }) = command else { return false };
    matches!(version, Received::Replica { object, .. } | Received::Restored { object, .. } if object.first() == Some(&V14))
}

fn restores_locks(command: &Command) -> bool {
    matches!(command, Command::Replica(ReplicationCommand::Receive { version: Received::RestoredWithLocks { .. }, .. }))
}

fn of_move(command: &MoveCommand) -> u8 {
    match command {
        // The rows of a page are in the formats of the cell that they come from.
        MoveCommand::Import { page, .. } => page.formats().fold(V11, u8::max),
        MoveCommand::ImportShared { page, .. } | MoveCommand::ImportOnto { page, .. } => {
            page.formats().fold(V14, u8::max)
        }
        MoveCommand::Order { .. } | MoveCommand::Follow { .. } | MoveCommand::Sweep => V11,
        MoveCommand::Pin { .. } | MoveCommand::Forget { .. } | MoveCommand::KeepRegion { .. } => V13,
        MoveCommand::ProvenOrder { .. }
        | MoveCommand::ProvenForget { .. }
        | MoveCommand::BeginSeries { .. }
        | MoveCommand::CreatePrivateKey(_) => V14,
        MoveCommand::ChangeSource { .. } => V15,
    }
}

/// The fields of an [`Envelope`] in front of the command.
type Front = (Timestamp, Option<RequestId>, Option<(AccountId, Epoch)>);

impl Record for Envelope {
    const WHAT: &'static str = "a command";
    const NEWEST: u8 = V15;

    fn version(&self) -> u8 {
        match &self.command {
            Command::Recovery(_) | Command::Restrict(..) | Command::Resend(..) => V15,
            command if restores_locks(command) => V15,
            command if self.cause.is_some() || has_object_of_format_14(command) => V14,
            Command::PutSettings { settings, .. } => settings.version(),
            Command::PutObject(put) if put.encryption.is_some() || put.assumes_no_default_key => V10,
            Command::CreateUpload { encryption: Some(_), .. } | Command::Key(_) | Command::EncryptObject(_) => V10,
            Command::PutObject(put) => of_checksum(put.checksum.as_ref()).max(of_marks(&put.marks)),
            Command::PutPart { part, .. } => part.version(),
            Command::CreateUpload { checksum, marks, .. } => {
                of_algorithm(checksum.map(|(algorithm, _)| algorithm)).max(of_marks(marks))
            }
            Command::ChangeIdentities { changes, .. } => changes.iter().map(of_identity_change).fold(V5, u8::max),
            Command::CreateBucket { changes, .. } => changes.iter().map(BucketChange::format).fold(V1, u8::max),
            Command::ChangeBucket { change, .. } => change.format(),
            Command::DeleteObjects { objects, bypass, .. } if !bypass && objects.iter().all(is_plain) => V1,
            Command::ChangeObject { change: ObjectChange::Acl(_), .. } | Command::NoteKeyUses { .. } => V6,
            Command::ChangeObject { change: ObjectChange::Restore, .. } | Command::Transition { .. } => V14,
            Command::JoinFleet { .. } => V7,
            Command::PutFleetNotes(_)
            | Command::Queue(..)
            | Command::Listen { .. }
            | Command::Share(_)
            | Command::Coding(_)
            | Command::Pack(_) => V14,
            Command::Rewind(_)
            | Command::Replica(ReplicationCommand::Receive { version: Received::Version { .. }, .. }) => V14,
            Command::Replica(
                ReplicationCommand::Receive {
                    version: Received::Unsent { .. } | Received::RestoredShared { .. }, ..
                }
                | ReplicationCommand::BeginJob { .. }
                | ReplicationCommand::OpenUnsent { .. }
                | ReplicationCommand::MergeUnsent { .. },
            ) => V14,
            Command::Replica(_) => V13,
            Command::Move(command) => of_move(command),
            Command::Undo(UndoCommand::Transfer { transfer: LogTransfer::Import { page, .. }, .. }) => {
                page.formats().fold(V14, u8::max)
            }
            Command::Undo(UndoCommand::Transfer { .. }) => V14,
            Command::Undo(_) => V12,
            Command::Feed(_) | Command::Meter(_) | Command::SetAccount(_) => V9,
            Command::DeleteObjects { .. }
            | Command::ChangeObject { .. }
            | Command::Expire { .. }
            | Command::ReportLifecycle { .. } => V4,
            Command::CreateBucketFirst(retired)
            | Command::ImportFirst(retired)
            | Command::PutObjectFirst(retired)
            | Command::DeleteObjectsFirst(retired)
            | Command::CreateUploadFirst(retired) => match *retired {},
            Command::PutAccount { .. }
            | Command::DeleteAccount { .. }
            | Command::PutCredential { .. }
            | Command::DeleteCredential { .. }
            | Command::OpenEpoch { .. }
            | Command::DeleteBucket { .. }
            | Command::SettleClaim { .. }
            | Command::OutboxDone { .. }
            | Command::CompleteUpload(_)
            | Command::AbortUpload { .. }
            | Command::Tick { .. }
            | Command::RotateEpoch { .. }
            | Command::CloseEpochs { .. }
            | Command::ExpireGarbage { .. }
            | Command::PutLimits { .. }
            | Command::SetBallast { .. } => V1,
        }
    }

    fn write(&self, format: u8, bytes: Vec<u8>) -> Vec<u8> {
        let bytes = append(&(self.time, self.request, self.routed), bytes);
        let at = bytes.len();
        let mut bytes = match &self.command {
            Command::DeleteObjects { bucket, objects, .. } if format < V4 => {
                let objects: Vec<_> = objects.iter().map(|object| (&object.key, &object.condition)).collect();
                append(&(DELETE_OBJECTS, bucket, objects), bytes)
            }
            command => append(command, bytes),
        };
        let number = bytes[at];
        if format < V4
            && let Some((_, first)) = FIRST_NUMBERS.iter().find(|(today, _)| *today == number)
        {
            bytes[at] = *first;
        }
        bytes.truncate(bytes.len() - missing(number, format));
        match &self.cause {
            Some(cause) => append(cause, bytes),
            None => bytes,
        }
    }

    fn read(format: u8, body: &[u8]) -> postcard::Result<(Self, usize)> {
        let ((time, request, routed), rest): (Front, _) = postcard::take_from_bytes(body)?;
        let (&number, fields) = rest.split_first().ok_or(postcard::Error::DeserializeUnexpectedEnd)?;
        let today = FIRST_NUMBERS.iter().find(|(_, first)| *first == number && format < V4);
        let number = today.map_or(number, |(today, _)| *today);
        let (command, left) = if number == DELETE_OBJECTS && format < V4 {
            let ((bucket, objects), rest) = postcard::take_from_bytes::<(_, Vec<_>)>(fields)?;
            let plain = |(key, condition)| DeleteObject { key, version: None, condition, modified: None, len: None };
            let objects = objects.into_iter().map(plain).collect();
            (Command::DeleteObjects { bucket, objects, bypass: false }, rest.len())
        } else {
            read_padded(Some(number), fields, missing(number, format))?
        };
        let (cause, left) = if format >= V14 && left > 0 {
            postcard::take_from_bytes(&body[body.len() - left..]).map(|(cause, rest)| (Some(cause), rest.len()))?
        } else {
            (None, left)
        };
        Ok((Self { time, request, routed, cause, command }, left))
    }
}
