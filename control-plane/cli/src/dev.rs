//! `bulkhead dev`: a whole fleet on this machine.

use super::{CliError, Output, Settings};
use crate::local_fleet;
use bulkhead_service::shutdown;
use clap::{
    Subcommand,
    builder::{PossibleValuesParser, TypedValueParser as _},
};
use std::{net::IpAddr, path::PathBuf};

#[derive(Debug, Subcommand)]
pub enum Command {
    /// Start a control plane, a router and two cells, create an account, and print its endpoint and keys. Repeat the command to start
    /// what is not running.
    #[command(after_help = "Example: bulkhead dev up --data .bulkhead --port 9000")]
    Up {
        /// S3 port of the router; the fleet's other ports are the ones above it. Default: the port of the data directory, or 9000.
        #[arg(long)]
        port: Option<u16>,
        /// IP addresses to listen on: the first for router and control plane, the others for the nodes of each cell. Default: loopback.
        /// For tests that put every node into its own network.
        #[arg(long, value_delimiter = ',')]
        hosts: Vec<IpAddr>,
        /// Directory with the blueprint files. Default: `blueprints` in the working directory, or else the program's own.
        #[arg(long)]
        blueprints: Option<PathBuf>,
        /// Do not require certificates of cells. Only for tests that start many clusters; such cells are shown as WAIVED.
        #[arg(long)]
        uncertified: bool,
        /// Create another cell when the fleet's headroom is below this percentage of one cell; 0 never does. Default: 50, or 0 with
        /// --uncertified.
        #[arg(long, value_name = "PERCENT")]
        floor: Option<u64>,
        /// Use mutual TLS on every connection but those to the router's S3 port, with a CA made for this fleet. Cannot be added to an
        /// existing fleet.
        #[arg(long)]
        mutual_tls: bool,
        /// Serve S3 with TLS too, on the eighth port above --port, with a CA made for this fleet. Once added, TLS stays.
        #[arg(long)]
        tls: bool,
        /// Serve S3 clients of other machines too. Everything else stays on the loopback interface.
        #[arg(long, conflicts_with = "hosts")]
        public: bool,
        /// Stay until interrupted, then stop the fleet. For containers and supervisors.
        #[arg(long)]
        foreground: bool,
        /// Number of control plane nodes: 1, or 3 to survive the loss of any one. Cannot be changed later. Default: 1.
        #[arg(long, value_name = "NODES", value_parser = PossibleValuesParser::new(["1", "3"]).try_map(|nodes| nodes.parse::<u64>()))]
        control_planes: Option<u64>,
    },
    /// Stop everything that `dev up` started. The data is kept.
    #[command(after_help = "Example: bulkhead dev down --data .bulkhead")]
    Down,
}

impl Command {
    pub async fn run(self, settings: &Settings) -> Result<Output, CliError> {
        match self {
            Self::Up {
                port,
                hosts,
                blueprints,
                uncertified,
                floor,
                mutual_tls,
                tls,
                public,
                foreground,
                control_planes,
            } => {
                let wanted = local_fleet::UpOptions {
                    hosts,
                    blueprints,
                    uncertified,
                    floor,
                    mutual_tls,
                    tls,
                    public,
                    control_planes,
                };
                if !foreground {
                    return local_fleet::up(&settings.data, port, wanted).await;
                }
                // Interrupted during the start, it stops what runs by then.
                let (data, requested) = (&settings.data, shutdown::requested());
                let up = async {
                    println!("{}", local_fleet::up(data, port, wanted).await?.render(false));
                    std::future::pending::<Result<(), CliError>>().await
                };
                let ended = tokio::select! {
                    failed = up => failed,
                    signal = requested => signal.map_err(|why| CliError::Refused(why.to_string())),
                };
                let stopped = local_fleet::down(data).await;
                ended.and(stopped)
            }
            Self::Down => local_fleet::down(&settings.data).await,
        }
    }
}
