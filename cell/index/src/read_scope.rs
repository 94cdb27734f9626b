//! The scopes of read leases. Each bucket is one, and its lease covers GetObject, HeadObject and ListObjects.
//!
//! Those calls also read accounts, policies, keys and the locations of data. A command that is not listed here
//! therefore revokes all leases, which is always safe.

use crate::{
    command::{Command, CompleteUpload, PutObject},
    record::BucketId,
    sharing::SharedWriteCommand,
};
use bulkhead_raft_store::ReadScope;

/// The scope of the commands that no leased read can notice.
const NO_BUCKET: ReadScope = ReadScope::MAX;

pub fn of_bucket(bucket: BucketId) -> ReadScope {
    bucket.0
}

/// Returns `None` if the command may change the result of a read in any bucket.
pub fn of_command(command: &Command) -> Option<ReadScope> {
    if let Command::PutObject(PutObject { bucket, .. })
    | Command::ChangeObject { bucket, .. }
    | Command::DeleteObjects { bucket, .. }
    | Command::CreateUpload { bucket, .. }
    | Command::PutPart { bucket, .. }
    | Command::CompleteUpload(CompleteUpload { bucket, .. })
    | Command::AbortUpload { bucket, .. }
    | Command::ExpireByLifecycle { bucket, .. }
    | Command::WriteWithSharedBlobs(SharedWriteCommand::PutPart { bucket, .. }) = command
    {
        return Some(of_bucket(*bucket));
    }
    if let Command::WriteWithSharedBlobs(SharedWriteCommand::PutObject { put, .. }) = command {
        return Some(of_bucket(put.bucket));
    }

    let is_unnoticed =
        matches!(command, Command::Queue(..) | Command::RecordAccessKeyUses { .. } | Command::Metering(_));
    is_unnoticed.then_some(NO_BUCKET)
}
