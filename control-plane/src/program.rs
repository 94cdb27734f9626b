//! `bulkhead-control-plane`: one node of the control plane.

use crate::{config::Config, node::Node};
use anyhow::Context as _;
use bulkhead_hosting::bootstrap::BootstrapMode;
use bulkhead_service::{
    Env,
    budgets::{Budgets, ProcessKind},
    config, fail_point, shutdown,
    telemetry::{self, ProcessIdentity},
};
use clap::Parser;
use std::{path::Path, process::ExitCode};

/// Runs one node of the Bulkhead control plane.
///
/// Example: bulkhead-control-plane --config .bulkhead/control-plane.toml
#[derive(Parser)]
#[command(name = "bulkhead-control-plane", version, verbatim_doc_comment)]
pub struct Arguments {
    #[command(flatten)]
    config: config::ConfigArguments,
    /// Create a new fleet. Pass this to every control plane node on its first start only. Without it, a node that has
    /// no data refuses to start, in case its volume is not mounted.
    #[arg(long)]
    new_fleet: bool,
    /// Replace a lost node by copying the directory from the other nodes. For the first start only; see
    /// `bulkhead control-plane replace-node`.
    #[arg(long, conflicts_with = "new_fleet")]
    join: bool,
}

/// Runs the program with the arguments of this process.
#[tokio::main]
pub async fn main() -> ExitCode {
    let arguments = Arguments::parse();
    match arguments.config.config_file_or_exit::<Config>() {
        Ok(file) => shutdown::report_exit("bulkhead-control-plane", run(file, &arguments).await),
        Err(exit_code) => exit_code,
    }
}

async fn run(file: &Path, arguments: &Arguments) -> anyhow::Result<()> {
    let mut config: Config = config::load(file)?;
    config.telemetry.add_default_directives(bulkhead_raft_store::LIBRARY_LOG_FILTER);
    if arguments.new_fleet {
        BootstrapMode::NewFleet.save(&config.data)?;
    }
    if arguments.join {
        BootstrapMode::Join.save(&config.data)?;
    }

    let env = Env::system();
    let labels = vec![("node", config.node.to_string()), ("az", config.az.to_string())];
    let identity = ProcessIdentity { service: "bulkhead-control-plane", labels };
    let telemetry = telemetry::init(&env, &config.telemetry, &identity).context("telemetry")?;
    let env = Env { budgets: Budgets::for_this_process(ProcessKind::Internal)?.into(), ..env };
    fail_point::enable_from_env(config.api.ip().is_loopback())?;

    let node = Node::start(config, env, telemetry.metrics()).await.inspect_err(|error| {
        tracing::error!(%error, "the node failed to start");
    })?;
    node.run().await?;
    telemetry.shutdown().await;
    Ok(())
}
