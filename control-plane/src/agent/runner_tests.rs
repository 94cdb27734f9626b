//! Tests of the agent, with a program that only waits.

use super::runner::Agent;
use crate::{
    directory::record::hosts::NodeRef,
    hosts::apply::tests::{node, record},
    provision::hosts::{
        home::{Home, Identity},
        wire::{Action, Builds, Duty, NodeOrder, NodeSetup, Orders, Report, Secret},
    },
};
use bulkhead_model::Timestamp;
use bulkhead_service::Env;
use std::{fs, os::unix::fs::PermissionsExt as _};

struct Host {
    agent: Agent,
    home: Home,
    builds: Builds,
    _dir: tempfile::TempDir,
}

impl Host {
    fn new() -> Self {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let home = Home::new(dir.path()).expect("absolute");
        for build in ["builds/1", "builds/2"] {
            let program = home.file(build).join("bulkhead-cell");
            fs::create_dir_all(home.file(build)).expect("writable");
            fs::write(&program, "#!/bin/sh\nexec sleep 600\n").expect("writable");
            fs::set_permissions(&program, fs::Permissions::from_mode(0o755)).expect("ours");
        }
        let (name, of) = ("h1".parse().expect("a label"), record(1));
        let identity = Identity {
            name,
            az: of.az,
            address: of.address,
            control_plane: Vec::new(),
            region: "r".into(),
            domains: Vec::new(),
        };
        Self {
            agent: Agent::new(home.clone(), identity, home.file("none"), Env::system()),
            home,
            builds: Builds::default(),
            _dir: dir,
        }
    }

    async fn order(&mut self, duty: Duty, build: &str, nodes: &[(NodeRef, Action)]) -> Report {
        let nodes = nodes.iter().cloned().map(|(node, action)| NodeOrder { node, action }).collect();
        let (control_plane, build) = (Vec::new(), build.into());
        let orders = Orders {
            version: 1,
            duty,
            build,
            builds: self.builds.clone(),
            control_plane,
            control_plane_node: None,
            router: false,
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
                None => tokio::time::sleep(crate::limits::POLL_PAUSE).await,
            }
        }
        panic!("the node does not start")
    }

    fn pid(&self) -> Option<u32> {
        Some(self.home.processes().find("c1-1").expect("readable").filter(|run| run.is_alive())?.instance?.pid)
    }
}

fn run() -> (NodeRef, Action) {
    let secret = || Secret("s".into());
    let (region, blueprint) = ("r".into(), String::new());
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
    let (of, on_trial) = ([("c1-1".into(), "2".into())].into(), Some("2".into()));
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
