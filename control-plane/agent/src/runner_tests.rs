//! Tests of the host agent, with a fake program that only sleeps.

use super::runner::Agent;
use bulkhead_api::CellNode;
use bulkhead_hosting::{
    allocation::{DiskShare, NodeAllocation},
    host_dir::{HostDir, HostIdentity},
    protocol::{
        BuildAssignments, HostDesiredState, HostMode, HostReport, NodeAction, NodeDesiredState, NodeRef, NodeSetup,
        Secret, WorkerSetup,
    },
};
use bulkhead_model::{NodeId, Timestamp};
use bulkhead_service::Env;
use std::{fs, os::unix::fs::PermissionsExt as _};

/// A program that sleeps. With `--check`, it instead fails if the endpoint configuration file contains the invalid key
/// `colour`.
const FAKE_PROGRAM: &str = r#"#!/bin/sh
[ "$3" = --check ] || exec sleep 600
! grep -qs colour "${2%.toml}.endpoint.toml"
"#;

struct TestHost {
    agent: Agent,
    host_dir: HostDir,
    builds: BuildAssignments,
    runs_router: bool,
    worker: Option<WorkerSetup>,
    routers_serve_only_plain_http: Option<bool>,
    _dir: tempfile::TempDir,
}

impl TestHost {
    fn new() -> Self {
        Self::with_cell_endpoint(true)
    }

    fn with_cell_endpoint(serves_cell_endpoint: bool) -> Self {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let host_dir = HostDir::new(dir.path()).expect("absolute");
        for build in ["builds/1", "builds/2"] {
            let program = host_dir.file_path(build).join("bulkhead-cell");
            fs::create_dir_all(host_dir.file_path(build)).expect("writable");
            fs::write(&program, FAKE_PROGRAM).expect("writable");
            fs::set_permissions(&program, fs::Permissions::from_mode(0o755)).expect("the test owns the file");
        }

        let identity = HostIdentity {
            name: "h1".parse().expect("a valid name"),
            az: "az-a".parse().expect("a valid name"),
            address: [10, 0, 0, 1].into(),
            control_plane_addresses: Vec::new(),
            region: "r".into(),
            domains: Vec::new(),
            serves_cell_endpoint,
        };

        Self {
            agent: Agent::new(host_dir.clone(), identity, host_dir.file_path("host.d"), Env::system()),
            host_dir,
            builds: BuildAssignments::default(),
            runs_router: false,
            worker: None,
            routers_serve_only_plain_http: None,
            _dir: dir,
        }
    }

    async fn reconcile(&mut self, mode: HostMode, build: &str, nodes: &[(NodeRef, NodeAction)]) -> HostReport {
        let nodes = nodes.iter().cloned().map(|(node, action)| NodeDesiredState { node, action }).collect();
        let control_plane_addresses = Vec::new();
        let build = build.into();
        let desired_state = HostDesiredState {
            version: 1,
            mode,
            default_build: build,
            builds: self.builds.clone(),
            control_plane_addresses,
            control_plane_node_id: None,
            runs_router: self.runs_router,
            worker: self.worker.clone(),
            routers_serve_only_plain_http: self.routers_serve_only_plain_http,
            nodes,
            ..HostDesiredState::default()
        };

        self.agent.reconcile(Some(&desired_state)).await.report
    }

    /// Reconciles until the node is running. Several passes may be needed, because executing a program that was just
    /// written can fail briefly with `ETXTBSY`.
    async fn start_node(&mut self) -> u32 {
        for _ in 0..3_000 {
            self.reconcile(HostMode::Serve, "1", &[running_node()]).await;
            match self.pid() {
                Some(pid) => return pid,
                None => tokio::time::sleep(bulkhead_hosting::limits::POLL_INTERVAL).await,
            }
        }
        panic!("the node does not start")
    }

    fn write(&self, file: &str, text: &str) {
        fs::create_dir_all(self.host_dir.file_path("host.d")).expect("writable");
        fs::write(self.host_dir.file_path(file), text).expect("writable");
    }

    /// Permits the host to restart its processes, and returns the node's `[endpoint]` table.
    async fn apply_and_read_endpoint(&mut self) -> Option<toml::Value> {
        self.reconcile(HostMode::RestartOutdated, "1", &[running_node()]).await;
        let text = fs::read_to_string(self.host_dir.file_path("nodes/c1-1/config.endpoint.toml")).ok()?;
        text.parse::<toml::Table>().expect("valid").remove("endpoint")
    }

    fn pid(&self) -> Option<u32> {
        Some(
            self.host_dir
                .process_manager()
                .find("c1-1")
                .expect("readable")
                .filter(|process| process.is_alive())?
                .instance?
                .pid,
        )
    }
}

