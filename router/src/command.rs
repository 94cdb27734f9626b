//! `bulkhead-router --config FILE`: reads the configuration, serves requests until a signal arrives, and then drains
//! the connections.

use crate::{config::Config, console::ConsoleFactory};
use anyhow::Context as _;
use bulkhead_service::{
    Env,
    budgets::{Budgets, ProcessKind},
    config, shutdown,
    telemetry::{self, ProcessIdentity},
};
use clap::Parser;
use std::{path::Path, process::ExitCode};

/// Run a router, which forwards each S3 request to the cell that serves its account.
#[derive(Parser)]
#[command(name = "bulkhead-router", version = bulkhead_service::build::current_build())]
pub struct Arguments {
    #[command(flatten)]
    config: config::ConfigArguments,
}

/// Runs the program with the arguments of this process.
#[tokio::main]
pub async fn run(console_factory: ConsoleFactory) -> ExitCode {
    match Arguments::parse().config.config_file_or_exit::<Config>() {
        Ok(file) => shutdown::report_exit("bulkhead-router", serve(file, console_factory).await),
        Err(exit_code) => exit_code,
    }
}

async fn serve(file: &Path, console_factory: ConsoleFactory) -> anyhow::Result<()> {
    let config = Config::load(file)?;
    let env = Env::system();
    let identity = ProcessIdentity { service: "bulkhead-router", labels: Vec::new() };
    let telemetry = telemetry::init(&env, &config.telemetry, &identity)?;
    let env = Env { budgets: Budgets::for_this_process(ProcessKind::Fleet)?.into(), ..env };

    let router = crate::start(env, &config, telemetry.metrics(), console_factory).await?;
    shutdown::wait_for_signal().await.context("waiting for a signal")?;
    router.stop().await;
    telemetry.shutdown().await;
    Ok(())
}
