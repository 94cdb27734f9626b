//! The encodings of commands, and the format that each one needs.
//!
//! A command is written in the floor's format, unless it needs a newer one. Its format selects only the decoder, and
//! never changes what the command does.
//!
//! Since format 14, any bytes after the command are its `RequestDetails`: the details of the client's request for event
//! notifications. Since format 16, they are a pair of optional values: those details, and the expiry time.

use super::{NEWEST_FORMAT, V14, V16};
use crate::{
    command::{BucketChange, Command, CommandEnvelope},
    legacy::{self, first_commands},
    move_state::MoveCommand,
    queue::command::QueueCommand,
    replication::{IncomingVersion, ReplicationCommand},
    undo::{UndoCommand, transfer::UndoLogTransfer},
};
use bulkhead_model::{AccountId, Epoch, RequestId, Timestamp, upgrade_floor::INDEX_FORMAT_FLOOR};
use bulkhead_raft_store::record::{BodyError, Record, append_unversioned};

/// The format in which a command is written. Every command that the floor lacks must be listed here, so that the leader
/// rejects it while a member cannot read it.
fn format_for_command(command: &Command) -> u8 {
    match command {
        Command::Undo(UndoCommand::BucketHistory(_)) | Command::CorrectDates(_) => V16,
        Command::CreateBucket { changes, .. } => {
            changes.iter().map(format_for_bucket_change).fold(INDEX_FORMAT_FLOOR, u8::max)
        }
        Command::ChangeBucket { change, .. } => format_for_bucket_change(change),
        Command::Queue(_, QueueCommand::SaveUnsentMessage { message, .. }) => message.version().max(INDEX_FORMAT_FLOOR),
        // The rows of an imported page are encoded in the formats that the source cell wrote.
        Command::Move(
            MoveCommand::Import { page, .. }
            | MoveCommand::ImportAtPosition { page, .. }
            | MoveCommand::ImportV11(legacy::Import { page, .. }),
        ) => page.required_format(),
        Command::Undo(UndoCommand::TransferLog { transfer: UndoLogTransfer::Import { page, .. }, .. }) => {
            page.required_format()
        }
        Command::Replication(ReplicationCommand::StoreVersion {
            version:
                IncomingVersion::Replica { object, .. }
                | IncomingVersion::Unsent { object, .. }
                | IncomingVersion::Restored { object, .. }
                | IncomingVersion::RestoredWithSharedBlobs { object, .. }
                | IncomingVersion::RestoredWithLocks { object, .. },
            ..
        }) if object.first() == Some(&V16) => V16,
        _ => INDEX_FORMAT_FLOOR,
    }
}

fn format_for_bucket_change(change: &BucketChange) -> u8 {
    if matches!(change, BucketChange::SetOption(_)) { V16 } else { INDEX_FORMAT_FLOOR }
}

/// The fields of a [`CommandEnvelope`] that precede the command.
type EnvelopeHeader = (Timestamp, Option<RequestId>, Option<(AccountId, Epoch)>);

impl Record for CommandEnvelope {
    const TYPE_NAME: &'static str = "a command";
    const NEWEST_FORMAT: u8 = NEWEST_FORMAT;

    fn version(&self) -> u8 {
        format_for_command(&self.command).max(if self.expiry_time.is_some() { V16 } else { INDEX_FORMAT_FLOOR })
    }

    fn write(&self, format: u8, bytes: Vec<u8>) -> Vec<u8> {
        let bytes = append_unversioned(&(self.proposed_at, self.request_id, self.routed_account_and_epoch), bytes);
        let bytes = append_unversioned(&self.command, bytes);
        match (&self.request_details, self.expiry_time) {
            (None, None) => bytes,
            (Some(request_details), None) if format < V16 => append_unversioned(request_details, bytes),
            pair => append_unversioned(&pair, bytes),
        }
    }

    fn read(format: u8, body: &[u8]) -> Result<(Self, usize), BodyError> {
        let ((proposed_at, request_id, routed_account_and_epoch), rest): (EnvelopeHeader, _) =
            postcard::take_from_bytes(body)?;
        let (command, trailing_bytes) = first_commands::read(format, rest)?;

        let rest = &body[body.len() - trailing_bytes..];
        let ((request_details, expiry_time), rest) = if rest.is_empty() || format < V14 {
            ((None, None), rest)
        } else if format < V16 {
            postcard::take_from_bytes(rest).map(|(details, rest)| ((Some(details), None), rest))?
        } else {
            postcard::take_from_bytes(rest)?
        };

        let envelope =
            Self { proposed_at, expiry_time, request_id, routed_account_and_epoch, request_details, command };
        Ok((envelope, rest.len()))
    }
}
