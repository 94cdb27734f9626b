//! Tests of orders and reports.

use super::{Hosts, HostsConfig};
use crate::{
    directory::{
        command::{hosts::HostCommand, workers::WorkerCommand},
        format, read,
        record::{
            hosts::{HostRecord, Turn, WorkerRole},
            workers::WorkerRecord,
        },
    },
    hosts::{apply::tests::record, plan::troubled},
    limits::hosts::SILENT_AFTER,
    provision::{long_poll::tag, programs::Programs as _},
    testing::World,
};
use bulkhead_hosting::{
    limits::HEARTBEAT,
    wire::{Orders, Report, Roles},
};
use bulkhead_model::{HostName, NodeId};
use std::pin::pin;
use tokio::time::{advance, pause, timeout};

fn name(n: u8) -> HostName {
    format!("h{n}").parse().expect("a label")
}

/// Host 1 runs the control plane, and host 2 has no role.
async fn two_hosts(world: &World) -> Hosts {
    let cx = &world.cx;
    let dir = world.dir.path().to_owned();
    std::fs::write(dir.join("fleet.key"), "7".repeat(64)).expect("writable");
    let enrolment = ([127, 0, 0, 1], 0).into();
    let config = HostsConfig { binaries: dir.clone(), dir, enrolment, region: "r".into(), domains: Vec::new() };
    join(world, 1, HostRecord { control_plane: Some(NodeId(1)), ..record(1) }, None).await;
    join(world, 2, record(2), None).await;
    Hosts::new(config, cx.directory.clone(), cx.provisioner.blueprints.clone(), cx.env.clock.clone())
}

async fn join(world: &World, n: u8, record: HostRecord, worker: Option<WorkerRole>) {
    let invitation = record.token_digest.clone();
    let digest = invitation.clone();
    let az = record.az.clone();
    let roles = Roles::default();
    let seconds = 60;
    let invite = match worker {
        Some(_) => HostCommand::InviteHostV12 { digest, az, roles, seconds, worker },
        None => HostCommand::InviteHost { digest, az, roles, seconds },
    };
    for command in [invite, HostCommand::EnrolHost { invitation, name: name(n), record: Box::new(record) }] {
        world.cx.directory.propose(command).await.expect("applied");
    }
}

fn orders(hosts: &Hosts, n: u8) -> Orders {
    let view = hosts.directory.local_view();
    let record = read::hosts::host(&view, &name(n)).expect("readable").expect("enrolled");
    hosts.orders(&view, &name(n), &record).expect("readable")
}

#[tokio::test]
async fn only_current_hosts_with_the_worker_role_have_a_token() {
    let world = World::start().await;
    let hosts = two_hosts(&world).await;
    join(&world, 3, record(3), Some(WorkerRole { region: Some("eu".into()) })).await;
    let token = |name: &str| hosts.worker_token(name).expect("readable");
    assert_eq!(["h1", "h2", "h3", "h4", "?"].map(|name| token(name).is_some()), [true, false, true, false, false]);
    assert_ne!(token("h1"), token("h3"));
    assert_eq!(orders(&hosts, 3).worker.expect("ordered").region.as_deref(), Some("eu"));

    let revoked = token("h3");
    world.cx.directory.propose(HostCommand::RemoveHost { name: name(3) }).await.expect("removed");
    assert_eq!(token("h3"), None);
    join(&world, 3, record(6), None).await;
    assert_eq!(token("h3"), None, "a new host does not inherit the role");
    world.cx.directory.propose(HostCommand::RemoveHost { name: name(3) }).await.expect("removed");
    join(&world, 3, record(9), Some(WorkerRole::default())).await;
    assert!(token("h3").is_some() && token("h3") != revoked, "a new host does not inherit the token");
}

#[tokio::test]
async fn no_worker_is_ordered_while_the_fleet_can_return_to_a_build_without_the_role() {
    let world = World::start_at_format(format::V11).await;
    assert_eq!(orders(&two_hosts(&world).await, 1).worker, None);
}

#[tokio::test]
async fn a_report_is_answered_when_its_orders_change_or_the_next_one_is_due() {
    let world = World::start().await;
    let hosts = two_hosts(&world).await;
    let names = [1, 2].map(name);
    assert!(world.cx.directory.reads(format::V12).await);
    let tags = [1, 2].map(|n| tag(&orders(&hosts, n)));
    let mut first = pin!(hosts.wait_for_orders(&names[0], &tags[0]));
    let mut second = pin!(hosts.wait_for_orders(&names[1], &tags[1]));
    assert!(futures::poll!(&mut first).is_pending() && futures::poll!(&mut second).is_pending());
    let drain = HostCommand::TurnHost { name: name(2), from: Turn::None, to: Turn::AwaitsDrain };
    world.cx.directory.propose(drain).await.expect("applied");
    pause();
    tokio::select! {
        biased;
        answered = timeout(HEARTBEAT / 10, second) => answered.expect("at once").expect("readable"),
        _ = &mut first => panic!("the orders of the first host are unchanged"),
    }
    timeout(HEARTBEAT, first).await.expect("in time").expect("readable");
}

#[tokio::test]
async fn heartbeats_are_not_changes_but_silence_and_problems_are_noticed() {
    let world = World::start().await;
    let hosts = two_hosts(&world).await;
    pause();
    let count = || troubled(&world.cx, &hosts).expect("readable").len();
    for free_bytes in [1, 2] {
        (1..=2).for_each(|n| hosts.reports.hear(name(n), Report { free_bytes, ..Report::default() }));
        assert_eq!((count(), hosts.reports.changes(), hosts.index().expect("readable").version), (0, 2, 1));
    }
    hosts.reports.hear(name(1), Report { troubles: vec!["full".into()], ..Report::default() });
    assert_eq!(count(), 1);
    advance(SILENT_AFTER).await;
    assert_eq!(count(), 2);
    hosts.reports.hear(name(2), Report::default());
    assert_eq!((count(), hosts.reports.changes()), (1, 4));
}

#[tokio::test]
async fn a_rollout_includes_the_worker_of_a_silent_host() {
    let world = World::start().await;
    let hosts = two_hosts(&world).await;
    join(&world, 3, record(3), Some(WorkerRole::default())).await;
    let listed = || Vec::from_iter(hosts.processes("1").expect("readable").into_iter().map(|process| process.name));
    assert_eq!(listed(), ["control-plane-h1", "worker-h1", "worker-h3"]);
    hosts.reports.hear(name(1), Report::default());
    assert_eq!(listed(), ["control-plane-h1", "worker-h3"], "an older agent runs no worker to upgrade");
    let record = WorkerRecord { region: None, admin: world.admin, build: "1".into(), down_since: None };
    world.propose(WorkerCommand::NoteWorker { name: "h1".into(), record }).await;
    assert_eq!(listed().len(), 3, "the agent has run a worker before");
    assert!(hosts.processes("1").expect("readable")[1].is_excused, "a restart would time out and cause a rollback");
}
