//! `bulkhead worker`: the fleet's transfer workers.

use super::{
    CliError, Connection, Output,
    output::{table, time},
    question::Yes,
};
use bulkhead_control_plane::transfers::workers::endpoints::{self, Worker};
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
        yes: Yes,
    },
}

impl Command {
    pub async fn run(self, api: &Connection) -> Result<Output, CliError> {
        match self {
            Self::List => {
                let workers = api.call(endpoints::LIST).await?;
                let row = |one: &Worker| {
                    let state = one.down_since.map_or("running".into(), |since| format!("down since {}", time(since)));
                    let jobs = one.jobs.map_or("-".into(), |jobs| jobs.to_string());
                    [one.name.clone(), one.region.clone(), state, jobs, one.admin.to_string(), one.build.clone()]
                };
                let hint = "No workers have connected, so the control plane transfers data itself.";
                let columns = ["name", "region", "state", "jobs", "address", "build"];
                Ok(Output::new(table(columns, workers.iter().map(row), hint), &workers))
            }
            Self::Remove { name, yes } => {
                yes.ask(&format!("This removes worker {name} from the fleet."))?;
                api.call(endpoints::REMOVE.of(&name)).await?;
                Ok(Output::done(format!("Removed worker {name}.")))
            }
        }
    }
}
