//! The state machine: applies each command to the directory. Pure, and identical on every replica.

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
        apply::{life, replacements},
    },
    directory::{
        apply::{generation, idempotent, operations, tombstones},
        change_set::{ChangeSet, Decision, Stop},
        command::{
            self, Command, CommandSet, DisasterCommand, Done, Envelope, Outcome, hosts::HostCommand,
            workers::WorkerCommand,
        },
        format, keys,
    },
    hosts, monitoring,
    placement::apply::place,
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
use bulkhead_replica::{Applied, Family, Machine, Reader, StoreError};

/// The directory as a state machine for `bulkhead-replica`.
#[derive(Debug, Clone, Copy, Default)]
pub struct DirectoryMachine;

impl Machine for DirectoryMachine {
    fn families(&self) -> &'static [Family] {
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

    fn apply(&self, view: &dyn Reader, command: &[u8]) -> Result<Applied, StoreError> {
        self.apply_at_version(format::NEWEST, view, command)
    }

    fn apply_at_version(&self, version: u8, view: &dyn Reader, command: &[u8]) -> Result<Applied, StoreError> {
        match command::tag(command) {
            RestoreConfiguration::TAG => run(version, view, command, configuration::restore),
            MergeRestrictions::TAG => run(version, view, command, apply::restrictions::merge),
            RecordCheckpoint::TAG => run(version, view, command, cell_recovery::apply::record_checkpoint),
            RecordExpelledWrites::TAG => run(version, view, command, cell_recovery::apply::record_expelled_writes),
            MoveCommand::TAG => run(version, view, command, moves::apply::run),
            HostCommand::TAG => run(version, view, command, hosts::apply::run),
            RolloutCommand::TAG => run(version, view, command, rollouts::apply::run),
            StandbyCommand::TAG => run(version, view, command, standbys::apply::run),
            BackupCommand::TAG => run(version, view, command, backups::apply::run),
            DisasterCommand::TAG => run(version, view, command, disaster),
            AcmeCommand::TAG => run(version, view, command, acme::apply::run),
            WorkerCommand::TAG => run(version, view, command, crate::transfers::workers::apply::run),
            _ => run(version, view, command, decide),
        }
    }
}

