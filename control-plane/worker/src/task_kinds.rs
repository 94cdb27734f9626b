//! The tasks that a worker can run.

use crate::{
    backups,
    execute::TaskKind,
    moves::task::UpdateKeptCopy,
    replication,
    standbys::task::{CopyUnsentWrites, UpdateStandby},
};
use bulkhead_transfer::copier::CopyAccountJob;

pub const KINDS: &[TaskKind] = &[
    TaskKind::for_task::<CopyAccountJob>(),
    TaskKind::for_task::<UpdateKeptCopy>(),
    TaskKind::for_task::<UpdateStandby>(),
    TaskKind::for_task::<CopyUnsentWrites>(),
    TaskKind::for_task::<backups::task::WriteBackup>(),
    TaskKind::for_task::<backups::task::VerifyChain>(),
    TaskKind::for_task::<backups::task::ReadBackChain>(),
    TaskKind::for_task::<backups::task::AuthenticateChain>(),
    TaskKind::for_task::<backups::task::CheckChain>(),
    TaskKind::for_task::<backups::task::RestoreAccount>(),
    TaskKind::for_task::<backups::task::FindLockedObject>(),
    TaskKind::for_task::<backups::task::RestoreObjects>(),
    TaskKind::for_task::<backups::task::RestoreLockedObjects>(),
    TaskKind::for_task::<backups::task::RepairChunks>(),
    TaskKind::for_task::<backups::repository::CheckTarget>(),
    TaskKind::for_task::<replication::task::Replicate>(),
];
