//! The fuzz target for records and commands of the directory.

use crate::{
    accounts::record::Deletion,
    acme::{command::AcmeCommand, record::AcmeRecord},
    directory::{
        command::{DisasterCommand, Envelope, Outcome, hosts::HostCommand, workers::WorkerCommand},
        format::{Record, decode, encode},
        record::{
            Account, AuditRecord, BlueprintRecord, Bucket, Cell, CertificateRecord, Counters, EmailHolder,
            IdempotencyKey, IdempotentRequest, Key, Meta, OperationRecord, PublishedChange, TokenRecord,
            backups::{BackupPlan, RestoreRecord},
            deleted_or_lost::WrittenOffAccount,
            fleet::Fleet,
            generation::Generation,
            hosts::{HostRecord, RemovedHost},
            moves::{CopyRecord, Drain, FailoverRecord, MoveRecord},
            rollout::{BuildRollout, Proofs},
            setting::SettingsVersion,
            workers::{StalledReplication, WorkerRecord},
        },
    },
    hosts::record::Invitation,
    rollouts::command::RolloutCommand,
    settings::record::SettingRecord,
    transfers::{
        backups::{command::BackupCommand, record::BackupRecord},
        moves::command::MoveCommand,
        standbys::{command::StandbyCommand, record::UnsentPage},
    },
};

macro_rules! try_each {
    ($input:ident: $($record:ty),+ $(,)?) => { $(check_round_trip::<$record>($input);)+ };
}

/// Decodes the input as each kind of record.
pub fn directory_records(input: &[u8]) {
    try_each! { input:
        Account, AuditRecord, BlueprintRecord, Bucket, Cell, CertificateRecord, Counters, Deletion, EmailHolder, Envelope, Fleet, Generation, IdempotencyKey, IdempotentRequest, Key,
        Meta, OperationRecord, Outcome, SettingRecord, PublishedChange, SettingsVersion, TokenRecord, WrittenOffAccount, MoveRecord, CopyRecord, Drain,
        HostRecord, Invitation, RemovedHost, BuildRollout, Proofs, BackupPlan, BackupRecord, RestoreRecord, FailoverRecord, UnsentPage,
        Envelope<MoveCommand>, Envelope<HostCommand>, Envelope<RolloutCommand>, Envelope<StandbyCommand>, Envelope<BackupCommand>, Envelope<DisasterCommand>,
        AcmeRecord, Envelope<AcmeCommand>, WorkerRecord, StalledReplication, Envelope<WorkerCommand>,
    }
}

/// Checks that a decoded value is encoded to bytes that decode to the same value.
fn check_round_trip<T: Record>(input: &[u8]) {
    let Ok(record) = decode::<T>(input) else { return };
    let bytes = encode(&record);
    let decoded = decode::<T>(&bytes).unwrap_or_else(|error| panic!("{error}: {}", bytes.escape_ascii()));
    assert_eq!(encode(&decoded), bytes, "{}", T::TYPE_NAME);
}
