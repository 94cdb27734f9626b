//! Golden bytes of the formats that version 10 added.

use super::Lines;
use crate::{
    directory::{
        command::{Outcome, Refusal, hosts::HostCommand},
        record::{
            hosts::{DesiredState, HostRecord, Placed, RemovedHost, Turn},
            rollout::{BuildRollout, Proof, Proofs, Reached, Restart, RolloutState as State, Wave},
        },
    },
    hosts::{
        apply::tests::{node, record},
        record::Invitation,
    },
    rollouts::{command::RolloutCommand, rules::tests::rollout},
};
use bulkhead_hosting::{run_file::Instance, wire::Roles};
use bulkhead_model::{CellId, HostName, NodeId, Timestamp};

#[test]
fn everything_that_version_10_brought_has_the_bytes_it_was_released_with() {
    let mut lines = Lines::default();
    let roles = Roles { control_plane: true, router: false };
    let name = || "h1".parse::<HostName>().expect("a label");
    let nodes = [DesiredState::Run, DesiredState::Stop, DesiredState::Remove]
        .map(|desired| Placed { node: node("c1", 2), desired })
        .into();
    let turn = Turn::Drained { boot: "b".into() };
    let host = HostRecord { control_plane: Some(NodeId(3)), nodes, turn, ..record(1) };
    lines.add("HostRecord", &host);
    lines.add(
        "Invitation",
        &Invitation { az: record(1).az, roles, expires: Timestamp(300), used_by: Some("t".into()), worker: None },
    );
    lines.add("RemovedHost", &RemovedHost { address: host.address });
    for (name, command) in [
        ("InviteHost", HostCommand::InviteHost { digest: "d".into(), az: host.az, roles, seconds: 300 }),
        ("EnrolHost", HostCommand::EnrolHost { invitation: "d".into(), name: name(), record: Box::new(record(1)) }),
        ("RemoveHost", HostCommand::RemoveHost { name: name() }),
        ("PlaceNode", HostCommand::PlaceNode { name: name(), node: node("c1", 2), desired: Some(DesiredState::Stop) }),
        ("TurnHost", HostCommand::TurnHost { name: name(), from: Turn::AwaitsDrain, to: Turn::Restarting }),
    ] {
        lines.command(name, command);
    }
    lines.add("Outcome.NoSuchHost", &Outcome::Err(Refusal::NoSuchHost(name())));
    lines.add("Outcome.Host", &Outcome::Err(Refusal::Host { why: "w".into() }));
    of_rollouts(&mut lines);
    lines.assert_version(10);
    lines.assert_pinned(include_str!("v10.txt"));
}

fn of_rollouts(lines: &mut Lines) {
    let cell = || "c1".parse::<CellId>().expect("a label");
    let process = || "c1-1".to_owned();
    let why = || "w".to_owned();
    let first = [Wave::NewCell { cell: cell(), like: cell() }, Wave::FirstNode { cell: cell(), process: process() }];
    let others = [Wave::Cells(vec![cell()]), Wave::OtherCells, Wave::Routers, Wave::ControlPlane];
    let instance = Some(Instance { pid: 7, start_ticks: 8, boot: "b".into() });
    let whole = BuildRollout {
        reached: vec![Reached { process: process(), instance: instance.clone() }],
        restart: Some(Restart { process: process(), of: instance, since: Timestamp(300) }),
        restart_seconds: vec![4],
        ..rollout(first.into_iter().chain(others).collect())
    };
    lines.add("BuildRollout", &whole);
    for (name, state) in [
        ("Paused", State::Paused),
        ("Done", State::Done),
        ("Finished", State::Finished),
        ("RollingBack", State::RollingBack { why: why() }),
        ("RolledBack", State::RolledBack { why: why() }),
    ] {
        lines.add(&format!("BuildRollout.{name}"), &BuildRollout { state, ..rollout(Vec::new()) });
    }
    let at = Timestamp(300);
    let certificate = Some("d".into());
    let proof = Proof { build: "2".into(), blueprint_hash: "h".into(), cell: cell(), at, certificate };
    lines.add("Proofs", &Proofs(vec![proof.clone()]));
    for (name, command) in [
        ("StartRollout", RolloutCommand::StartRollout(Box::new(rollout(Vec::new())))),
        ("StepRollout", RolloutCommand::StepRollout { next: Box::new(rollout(Vec::new())), step: Some(why()) }),
        ("PauseRollout", RolloutCommand::PauseRollout),
        ("ResumeRollout", RolloutCommand::ResumeRollout),
        ("RollBackRollout", RolloutCommand::RollBackRollout),
        ("FinishRollout", RolloutCommand::FinishRollout),
        ("ProveBuild", RolloutCommand::ProveBuild(proof)),
    ] {
        lines.command(name, command);
    }
    lines.add("Outcome.Rollout", &Outcome::Err(Refusal::Rollout { why: why() }));
}
