//! `bulkhead-router --config FILE`: reads the configuration, serves until a signal, drains.

use crate::config::Config;
use anyhow::Context as _;
use bulkhead_console::Asset;
use bulkhead_service::{
    Env, config, open_files, shutdown,
    telemetry::{self, Identity},
};
use clap::Parser;
use std::{path::Path, process::ExitCode};

/// Run a router, which forwards each S3 request to the cell that serves its account.
#[derive(Parser)]
#[command(name = "bulkhead-router", version = bulkhead_service::build::own())]
pub struct Arguments {
    #[command(flatten)]
    config: config::Arguments,
}

/// Runs the program with the arguments of this process.
#[tokio::main]
pub async fn run(console_assets: &'static [Asset]) -> ExitCode {
    match Arguments::parse().config.file::<Config>() {
        Ok(file) => shutdown::exit_code("bulkhead-router", serve(file, console_assets).await),
        Err(done) => done,
    }
}

async fn serve(file: &Path, console_assets: &'static [Asset]) -> anyhow::Result<()> {
    let config = Config::load(file)?;
    let env = Env::system();
    let identity = Identity { service: "bulkhead-router", labels: Vec::new() };
    let telemetry = telemetry::init(&env, &config.telemetry, &identity)?;
    open_files::raise()?;
    let started = crate::start(env, &config, telemetry.metrics(), console_assets).await?;
    shutdown::requested().await.context("waiting for a signal")?;
    started.stop().await;
    telemetry.shutdown().await;
    Ok(())
}
