//! Tests the `terraform` provisioner with real Terraform and a module that only writes one line per node.
//!
//! This process serves the nodes. Killing the control plane during a Terraform run must not change the result or create anything twice.

use super::{
    conformance::{self, Kind},
    fleet::{Fleet, Provisioned},
    node,
};
use anyhow::Context as _;
use bulkhead_api::CellState;
use std::{fs, net::SocketAddr};

pub const MODULE: &str = include_str!("module.tf");

pub async fn run() -> anyhow::Result<()> {
    let mut fleet = Fleet::new(1, Provisioned::ByTerraform)?;
    let modules = fleet.at("modules");
    let ledger = fleet.at("ledger");
    fs::create_dir_all(&modules)?;
    fs::write(modules.join("main.tf"), MODULE)?;
    let nodes = fleet.at("nodes");
    fs::create_dir_all(&nodes)?;
    let mut addresses: Vec<SocketAddr> = Vec::new();
    for number in 1..=3 {
        addresses.push(node::here("t1", number, &nodes).await?);
    }
    let variables = fleet.at("fleet.json");
    let say = |refuses: &str| {
        let ledger = ledger.display();
        let addresses = addresses.iter().map(ToString::to_string).collect::<Vec<_>>();
        let text = format!("{{ \"ledger\": \"{ledger}\", \"addresses\": {addresses:?}, \"refuses\": \"{refuses}\" }}");
        fs::write(&variables, text)
    };
    let lines = || fs::read_to_string(&ledger).unwrap_or_default();

    say("it is a test")?;
    fleet.start(None).await?;
    fleet.request("t1").await?;
    let why = fleet.failure("t1").await?;
    anyhow::ensure!(why.contains("terraform plan failed") && why.contains("There is no room for it"), "{why}");
    say("")?;
    // Whoever looks for the cause may change the blueprint, too. The cell goes on with its own.
    let blueprint = fleet.at("blueprints/dev.toml");
    let changed = fs::read_to_string(&blueprint)?.replace("accounts = 1000", "accounts = 999");
    fs::write(&blueprint, changed)?;
    fleet.call("t1", "resume").await?;
    fleet.until("terraform has made a node", || lines().contains("made")).await?;
    fleet.kill()?;
    fleet.start(None).await?;
    fleet.wait("t1", |state| *state == CellState::Active).await?;
    let (_, steps) = fleet.operation("t1").await?;
    anyhow::ensure!(steps.iter().filter(|step| step.contains("terraform is creating")).count() == 1, "{steps:?}");
    let mut made: Vec<String> = lines().lines().map(str::to_owned).collect();
    made.sort();
    anyhow::ensure!(made == ["made 1", "made 2", "made 3"], "made were {made:?}");

    fleet.call("t1", "drain").await?;
    fleet.call("t1", "retire").await?;
    fleet.wait("t1", |state| *state == CellState::Retired).await?;
    let gone = lines().lines().filter(|line| line.starts_with("gone")).count();
    anyhow::ensure!(gone == 3, "of three nodes {gone} are gone");
    anyhow::ensure!(!fleet.at("cells/t1").exists(), "its files are left");
    fleet.kill().context("the control plane")?;
    conformance::run(Kind::Terraform).await
}
