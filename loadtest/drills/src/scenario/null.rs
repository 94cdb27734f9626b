//! `null`: runs a server that only answers, to find the load test's own limit.

use bulkhead_loadtest::{
    clock,
    null::{Stall, listen, serve},
};
use clap::Args;
use std::time::Duration;

#[derive(Debug, Args)]
pub struct Null {
    /// Port on loopback; 0 chooses a free one
    #[arg(long, default_value_t = 9090)]
    port: u16,
    /// Stall once, after this many seconds
    #[arg(long)]
    stall_after: Option<u64>,
    /// Length of the stall in milliseconds
    #[arg(long, default_value_t = 1_000)]
    stall_ms: u64,
    /// Exit after this many seconds
    #[arg(long, default_value_t = 600)]
    seconds: u64,
}

/// Serves until the time is over.
///
/// # Errors
/// When the port is taken.
pub async fn run(null: &Null) -> anyhow::Result<()> {
    let (listener, address) = listen(null.port).await?;
    println!("http://{address}");
    let stall = null.stall_after.map(|seconds| Stall {
        from: clock::now() + Duration::from_secs(seconds),
        lasts: Duration::from_millis(null.stall_ms),
    });
    // The time-out is the normal end.
    let _over = tokio::time::timeout(Duration::from_secs(null.seconds), serve(listener, stall)).await;
    Ok(())
}
