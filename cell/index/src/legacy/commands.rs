//! The commands that this build applies but never proposes.

use crate::{
    apply::{
        ApplyResult, accounts, import, moves, replicas, rewind, scheduled_deletions,
        transaction::Transaction,
        write::{LegalHoldPolicy, ObjectRef},
    },
    bookkeeping::BucketState,
    move_state::{ImportPage, MoveCommand},
    record::{Account, AccountSettingsRecord, RateLimitsRecord},
    rewind::RewindScope,
};
use bulkhead_model::{AccountId, Epoch};
use bulkhead_transfer::{PresenceCommand, call::PresenceCommandParams, copy_deletion::DiscardProof};
use bytes::Bytes;
use serde::{Deserialize, Serialize};

/// A type without values. A variant of this type only reserves its number.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum RetiredCommand {}

/// Is applied as [`SetAccount::new`](crate::command::SetAccount::new).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PutAccount {
    pub account: AccountId,
    pub record: Account,
}

/// Like [`SetAccount`](crate::command::SetAccount), but sets only the rate limits and ignores the account's epoch.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PutLimits {
    pub account: AccountId,
    pub limits: RateLimitsRecord,
}

impl PutLimits {
    pub(crate) fn apply(self, transaction: &mut Transaction<'_>) -> ApplyResult {
        accounts::put_rate_limits(transaction, self.account, &self.limits)
    }
}

/// Like [`PutLimits`], for the account's settings.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PutSettings {
    pub account: AccountId,
    pub settings: AccountSettingsRecord,
}

impl PutSettings {
    pub(crate) fn apply(self, transaction: &mut Transaction<'_>) -> ApplyResult {
        accounts::put_settings_if_newer(transaction, self.account, &self.settings)
    }
}

/// Like [`MoveCommand::ChangePresence`], but deletes a copy or a fenced account without a proof.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChangePresence {
    pub account: AccountId,
    pub presence_command: PresenceCommand,
    pub parameters: PresenceCommandParams,
}

impl ChangePresence {
    pub(crate) fn apply(self, transaction: &mut Transaction<'_>) -> ApplyResult<()> {
        moves::change_presence_if_allowed(transaction, self.account, self.presence_command, self.parameters, None)
    }
}

/// Like [`MoveCommand::Import`], but rows cannot share blobs.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Import {
    pub account: AccountId,
    pub copy_start_epoch: Epoch,
    pub import_step: u64,
    pub page: Box<ImportPage>,
}

impl Import {
    pub(crate) fn apply(self, transaction: &mut Transaction<'_>) -> ApplyResult<()> {
        import::run(transaction, self.account, (self.copy_start_epoch, self.import_step), *self.page, false)
    }
}

/// Like [`MoveCommand::DeleteCopy`], but needs no proof.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeleteCopy {
    pub account: AccountId,
    pub expected_import_step: u64,
}

impl From<DeleteCopy> for MoveCommand {
    fn from(DeleteCopy { account, expected_import_step }: DeleteCopy) -> Self {
        // This proof is valid for every copy.
        Self::DeleteCopy { account, expected_import_step, proof: DiscardProof::ReleasedByAdmin }
    }
}

/// Starts a rewind without the [safeguards against data loss](crate::rewind::Rewind::has_data_loss_safeguards).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BeginRewind {
    pub account: AccountId,
    pub id: u32,
    pub scope: RewindScope,
}

impl BeginRewind {
    pub(crate) fn apply(self, transaction: &mut Transaction<'_>) -> ApplyResult<()> {
        rewind::start(transaction, self.account, self.id, self.scope, None)
    }
}

/// Resumes the paused lifecycle rules of the account or of one bucket, but no other paused action.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ConfirmLifecycleRules {
    pub account: AccountId,
    pub bucket: Option<String>,
}

impl ConfirmLifecycleRules {
    pub(crate) fn apply(self, transaction: &mut Transaction<'_>) -> ApplyResult<()> {
        scheduled_deletions::resume_lifecycle_rules(transaction, self.account, self.bucket.as_deref())
    }
}

/// Like [`IncomingVersion::Replica`](crate::replication::IncomingVersion::Replica), but overwrites a legal hold that
/// the bucket's owner has placed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Replica {
    pub object: Bytes,
    pub body: Option<Bytes>,
}

impl Replica {
    pub(crate) fn apply(
        self,
        transaction: &mut Transaction<'_>,
        target: (ObjectRef<'_>, BucketState),
    ) -> ApplyResult<()> {
        replicas::store_replica(transaction, target, &self.object, self.body, LegalHoldPolicy::Overwrite)
    }
}
