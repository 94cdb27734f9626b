//! Applies commands to the index, the cell's replicated metadata database. The code uses no clock, randomness or I/O,
//! so every replica gets the same result.
//!
//! This file dispatches commands and defines the order of the steps that follow each one. Each group of commands has
//! its own file. A command takes effect as a whole or is rejected as a whole. A rejection changes no data. The
//! rejection itself is recorded, so that a retried request gets the same outcome.

pub(crate) mod accounts;
mod blobs;
mod bucket_history;
mod bucket_import;
mod buckets;
mod cell_recovery;
pub mod checksum;
mod claims;
mod coding;
mod complete;
pub mod condition;
mod dates;
mod dedup_savings;
mod deleted_buckets;
mod discard;
mod encryption;
mod event_listeners;
mod events;
mod expire;
mod feeds;
mod garbage;
mod idempotency;
mod identities;
pub(crate) mod import;
mod inline;
pub(crate) mod locks;
mod metering;
pub(crate) mod moves;
mod object_copies;
mod objects;
mod pending_work;
mod queues;
pub mod ref_counts;
mod relocation;
pub(crate) mod replicas;
mod restrictions;
pub(crate) mod rewind;
pub(crate) mod scheduled_deletions;
mod secrets;
mod sharing;
mod ticks;
mod tombstones;
pub(crate) mod transaction;
mod undo;
mod undo_transfer;
mod upload_epochs;
mod uploads;
mod usage;
pub(crate) mod write;

use super::{
    bookkeeping::StoredFleetId,
    command::{Command, CommandEnvelope, CommandResponse, Outcome, Rejection, SetAccount},
    encryption::AccountKeyCommand,
    format,
    keys::{self, FAMILIES},
    metering::MeteringCommand,
    move_state::UNSERVED_EPOCH,
    record::Upload,
    secrets::SecretCommand,
};
use crate::replication::ReplicationCommand;
use bulkhead_model::{AccountId, Epoch, FleetId, RequestId, blueprint::Capacity, erasure::ErasureConfig};
use bulkhead_raft_store::{ApplyOutput, StateColumnFamily, StateMachine, StateReader, StoreError};
use restrictions::change_tracking::ChangeSource;
use transaction::Transaction;

/// The index of a cell as a state machine.
#[derive(Debug, Clone)]
pub struct IndexStateMachine {
    capacity: Capacity,
    erasure: Option<ErasureConfig>,
}

/// The reason why the execution of a command ended early.
#[derive(Debug)]
pub(crate) enum ApplyError {
    /// The command is rejected. This is a normal outcome.
    Rejected(Rejection),
    /// The store cannot be read: the node must stop.
    Store(StoreError),
}

impl From<Rejection> for ApplyError {
    fn from(rejection: Rejection) -> Self {
        Self::Rejected(rejection)
    }
}

impl From<format::FormatError> for ApplyError {
    fn from(error: format::FormatError) -> Self {
        Self::Store(error.into())
    }
}

impl From<StoreError> for ApplyError {
    fn from(error: StoreError) -> Self {
        Self::Store(error)
    }
}

pub(crate) type ApplyResult<T = CommandResponse> = Result<T, ApplyError>;

impl IndexStateMachine {
    /// Creates an index that rejects growth beyond `capacity`, which must be the same on every node of the cell.
    pub fn new(capacity: Capacity) -> Self {
        Self { capacity, erasure: None }
    }

    /// Enables queueing of blobs for erasure coding. `erasure` must be the same on every node, from the cell's first
    /// command on.
    #[must_use]
    pub fn with_erasure(self, erasure: Option<ErasureConfig>) -> Self {
        Self { erasure, ..self }
    }