fn node(cell: &str, number: u8) -> NodeRef {
    let address = ([10, 0, 0, number], 9010).into();
    let az = "az-a".parse().expect("a valid name");
    let node = CellNode { node: NodeId(number.into()), az, s3: address, admin: address, peer: address };

    NodeRef { cell: cell.parse().expect("a valid name"), cell_created_at: Timestamp(5), node }
}

fn running_node() -> (NodeRef, NodeAction) {
    let secret = || Secret("s".into());
    let region = "r".into();
    let blueprint = String::new();
    let setup = NodeSetup {
        region,
        blueprint,
        admin_token: secret(),
        peer_token: secret(),
        cell_key: secret(),
        is_cell_being_certified: false,
        allocation: None,
    };

    (node("c1", 1), NodeAction::Run(Box::new(setup)))
}

#[tokio::test]
async fn mounting_or_losing_a_disk_does_not_restart_the_node() {
    let mut host = TestHost::new();
    let mount = host.host_dir.file_path("disks/2");
    fs::create_dir(host.host_dir.file_path("disks")).expect("writable");

    let original_pid = host.start_node().await;
    // The agent treats a symlink to another file system as a mounted disk. Unlike a mount, a symlink needs no
    // privileges.
    let other_file_system = tempfile::tempdir_in("/dev/shm").expect("a temporary directory");
    std::os::unix::fs::symlink(other_file_system.path(), &mount).expect("writable");

    let report = host.reconcile(HostMode::RestartOutdated, "1", &[running_node()]).await;
    assert_eq!((host.pid(), report.disks.len()), (Some(original_pid), 2));

    let config_file = host.host_dir.file_path("nodes/c1-1/config.toml");
    let uses_disk = || fs::read_to_string(&config_file).expect("written").contains("disks/2/c1-1");
    host.reconcile(HostMode::StopPermanently, "1", &[]).await;
    host.start_node().await;
    assert!(!uses_disk(), "a new disk is left for another cell");

    fs::create_dir(mount.join("c1-1")).expect("writable");
    host.reconcile(HostMode::StopPermanently, "1", &[]).await;
    let restarted_pid = host.start_node().await;
    assert!(uses_disk());

    fs::remove_file(&mount).expect("writable");
    let report = host.reconcile(HostMode::RestartOutdated, "1", &[running_node()]).await;
    assert_eq!((host.pid(), report.disks.len()), (Some(restarted_pid), 1));
    host.reconcile(HostMode::StopPermanently, "1", &[]).await;
}

#[tokio::test]
async fn node_gets_only_its_allocated_disks_and_waits_until_they_are_mounted() {
    let mut host = TestHost::new();
    let mounts = ["disks/1", "disks/2", "disks/3"].map(|name| host.host_dir.file_path(name));
    let share = |mount: &std::path::PathBuf| DiskShare { path: mount.display().to_string(), bytes: None };
    let allocation = NodeAllocation { disks: mounts[..2].iter().map(share).collect(), ..NodeAllocation::default() };
    let (node, NodeAction::Run(setup)) = running_node() else { unreachable!() };
    let setup = NodeSetup { allocation: Some(allocation.clone()), ..*setup };
    let nodes = [(node.clone(), NodeAction::Run(Box::new(setup)))];

    let report = host.reconcile(HostMode::Serve, "1", &nodes).await;
    assert!(report.nodes.is_empty() && report.errors[0].contains("no disk is mounted"), "{report:?}");

    fs::create_dir(host.host_dir.file_path("disks")).expect("writable");
    let disks = mounts.each_ref().map(|mount| {
        let disk = tempfile::tempdir_in("/dev/shm").expect("a temporary directory");
        std::os::unix::fs::symlink(disk.path(), mount).expect("writable");
        disk
    });
    let entry_counts = || disks.each_ref().map(|disk| fs::read_dir(disk.path()).expect("readable").count());

    let report = host.reconcile(HostMode::Serve, "1", &nodes).await;
    assert_eq!((&report.allocations["c1-1"], entry_counts()), (&allocation, [1, 1, 0]));
    let index_dir = fs::read_link(host.host_dir.file_path("nodes/c1-1/data")).expect("a link");
    assert_eq!(index_dir, mounts[0].join("c1-1.index"));

    host.reconcile(HostMode::Serve, "1", &[(node, NodeAction::Remove)]).await;
    assert_eq!(entry_counts(), [0, 0, 0]);
}

#[tokio::test]
async fn router_does_not_start_without_tls_if_the_others_use_it() {
    let mut host = TestHost::new();
    host.runs_router = true;
    host.routers_serve_only_plain_http = Some(false);

    let report = host.reconcile(HostMode::Serve, "1", &[]).await;
    assert!(report.processes.is_empty() && report.errors[0].contains("bulkhead apply"), "{report:?}");
}

