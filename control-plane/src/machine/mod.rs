//! The Raft state machine of the control plane, which applies each command to the directory. Applying a command is a
//! pure function, and gives identical results on every replica.

#[cfg(any(test, fuzzing))]
pub mod fuzz;
#[cfg(test)]
mod golden;
mod legacy;

#[cfg(test)]
pub(crate) mod tests;

use crate::{
    access,
    accounts::{
        self,
        apply::{self, deletions, limits, reservations, settings},
        command::{CustomKeyCommand, MergeRestrictions},
    },
    acme::{self, command::AcmeCommand},
    buckets,
    cell_recovery::{
        self,
        command::{RecordExpelledWrites, RecordFreshnessMarker},
    },
    cells::{
        self,
        apply::{lifecycle, replacements},
    },
    declarations::{self, command::DeclarationCommand},
    directory::{
        apply::{enrolled_keys, generation, idempotent_requests, operations, tombstones},
        change_set::{ApplyError, ApplyResult, ChangeSet},
        command::{
            self, Command, CommandEnvelope, CommandOutcome, CommandResult, DirectoryCommand, DisasterRecoveryCommand,
            enrolled_keys::EnrolledKeyCommand,
            host_config::ConfigureHosts,
            hosts::HostCommand,
            placement::{PlacementCommand, RequestCellForPurpose},
            standalone::RegisterStandaloneServer,
            workers::WorkerCommand,
        },
        format, keys,
    },
    directory_time::{self, command::TimeCommand},
    host_config, hosts, monitoring,
    placement::apply::{PlacementRules, place_account},
    recovery::{
        self,
        apply::{configuration, hold, write_off},
        command::RestoreConfiguration,
    },
    rollouts::{self, command::RolloutCommand},
    rotation::{self, command::UpdateSecrets},
    transfers::{
        backups::{
            self,
            command::{BackupCommand, TargetJobCommand},
        },
        moves::{self, command::MoveCommand},
        standbys::command::StandbyCommand,
    },
};
use bulkhead_raft_store::{ApplyOutput, StateColumnFamily, StateMachine, StateReader, StoreError};

/// The directory as a state machine for `bulkhead-raft-store`.
#[derive(Debug, Clone, Copy, Default)]
pub struct DirectoryMachine;

impl StateMachine for DirectoryMachine {
    fn families(&self) -> &'static [StateColumnFamily] {
        keys::FAMILIES
    }

    fn newest_format(&self) -> u8 {
        format::NEWEST
    }

    fn floor_format(&self) -> u8 {
        bulkhead_model::upgrade_floor::DIRECTORY_FORMAT_FLOOR
    }

    fn is_on_trial(&self) -> bool {
        bulkhead_service::build::is_on_trial()
    }

    fn apply(&self, view: &dyn StateReader, command: &[u8]) -> Result<ApplyOutput, StoreError> {
        self.apply_at_version(format::NEWEST, view, command)
    }

    fn apply_at_version(
        &self,
        format_version: u8,
        view: &dyn StateReader,
        command: &[u8],
    ) -> Result<ApplyOutput, StoreError> {
        let entry = LogEntry { format_version, view, command };
        match command::command_tag(command) {
            RestoreConfiguration::TAG => entry.apply(configuration::restore),
            MergeRestrictions::TAG => entry.apply(apply::restrictions::merge),
            CustomKeyCommand::TAG => entry.apply(apply::custom_keys::run),
            RecordFreshnessMarker::TAG => entry.apply(cell_recovery::apply::record_freshness_marker),
            RecordExpelledWrites::TAG => entry.apply(cell_recovery::apply::record_expelled_writes),
            MoveCommand::TAG => entry.apply(legacy::apply_move_command),
            HostCommand::TAG => entry.apply(legacy::apply_host_command),
            PlacementCommand::TAG => entry.apply(hosts::apply::apply_placement_command),
            RequestCellForPurpose::TAG => entry.apply(lifecycle::request_cell_for_purpose),
            EnrolledKeyCommand::TAG => entry.apply(enrolled_keys::run),
            UpdateSecrets::TAG => entry.apply(rotation::apply::update),
            ConfigureHosts::TAG => entry.apply(host_config::apply::configure_hosts),
            RegisterStandaloneServer::TAG => entry.apply(hosts::apply::standalone::register),
            RolloutCommand::TAG => entry.apply(rollouts::apply::apply_rollout_command),
            StandbyCommand::TAG => entry.apply(legacy::apply_standby_command),
            BackupCommand::TAG => entry.apply(backups::apply::run),
            TargetJobCommand::TAG => entry.apply(backups::apply::apply_target_job_command),
            DisasterRecoveryCommand::TAG => entry.apply(apply_disaster_recovery_command),
            AcmeCommand::TAG => entry.apply(acme::apply::compare_and_swap),
            DeclarationCommand::TAG => entry.apply(declarations::apply::run),
            WorkerCommand::TAG => entry.apply(crate::transfers::workers::apply::run),
            TimeCommand::TAG => entry.apply(directory_time::apply::run),
            _ => entry.apply(apply_command),
        }
    }
}

