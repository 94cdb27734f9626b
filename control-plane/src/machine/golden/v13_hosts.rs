//! Golden bytes of the records and commands that directory format 13 added for fleets on hosts.

use super::{GoldenLines, sample_account_id, sample_cell_id};
use crate::{
    directory::{
        command::{
            host_config::ConfigureHosts,
            hosts::HostCommand,
            placement::{PlacementCommand, RequestCellForPurpose},
            standalone::{RegisterStandaloneServer, StandaloneCell},
        },
        record::{
            backups::{TargetCheck, TargetChecker, TargetChecks},
            host_config::{EncryptedHostConfig, HostConfigChangedAt},
            hosts::{DesiredState, HighestRetiredNodeId, HostReplacement, HostRole, RemovedRoles},
            placement::{CellPurpose, StoredAllocation, StoredCellPurpose},
        },
    },
    hosts::apply::tests::{host_record, node},
    transfers::backups::command::BackupCommand,
};
use bulkhead_hosting::allocation::{DiskShare, NodeAllocation};
use bulkhead_model::{HostName, NodeId, Timestamp, api::control_plane::ResourceAmounts};

fn name() -> HostName {
    "h1".parse().expect("a valid name")
}

fn add_placement(lines: &mut GoldenLines) {
    let disks = [Some(2), None].map(|bytes| DiskShare { path: "d".into(), bytes }).into();
    let allocation = NodeAllocation { disks, memory_bytes: 3, endpoint_slot: Some(4) };
    lines.add("StoredAllocation", &StoredAllocation(allocation.clone()));

    let node = || node("c1", 2);
    let allocation = Some(allocation);
    lines.add_command(
        "AddNode",
        PlacementCommand::AddNode { name: name(), expected_host_version: 5, node: node(), allocation },
    );
    let desired = Some(DesiredState::Stop);
    lines.add_command("SetNodeState", PlacementCommand::SetNodeState { name: name(), node: node(), desired });

    for purpose in [CellPurpose::Trial, CellPurpose::Drill, CellPurpose::SuccessorOf(sample_cell_id())] {
        lines.add("StoredCellPurpose", &StoredCellPurpose { cell_created: Timestamp(2), purpose });
    }

    let request = RequestCellForPurpose {
        cell: sample_cell_id(),
        blueprint: "b".into(),
        blueprint_hash: "h".into(),
        region: "r".into(),
        capacity: Default::default(),
        purpose: CellPurpose::Drill,
    };
    lines.add_command("RequestCellForPurpose", request);
}

fn add_roles_and_replacements(lines: &mut GoldenLines) {
    lines.add("RemovedRoles", &RemovedRoles { control_plane: true, router: false, worker: true });
    lines.add("Invited", &HostReplacement::Invited { invitation_digest: "d".into() });
    lines.add("Joined", &HostReplacement::Joined { successor: name() });
    lines.add("HighestRetiredNodeId", &HighestRetiredNodeId(NodeId(2)));

    let invite = HostCommand::InviteReplacement { invitation_digest: "d".into(), name: name(), lifetime_seconds: 2 };
    lines.add_command("InviteReplacement", invite);
    let add = HostCommand::AddHostRole { name: name(), role: HostRole::Router, highest_member_id: NodeId(3) };
    lines.add_command("AddHostRole", add);
    lines.add_command("RemoveHostRole", HostCommand::RemoveHostRole { name: name(), role: HostRole::Worker });
    lines.add_command(
        "RevokeHost",
        HostCommand::RevokeHost { name: name(), ready_voters: vec![NodeId(3)], voter_count: 2 },
    );
}

fn add_standalone_server(lines: &mut GoldenLines) {
    let cell = StandaloneCell {
        node: node("c1", 1).node,
        blueprint: "b".into(),
        blueprint_hash: "h".into(),
        blueprint_text: "t".into(),
        region: "r".into(),
        capacity: ResourceAmounts { accounts: 1, bytes: 2, objects: 3, requests: 4 },
    };
    let host = Box::new(host_record(1));
    let command = RegisterStandaloneServer { name: name(), host, cell: Some(cell), is_new: true };
    lines.add_command("RegisterStandaloneServer", command);
}

fn add_rotation(lines: &mut GoldenLines) {
    use crate::directory::record::secrets::{Replacement, Rotation, SecretHistory, SecretName, Step};
    use bulkhead_hosting::protocol::{FleetSecret, Secret};

    let replacement = Replacement { previous: Secret("p".into()), new: Some(Secret("n".into())) };
    let history = SecretHistory {
        revision: 1,
        rotated_at: SecretName::ALL.map(|(name, _)| (name, Timestamp(2))).into(),
        token_revision: 3,
        transfer_key_revisions: [("c1".parse().expect("a valid name"), 4)].into(),
        is_recovery_file_outdated: true,
    };
    let rotation = Rotation {
        started_at: Timestamp(5),
        names: [SecretName::Ca].into(),
        step: Step::Reencrypt,
        files: [(FleetSecret::CaKey, replacement.clone())].into(),
        ca_certificates: Some(replacement),
        backup_key: Some(("f".into(), Secret("k".into()))),
    };

    lines.add("SecretHistory", &history);
    lines.add("Rotation", &rotation);
    lines.add_command("UpdateSecrets", crate::rotation::command::UpdateSecrets { history, rotation: Some(rotation) });
}

fn add_enrolled_keys(lines: &mut GoldenLines) {
    use crate::directory::{command::enrolled_keys::EnrolledKeyCommand, record::enrolled_keys::EnrolledKey};

    let address = [10, 0, 0, 1].into();
    let key = EnrolledKey { address, cell: Some(super::sample_cell_id()), expires_at: Timestamp(2) };
    lines.add("EnrolledKey", &key);
    lines.add_command("EnrolKey", EnrolledKeyCommand::EnrolKey { digest: "d".into(), key });
    lines.add_command("RevokeMachine", EnrolledKeyCommand::RevokeMachine { address });
}

#[test]
fn directory_format_13_host_encodings_are_stable() {
    let mut lines = GoldenLines::default();
    add_placement(&mut lines);
    add_roles_and_replacements(&mut lines);

    lines.add("EncryptedHostConfig", &EncryptedHostConfig(vec![2]));
    lines.add("HostConfigChangedAt", &HostConfigChangedAt(Timestamp(3)));
    let configure = ConfigureHosts {
        expected_changed_at: Some(Timestamp(3)),
        encrypted_config: vec![2],
        original_changed_at: Some(Timestamp(4)),
    };
    lines.add_command("ConfigureHosts", configure);

    let check = TargetCheck {
        checker: TargetChecker::ControlPlane(NodeId(2)),
        process_name: "p".into(),
        error: Some("e".into()),
        missing_backups: [sample_account_id()].into(),
        newest_backup_at: Some(Timestamp(3)),
        fleet_host: Some(name()),
    };
    lines.add("TargetChecks", &TargetChecks(vec![check.clone()]));
    lines.add_command("RecordTargetCheck", BackupCommand::RecordTargetCheck { target_changed_at: Timestamp(4), check });
    lines.add_command("DeleteTargetCheck", BackupCommand::DeleteTargetCheck(TargetChecker::Worker("w".into())));
    add_standalone_server(&mut lines);
    add_rotation(&mut lines);
    add_enrolled_keys(&mut lines);
    lines.assert_matches(include_str!("v13_hosts.txt"));
}