#[tokio::test]
async fn node_is_removed_only_if_desired_state_names_that_node_and_cell() {
    let mut host = TestHost::new();
    let pid = host.start_node().await;
    let report_with_node_omitted = host.reconcile(HostMode::Serve, "1", &[]).await;
    assert_eq!((host.pid(), report_with_node_omitted.nodes), (Some(pid), vec![node("c1", 1)]));

    let same_name_node = NodeRef { cell_created_at: Timestamp(4), ..node("c1", 1) };
    let report = host.reconcile(HostMode::Serve, "1", &[(same_name_node, NodeAction::Remove)]).await;
    assert!(host.pid() == Some(pid) && report.errors[0].contains("another cell"), "{report:?}");
    host.reconcile(HostMode::Serve, "1", &[(node("c1", 1), NodeAction::Remove)]).await;
    assert!(host.pid().is_none() && !host.host_dir.node_dir(&node("c1", 1)).exists());
}

#[tokio::test]
async fn running_process_restarts_only_when_restart_is_permitted() {
    let mut host = TestHost::new();
    let pid = host.start_node().await;
    host.reconcile(HostMode::RestartOutdated, "2", &[running_node()]).await;
    assert_eq!(host.pid(), Some(pid), "only a rollout changes the node's build");

    let (node, NodeAction::Run(setup)) = running_node() else { panic!("expected NodeAction::Run") };
    let changed_nodes = [(node, NodeAction::Run(Box::new(NodeSetup { region: "another".into(), ..*setup })))];
    let report = host.reconcile(HostMode::Serve, "1", &changed_nodes).await;
    assert!(host.pid() == Some(pid) && report.processes[0].is_outdated, "{report:?}");
    host.reconcile(HostMode::RestartOutdated, "1", &changed_nodes).await;
    assert_ne!(host.pid(), Some(pid));
    assert!(host.reconcile(HostMode::StopPermanently, "", &[]).await.processes.is_empty());
}

#[tokio::test]
async fn rollout_restarts_only_its_target_and_marks_build_on_trial() {
    let mut host = TestHost::new();
    let pid = host.start_node().await;
    let process_builds = [("c1-1".into(), "2".into())].into();
    let trial_build = Some("2".into());
    host.builds = BuildAssignments {
        by_process: process_builds,
        restartable_process: Some("router".into()),
        next_build: None,
        trial_build,
    };
    host.reconcile(HostMode::Serve, "1", &[running_node()]).await;
    assert_eq!(host.pid(), Some(pid));

    let assignments_without_process_builds =
        BuildAssignments { restartable_process: Some("c1-1".into()), ..BuildAssignments::default() };
    let builds = std::mem::replace(&mut host.builds, assignments_without_process_builds);
    let report = host.reconcile(HostMode::Serve, "3", &[running_node()]).await;
    assert!(host.pid() == Some(pid) && report.errors[0].contains("not been downloaded"), "{report:?}");
    host.builds = BuildAssignments { restartable_process: Some("c1-1".into()), ..builds };
    host.reconcile(HostMode::Serve, "1", &[running_node()]).await;
    assert_ne!(host.pid(), Some(pid));
    assert_eq!(
        ["1", "2"].map(|build| host.host_dir.file_path(&format!("builds/{build}/on-trial")).exists()),
        [false, true]
    );
    host.reconcile(HostMode::StopPermanently, "", &[]).await;
}

