//! The tasks that a worker can run.

use crate::dispatch::execute::Kind;
use crate::transfers::{backups, replication};

pub const KINDS: &[Kind] = &[
    Kind::of::<backups::task::BackUp>(),
    Kind::of::<backups::task::VerifyChain>(),
    Kind::of::<backups::task::RestoreAccount>(),
    Kind::of::<backups::task::RestoreObjects>(),
    Kind::of::<backups::task::RepairChunks>(),
    Kind::of::<replication::task::Replicate>(),
];
