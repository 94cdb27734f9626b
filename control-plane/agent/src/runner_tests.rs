//! Tests of the agent, with a program that only waits.

use super::runner::Agent;
use bulkhead_api::CellNode;
use bulkhead_hosting::{
    home::{Home, Identity},
    wire::{Action, Builds, Duty, NodeOrder, NodeRef, NodeSetup, Orders, Report, Secret, WorkerSetup},
};
use bulkhead_model::{NodeId, Timestamp};
use bulkhead_service::Env;
use std::{fs, os::unix::fs::PermissionsExt as _};

/// With `--check`, rejects an endpoint file that has the key `colour`.
const PROGRAM: &str = r#"#!/bin/sh
[ "$3" = --check ] || exec sleep 600
! grep -qs colour "${2%.toml}.endpoint.toml"
"#;

struct Host {
    agent: Agent,
    home: Home,
    builds: Builds,
    router: bool,
    worker: Option<WorkerSetup>,
    routers_are_unrestricted: Option<bool>,
    _dir: tempfile::TempDir,
}

impl Host {
    fn new() -> Self {
        Self::joined(true)
    }

    fn joined(opens_endpoint: bool) -> Self {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let home = Home::new(dir.path()).expect("absolute");
        for build in ["builds/1", "builds/2"] {
            let program = home.file(build).join("bulkhead-cell");
            fs::create_dir_all(home.file(build)).expect("writable");
            fs::write(&program, PROGRAM).expect("writable");
            fs::set_permissions(&program, fs::Permissions::from_mode(0o755)).expect("ours");
        }
        let identity = Identity {
            name: "h1".parse().expect("a label"),
            az: "az-a".parse().expect("a label"),
            address: [10, 0, 0, 1].into(),
            control_plane: Vec::new(),
            region: "r".into(),
            domains: Vec::new(),
            opens_endpoint,
        };
        Self {
            agent: Agent::new(home.clone(), identity, home.file("host.d"), Env::system()),
            home,
            builds: Builds::default(),
            router: false,
            worker: None,
            routers_are_unrestricted: None,
            _dir: dir,
        }
    }

    async fn order(&mut self, duty: Duty, build: &str, nodes: &[(NodeRef, Action)]) -> Report {
        let nodes = nodes.iter().cloned().map(|(node, action)| NodeOrder { node, action }).collect();
        let control_plane = Vec::new();
        let build = build.into();
        let orders = Orders {
            version: 1,
            duty,
            build,
            builds: self.builds.clone(),
            control_plane,
            control_plane_node: None,
            router: self.router,
            worker: self.worker.clone(),
            routers_are_unrestricted: self.routers_are_unrestricted,
            nodes,
        };
        self.agent.pass(Some(&orders)).await.report
    }

    /// Passes until the node runs: a program that was just written may be busy for a moment.
    async fn started(&mut self) -> u32 {
        for _ in 0..3_000 {
            self.order(Duty::Serve, "1", &[run()]).await;
            match self.pid() {
                Some(pid) => return pid,
                None => tokio::time::sleep(bulkhead_hosting::limits::POLL_PAUSE).await,
            }
        }
        panic!("the node does not start")
    }

    fn write(&self, file: &str, text: &str) {
        fs::create_dir_all(self.home.file("host.d")).expect("writable");
        fs::write(self.home.file(file), text).expect("writable");
    }

    /// Gives the host a turn to restart, and returns the node's `[endpoint]` table.
    async fn endpoint(&mut self) -> Option<toml::Value> {
        self.order(Duty::Restart, "1", &[run()]).await;
        let text = fs::read_to_string(self.home.file("nodes/c1-1/config.endpoint.toml")).ok()?;
        text.parse::<toml::Table>().expect("valid").remove("endpoint")
    }

    fn pid(&self) -> Option<u32> {
        Some(self.home.processes().find("c1-1").expect("readable").filter(|run| run.is_alive())?.instance?.pid)
    }
}

fn node(cell: &str, number: u8) -> NodeRef {
    let address = ([10, 0, 0, number], 9010).into();
    let az = "az-a".parse().expect("a label");
    let node = CellNode { node: NodeId(number.into()), az, s3: address, admin: address, peer: address };

    NodeRef { cell: cell.parse().expect("a label"), requested: Timestamp(5), node }
}

fn run() -> (NodeRef, Action) {
    let secret = || Secret("s".into());
    let region = "r".into();
    let blueprint = String::new();
    let setup = NodeSetup {
        region,
        blueprint,
        admin_token: secret(),
        peer_token: secret(),
        key: secret(),
        is_certified_now: false,
    };
    (node("c1", 1), Action::Run(Box::new(setup)))
}

