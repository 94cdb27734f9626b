//! The tasks that a worker can run.

use crate::{
    backups,
    execute::Kind,
    moves::task::UpdateKeptCopy,
    replication,
    standbys::task::{CopyUnsent, UpdateStandby},
};
use bulkhead_moves::copier::CopyAccount;

pub const KINDS: &[Kind] = &[
    Kind::of::<CopyAccount>(),
    Kind::of::<UpdateKeptCopy>(),
    Kind::of::<UpdateStandby>(),
    Kind::of::<CopyUnsent>(),
    Kind::of::<backups::task::BackUp>(),
    Kind::of::<backups::task::VerifyChain>(),
    Kind::of::<backups::task::RestoreAccount>(),
    Kind::of::<backups::task::RestoreObjects>(),
    Kind::of::<backups::task::RestoreLockedObjects>(),
    Kind::of::<backups::task::RepairChunks>(),
    Kind::of::<replication::task::Replicate>(),
];
