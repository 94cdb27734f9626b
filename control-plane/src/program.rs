//! `bulkhead-control-plane`: one node of the control plane.

use crate::{bootstrap::BootstrapMode, config::Config, node::Node};
use anyhow::Context as _;
use bulkhead_service::{
    Env, config, fail_point, open_files, shutdown,
    telemetry::{self, Identity},
};
use clap::Parser;
use std::{path::Path, process::ExitCode};

/// One node of the Bulkhead control plane.
///
/// Example: bulkhead-control-plane --config .bulkhead/control-plane.toml
#[derive(Parser)]
#[command(name = "bulkhead-control-plane", version, verbatim_doc_comment)]
pub struct Arguments {
    #[command(flatten)]
    config: config::Arguments,
    /// Begin a new fleet. For the first start only: without it, a control plane without data refuses to start, because an empty directory is more often
    /// an unmounted volume. Give it to every node of the control plane.
    #[arg(long)]
    new_fleet: bool,
    /// Take the place of a lost node: get the directory from the others. For the first start only; see `bulkhead control-plane replace-node`.
    #[arg(long, conflicts_with = "new_fleet")]
    join: bool,
}

/// Runs the program with the arguments of this process.
#[tokio::main]
pub async fn main() -> ExitCode {
    let arguments = Arguments::parse();
    match arguments.config.file::<Config>() {
        Ok(file) => shutdown::exit_code("bulkhead-control-plane", run(file, &arguments).await),
        Err(done) => done,
    }
}

async fn run(file: &Path, arguments: &Arguments) -> anyhow::Result<()> {
    let mut config: Config = config::load(file)?;
    config.telemetry.unless_named(bulkhead_replica::LIBRARIES_LOG);
    if arguments.new_fleet {
        BootstrapMode::NewFleet.state(&config.data)?;
    }
    if arguments.join {
        BootstrapMode::Join.state(&config.data)?;
    }
    let env = Env::system();
    let labels = vec![("node", config.node.to_string()), ("az", config.az.to_string())];
    let identity = Identity { service: "bulkhead-control-plane", labels };
    let telemetry = telemetry::init(&env, &config.telemetry, &identity).context("telemetry")?;
    open_files::raise()?;
    fail_point::arm(config.api.ip().is_loopback())?;
    let node = Node::start(config, env, telemetry.metrics()).await.inspect_err(|error| {
        tracing::error!(%error, "the node does not start");
    })?;
    node.run().await?;
    telemetry.shutdown().await;
    Ok(())
}