    fn run(
        &self,
        format_version: u8,
        view: &dyn StateReader,
        envelope: CommandEnvelope,
    ) -> Result<ApplyOutput, StoreError> {
        if let Some(outcome) = idempotency::recorded_outcome(view, envelope.request_id)? {
            return Ok(ApplyOutput { mutations: Vec::new(), outcome: format::encode(&outcome).into() });
        }

        let mut cell_state = keys::meta::cell_state().get(view)?.unwrap_or_default();
        dates::advance_time(&mut cell_state, format_version, envelope.proposed_at);
        let expired_outcomes_max = idempotency::expiry_batch_size(envelope.command.without_import());
        let mut transaction = Transaction::new(view, cell_state.clone(), &self.capacity);
        transaction.cell_format = format_version;
        transaction.request_details = envelope.request_details;
        transaction.erasure = self.erasure;
        transaction.may_have_stale_time = envelope.proposed_at.0 == 0;
        let known_proposal_time = Some(envelope.proposed_at).filter(|time| time.0 > 0);
        transaction.proposer_expiry_time =
            envelope.expiry_time.or(known_proposal_time).filter(|_| format_version >= format::V16);

        // Copies of an account have other cell keys, so they need not learn that a secret was encrypted again.
        let is_reencryption = matches!(envelope.command, Command::Secret(SecretCommand::Reencrypt(_)));
        let outcome: Outcome = match apply_command(
            &mut transaction,
            &envelope.request_id,
            envelope.routed_account_and_epoch,
            envelope.command,
        ) {
            Ok(response) => Ok(response),
            Err(ApplyError::Rejected(rejection)) => {
                transaction = Transaction::new(view, cell_state, &self.capacity);
                Err(rejection)
            }
            Err(ApplyError::Store(error)) => return Err(error),
        };

        idempotency::record(&mut transaction, envelope.request_id, &outcome);
        idempotency::expire(&mut transaction, expired_outcomes_max)?;
        deleted_buckets::delete_next_row_batch(&mut transaction)?;
        dedup_savings::update(&mut transaction)?;
        sharing::remove_deleted_blob_rows(&mut transaction)?;
        pending_work::update_pending_work_index(&mut transaction)?;
        metering::update_version_counts(&mut transaction)?;
        if !is_reencryption {
            feeds::record_changes(&mut transaction)?;
        }
        inline::update_usage(&mut transaction)?;
        coding::track_changes(&mut transaction, self.erasure)?;
        Ok(ApplyOutput { mutations: transaction.into_mutations(), outcome: format::encode(&outcome).into() })
    }
}

impl StateMachine for IndexStateMachine {
    fn families(&self) -> &'static [StateColumnFamily] {
        &FAMILIES
    }

    fn newest_format(&self) -> u8 {
        format::NEWEST_FORMAT
    }

    fn floor_format(&self) -> u8 {
        bulkhead_model::upgrade_floor::INDEX_FORMAT_FLOOR
    }

    fn uses_slots(&self) -> bool {
        true
    }

    fn uses_read_leases(&self) -> bool {
        true
    }

    fn write_scope(&self, command: &[u8]) -> Option<bulkhead_raft_store::ReadScope> {
        crate::read_scope::of_command(&format::decode::<CommandEnvelope>(command).ok()?.command)
    }

    fn is_on_trial(&self) -> bool {
        bulkhead_service::build::is_on_trial()
    }

    fn apply(&self, view: &dyn StateReader, command: &[u8]) -> Result<ApplyOutput, StoreError> {
        self.apply_at_version(format::NEWEST_FORMAT, view, command)
    }

    fn apply_at_version(
        &self,
        format_version: u8,
        view: &dyn StateReader,
        command: &[u8],
    ) -> Result<ApplyOutput, StoreError> {
        self.run(format_version, view, format::decode(command)?)
    }
}

