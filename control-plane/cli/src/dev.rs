//! `bulkhead dev`: runs a complete development fleet on this machine.

use super::{CliError, GlobalOptions, Output};
use crate::local_fleet;
use bulkhead_service::shutdown;
use clap::Subcommand;

#[derive(Debug, Subcommand)]
pub enum Command {
    /// Start a development fleet on this machine.
    ///
    /// Starts a control plane, a router and two cells, creates an account, and prints the S3 endpoint, credentials and
    /// a console link. Run the command again to restart stopped processes, or to upgrade the fleet after installing a
    /// new build.
    #[command(after_help = "Example: bulkhead dev up --data .bulkhead --port 9000")]
    Up(local_fleet::UpOptions),
    /// Print a link that opens the development fleet's web console.
    ///
    /// The link signs in as the `dev` account and as an operator. Anyone who has it can use these sessions until they
    /// expire.
    #[command(after_help = "Example: bulkhead dev console --data .bulkhead")]
    Console,
    /// Stop the development fleet and keep its data.
    #[command(after_help = "Example: bulkhead dev down --data .bulkhead")]
    Down,
}

impl Command {
    pub async fn run(self, global_options: &GlobalOptions) -> Result<Output, CliError> {
        match self {
            Self::Up(options) if !options.foreground => local_fleet::up(&global_options.data, options).await,
            Self::Up(options) => {
                // Listen for signals before starting the fleet, so that an interrupt during startup also stops the
                // processes that have already started.
                let data_dir = &global_options.data;
                let shutdown_signal = shutdown::wait_for_signal();
                let run_fleet = async {
                    println!("{}", local_fleet::up(data_dir, options).await?.render(false));
                    local_fleet::watch_control_plane(data_dir).await
                };

                let result = tokio::select! {
                    failure = run_fleet => failure,
                    signal = shutdown_signal => signal.map_err(|error| CliError::Failed(error.to_string())),
                };

                let stop_result = local_fleet::down(data_dir).await;
                result.and(stop_result)
            }
            Self::Console => local_fleet::run_dev_console(global_options).await,
            Self::Down => local_fleet::down(&global_options.data).await,
        }
    }
}