#[tokio::test]
async fn a_disk_that_is_mounted_or_vanishes_does_not_restart_the_node() {
    let mut host = Host::new();
    let mount = host.home.file("disks/2");
    fs::create_dir(host.home.file("disks")).expect("writable");
    let before = host.started().await;
    // A link to another file system looks like a mount, and needs no privileges.
    let other = tempfile::tempdir_in("/dev/shm").expect("a temporary directory");
    std::os::unix::fs::symlink(other.path(), &mount).expect("writable");
    let report = host.order(Duty::Restart, "1", &[run()]).await;
    assert_eq!((host.pid(), report.disks.len()), (Some(before), 2));

    host.order(Duty::Leave, "1", &[]).await;
    let restarted = host.started().await;
    assert!(fs::read_to_string(host.home.file("nodes/c1-1/config.toml")).expect("written").contains("disks/2/c1-1"));
    fs::remove_file(&mount).expect("writable");
    let report = host.order(Duty::Restart, "1", &[run()]).await;
    assert_eq!((host.pid(), report.disks.len()), (Some(restarted), 1));
    host.order(Duty::Leave, "1", &[]).await;
}

#[tokio::test]
async fn a_node_is_removed_only_by_an_order_that_names_it_and_its_cell() {
    let mut host = Host::new();
    let pid = host.started().await;
    let forgotten = host.order(Duty::Serve, "1", &[]).await;
    assert_eq!((host.pid(), forgotten.nodes), (Some(pid), vec![node("c1", 1)]));
    let namesake = NodeRef { requested: Timestamp(4), ..node("c1", 1) };
    let refused = host.order(Duty::Serve, "1", &[(namesake, Action::Remove)]).await;
    assert!(host.pid() == Some(pid) && refused.troubles[0].contains("another cell"), "{refused:?}");
    host.order(Duty::Serve, "1", &[(node("c1", 1), Action::Remove)]).await;
    assert!(host.pid().is_none() && !host.home.node(&node("c1", 1)).exists());
}

#[tokio::test]
async fn a_process_that_runs_is_restarted_only_in_the_turn_of_its_host() {
    let mut host = Host::new();
    let pid = host.started().await;
    host.order(Duty::Restart, "2", &[run()]).await;
    assert_eq!(host.pid(), Some(pid), "only a rollout changes its build");
    let (node, Action::Run(setup)) = run() else { panic!("it is to run") };
    let changed = [(node, Action::Run(Box::new(NodeSetup { region: "another".into(), ..*setup })))];
    let waiting = host.order(Duty::Serve, "1", &changed).await;
    assert!(host.pid() == Some(pid) && waiting.processes[0].is_outdated, "{waiting:?}");
    host.order(Duty::Restart, "1", &changed).await;
    assert_ne!(host.pid(), Some(pid));
    assert!(host.order(Duty::Leave, "", &[]).await.processes.is_empty());
}

#[tokio::test]
async fn a_rollout_restarts_only_the_process_that_it_names_and_marks_its_build() {
    let mut host = Host::new();
    let pid = host.started().await;
    let of = [("c1-1".into(), "2".into())].into();
    let on_trial = Some("2".into());
    host.builds = Builds { of, restarts: Some("router".into()), next: None, on_trial };
    host.order(Duty::Serve, "1", &[run()]).await;
    assert_eq!(host.pid(), Some(pid));
    let lacking = Builds { restarts: Some("c1-1".into()), ..Builds::default() };
    let builds = std::mem::replace(&mut host.builds, lacking);
    let lacking = host.order(Duty::Serve, "3", &[run()]).await;
    assert!(host.pid() == Some(pid) && lacking.troubles[0].contains("not been downloaded"), "{lacking:?}");
    host.builds = Builds { restarts: Some("c1-1".into()), ..builds };
    host.order(Duty::Serve, "1", &[run()]).await;
    assert_ne!(host.pid(), Some(pid));
    assert_eq!(["1", "2"].map(|build| host.home.file(&format!("builds/{build}/on-trial")).exists()), [false, true]);
    host.order(Duty::Leave, "", &[]).await;
}

