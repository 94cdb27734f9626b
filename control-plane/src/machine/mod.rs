//! The Raft state machine of the control plane, which applies each command to the directory. It is pure, and gives
//! identical results on every replica.

#[cfg(any(test, fuzzing))]
pub mod fuzz;
#[cfg(test)]
mod golden;

#[cfg(test)]
pub(crate) mod tests;

use crate::{
    access,
    accounts::{
        self,
        apply::{self, deletions, limits, reservations, settings},
        command::MergeRestrictions,
    },
    acme::{self, command::AcmeCommand},
    buckets,
    cell_recovery::{
        self,
        command::{RecordCheckpoint, RecordExpelledWrites},
    },
    cells::{
        self,
        apply::{lifecycle, replacements},
    },
    directory::{
        apply::{generation, idempotent, operations, tombstones},
        change_set::{ApplyError, ApplyResult, ChangeSet},
        command::{
            self, Command, CommandEnvelope, CommandOutcome, CommandResult, DirectoryCommand, DisasterCommand,
            hosts::HostCommand, workers::WorkerCommand,
        },
        format, keys,
    },
    hosts, monitoring,
    placement::apply::place_account,
    recovery::{
        self,
        apply::{configuration, hold, write_off},
        command::RestoreConfiguration,
    },
    rollouts::{self, command::RolloutCommand},
    transfers::{
        backups::{self, command::BackupCommand},
        moves::{self, command::MoveCommand},
        standbys::{self, command::StandbyCommand},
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

    fn allows_large_commands(&self, format: u8) -> bool {
        format >= format::V12
    }

    fn is_on_trial(&self) -> bool {
        bulkhead_service::build::is_on_trial()
    }

    fn apply(&self, view: &dyn StateReader, command: &[u8]) -> Result<ApplyOutput, StoreError> {
        self.apply_at_version(format::NEWEST, view, command)
    }

    fn apply_at_version(&self, version: u8, view: &dyn StateReader, command: &[u8]) -> Result<ApplyOutput, StoreError> {
        match command::command_tag(command) {
            RestoreConfiguration::TAG => decode_and_apply(version, view, command, configuration::restore),
            MergeRestrictions::TAG => decode_and_apply(version, view, command, apply::restrictions::merge),
            RecordCheckpoint::TAG => decode_and_apply(version, view, command, cell_recovery::apply::record_checkpoint),
            RecordExpelledWrites::TAG => {
                decode_and_apply(version, view, command, cell_recovery::apply::record_expelled_writes)
            }
            MoveCommand::TAG => decode_and_apply(version, view, command, moves::apply::run),
            HostCommand::TAG => decode_and_apply(version, view, command, hosts::apply::run),
            RolloutCommand::TAG => decode_and_apply(version, view, command, rollouts::apply::run),
            StandbyCommand::TAG => decode_and_apply(version, view, command, standbys::apply::run),
            BackupCommand::TAG => decode_and_apply(version, view, command, backups::apply::run),
            DisasterCommand::TAG => decode_and_apply(version, view, command, apply_disaster_command),
            AcmeCommand::TAG => decode_and_apply(version, view, command, acme::apply::run),
            WorkerCommand::TAG => decode_and_apply(version, view, command, crate::transfers::workers::apply::run),
            _ => decode_and_apply(version, view, command, apply_command),
        }
    }
}

fn decode_and_apply<C: DirectoryCommand>(
    version: u8,
    view: &dyn StateReader,
    command: &[u8],
    decide: fn(&mut ChangeSet<'_>, C) -> ApplyResult,
) -> Result<ApplyOutput, StoreError> {
    let envelope: CommandEnvelope<C> = format::decode(command)?;
    let mut changes = ChangeSet::new(view, version, &envelope)?;
    let (outcome, mutations): (CommandOutcome, _) = match decide(&mut changes, envelope.command) {
        Ok(result) => {
            apply::restrictions::derive_from_mutations(&mut changes)?;
            (Ok(result), changes.into_mutations())
        }
        Err(ApplyError::Rejected(rejection)) => (Err(rejection), Vec::new()),
        Err(ApplyError::Store(error)) => return Err(error),
    };

    Ok(ApplyOutput { mutations, outcome: format::encode(&outcome).into() })
}

fn apply_disaster_command(changes: &mut ChangeSet<'_>, command: DisasterCommand) -> ApplyResult {
    match command {
        DisasterCommand::BeginGeneration => generation::start(changes),
        DisasterCommand::ReplaceLostNode { cell, node } => replacements::start_lost(changes, cell, node),
        DisasterCommand::AddTombstones(new_tombstones) => tombstones::add(changes, new_tombstones),
        DisasterCommand::FailPurge { account, reason } => {
            accounts::apply::deletions::fail_purge(changes, account, reason)
        }
        DisasterCommand::CancelDeletion { account } => accounts::apply::cancel_delete(changes, account),
        DisasterCommand::FinishDrain { cell } => moves::apply::finish_drain(changes, &cell),
        DisasterCommand::Hold(command) => hold::run(changes, command),
        DisasterCommand::WriteOffAccounts { cell, accounts } => {
            write_off::remove_accounts_recording_deletions(changes, cell, accounts)
        }
    }
}

fn apply_command(changes: &mut ChangeSet<'_>, command: Command) -> ApplyResult {
    match command {
        Command::CreateAccount(create) => accounts::apply::create(changes, create),
        Command::ActivateAccount { account, key } => accounts::apply::activate(changes, account, key),
        Command::BeginDeleteAccount { account } => accounts::apply::start_delete(changes, account),
        Command::ForgetAccount { account } => accounts::apply::forget(changes, account),
        Command::CreateKey { account, key } => apply::keys::create(changes, account, key),
        Command::ActivateKey { key } => apply::keys::activate(changes, key),
        Command::BeginDeleteKey { account, key } => apply::keys::start_delete(changes, account, key),
        Command::ForgetKey { key } => apply::keys::forget(changes, key),
        Command::StampCell { cell, blueprint, blueprint_hash, capacity } => {
            cells::apply::stamp(changes, cell, blueprint, blueprint_hash, capacity)
        }
        Command::PlanCell { cell, nodes } => cells::apply::plan(changes, cell, nodes),
        Command::MoveCell { cell, to } => cells::apply::change_state(changes, cell, to),
        Command::ClaimBucket { bucket, account } => buckets::apply::claim(changes, bucket, account),
        Command::CommitBucket { bucket, claim } => buckets::apply::commit(changes, bucket, claim),
        Command::ReleaseBucket { bucket, claim } => buckets::apply::release(changes, bucket, claim),
        Command::ReplaceNode { cell, node } => replacements::start(changes, cell, node),
        Command::PlanReplacement { cell, node } => replacements::plan(changes, cell, node),
        Command::MoveReplacement { cell, node, to } => replacements::advance(changes, cell, node, to),
        Command::FinishReplacement { cell, node } => replacements::finish(changes, cell, node),
        Command::RestartReplacement { cell, node } => replacements::restart(changes, cell, node),
        Command::SetLimits { account, limits } => limits::set_limits(changes, account, limits),
        Command::LimitsInForce { account, version } => limits::confirm_applied(changes, account, version),
        Command::RequestCell { cell, blueprint, blueprint_hash, region, capacity } => {
            lifecycle::request(changes, cell, blueprint, blueprint_hash, region, capacity)
        }
        Command::ResumeCell { cell } => lifecycle::resume(changes, cell),
        Command::AdvanceCell { cell, expected_since, to, note } => {
            lifecycle::advance(changes, cell, expected_since, to, note)
        }
        Command::CertifyCell { cell, certificate_summary, document } => {
            lifecycle::certify(changes, cell, certificate_summary, document)
        }
        Command::WaiveCertificate { cell, expected_since } => lifecycle::waive(changes, cell, expected_since),
        Command::DismantleCell { cell, delete_record: forget } => lifecycle::dismantle(changes, cell, forget),
        Command::ForgetCell { cell } => lifecycle::forget(changes, cell),
        Command::PlaceAccount(request) => place_account(changes, request, &[], None),
        Command::PlaceAccountWithin { placement: request, default_quotas: defaults } => {
            place_account(changes, request, &defaults, None)
        }
        Command::PlaceAccountReserving { placement: request, default_quotas: defaults, reserved } => {
            place_account(changes, request, &defaults, Some(reserved))
        }
        Command::CapRequests { account, limits } => reservations::cap_requests(changes, account, limits),
        Command::CapStorage { account, quota } => reservations::cap_storage(changes, account, quota),
        Command::SetReservation { account, reserved, other_accounts_usage } => {
            reservations::set_reservation(changes, account, reserved, other_accounts_usage)
        }
        Command::SetQuota { account, quota } => settings::set_quota(changes, account, quota),
        Command::MoveAccount { account, to } => settings::change_account_state(changes, account, to),
        Command::SwitchKey { account, key, disabled } => settings::set_key_disabled(changes, account, key, disabled),
        Command::SettingsInForce { account, version } => settings::confirm_applied(changes, account, version),
        Command::BeginOperation { kind, target } => operations::start(changes, kind, target),
        Command::NoteOperation { operation, step, state } => operations::record_step(changes, operation, step, state),
        Command::CreateToken { name, role, digest } => access::apply::create(changes, name, role, digest),
        Command::RevokeToken { name } => access::apply::revoke(changes, name),
        Command::BeginIdempotent { key, request } => idempotent::start(changes, key, request),
        Command::FinishIdempotent { key, response } => idempotent::finish(changes, key, response),
        Command::Recover(step) => recovery::apply::apply_step(changes, step),
        Command::SetSetting(change) => crate::settings::apply::set_setting(changes, change),
        Command::StepSetting { setting, expected_version, ready_nodes } => {
            crate::settings::apply::apply_step(changes, setting, expected_version, ready_nodes)
        }
        Command::FinishSetting { setting, expected_version } => {
            crate::settings::apply::finish(changes, setting, expected_version)
        }
        Command::RollBackSetting { setting, expected_version, reason } => {
            crate::settings::apply::roll_back(changes, setting, expected_version, reason)
        }
        Command::KeepBlueprint { hash, text } => apply_infallible(|| changes.put_blueprint(&hash, text)),
        Command::NoteChange { action, target } => apply_infallible(|| changes.audit_action(action, target)),
        Command::RevokeFirstToken { digest } => apply_infallible(|| changes.revoke_initial_token(&digest)),
        Command::NoteProbes { cell, results } => monitoring::apply::record_probes(changes, &cell, results),
        Command::SoftDeleteAccount { account, keep_seconds } => deletions::soft_delete(changes, account, keep_seconds),
        Command::UndeleteAccount { account } => deletions::undelete(changes, account),
        Command::PurgeDeletedAccount { account } => deletions::purge(changes, account),
        Command::WriteOffCell { cell, note } => write_off::mark_cell_lost(changes, cell, &note),
        Command::WriteOffAccounts { cell, accounts } => write_off::remove_accounts(changes, cell, accounts),
        Command::WriteOffBuckets { cell, buckets } => write_off::release_buckets(changes, cell, buckets),
    }
}

/// Applies a change that is never rejected.
fn apply_infallible(change: impl FnOnce()) -> ApplyResult {
    change();
    Ok(CommandResult::Ok)
}
