//! The entry point of `bulkhead-worker`, which runs one transfer worker.

use super::{Config, Worker};
use anyhow::Context as _;
use bulkhead_service::{
    Env,
    budgets::{Budgets, ProcessKind},
    config, fail_point, shutdown,
    telemetry::{self, ProcessIdentity},
};
use clap::Parser;
use std::{path::Path, process::ExitCode};

/// Run a transfer worker, which copies data for moves, standbys, backups and replication.
#[derive(Parser)]
#[command(name = "bulkhead-worker", version = bulkhead_service::build::current_build())]
pub struct Arguments {
    #[command(flatten)]
    config: config::ConfigArguments,
}

/// Runs the program with the arguments of this process.
#[tokio::main]
pub async fn main() -> ExitCode {
    match Arguments::parse().config.config_file_or_exit::<Config>() {
        Ok(file) => shutdown::report_exit("bulkhead-worker", run(file).await),
        Err(exit_code) => exit_code,
    }
}

async fn run(file: &Path) -> anyhow::Result<()> {
    let config: Config = config::load(file)?;
    let env = Env::system();
    let identity = ProcessIdentity { service: "bulkhead-worker", labels: vec![("worker", config.name.clone())] };
    let telemetry = telemetry::init(&env, &config.telemetry, &identity)?;
    let env = Env { budgets: Budgets::for_this_process(ProcessKind::Internal)?.into(), ..env };
    fail_point::enable_from_env(config.admin.ip().is_loopback())?;

    let worker = Worker::start(config, env, telemetry.metrics()).await?;
    shutdown::wait_for_signal().await.context("waiting for a signal")?;
    worker.stop().await;
    telemetry.shutdown().await;
    Ok(())
}
