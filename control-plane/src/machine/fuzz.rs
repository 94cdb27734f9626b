//! The fuzz target for records and commands of the directory.

use crate::{
    accounts::{command::CustomKeyCommand, record::SoftDeletion},
    acme::{command::AcmeCommand, record::AcmeRecord},
    declarations::{command::DeclarationCommand, record::ItemsRecord},
    directory::{
        command::{
            CommandEnvelope, CommandOutcome, DisasterRecoveryCommand,
            enrolled_keys::EnrolledKeyCommand,
            host_config::ConfigureHosts,
            hosts::HostCommand,
            placement::{PlacementCommand, RequestCellForPurpose},
            standalone::RegisterStandaloneServer,
            workers::WorkerCommand,
        },
        format::{Record, decode, encode},
        record::{
            AccessKeyRecord, Account, AuditRecord, BlueprintRecord, BucketRecord, Cell, CertificateRecord, Counters,
            DirectoryMeta, EmailOwner, IdempotencyKey, IdempotentRequest, OperationRecord, RoutingChangeRecord,
            TokenRecord,
            backups::{BackupConfig, RestoreRecord, TargetChecks},
            disaster_recovery::WrittenOffAccount,
            enrolled_keys::EnrolledKey,
            fleet::FleetRecord,
            generation::VersionGeneration,
            host_config::EncryptedHostConfig,
            hosts::{HostRecord, HostReplacement, RemovedHost, RemovedRoles},
            key_claims::KeyClaim,
            moves::{CopyRecord, Drain, FailoverRecord, MoveRecord},
            placement::{StoredAllocation, StoredCellPurpose},
            rollout::{BuildProofs, BuildRollout},
            secrets::{Rotation, SecretHistory},
            setting::SettingsVersion,
            workers::{StalledReplication, WorkerRecord},
        },
    },
    hosts::record::Invitation,
    rollouts::command::RolloutCommand,
    rotation::command::UpdateSecrets,
    settings::record::SettingRecord,
    transfers::{
        backups::{
            command::{BackupCommand, TargetJobCommand},
            record::BackupRecord,
        },
        moves::command::MoveCommand,
        standbys::{command::StandbyCommand, record::UnsentChangePage},
    },
};

macro_rules! try_each {
    ($input:ident: $($record:ty),+ $(,)?) => { $(check_round_trip::<$record>($input);)+ };
}

/// Decodes the input as each kind of record.
pub fn directory_records(input: &[u8]) {
    try_each! { input:
        Account, AuditRecord, BlueprintRecord, BucketRecord, Cell, CertificateRecord, Counters, SoftDeletion, EmailOwner, CommandEnvelope, FleetRecord, VersionGeneration, IdempotencyKey, IdempotentRequest, AccessKeyRecord,
        DirectoryMeta, OperationRecord, CommandOutcome, SettingRecord, RoutingChangeRecord, SettingsVersion, TokenRecord, WrittenOffAccount, MoveRecord, CopyRecord, Drain,
        HostRecord, Invitation, RemovedHost, BuildRollout, BuildProofs, BackupConfig, BackupRecord, RestoreRecord, FailoverRecord, UnsentChangePage,
        CommandEnvelope<MoveCommand>, CommandEnvelope<HostCommand>, CommandEnvelope<RolloutCommand>, CommandEnvelope<StandbyCommand>, CommandEnvelope<BackupCommand>, CommandEnvelope<DisasterRecoveryCommand>,
        AcmeRecord, CommandEnvelope<AcmeCommand>, WorkerRecord, StalledReplication, CommandEnvelope<WorkerCommand>,
        StoredAllocation, StoredCellPurpose, EncryptedHostConfig, HostReplacement, RemovedRoles, TargetChecks,
        CommandEnvelope<PlacementCommand>, CommandEnvelope<RequestCellForPurpose>, CommandEnvelope<ConfigureHosts>,
        CommandEnvelope<RegisterStandaloneServer>,
        KeyClaim, CommandEnvelope<CustomKeyCommand>,
        EnrolledKey, CommandEnvelope<EnrolledKeyCommand>,
        Rotation, SecretHistory, CommandEnvelope<UpdateSecrets>,
        ItemsRecord, CommandEnvelope<DeclarationCommand>, CommandEnvelope<TargetJobCommand>,
        crate::directory::record::target_claims::TargetClaims,
        CommandEnvelope<crate::directory_time::command::TimeCommand>,
    }
}

/// Checks that a decoded value is encoded to bytes that decode to the same value.
fn check_round_trip<T: Record>(input: &[u8]) {
    let Ok(record) = decode::<T>(input) else { return };
    let bytes = encode(&record);
    let decoded = decode::<T>(&bytes).unwrap_or_else(|error| panic!("{error}: {}", bytes.escape_ascii()));
    assert_eq!(encode(&decoded), bytes, "{}", T::TYPE_NAME);
}