fn apply_command(
    transaction: &mut Transaction<'_>,
    request_id: &Option<RequestId>,
    routed_account_and_epoch: Option<(AccountId, Epoch)>,
    command: Command,
) -> ApplyResult {
    check_routed_epoch(transaction, routed_account_and_epoch)?;
    idempotency::check_capacity(transaction, request_id.as_ref())?;
    // Only these commands may change an account that this cell does not serve. Besides moves and recoveries, they
    // include rewrapping keys and deleting old usage records, which each cell does independently for all accounts that
    // it stores.
    let may_change_unserved_accounts = matches!(
        command,
        Command::Move(_)
            | Command::Recovery(_)
            | Command::EncryptionKey(AccountKeyCommand::Rewrap(_))
            | Command::Secret(SecretCommand::Reencrypt(_))
            | Command::Metering(MeteringCommand::DeleteOldRows { .. })
    );

    // These commands write no undo records, because they change no data that a rewind restores. In addition, an undo
    // record for encrypting an old object would keep its unencrypted bytes.
    let skips_undo_log = matches!(
        command,
        Command::Move(_)
            | Command::Recovery(_)
            | Command::TransitionStorageClass { .. }
            | Command::EncryptObject(_)
            | Command::Secret(_)
            | Command::MaintainPacks(_)
            | Command::CorrectDates(_)
            | Command::ResendReplicas(..)
            | Command::Replication(ReplicationCommand::UpdateStatus { .. })
    );

    let is_lifecycle_expiry = matches!(command, Command::ExpireByLifecycle { .. });
    let change_source = ChangeSource::from_command(command.without_import());
    bucket_import::reject_other_writers(transaction, &command)?;
    let response = execute(transaction, command)?;
    if change_source == ChangeSource::TransferOrDeletion {
        bucket_history::sweep_imported_histories(transaction)?;
    }
    restrictions::change_tracking::derive_restrictions(transaction, change_source)?;
    if !may_change_unserved_accounts && change_source != ChangeSource::DirectoryRestrictions {
        moves::reject_writes_to_unserved_accounts(transaction)?;
    }
    if !skips_undo_log && change_source != ChangeSource::DirectoryRestrictions {
        undo::write_records(transaction)?;
    }

    events::publish(transaction, is_lifecycle_expiry)?;
    Ok(response)
}

fn execute(transaction: &mut Transaction<'_>, command: Command) -> ApplyResult {
    match command {
        Command::SetAccount(command) => accounts::set_account(transaction, &command),
        Command::PutAccountV1(command) => {
            accounts::set_account(transaction, &SetAccount::new(command.account, command.record))
        }
        Command::DeleteAccount { account } => tombstones::delete_account(transaction, account),
        Command::PutLimitsV1(command) => command.apply(transaction),
        Command::PutSettingsV2(command) => command.apply(transaction),
        Command::PutCredential { key, credential } => accounts::put_credential(transaction, &key, &credential),
        Command::DeleteCredential { key, account } => accounts::delete_credential(transaction, &key, account),
        Command::OpenUploadEpoch { node } => upload_epochs::open(transaction, node),
        Command::CreateBucket { name, owner, claim, location, changes } => {
            let response = buckets::create(transaction, name.clone(), owner, claim, location, changes)?;
            restrictions::protective_settings::track_bucket_creation(transaction, &name).map(|()| response)
        }
        Command::ChangeBucket { bucket, change } => {
            restrictions::protective_settings::change_bucket(transaction, bucket, change)
        }
        Command::DeleteBucket { bucket, name } => buckets::delete(transaction, bucket, &name),
        Command::ResolveClaim { name, claim } => claims::resolve(transaction, &name, claim),
        Command::AcknowledgeOutbox { sequence } => Ok(claims::acknowledge_message(transaction, sequence)),
        Command::PutObject(put) => objects::put(transaction, put, None, None),
        Command::WriteWithSharedBlobs(command) => sharing::run(transaction, command),
        Command::ErasureCoding(command) => coding::run(transaction, command),
        Command::MaintainPacks(command) => relocation::run(transaction, command),
        Command::DeleteObjects { bucket, objects, bypass_governance } => {
            objects::delete(transaction, bucket, objects, bypass_governance)
        }
        Command::ChangeObject { bucket, key, version, change } => {
            write::change_attributes(transaction, write::ObjectRef { bucket, key: &key }, version, change)
        }
        Command::CreateUpload { bucket, key, upload_id, headers, checksum, attributes, encryption } => {
            let upload = Upload {
                initiated_at: transaction.time(),
                headers,
                checksum,
                attributes,
                encryption,
                shared_parts_metadata_size: 0,
            };
            uploads::create(transaction, uploads::UploadRef { bucket, key: &key, upload_id }, &upload)
        }
        Command::PutPart { bucket, key, upload_id, part_number, part } => {
            uploads::put_part(transaction, uploads::UploadRef { bucket, key: &key, upload_id }, part_number, part, None)
        }
        Command::CompleteUpload(complete) => complete::run(transaction, &complete),
        Command::AbortUpload { bucket, key, upload_id } => {
            uploads::abort(transaction, uploads::UploadRef { bucket, key: &key, upload_id })
        }
        Command::Tick { previous_tick } => {
            feeds::expire_consumers_and_entries(transaction)?;
            event_listeners::remove_expired(transaction)?;
            Ok(ticks::tick(transaction, previous_tick))
        }
        Command::RotateUploadEpoch { node, close_up_to, keep_open } => {
            upload_epochs::rotate(transaction, node, close_up_to, &keep_open)
        }
        Command::ExpireGarbage { rows } => garbage::delete_expired_rows(transaction, &rows),
        Command::CloseUploadEpochs { epochs } => Ok(upload_epochs::close(transaction, &epochs)),
        Command::SetSimulatedUsage { simulated_usage } => usage::set_simulated_usage(transaction, simulated_usage),
        Command::TransitionStorageClass { bucket, revision, items } => {
            write::transitions::run(transaction, bucket, revision, &items)
        }
        Command::ExpireByLifecycle { bucket, revision, items } => expire::run(transaction, bucket, revision, items),
        Command::ChangeAccountConfig { account, revision, changes } => {
            identities::change(transaction, account, revision, changes)
        }
        Command::RecordAccessKeyUses { uses } => identities::record_key_uses(transaction, uses),
        Command::JoinFleet { fleet } => join_fleet(transaction, fleet),
        Command::PutFleetRecoveryNotes(text) => Ok(tombstones::put_fleet_recovery_notes(transaction, text)),
        Command::RecordLifecycleProgress { pass, bucket_report } => {
            expire::record_progress(transaction, &pass, bucket_report)
        }
        Command::Feed(command) => feeds::run(transaction, command),
        Command::Move(command) => moves::run(transaction, command),
        Command::Recovery(command) => cell_recovery::run(transaction, command),
        Command::Restriction(account, command) => restrictions::run(transaction, account, command),
        Command::Undo(command) => undo::run(transaction, command),
        Command::Replication(command) => replicas::run(transaction, command),
        Command::ResendReplicas(account, command) => replicas::mark_for_resending(transaction, account, command),
        Command::BucketImport(command) => bucket_import::run(transaction, *command),
        Command::Secret(command) => secrets::run(transaction, command),
        Command::CorrectDates(command) => dates::run(transaction, command.0),
        Command::Rewind(command) => rewind::run(transaction, command),
        Command::Queue(account, command) => queues::run(transaction, account, command),
        Command::ChangeListener { account, bucket, id, command } => {
            event_listeners::run(transaction, (account, &bucket), id, command)
        }
        Command::Metering(command) => metering::run(transaction, command),
        Command::EncryptionKey(command) => encryption::run(transaction, command),
        Command::EncryptObject(command) => encryption::encrypt(transaction, *command),
    }
}

