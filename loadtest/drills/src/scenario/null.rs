//! Runs a server that responds to every request without doing any work, to find the maximum throughput of the load test
//! itself.

use bulkhead_loadtest::{
    clock,
    null_server::{Stall, listen, serve},
};
use clap::Args;
use std::time::Duration;

#[derive(Debug, Args)]
pub struct NullServerOptions {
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

/// Serves requests for the configured time.
///
/// # Errors
/// Fails if the port is in use.
pub async fn run(options: &NullServerOptions) -> anyhow::Result<()> {
    let (listener, address) = listen(options.port).await?;
    println!("http://{address}");
    let stall = options.stall_after.map(|seconds| Stall {
        starts_at: clock::now() + Duration::from_secs(seconds),
        duration: Duration::from_millis(options.stall_ms),
    });

    // The server never returns on its own, so the timeout is the normal way to stop.
    let _timed_out = tokio::time::timeout(Duration::from_secs(options.seconds), serve(listener, stall)).await;
    Ok(())
}