/// An encoded command, and the state to which it is applied.
struct LogEntry<'a> {
    format_version: u8,
    view: &'a dyn StateReader,
    command: &'a [u8],
}

impl LogEntry<'_> {
    fn apply<C: DirectoryCommand>(
        &self,
        apply_fn: fn(&mut ChangeSet<'_>, C) -> ApplyResult,
    ) -> Result<ApplyOutput, StoreError> {
        let envelope: CommandEnvelope<C> = format::decode(self.command)?;
        let mut changes = ChangeSet::new(self.view, self.format_version, &envelope)?;
        let (outcome, mutations): (CommandOutcome, _) = match apply_fn(&mut changes, envelope.command) {
            Ok(result) => {
                apply::restrictions::derive_from_mutations(&mut changes)?;
                (Ok(result), changes.into_mutations())
            }
            Err(ApplyError::Rejected(rejection)) => (Err(rejection), Vec::new()),
            Err(ApplyError::Store(error)) => return Err(error),
        };

        Ok(ApplyOutput { mutations, outcome: format::encode(&outcome).into() })
    }
}

fn apply_disaster_recovery_command(changes: &mut ChangeSet<'_>, command: DisasterRecoveryCommand) -> ApplyResult {
    match command {
        DisasterRecoveryCommand::BeginVersionGeneration => generation::start(changes),
        DisasterRecoveryCommand::ReplaceLostNode { cell, node } => {
            replacements::start_for_lost_node(changes, cell, node)
        }
        DisasterRecoveryCommand::AddTombstones(new_tombstones) => tombstones::add(changes, new_tombstones),
        DisasterRecoveryCommand::FailPurge { account, reason } => {
            accounts::apply::deletions::fail_purge(changes, account, reason)
        }
        DisasterRecoveryCommand::CancelDeletion { account } => accounts::apply::cancel_delete(changes, account),
        DisasterRecoveryCommand::FinishDrain { cell } => moves::apply::end_drain_unless_restoring(changes, &cell),
        DisasterRecoveryCommand::Hold(command) => hold::apply_hold_command(changes, command),
        DisasterRecoveryCommand::WriteOffAccounts { cell, accounts } => {
            write_off::remove_accounts_recording_deletions(changes, cell, accounts)
        }
    }
}

