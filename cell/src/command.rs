//! `bulkhead-cell --config FILE`: runs one node until it is told to stop.

use crate::{
    config::{Config, File},
    node::Node,
};
use anyhow::Context as _;
use bulkhead_service::{
    Env, config, fail_point, open_files, shutdown,
    telemetry::{self, Identity},
};
use clap::Parser;
use std::{path::Path, process::ExitCode};

/// Run one node of a Bulkhead cell.
#[derive(Debug, Parser)]
#[command(name = "bulkhead-cell", version = bulkhead_service::build::own())]
#[command(after_help = "Example: bulkhead-cell --config /etc/bulkhead/cell.toml")]
pub struct Arguments {
    #[command(flatten)]
    config: config::Arguments,
}

/// Runs the program with the arguments of this process.
pub fn main() -> ExitCode {
    match Arguments::parse().config.file::<File>() {
        Ok(file) => shutdown::exit_code("bulkhead-cell", start(file)),
        Err(done) => done,
    }
}

fn start(file: &Path) -> anyhow::Result<()> {
    let config = Config::load(file)?;
    fail_point::arm(config.blueprint.name == "dev")?;
    bulkhead_service::flaw::arm(config.blueprint.name == "dev")?;
    tokio::runtime::Builder::new_multi_thread().enable_all().build()?.block_on(run(config))
}

async fn run(mut config: Config) -> anyhow::Result<()> {
    let env = Env::system();
    config.file.telemetry.unless_named(bulkhead_replica::LIBRARIES_LOG);
    let labels = vec![
        ("cell", config.file.cell.to_string()),
        ("az", config.file.az.to_string()),
        ("node", config.file.node.to_string()),
    ];
    let telemetry = telemetry::init(&env, &config.file.telemetry, &Identity { service: "bulkhead-cell", labels })?;
    open_files::raise()?;
    let node = Node::start(config, env.clone(), telemetry.metrics()).await.context("the node failed to start")?;
    let end = tokio::select! {
        requested = shutdown::requested() => requested.map_err(Into::into),
        why = node.ended() => Err(anyhow::anyhow!("Raft consensus stopped: {why}")),
    };
    if let Err(error) = &end {
        tracing::error!(%error, "the node is stopping");
    }
    node.stop(bulkhead_cell_limits::SHUTDOWN_TIMEOUT).await;
    telemetry.shutdown().await;
    end
}