#[tokio::test]
async fn endpoint_is_never_more_exposed_than_router() {
    let mut host = TestHost::new();
    host.start_node().await;
    host.runs_router = true;
    host.write("host.d/endpoint.toml", "");
    assert_eq!(host.apply_and_read_endpoint().await, None, "the router has not started yet");
    host.write("router.toml", "s3 = '10.9.9.9:80'\ntrusted_proxies.proxy_protocol = ['10.0.0.9']");

    let endpoint = host.apply_and_read_endpoint().await.expect("the endpoint is enabled");
    assert_eq!(endpoint["listen"], "10.9.9.9:9005".into());
    assert_eq!(endpoint["trusted_proxies"]["proxy_protocol"][0], "10.0.0.9".into());

    let acme_config = "s3 = '127.0.0.1:9000'\ns3_tls = { listen = '0.0.0.0:443', redirect = true, acme = {} }";
    host.write("router.toml", acme_config);
    let endpoint = host.apply_and_read_endpoint().await.expect("the endpoint is enabled");
    assert_eq!(endpoint["listen"], "127.0.0.1:9005".into());
    assert_eq!(endpoint["advertise"], "10.0.0.1".into());
    assert_eq!(endpoint["tls"]["listen"], "0.0.0.0:9006".into());
    assert_eq!(endpoint["tls"]["redirect"], true.into());
    assert_eq!(endpoint["tls"]["certificates"][0]["key"].as_str(), host.host_dir.file_path("router/acme.pem").to_str());
    assert_eq!(
        host.reconcile(HostMode::Serve, "1", &[running_node()]).await.router_serves_only_plain_http,
        Some(false)
    );

    for unusable in ["s3 = '127.0.0.1:9000'", "s3 = '0.0.0.0:9000'\nconsole.listen = '0.0.0.0:9005'"] {
        host.write("router.toml", unusable);
        assert_eq!(host.apply_and_read_endpoint().await, None, "{unusable}");
    }

    host.runs_router = false;
    for (reported, is_on) in [(None, false), (Some(true), true), (None, true), (Some(false), false)] {
        host.routers_serve_only_plain_http = reported;
        assert_eq!(host.apply_and_read_endpoint().await.is_some(), is_on, "{reported:?}");
    }

    host.write("host.d/router.toml", acme_config);
    assert_eq!(host.apply_and_read_endpoint().await, None, "only routers receive the ACME certificate");
    host.write("host.d/router.toml", &acme_config.replace("acme = {}", "acme.account_zone = 'zone.test'"));
    let endpoint = host.apply_and_read_endpoint().await.expect("the node fetches a certificate from a router");
    assert_eq!(endpoint["tls"]["account_certificate"], true.into());
    host.write("host.d/router.toml", &acme_config.replace("acme = {}", "certificates = [{ key = '/missing' }]"));
    assert_eq!(host.apply_and_read_endpoint().await, None, "the certificate is not on this host");
    host.reconcile(HostMode::StopPermanently, "", &[]).await;
}

#[tokio::test]
async fn host_enrolled_by_older_build_opens_endpoint_only_if_enabled() {
    let mut host = TestHost::with_cell_endpoint(false);
    host.routers_serve_only_plain_http = Some(true);
    host.start_node().await;
    assert_eq!(host.apply_and_read_endpoint().await, None);
    host.write("host.d/endpoint.toml", "enabled = true");
    assert!(host.apply_and_read_endpoint().await.is_some());
    host.reconcile(HostMode::StopPermanently, "", &[]).await;
}

#[tokio::test]
async fn neither_an_upgrade_nor_an_invalid_endpoint_file_interrupts_a_node() {
    let mut host = TestHost::new();
    host.routers_serve_only_plain_http = Some(true);
    host.write("host.d/endpoint.toml", "not TOML");

    let pid = host.start_node().await;
    for invalid in ["not TOML", "enabled = 'no'", "colour = 1"] {
        host.write("host.d/endpoint.toml", invalid);
        let report = host.reconcile(HostMode::RestartOutdated, "1", &[running_node()]).await;
        assert!(host.pid() == Some(pid) && report.errors[0].contains("endpoint.toml"), "{report:?}");
    }

    fs::remove_file(host.host_dir.file_path("host.d/endpoint.toml")).expect("written");
    assert_eq!(
        (host.apply_and_read_endpoint().await, host.pid()),
        (None, Some(pid)),
        "the node still runs an older build"
    );
    host.builds = BuildAssignments {
        by_process: [("c1-1".into(), "2".into())].into(),
        restartable_process: Some("c1-1".into()),
        ..BuildAssignments::default()
    };

    assert_eq!(host.apply_and_read_endpoint().await.expect("the endpoint is enabled")["listen"], "0.0.0.0:9005".into());
    host.write("host.d/endpoint.toml", "enabled = false");
    assert_eq!(host.apply_and_read_endpoint().await, None);
    host.reconcile(HostMode::StopPermanently, "", &[]).await;
}

#[tokio::test]
async fn worker_starts_in_host_region_with_build_installed_by_older_agent() {
    let mut host = TestHost::new();
    host.start_node().await;
    std::os::unix::fs::symlink("bulkhead-cell", host.host_dir.file_path("builds/1/bulkhead")).expect("writable");
    host.write("host.d/control-plane.toml", "workers.region = 'eu'");
    host.worker = Some(WorkerSetup { region: None, token: Secret("secret".into()) });

    let report = host.reconcile(HostMode::Serve, "1", &[running_node()]).await;
    host.reconcile(HostMode::StopPermanently, "", &[]).await;
    assert!(report.process("worker").is_some() && report.errors.is_empty(), "{report:?}");

    let text = fs::read_to_string(host.host_dir.file_path("worker.toml")).expect("written");
    let config: bulkhead_worker::Config = toml::from_str(&text).expect("valid");
    assert_eq!((config.name.as_str(), config.region.as_deref()), ("h1", Some("eu")));
    assert_eq!(fs::read_to_string(config.token_file).expect("written"), "secret");
}
