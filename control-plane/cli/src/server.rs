//! The options of `bulkhead server`. The executable injects the server itself, because it contains a cell node and a
//! router, on which the command line does not depend.

use crate::restore::RestoreOptions;
use clap::Args;
use std::{net::IpAddr, path::PathBuf, process::ExitCode};

/// Runs a standalone server. The second argument is whether it logs JSON.
pub type RunServer = fn(ServerOptions, bool) -> ExitCode;

#[derive(Debug, Clone, Args)]
pub struct ServerOptions {
    /// Data directory. It is created if it does not exist.
    #[arg(value_name = "DIR")]
    pub dir: PathBuf,
    /// Address for S3 requests, as `HOST:PORT` or `:PORT`. Default: port 9000.
    #[arg(long, env = "BULKHEAD_ADDRESS")]
    pub address: Option<String>,
    /// Address of the web console, or `off`. Default: the S3 port plus 1.
    #[arg(long, env = "BULKHEAD_CONSOLE_ADDRESS", value_name = "ADDRESS")]
    pub console_address: Option<String>,
    /// Address for Prometheus metrics, which need no authentication. Default: none.
    #[arg(long, env = "BULKHEAD_METRICS_ADDRESS", value_name = "ADDRESS")]
    pub metrics_address: Option<String>,
    /// Accept clients from other machines at the default addresses.
    #[arg(long, env = "BULKHEAD_PUBLIC")]
    pub public: bool,
    /// Fleet file whose changes are applied at each start, as with `bulkhead apply`.
    #[arg(long, env = "BULKHEAD_FILE")]
    pub file: Option<PathBuf>,
    /// At this start, let the fleet file and default buckets overwrite changes made by hand.
    #[arg(long)]
    pub overwrite: bool,
    #[command(flatten)]
    pub restore: RestoreOptions,
    /// Do not finish an upgrade after a week of healthy running, but wait for `bulkhead rollout finish`.
    #[arg(long, env = "BULKHEAD_HOLD_UPGRADE", value_parser = clap::builder::FalseyValueParser::new())]
    pub hold_upgrade: bool,
    /// Repair a damaged or missing log of the stopped server, say what may be lost, and exit.
    #[arg(long)]
    pub repair: bool,
    /// Permanent address at which hosts that join reach this server.
    #[arg(long, env = "BULKHEAD_FLEET_ADDRESS", value_name = "IP")]
    pub fleet_address: Option<IpAddr>,
    /// File that exists only while the server is ready. It contains the URLs of S3 and the console.
    #[arg(long, env = "BULKHEAD_READY_FILE", value_name = "FILE")]
    pub ready_file: Option<PathBuf>,
    /// Log filter, such as `debug`.
    #[arg(long, env = "BULKHEAD_LOG", value_name = "FILTER")]
    pub log: Option<String>,
}
