//! Shutdown of a process: on a signal, stops the servers in the order given, then all background work.
//!
//! Order matters: the server that takes outside requests drains first, while the ones its requests depend on still serve.

use crate::{Env, http::Running};
use std::{fmt::Display, process::ExitCode, time::Duration};
use tokio::signal::unix::{SignalKind, signal};

/// Prints why a program failed, on one line, and gives its exit code. An error returned from `main` would be printed with a backtrace below it,
/// and only that would be left in the last lines of a log.
pub fn exit_code<E: Display>(program: &str, outcome: Result<(), E>) -> ExitCode {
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
/// When the process cannot listen for signals.
pub async fn requested() -> std::io::Result<()> {
    let mut terminate = signal(SignalKind::terminate())?;
    let mut interrupt = signal(SignalKind::interrupt())?;
    let name = tokio::select! {
        _ = terminate.recv() => "SIGTERM",
        _ = interrupt.recv() => "SIGINT",
    };
    tracing::info!(signal = name, "stopping");
    Ok(())
}

/// Stops the servers one after the other, each after its requests in flight, then all tasks. Returns whether everything ended in time.
pub async fn drain(env: &Env, servers: Vec<Running>, patience: Duration) -> bool {
    env.tasks.draining().cancel();
    for server in servers {
        server.stop().await;
    }
    let ended = env.tasks.shutdown(patience).await;
    if !ended {
        tracing::warn!(patience_ms = patience.as_millis(), "background work did not finish in time");
    }
    ended
}
