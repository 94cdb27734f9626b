//! Tests of the desired state that hosts receive, and of the reports that they send.

use super::{HostProvisioner, HostsConfig};
use crate::{
    directory::{
        command::hosts::HostCommand,
        read,
        record::hosts::{HostRecord, MaintenanceState, WorkerRole},
    },
    hosts::{
        apply::tests::{host_name, host_record},
        plan::hosts_with_problems,
    },
    limits::hosts::HOST_UNREACHABLE_AFTER,
    provision::{long_poll::desired_state_etag, rollout_provisioner::RolloutProvisioner as _},
    testing::ControlPlaneFixture,
};
use bulkhead_hosting::{
    host_config::{DIR_NAME, DistributedConfig, HostConfig, HostFile, Recipients, save_received},
    limits::HEARTBEAT_INTERVAL,
    protocol::{HostDesiredState, HostReport, HostRoles, Secret},
};
use bulkhead_model::NodeId;
use std::pin::pin;
use tokio::time::{advance, pause, timeout};

/// Returns a provisioner with two hosts. Host 1 runs the control plane, and host 2 has no role.
async fn start_with_two_hosts() -> (ControlPlaneFixture, HostProvisioner) {
    let fixture = ControlPlaneFixture::start().await;
    let cx = &fixture.cx;
    let dir = fixture.temp_dir.path().to_owned();
    std::fs::write(dir.join("fleet.key"), "7".repeat(64)).expect("writable");
    let enrolment_address = ([127, 0, 0, 1], 0).into();
    let config =
        HostsConfig { binaries_dir: dir.clone(), dir, enrolment_address, region: "r".into(), domains: Vec::new() };
    enrol_host(&fixture, 1, HostRecord { control_plane_node_id: Some(NodeId(1)), ..host_record(1) }, None).await;
    enrol_host(&fixture, 2, host_record(2), None).await;
    let provisioner =
        HostProvisioner::new(config, cx.directory.clone(), cx.provisioner.blueprints.clone(), cx.env.clock.clone());
    (fixture, provisioner)
}

async fn enrol_host(fixture: &ControlPlaneFixture, n: u8, record: HostRecord, worker: Option<WorkerRole>) {
    let digest = record.token_digest.clone();
    let az = record.az.clone();
    let roles = HostRoles::default();
    fixture
        .propose(HostCommand::InviteHost { invitation_digest: digest.clone(), az, roles, lifetime_seconds: 60, worker })
        .await;
    fixture
        .propose(HostCommand::EnrolHost { invitation_digest: digest, name: host_name(n), record: Box::new(record) })
        .await;
}

fn desired_state(provisioner: &HostProvisioner, n: u8) -> HostDesiredState {
    let view = provisioner.directory.local_view();
    let record = read::hosts::host(&view, &host_name(n)).expect("readable").expect("enrolled");
    provisioner.build_desired_state(&view, &host_name(n), &record).expect("readable")
}

#[tokio::test]
async fn lost_configuration_is_restored_from_the_host_and_keys_reach_only_their_recipients() {
    let (fixture, provisioner) = start_with_two_hosts().await;
    let key = HostFile { content: Secret("k".into()), recipients: Recipients::ControlPlane };
    let config = HostConfig { files: [("backup.key".into(), key)].into(), ..HostConfig::default() };
    let stored_on_host = DistributedConfig { changed_at: bulkhead_model::Timestamp(5), config };
    let dir = provisioner.config.dir.join(DIR_NAME);
    std::fs::create_dir(&dir).expect("writable");
    save_received(&dir, &stored_on_host).expect("writable");
    assert_eq!(desired_state(&provisioner, 1).config, None);

    provisioner.restore_host_config(&fixture.cx.env.rng).await.expect("restored");

    assert_eq!(desired_state(&provisioner, 1).config, Some(stored_on_host));
    assert!(desired_state(&provisioner, 2).config.expect("configured").config.files.is_empty());
}

