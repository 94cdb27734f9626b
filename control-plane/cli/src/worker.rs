//! `bulkhead worker`: lists and removes transfer workers, the processes that copy data for moves, standbys and backups.

use super::{
    CliError, Connection, Output,
    output::{format_time, render_table},
    prompt::Confirmation,
};
use crate::endpoints::workers::{self, Worker};
use clap::Subcommand;

#[derive(Debug, Subcommand)]
pub enum Command {
    /// List transfer workers and their state.
    #[command(after_help = "Example: bulkhead worker list")]
    List,
    /// Remove a worker that has been shut down permanently.
    ///
    /// `bulkhead health` then stops reporting the worker. If the worker starts again, it rejoins the fleet.
    #[command(after_help = "Example: bulkhead worker remove worker-2")]
    Remove {
        /// Name of the worker.
        name: String,
        #[command(flatten)]
        yes: Confirmation,
    },
}

impl Command {
    pub async fn run(self, api: &Connection) -> Result<Output, CliError> {
        match self {
            Self::List => {
                let workers = api.call(workers::LIST).await?;
                let format_row = |worker: &Worker| {
                    let state = worker
                        .down_since
                        .map_or("running".into(), |since| format!("down since {}", format_time(since)));
                    let jobs = worker.job_count.map_or("-".into(), |jobs| jobs.to_string());
                    [
                        worker.name.clone(),
                        worker.region.clone(),
                        state,
                        jobs,
                        worker.admin.to_string(),
                        worker.build.clone(),
                    ]
                };

                let empty_message = "No workers have connected, so the control plane transfers data itself.";
                let headings = ["name", "region", "state", "jobs", "address", "build"];
                Ok(Output::new(render_table(headings, workers.iter().map(format_row), empty_message), &workers))
            }
            Self::Remove { name, yes: confirmation } => {
                confirmation.confirm(&format!("This removes worker {name} from the fleet."))?;
                api.call(workers::REMOVE.with_ids(&name)).await?;
                Ok(Output::message(format!("Removed worker {name}.")))
            }
        }
    }
}