#[tokio::test]
async fn an_endpoint_is_never_more_exposed_than_the_router() {
    let mut host = Host::new();
    host.started().await;
    host.router = true;
    host.write("host.d/endpoint.toml", "");
    assert_eq!(host.endpoint().await, None, "the router has not started yet");
    host.write("router.toml", "s3 = '10.9.9.9:80'\ntrusted_proxies.proxy_protocol = ['10.0.0.9']");
    let endpoint = host.endpoint().await.expect("on");
    assert_eq!(endpoint["listen"], "10.9.9.9:9005".into());
    assert_eq!(endpoint["trusted_proxies"]["proxy_protocol"][0], "10.0.0.9".into());

    let acme = "s3 = '127.0.0.1:9000'\ns3_tls = { listen = '0.0.0.0:443', redirect = true, acme = {} }";
    host.write("router.toml", acme);
    let endpoint = host.endpoint().await.expect("on");
    assert_eq!(endpoint["listen"], "127.0.0.1:9005".into());
    assert_eq!(endpoint["advertise"], "10.0.0.1".into());
    assert_eq!(endpoint["tls"]["listen"], "0.0.0.0:9006".into());
    assert_eq!(endpoint["tls"]["redirect"], true.into());
    assert_eq!(endpoint["tls"]["certificates"][0]["key"].as_str(), host.home.file("router/acme.pem").to_str());
    assert_eq!(host.order(Duty::Serve, "1", &[run()]).await.router_is_unrestricted, Some(false));

    for unusable in ["s3 = '127.0.0.1:9000'", "s3 = '0.0.0.0:9000'\nconsole.listen = '0.0.0.0:9005'"] {
        host.write("router.toml", unusable);
        assert_eq!(host.endpoint().await, None, "{unusable}");
    }
    host.router = false;
    for (reported, is_on) in [(None, false), (Some(true), true), (None, true), (Some(false), false)] {
        host.routers_are_unrestricted = reported;
        assert_eq!(host.endpoint().await.is_some(), is_on, "{reported:?}");
    }
    host.write("host.d/router.toml", acme);
    assert_eq!(host.endpoint().await, None, "only routers receive the ACME certificate");
    host.write("host.d/router.toml", &acme.replace("acme = {}", "certificates = [{ key = '/missing' }]"));
    assert_eq!(host.endpoint().await, None, "the certificate is not on this host");
    host.order(Duty::Leave, "", &[]).await;
}

#[tokio::test]
async fn an_upgraded_host_opens_no_port_until_the_operator_enables_it() {
    let mut host = Host::joined(false);
    host.routers_are_unrestricted = Some(true);
    host.started().await;
    assert_eq!(host.endpoint().await, None);
    host.write("host.d/endpoint.toml", "enabled = true");
    assert!(host.endpoint().await.is_some());
    host.order(Duty::Leave, "", &[]).await;
}

#[tokio::test]
async fn neither_an_upgrade_nor_an_invalid_endpoint_file_interrupts_a_node() {
    let mut host = Host::new();
    host.routers_are_unrestricted = Some(true);
    host.write("host.d/endpoint.toml", "not TOML");
    let pid = host.started().await;
    for invalid in ["not TOML", "enabled = 'no'", "colour = 1"] {
        host.write("host.d/endpoint.toml", invalid);
        let report = host.order(Duty::Restart, "1", &[run()]).await;
        assert!(host.pid() == Some(pid) && report.troubles[0].contains("endpoint.toml"), "{report:?}");
    }
    fs::remove_file(host.home.file("host.d/endpoint.toml")).expect("written");
    assert_eq!((host.endpoint().await, host.pid()), (None, Some(pid)), "the node still runs an older build");
    host.builds =
        Builds { of: [("c1-1".into(), "2".into())].into(), restarts: Some("c1-1".into()), ..Builds::default() };
    assert_eq!(host.endpoint().await.expect("on")["listen"], "0.0.0.0:9005".into());
    host.write("host.d/endpoint.toml", "enabled = false");
    assert_eq!(host.endpoint().await, None);
    host.order(Duty::Leave, "", &[]).await;
}

#[tokio::test]
async fn a_worker_starts_in_its_hosts_region_from_a_build_that_an_older_agent_installed() {
    let mut host = Host::new();
    host.started().await;
    std::os::unix::fs::symlink("bulkhead-cell", host.home.file("builds/1/bulkhead")).expect("writable");
    host.write("host.d/control-plane.toml", "workers.region = 'eu'");
    host.worker = Some(WorkerSetup { region: None, token: Secret("secret".into()) });
    let report = host.order(Duty::Serve, "1", &[run()]).await;
    host.order(Duty::Leave, "", &[]).await;
    assert!(report.process("worker").is_some() && report.troubles.is_empty(), "{report:?}");
    let text = fs::read_to_string(host.home.file("worker.toml")).expect("written");
    let config: bulkhead_worker::Config = toml::from_str(&text).expect("valid");
    assert_eq!((config.name.as_str(), config.region.as_deref()), ("h1", Some("eu")));
    assert_eq!(fs::read_to_string(config.token_file).expect("written"), "secret");
}