fn apply_command(changes: &mut ChangeSet<'_>, command: Command) -> ApplyResult {
    match command {
        Command::ActivateAccount { account, key } => accounts::apply::activate(changes, account, key),
        Command::BeginDeleteAccount { account } => accounts::apply::start_delete(changes, account),
        Command::RemoveAccountRecord { account } => accounts::apply::finish_delete(changes, account),
        Command::CreateKey { account, key } => apply::keys::create(changes, account, key),
        Command::ActivateKey { key } => apply::keys::activate(changes, key),
        Command::BeginDeleteKey { account, key } => apply::keys::start_delete(changes, account, key),
        Command::RemoveKeyRecord { key } => apply::keys::finish_delete(changes, key),
        Command::SetCellNodes { cell, nodes } => cells::apply::record_planned_nodes(changes, cell, nodes),
        Command::ClaimBucket { bucket, account } => buckets::apply::claim(changes, bucket, account),
        Command::CommitBucket { bucket, claim } => buckets::apply::commit(changes, bucket, claim),
        Command::ReleaseBucket { bucket, claim } => buckets::apply::release(changes, bucket, claim),
        Command::ReplaceNode { cell, node } => replacements::start(changes, cell, node),
        Command::AssignReplacementAddresses { cell, node } => replacements::record_planned_node(changes, cell, node),
        Command::AdvanceReplacement { cell, node, to } => replacements::advance(changes, cell, node, to),
        Command::FinishReplacement { cell, node } => replacements::finish(changes, cell, node),
        Command::RestartReplacement { cell, node } => replacements::restart(changes, cell, node),
        Command::ConfirmLimitsApplied { account, version } => limits::confirm_applied(changes, account, version),
        Command::RequestCell { cell, blueprint, blueprint_hash, region, capacity } => {
            lifecycle::request_cell(changes, cell, blueprint, blueprint_hash, region, capacity)
        }
        Command::ResumeCell { cell } => lifecycle::resume(changes, cell),
        Command::AdvanceCellState { cell, expected_state_entered_at, to, progress_message: note } => {
            lifecycle::advance_state(changes, cell, expected_state_entered_at, to, note)
        }
        Command::CertifyCell { cell, certificate_summary, document } => {
            lifecycle::certify(changes, cell, certificate_summary, document)
        }
        Command::WaiveCertificate { cell, expected_state_entered_at } => {
            lifecycle::waive_certification(changes, cell, expected_state_entered_at)
        }
        Command::DismantleCell { cell, delete_record } => lifecycle::start_removal(changes, cell, delete_record),
        Command::RemoveCellRecord { cell } => lifecycle::delete_cell_record(changes, cell),
        Command::PlaceAccountWithReservation { placement, default_quotas, reserved } => {
            place_account(changes, placement, &default_quotas, reserved, PlacementRules::Current)
        }
        Command::SetLimitsWithoutReserving { account, limits } => {
            reservations::set_limits_without_reserving(changes, account, limits)
        }
        Command::SetQuotaWithoutReserving { account, quota } => {
            reservations::set_quota_without_reserving(changes, account, quota)
        }
        Command::SetReservation { account, reserved, other_accounts_usage } => {
            reservations::set_reservation(changes, account, reserved, other_accounts_usage)
        }
        Command::SetAccountState { account, to } => settings::change_account_state(changes, account, to),
        Command::SetKeyDisabled { account, key, disabled } => {
            settings::set_key_disabled(changes, account, key, disabled)
        }
        Command::ConfirmSettingsApplied { account, version } => settings::confirm_applied(changes, account, version),
        Command::RecordOperationProgress { operation, step, state } => {
            operations::record_step(changes, operation, step, state)
        }
        Command::CreateToken { name, role, digest } => access::apply::create(changes, name, role, digest),
        Command::RevokeToken { name } => access::apply::revoke(changes, name),
        Command::BeginIdempotentRequest { key, request_digest } => {
            idempotent_requests::start(changes, key, request_digest)
        }
        Command::FinishIdempotentRequest { key, response } => idempotent_requests::finish(changes, key, response),
        Command::Recover(step) => recovery::apply::apply_step(changes, step),
        Command::SetSetting(change) => crate::settings::apply::set_setting(changes, change),
        Command::AdvanceSettingRollout { setting, expected_version, ready_nodes } => {
            crate::settings::apply::advance_rollout(changes, setting, expected_version, ready_nodes)
        }
        Command::FinishSettingRollout { setting, expected_version } => {
            crate::settings::apply::finish_rollout(changes, setting, expected_version)
        }
        Command::RollBackSetting { setting, expected_version, reason } => {
            crate::settings::apply::roll_back(changes, setting, expected_version, reason)
        }
        Command::StoreBlueprint { hash, text } => apply_infallible(|| changes.put_blueprint(&hash, text)),
        Command::RecordAuditEntry { action, target } => apply_infallible(|| changes.audit_action(action, target)),
        Command::RevokeInitialToken { digest } => apply_infallible(|| changes.revoke_initial_token(&digest)),
        Command::RecordProbeResults { cell, results } => monitoring::apply::record_probes(changes, &cell, results),
        Command::SoftDeleteAccount { account, undelete_window_seconds: retention_seconds } => {
            deletions::soft_delete(changes, account, retention_seconds)
        }
        Command::UndeleteAccount { account } => deletions::undelete(changes, account),
        Command::PurgeDeletedAccount { account } => deletions::start_purge_if_due(changes, account),
        Command::WriteOffCell { cell, progress_message: note } => write_off::mark_cell_lost(changes, cell, &note),
        Command::WriteOffBuckets { cell, buckets } => write_off::release_buckets(changes, cell, buckets),

        // Only old logs contain the following commands.
        Command::CreateAccount(create) => legacy::create_account(changes, create),
        Command::PlaceAccount(placement) => legacy::place_account(changes, placement, &[]),
        Command::PlaceAccountWithDefaultQuotas { placement, default_quotas } => {
            legacy::place_account(changes, placement, &default_quotas)
        }
        Command::SetLimits { account, limits } => legacy::set_limits_and_reserve(changes, account, limits),
        Command::SetQuota { account, quota } => legacy::set_quota_and_reserve(changes, account, quota),
        Command::StampCell { cell, blueprint, blueprint_hash, capacity } => {
            legacy::stamp_cell(changes, cell, blueprint, blueprint_hash, capacity)
        }
        Command::SetCellState { cell, to } => legacy::set_cell_state(changes, cell, to),
        Command::BeginOperation { kind, target } => legacy::begin_operation(changes, kind, target),
        Command::WriteOffAccounts { cell, accounts } => legacy::write_off_accounts(changes, cell, accounts),
    }
}

/// Applies a change that is never rejected.
fn apply_infallible(change: impl FnOnce()) -> ApplyResult {
    change();
    Ok(CommandResult::Ok)
}