/// Rejects a command that was routed with a stale routing table, before anything is written. The account's epoch as the
/// router knows it must equal the epoch that this cell has stored, which is 0 if the cell does not serve the account.
fn check_routed_epoch(
    transaction: &Transaction<'_>,
    routed_account_and_epoch: Option<(AccountId, Epoch)>,
) -> ApplyResult<()> {
    let Some((account, routed_epoch)) = routed_account_and_epoch else { return Ok(()) };
    let current_epoch =
        transaction.get(&keys::accounts::record(account))?.map_or(UNSERVED_EPOCH, |record| record.epoch);
    if current_epoch == routed_epoch { Ok(()) } else { Err(Rejection::AccountMoved { current_epoch }.into()) }
}

/// Makes the cell a member of `fleet`. The command is rejected if the cell already belongs to another fleet, because
/// that fleet owns the cell's accounts.
fn join_fleet(transaction: &mut Transaction<'_>, fleet: FleetId) -> ApplyResult {
    match transaction.get(&keys::meta::fleet_id())? {
        Some(StoredFleetId(own_fleet)) if own_fleet != fleet => {
            Err(Rejection::BelongsToOtherFleet { fleet: own_fleet }.into())
        }
        Some(_) => Ok(CommandResponse::Ok),
        None => {
            transaction.put(keys::meta::fleet_id(), &StoredFleetId(fleet));
            Ok(CommandResponse::Ok)
        }
    }
}
