//! `bulkhead server`: a control plane node, one cell node and a router in one process.
//!
//! This crate only configures, starts and stops those parts. To the control plane, the server is a host whose agent is
//! [`agent`], so other hosts can join it and take over its accounts.

mod addresses;
mod agent;
mod configs;
mod data_dir;
mod declarations;
mod default_buckets;
mod environment;
mod lifecycle;
mod limits;
mod parts;
mod regenerate;
mod repair;
mod restore;
mod root_account;
mod start_message;
mod trial;
mod working_overrides;

use bulkhead_cell_limits::{BLOCKING_THREADS_MAX, DISK_CLOSE_TIMEOUT};
use bulkhead_cli::{
    server::ServerOptions,
    wording::{self, Wording},
};
use bulkhead_hosting::{host_dir::HostDir, takeover};
use bulkhead_router::console::ConsoleFactory;
use bulkhead_service::shutdown;
use lifecycle::StopReason;
use std::{
    os::unix::process::CommandExt as _,
    process::{Command, ExitCode},
};

/// Runs a server until it receives a shutdown signal or one of its parts fails.
pub fn main(options: ServerOptions, logs_json: bool, console_factory: ConsoleFactory) -> ExitCode {
    let is_in_fleet = HostDir::new(&options.dir).and_then(|dir| takeover::has_begun(&dir)).unwrap_or(false);
    Wording::for_server(&options.dir, !is_in_fleet && options.fleet_address.is_none(), logs_json).install();

    let result = run(options, logs_json, console_factory);
    shutdown::report_exit("bulkhead server", result.map_err(|error| wording::message(&format!("{error:#}"))))
}

fn run(options: ServerOptions, logs_json: bool, console_factory: ConsoleFactory) -> anyhow::Result<()> {
    let runtime =
        tokio::runtime::Builder::new_multi_thread().max_blocking_threads(BLOCKING_THREADS_MAX).enable_all().build()?;
    let dir = options.dir.clone();
    if options.repair {
        return runtime.block_on(repair::run(&dir));
    }

    let result = runtime.block_on(lifecycle::run(options, logs_json, console_factory));
    runtime.shutdown_timeout(DISK_CLOSE_TIMEOUT);

    match result.map_err(|error| repair::explain_failure(&dir, error))? {
        StopReason::Signal | StopReason::RemovedFromFleet => Ok(()),
        StopReason::Reconfigured => Err(restart_process().context("cannot restart with the new configuration")),
    }
}

/// Runs this program again in this process, so that its supervisor sees no exit. Returns only on failure.
fn restart_process() -> anyhow::Error {
    let mut arguments = std::env::args_os();
    let name = arguments.next().unwrap_or_default();
    // The program's file may have been replaced by another build. The link still leads to the running one.
    Command::new("/proc/self/exe").arg0(name).args(arguments).exec().into()
}
