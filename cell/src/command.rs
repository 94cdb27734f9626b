//! `bulkhead-cell --config FILE`: runs one node until it receives a shutdown signal.

use crate::{
    config::{Config, ConfigFile},
    node::Node,
};
use anyhow::Context as _;
use bulkhead_cell_limits::{BLOCKING_THREADS_MAX, DISK_CLOSE_TIMEOUT};
use bulkhead_service::{
    Env,
    budgets::{Budgets, ProcessKind},
    config, fail_point, shutdown,
    telemetry::{self, ProcessIdentity},
};
use clap::Parser;
use std::{path::Path, process::ExitCode};

/// Run one node of a Bulkhead cell.
#[derive(Debug, Parser)]
#[command(name = "bulkhead-cell", version = bulkhead_service::build::current_build())]
#[command(after_help = "Example: bulkhead-cell --config /etc/bulkhead/cell.toml")]
pub struct Arguments {
    #[command(flatten)]
    config: config::ConfigArguments,
}

/// Runs the program with the arguments of this process.
pub fn main() -> ExitCode {
    let arguments = Arguments::parse().config;
    match arguments.config_file_or_exit::<ConfigFile>() {
        Ok(file) => shutdown::report_exit("bulkhead-cell", run_until_shutdown(file)),
        Err(exit_code) => match arguments.file_to_check().filter(|_| exit_code == ExitCode::SUCCESS) {
            Some(file) => shutdown::report_exit("bulkhead-cell", check_endpoint_config(file)),
            None => exit_code,
        },
    }
}

fn check_endpoint_config(path: &Path) -> anyhow::Result<()> {
    let mut file: ConfigFile = config::load(path)?;
    file.load_endpoint(path)?;
    for certificate_files in file.endpoint.iter().flat_map(|endpoint| &endpoint.tls).flat_map(|tls| &tls.certificates) {
        for path in [&certificate_files.certificate, &certificate_files.key] {
            std::fs::File::open(path).with_context(|| format!("endpoint.tls: {} cannot be read", path.display()))?;
        }
    }
    Ok(())
}

fn run_until_shutdown(file: &Path) -> anyhow::Result<()> {
    let config = Config::load(file)?;
    fail_point::enable_from_env(config.blueprint.is_dev())?;
    #[cfg(debug_assertions)]
    bulkhead_service::injected_bug::enable_from_env(config.blueprint.is_dev())?;
    anyhow::ensure!(
        cfg!(debug_assertions) || std::env::var_os("BULKHEAD_FLAWS").is_none(),
        "BULKHEAD_FLAWS is set, but release builds contain no injected bugs; unset it, or use a development build"
    );

    let runtime =
        tokio::runtime::Builder::new_multi_thread().max_blocking_threads(BLOCKING_THREADS_MAX).enable_all().build()?;
    let result = runtime.block_on(run(config));
    // Use a timeout instead of dropping the runtime, which would wait forever for threads that are stuck on a hung
    // disk.
    runtime.shutdown_timeout(DISK_CLOSE_TIMEOUT);
    result
}

async fn run(mut config: Config) -> anyhow::Result<()> {
    let env = Env::system();
    config.file.telemetry.add_default_directives(bulkhead_raft_store::LIBRARY_LOG_FILTER);
    let labels = vec![
        ("cell", config.file.cell.to_string()),
        ("az", config.file.az.to_string()),
        ("node", config.file.node.to_string()),
    ];

    let telemetry =
        telemetry::init(&env, &config.file.telemetry, &ProcessIdentity { service: "bulkhead-cell", labels })?;
    let env = Env { budgets: Budgets::for_this_process(ProcessKind::Fleet)?.into(), ..env };
    let node = Node::start(config, env.clone(), telemetry.metrics()).await.context("the node failed to start")?;
    let result = tokio::select! {
        signal_result = shutdown::wait_for_signal() => signal_result.map_err(Into::into),
        reason = node.wait_for_failure() => Err(anyhow::anyhow!("Raft consensus stopped: {reason}")),
    };

    if let Err(error) = &result {
        tracing::error!(%error, "the node is stopping");
    }

    node.stop(bulkhead_cell_limits::SHUTDOWN_TIMEOUT).await;
    telemetry.shutdown().await;
    result
}
