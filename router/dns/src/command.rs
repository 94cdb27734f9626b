//! `bulkhead-dns --config FILE`: reads the configuration and answers queries until a signal arrives.

use crate::{config::Config, limits::SHUTDOWN_TIMEOUT};
use anyhow::Context as _;
use bulkhead_service::{
    Env, config, open_files, shutdown,
    telemetry::{self, ProcessIdentity},
};
use clap::Parser;
use std::{path::Path, process::ExitCode};

/// Run a DNS server, which resolves each account's name to the healthy nodes of its cell.
#[derive(Parser)]
#[command(name = "bulkhead-dns", version = bulkhead_service::build::current_build())]
pub struct Arguments {
    #[command(flatten)]
    config: config::ConfigArguments,
}

/// Runs the program with the arguments of this process.
#[tokio::main]
pub async fn main() -> ExitCode {
    match Arguments::parse().config.config_file_or_exit::<Config>() {
        Ok(file) => shutdown::report_exit("bulkhead-dns", run(file).await),
        Err(exit_code) => exit_code,
    }
}

async fn run(file: &Path) -> anyhow::Result<()> {
    let config: Config = config::load(file)?;
    let env = Env::system();
    let identity = ProcessIdentity { service: "bulkhead-dns", labels: Vec::new() };
    let telemetry = telemetry::init(&env, &config.telemetry, &identity)?;
    open_files::raise_open_file_limit()?;

    let admin_server = crate::start(&env, &config, telemetry.metrics()).await?;
    shutdown::wait_for_signal().await.context("waiting for a signal")?;
    shutdown::drain_servers_and_stop_tasks(&env, vec![admin_server], SHUTDOWN_TIMEOUT).await;
    telemetry.shutdown().await;
    Ok(())
}
