//! Golden bytes of the records and commands that directory format 10 added. The labels in the golden file never change,
//! so some are former names of types and variants.

use super::GoldenLines;
use crate::{
    directory::{
        command::{CommandOutcome, Rejection, hosts::HostCommand},
        record::{
            hosts::{DesiredState, HostRecord, MaintenanceState, PlacedNode, RemovedHost},
            rollout::{BuildProof, BuildProofs, BuildRollout, Restart, RolloutState as State, UpdatedProcess, Wave},
        },
    },
    hosts::{
        apply::tests::{host_record, node},
        record::Invitation,
    },
    rollouts::{command::RolloutCommand, rules::tests::sample_rollout},
};
use bulkhead_hosting::{process_record::ProcessInstance, protocol::HostRoles};
use bulkhead_model::{CellId, HostName, NodeId, Timestamp};

#[test]
fn directory_format_10_encodings_match_release() {
    let mut lines = GoldenLines::default();
    let roles = HostRoles { control_plane: true, router: false };
    let name = || "h1".parse::<HostName>().expect("a valid name");
    let nodes = [DesiredState::Run, DesiredState::Stop, DesiredState::Remove]
        .map(|desired| PlacedNode { node_ref: node("c1", 2), desired })
        .into();
    let maintenance_state = MaintenanceState::Drained { boot_id: "b".into() };
    let host = HostRecord { control_plane_node_id: Some(NodeId(3)), nodes, maintenance_state, ..host_record(1) };
    lines.add("HostRecord", &host);
    lines.add(
        "Invitation",
        &Invitation {
            az: host_record(1).az,
            roles,
            expires_at: Timestamp(300),
            used_by: Some("t".into()),
            worker: None,
        },
    );

    lines.add("RemovedHost", &RemovedHost { address: host.address });
    for (name, command) in [
        (
            "InviteHost",
            HostCommand::InviteHostV10 { invitation_digest: "d".into(), az: host.az, roles, lifetime_seconds: 300 },
        ),
        (
            "EnrolHost",
            HostCommand::EnrolHostV10 { invitation_digest: "d".into(), name: name(), record: Box::new(host_record(1)) },
        ),
        ("RemoveHost", HostCommand::RemoveHost { name: name() }),
        ("PlaceNode", HostCommand::PlaceNode { name: name(), node: node("c1", 2), desired: Some(DesiredState::Stop) }),
        (
            "TurnHost",
            HostCommand::SetMaintenanceState {
                name: name(),
                from: MaintenanceState::DrainRequested,
                to: MaintenanceState::Restarting,
            },
        ),
    ] {
        lines.add_command(name, command);
    }

    lines.add("Outcome.NoSuchHost", &CommandOutcome::Err(Rejection::NoSuchHost(name())));
    lines.add("Outcome.Host", &CommandOutcome::Err(Rejection::HostConflict { reason: "w".into() }));
    add_rollouts(&mut lines);
    lines.assert_matches(include_str!("v10.txt"));
}

fn add_rollouts(lines: &mut GoldenLines) {
    let cell = || "c1".parse::<CellId>().expect("a valid name");
    let process = || "c1-1".to_owned();
    let reason = || "w".to_owned();
    let first_waves =
        [Wave::NewCell { cell: cell(), template_cell: cell() }, Wave::FirstNode { cell: cell(), process: process() }];
    let other_waves = [Wave::Cells(vec![cell()]), Wave::OtherCells, Wave::Routers, Wave::ControlPlane];
    let instance = Some(ProcessInstance { pid: 7, start_ticks: 8, boot_id: "b".into() });

    let full_rollout = BuildRollout {
        updated_processes: vec![UpdatedProcess { process: process(), instance: instance.clone() }],
        restart: Some(Restart { process: process(), instance, since: Timestamp(300) }),
        recent_restart_seconds: vec![4],
        ..sample_rollout(first_waves.into_iter().chain(other_waves).collect())
    };

    lines.add("BuildRollout", &full_rollout);
    for (name, state) in [
        ("Paused", State::Paused),
        ("Done", State::AwaitingFinish),
        ("Finished", State::Finished),
        ("RollingBack", State::RollingBack { reason: reason() }),
        ("RolledBack", State::RolledBack { reason: reason() }),
    ] {
        lines.add(&format!("BuildRollout.{name}"), &BuildRollout { state, ..sample_rollout(Vec::new()) });
    }

    let proven_at = Timestamp(300);
    let certificate_digest = Some("d".into());
    let proof =
        BuildProof { build: "2".into(), blueprint_hash: "h".into(), cell: cell(), proven_at, certificate_digest };
    lines.add("Proofs", &BuildProofs(vec![proof.clone()]));
    for (name, command) in [
        ("StartRollout", RolloutCommand::StartRollout(Box::new(sample_rollout(Vec::new())))),
        (
            "StepRollout",
            RolloutCommand::UpdateRollout {
                next: Box::new(sample_rollout(Vec::new())),
                step_description: Some(reason()),
            },
        ),
        ("PauseRollout", RolloutCommand::PauseRollout),
        ("ResumeRollout", RolloutCommand::ResumeRollout),
        ("RollBackRollout", RolloutCommand::RollBackRollout),
        ("FinishRollout", RolloutCommand::FinishRollout),
        ("ProveBuild", RolloutCommand::RecordBuildProof(proof)),
    ] {
        lines.add_command(name, command);
    }

    lines.add("Outcome.Rollout", &CommandOutcome::Err(Rejection::RolloutConflict { reason: reason() }));
}
