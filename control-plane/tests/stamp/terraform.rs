//! Tests the `terraform` provisioner with real Terraform. The test's module creates no machines. It only appends a line
//! to a log file, called `ledger`, when a node is created ("made") or destroyed ("gone").
//!
//! Fake nodes run in this process. Killing the control plane during a Terraform run must not change the result or
//! create anything twice.

use super::{
    conformance::{self, ProvisionerKind},
    fleet::{Fleet, FleetProvisioner},
    node,
};
use anyhow::Context as _;
use bulkhead_api::CellState;
use std::{fs, net::SocketAddr};

pub const MODULE: &str = include_str!("module.tf");

pub async fn run() -> anyhow::Result<()> {
    let mut fleet = Fleet::new(1, FleetProvisioner::Terraform)?;
    let modules = fleet.path("modules");
    let node_event_log = fleet.path("ledger");
    fs::create_dir_all(&modules)?;
    fs::write(modules.join("main.tf"), MODULE)?;

    let nodes_dir = fleet.path("nodes");
    fs::create_dir_all(&nodes_dir)?;
    let mut addresses: Vec<SocketAddr> = Vec::new();
    for number in 1..=3 {
        addresses.push(node::spawn_in_process("t1", number, &nodes_dir).await?);
    }

    let variables = fleet.path("fleet.json");
    let write_variables = |rejection_reason: &str| {
        let node_event_log = node_event_log.display();
        let addresses = addresses.iter().map(ToString::to_string).collect::<Vec<_>>();
        let text = format!(
            "{{ \"ledger\": \"{node_event_log}\", \"addresses\": {addresses:?}, \"refuses\": \"{rejection_reason}\" }}"
        );
        fs::write(&variables, text)
    };

    let read_node_event_log = || fs::read_to_string(&node_event_log).unwrap_or_default();

    write_variables("it is a test")?;
    fleet.start_control_plane(None).await?;
    fleet.request_stamp("t1").await?;

    let reason = fleet.wait_for_failure("t1").await?;
    anyhow::ensure!(reason.contains("terraform plan failed") && reason.contains("There is no room for it"), "{reason}");
    write_variables("")?;

    // An operator who investigates the failure may also change the blueprint. The stamp must continue with the cell's
    // own copy of the original blueprint.
    let blueprint = fleet.path("blueprints/dev.toml");
    let changed_blueprint = fs::read_to_string(&blueprint)?.replace("accounts = 1000", "accounts = 999");
    fs::write(&blueprint, changed_blueprint)?;
    fleet.request_cell_action("t1", "resume").await?;
    fleet.wait_until("terraform has made a node", || read_node_event_log().contains("made")).await?;
    fleet.kill_control_plane()?;
    fleet.start_control_plane(None).await?;
    fleet.wait_for_state("t1", |state| *state == CellState::Active).await?;

    let (_, steps) = fleet.last_operation("t1").await?;
    anyhow::ensure!(steps.iter().filter(|step| step.contains("terraform is creating")).count() == 1, "{steps:?}");
    let mut created_nodes: Vec<String> = read_node_event_log().lines().map(str::to_owned).collect();
    created_nodes.sort();
    anyhow::ensure!(created_nodes == ["made 1", "made 2", "made 3"], "the created nodes are {created_nodes:?}");

    fleet.request_cell_action("t1", "drain").await?;
    fleet.request_cell_action("t1", "retire").await?;
    fleet.wait_for_state("t1", |state| *state == CellState::Retired).await?;
    let destroyed_count = read_node_event_log().lines().filter(|line| line.starts_with("gone")).count();
    anyhow::ensure!(destroyed_count == 3, "{destroyed_count} of three nodes were destroyed");
    anyhow::ensure!(!fleet.path("cells/t1").exists(), "the cell's files were not removed");
    fleet.kill_control_plane().context("the control plane")?;
    conformance::run(ProvisionerKind::Terraform).await
}