fn run<C: CommandSet>(
    version: u8,
    view: &dyn Reader,
    command: &[u8],
    decide: fn(&mut ChangeSet<'_>, C) -> Decision,
) -> Result<Applied, StoreError> {
    let envelope: Envelope<C> = format::decode(command)?;
    let mut set = ChangeSet::new(view, version, &envelope)?;
    let (outcome, mutations): (Outcome, _) = match decide(&mut set, envelope.command) {
        Ok(done) => {
            apply::restrictions::track(&mut set)?;
            (Ok(done), set.into_mutations())
        }
        Err(Stop::Refused(refusal)) => (Err(refusal), Vec::new()),
        Err(Stop::Store(error)) => return Err(error),
    };
    Ok(Applied { mutations, outcome: format::encode(&outcome).into() })
}

fn disaster(set: &mut ChangeSet<'_>, command: DisasterCommand) -> Decision {
    match command {
        DisasterCommand::BeginGeneration => generation::begin(set),
        DisasterCommand::ReplaceLostNode { cell, node } => replacements::begin_lost(set, cell, node),
        DisasterCommand::AddTombstones(all) => tombstones::add(set, all),
        DisasterCommand::FailPurge { account, why } => accounts::apply::deletions::fail_purge(set, account, why),
        DisasterCommand::CancelDeletion { account } => accounts::apply::cancel_delete(set, account),
        DisasterCommand::FinishDrain { cell } => moves::apply::finish_drain(set, &cell),
        DisasterCommand::Hold(command) => hold::run(set, command),
        DisasterCommand::WriteOffAccounts { cell, accounts } => write_off::accounts_and_deletions(set, cell, accounts),
    }
}

fn decide(set: &mut ChangeSet<'_>, command: Command) -> Decision {
    match command {
        Command::CreateAccount(create) => accounts::apply::create(set, create),
        Command::ActivateAccount { account, key } => accounts::apply::activate(set, account, key),
        Command::BeginDeleteAccount { account } => accounts::apply::begin_delete(set, account),
        Command::ForgetAccount { account } => accounts::apply::forget(set, account),
        Command::CreateKey { account, key } => apply::keys::create(set, account, key),
        Command::ActivateKey { key } => apply::keys::activate(set, key),
        Command::BeginDeleteKey { account, key } => apply::keys::begin_delete(set, account, key),
        Command::ForgetKey { key } => apply::keys::forget(set, key),
        Command::StampCell { cell, blueprint: b, blueprint_hash: h, capacity: c } => {
            cells::apply::stamp(set, cell, b, h, c)
        }
        Command::PlanCell { cell, nodes } => cells::apply::plan(set, cell, nodes),
        Command::MoveCell { cell, to } => cells::apply::change_state(set, cell, to),
        Command::ClaimBucket { bucket, account } => buckets::apply::claim(set, bucket, account),
        Command::CommitBucket { bucket, claim } => buckets::apply::commit(set, bucket, claim),
        Command::ReleaseBucket { bucket, claim } => buckets::apply::release(set, bucket, claim),
        Command::ReplaceNode { cell, node } => replacements::begin(set, cell, node),
        Command::PlanReplacement { cell, node } => replacements::plan(set, cell, node),
        Command::MoveReplacement { cell, node, to } => replacements::advance(set, cell, node, to),
        Command::FinishReplacement { cell, node } => replacements::finish(set, cell, node),
        Command::RestartReplacement { cell, node } => replacements::restart(set, cell, node),
        Command::SetLimits { account, limits } => limits::set(set, account, limits),
        Command::LimitsInForce { account, version } => limits::in_force(set, account, version),
        Command::RequestCell { cell, blueprint, blueprint_hash, region, capacity } => {
            life::request(set, cell, blueprint, blueprint_hash, region, capacity)
        }
        Command::ResumeCell { cell } => life::resume(set, cell),
        Command::AdvanceCell { cell, seen, to, note } => life::advance(set, cell, seen, to, note),
        Command::CertifyCell { cell, certified, document } => life::certify(set, cell, certified, document),
        Command::WaiveCertificate { cell, seen } => life::waive(set, cell, seen),
        Command::DismantleCell { cell, forget } => life::dismantle(set, cell, forget),
        Command::ForgetCell { cell } => life::forget(set, cell),
        Command::PlaceAccount(new) => place(set, new, &[], None),
        Command::PlaceAccountWithin { place: new, defaults } => place(set, new, &defaults, None),
        Command::PlaceAccountReserving { place: new, defaults, reserved } => place(set, new, &defaults, Some(reserved)),
        Command::CapRequests { account, limits } => reservations::cap_requests(set, account, limits),
        Command::CapStorage { account, quota } => reservations::cap_storage(set, account, quota),
        Command::SetReservation { account, reserved, others } => reservations::set(set, account, reserved, others),
        Command::SetQuota { account, quota } => settings::set_quota(set, account, quota),
        Command::MoveAccount { account, to } => settings::move_account(set, account, to),
        Command::SwitchKey { account, key, disabled } => settings::switch_key(set, account, key, disabled),
        Command::SettingsInForce { account, version } => settings::in_force(set, account, version),
        Command::BeginOperation { kind, target } => operations::begin(set, kind, target),
        Command::NoteOperation { operation, step, state } => operations::note(set, operation, step, state),
        Command::CreateToken { name, role, digest } => access::apply::create(set, name, role, digest),
        Command::RevokeToken { name } => access::apply::revoke(set, name),
        Command::BeginIdempotent { key, request } => idempotent::begin(set, key, request),
        Command::FinishIdempotent { key, answer } => idempotent::finish(set, key, answer),
        Command::Recover(step) => recovery::apply::step(set, step),
        Command::SetSetting(change) => crate::settings::apply::set(set, change),
        Command::StepSetting { setting, seen, ready } => crate::settings::apply::step(set, setting, seen, ready),
        Command::FinishSetting { setting, seen } => crate::settings::apply::finish(set, setting, seen),
        Command::RollBackSetting { setting, expected, why } => {
            crate::settings::apply::roll_back(set, setting, expected, why)
        }
        Command::KeepBlueprint { hash, text } => always(|| set.put_blueprint(&hash, text)),
        Command::NoteChange { what, target } => always(|| set.note_change(what, target)),
        Command::RevokeFirstToken { digest } => always(|| set.revoke_first_token(&digest)),
        Command::NoteProbes { cell, note } => monitoring::apply::note_probes(set, &cell, note),
        Command::SoftDeleteAccount { account, keep_seconds } => deletions::begin(set, account, keep_seconds),
        Command::UndeleteAccount { account } => deletions::undelete(set, account),
        Command::PurgeDeletedAccount { account } => deletions::purge(set, account),
        Command::WriteOffCell { cell, note } => write_off::cell(set, cell, &note),
        Command::WriteOffAccounts { cell, accounts } => write_off::accounts(set, cell, accounts),
        Command::WriteOffBuckets { cell, buckets } => write_off::buckets(set, cell, buckets),
    }
}

/// A change that is never refused.
fn always(change: impl FnOnce()) -> Decision {
    change();
    Ok(Done::Ok)
}
