//! Shuts down a process: on a signal, stops the servers in the given order, then all background work.
//!
//! The order matters: the server that accepts external requests drains first, while the servers that those requests
//! depend on are still running.

use crate::{Env, http::ServerHandle};
use std::{fmt::Display, process::ExitCode, time::Duration};
use tokio::signal::unix::{SignalKind, signal};

/// Prints the reason why a program failed, on one line, and returns its exit code. An error returned from `main` would
/// be followed by a backtrace, which would push the message out of the last lines of a log.
pub fn report_exit<E: Display>(program: &str, outcome: Result<(), E>) -> ExitCode {
    match outcome {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("{program}: {error:#}");
            ExitCode::FAILURE
        }
    }
}

/// Waits for SIGTERM or SIGINT.
///
/// # Errors
/// Fails if the process cannot listen for signals.
pub async fn wait_for_signal() -> std::io::Result<()> {
    let mut terminate = signal(SignalKind::terminate())?;
    let mut interrupt = signal(SignalKind::interrupt())?;
    let name = tokio::select! {
        _ = terminate.recv() => "SIGTERM",
        _ = interrupt.recv() => "SIGINT",
    };
    tracing::info!(signal = name, "stopping");
    Ok(())
}

/// Drains the servers one after the other, then stops all tasks. Returns whether the tasks finished within `timeout`.
pub async fn drain_servers_and_stop_tasks(env: &Env, servers: Vec<ServerHandle>, timeout: Duration) -> bool {
    env.tasks.drain_token().cancel();
    for server in servers {
        server.stop().await;
    }

    let has_finished = env.tasks.shutdown(timeout).await;
    if !has_finished {
        tracing::warn!(patience_ms = timeout.as_millis(), "background work did not finish in time");
    }
    has_finished
}