#[tokio::test]
async fn only_enrolled_hosts_with_worker_role_have_a_worker_token() {
    let (fixture, provisioner) = start_with_two_hosts().await;
    enrol_host(&fixture, 3, host_record(3), Some(WorkerRole { region: Some("eu".into()) })).await;
    let token = |name: &str| provisioner.worker_token(name).expect("readable");
    assert_eq!(["h1", "h2", "h3", "h4", "?"].map(|name| token(name).is_some()), [true, false, true, false, false]);
    assert_ne!(token("h1"), token("h3"));
    assert_eq!(
        desired_state(&provisioner, 3).worker.expect("host 3 is told to run a worker").region.as_deref(),
        Some("eu")
    );

    let revoked_token = token("h3");
    fixture.cx.directory.propose(HostCommand::RemoveHost { name: host_name(3) }).await.expect("removed");
    assert_eq!(token("h3"), None);
    enrol_host(&fixture, 3, host_record(6), None).await;
    assert_eq!(token("h3"), None, "a new host does not inherit the role");
    fixture.cx.directory.propose(HostCommand::RemoveHost { name: host_name(3) }).await.expect("removed");
    enrol_host(&fixture, 3, host_record(9), Some(WorkerRole::default())).await;
    assert!(token("h3").is_some() && token("h3") != revoked_token, "a new host does not inherit the token");
}

#[tokio::test]
async fn long_poll_returns_when_desired_state_changes_or_report_is_due() {
    let (fixture, provisioner) = start_with_two_hosts().await;
    let names = [1, 2].map(host_name);

    let etags = [1, 2].map(|n| desired_state_etag(&desired_state(&provisioner, n)));
    let mut first_poll = pin!(provisioner.wait_for_desired_state_change(&names[0], &etags[0]));
    let mut second_poll = pin!(provisioner.wait_for_desired_state_change(&names[1], &etags[1]));
    assert!(futures::poll!(&mut first_poll).is_pending() && futures::poll!(&mut second_poll).is_pending());

    let drain = HostCommand::SetMaintenanceState {
        name: host_name(2),
        from: MaintenanceState::None,
        to: MaintenanceState::DrainRequested,
    };
    fixture.cx.directory.propose(drain).await.expect("applied");
    pause();
    tokio::select! {
        biased;
        result = timeout(HEARTBEAT_INTERVAL / 10, second_poll) => result.expect("at once").expect("readable"),
        _ = &mut first_poll => panic!("the desired state of the first host is unchanged"),
    }

    timeout(HEARTBEAT_INTERVAL, first_poll).await.expect("in time").expect("readable");
}

#[tokio::test]
async fn errors_and_missing_reports_count_as_changes_but_free_space_does_not() {
    let (fixture, provisioner) = start_with_two_hosts().await;
    pause();

    let problem_count = || hosts_with_problems(&fixture.cx, &provisioner).expect("readable").len();
    for free_bytes in [1, 2] {
        (1..=2)
            .for_each(|n| provisioner.reports.record(host_name(n), HostReport { free_bytes, ..HostReport::default() }));
        assert_eq!(
            (problem_count(), provisioner.reports.change_count(), provisioner.index().expect("readable").version),
            (0, 2, 1)
        );
    }

    provisioner.reports.record(host_name(1), HostReport { errors: vec!["full".into()], ..HostReport::default() });
    assert_eq!(problem_count(), 1);
    advance(HOST_UNREACHABLE_AFTER).await;
    assert_eq!(problem_count(), 2);
    provisioner.reports.record(host_name(2), HostReport::default());
    assert_eq!((problem_count(), provisioner.reports.change_count()), (1, 4));
}

#[tokio::test]
async fn rollout_includes_worker_of_unreachable_host() {
    let (fixture, provisioner) = start_with_two_hosts().await;
    enrol_host(&fixture, 3, host_record(3), Some(WorkerRole::default())).await;

    let process_names =
        || Vec::from_iter(provisioner.processes("1").expect("readable").into_iter().map(|process| process.name));
    assert_eq!(process_names(), ["control-plane-h1", "worker-h1", "worker-h3"]);
    provisioner.reports.record(host_name(1), HostReport::default());
    assert_eq!(process_names().len(), 3, "the worker of h1 is not running, but is upgraded too");
    assert!(
        provisioner.processes("1").expect("readable")[1].is_expected_down,
        "a restart would time out and cause a rollback"
    );
}
