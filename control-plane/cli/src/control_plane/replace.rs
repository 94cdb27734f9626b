//! `bulkhead control-plane replace-node`. The new node gets a new id, and the addresses of the old one unless others are given.

use super::Settings;
use crate::{CliError, Output, endpoints::membership, limits::RECOVER_WAIT_SECONDS};
use bulkhead_control_plane::{
    bootstrap::{self, BootstrapMode},
    config::Config,
    limits::POLL_PAUSE,
    provision::local::{
        files::replace,
        process::End,
        run_file::{Role, RunFile},
    },
};
use bulkhead_model::{
    Az, NodeId,
    api::{cell::Member, control_plane::Status},
};
use bulkhead_service::{config, env::Clock};
use clap::Args;
use std::{
    fs,
    net::SocketAddr,
    path::{Path, PathBuf},
    time::Duration,
};

#[derive(Debug, Args)]
pub struct ReplaceNode {
    /// The id of the lost node, as `bulkhead status` shows it.
    node: u64,
    /// The id of the new node, which was never used. For a control plane on several machines: start the new node with this id in its configuration and
    /// with --join, then run this command.
    #[arg(long, requires_all = ["az", "peer"])]
    new: Option<u64>,
    /// The AZ of the new node.
    #[arg(long, requires = "new")]
    az: Option<Az>,
    /// The peer address of the new node.
    #[arg(long, requires = "new")]
    peer: Option<SocketAddr>,
}

impl ReplaceNode {
    pub async fn run(self, settings: &Settings) -> Result<Output, CliError> {
        let old = NodeId(self.node);
        let new = match (self.new, self.az, self.peer) {
            (Some(node), Some(az), Some(peer)) => Member { node: NodeId(node), az, peer },
            (_, _, _) => begin_here(settings, old).await?,
        };
        let (api, clock) = (settings.connect()?, Clock::system());
        let deadline = clock.now() + Duration::from_secs(RECOVER_WAIT_SECONDS);
        // The leader changes the members one after the other; another node says that it does not lead.
        let status: Status = loop {
            match api.send(membership::REPLACE_NODE.of(&old), &new).await {
                Ok(status) => break status,
                Err(error) if clock.now() >= deadline => return Err(error),
                Err(_) => tokio::time::sleep(POLL_PAUSE).await,
            }
        };
        let text =
            format!("Node {} has taken the place of node {old}, and gets the directory from the others.\n", new.node);
        Ok(Output::new(text, &status))
    }
}

/// Starts the new node on this machine, with the configuration of the old one.
async fn begin_here(settings: &Settings, old: NodeId) -> Result<Member, CliError> {
    let processes = settings.processes();
    let mut runs = processes.list()?;
    runs.retain(|run| run.role == Role::ControlPlane);
    let files: Vec<PathBuf> = runs.iter().filter_map(super::config_of).collect();
    let known = runs.iter().zip(&files).find(|(run, _)| run.node == old);
    let Some((run, file)) = known.filter(|_| runs.len() == files.len()) else {
        return Err(CliError::Refused(format!(
            "node {old} of the control plane does not run on this machine: name its successor with --new, --az and --peer"
        )));
    };
    let config: Config = config::load(file).map_err(|error| CliError::Refused(error.to_string()))?;
    if bootstrap::directory(&config.data).exists() {
        let data = config.data.display();
        return Err(CliError::Refused(format!(
            "node {old} has its data in {data}: start it with `bulkhead node start {}`, or move the data away if they are damaged",
            run.name
        )));
    }
    let last = members_of(&files)?.iter().map(|member| member.node.0).max();
    let new = NodeId(last.unwrap_or(old.0) + 1);
    for file in &files {
        rename(file, old, new)?;
    }
    if run.is_alive() {
        processes.end(&run.name, End::Kill, &Clock::system()).await?;
    }
    BootstrapMode::Join.state(&config.data)?;
    processes.forget(&run.name)?;
    let successor =
        RunFile { name: format!("control-plane-{new}"), node: new, instance: None, held: false, ..run.clone() };
    processes.start_again(successor)?;
    Ok(Member { node: new, az: config.az, peer: config.peer })
}

fn members_of(files: &[PathBuf]) -> Result<Vec<Member>, CliError> {
    let mut all = Vec::new();
    for file in files {
        let config: Config = config::load(file).map_err(|error| CliError::Refused(error.to_string()))?;
        all.extend(config.members);
    }
    Ok(all)
}

/// Gives a node another id in a configuration file: in `node` if it is its own, and among the members.
fn rename(file: &Path, old: NodeId, new: NodeId) -> Result<(), CliError> {
    let failed = |why: String| CliError::Refused(format!("{}: {why}", file.display()));
    let text = fs::read_to_string(file).map_err(|error| failed(error.to_string()))?;
    let mut config: toml::Table = toml::from_str(&text).map_err(|error| failed(error.to_string()))?;
    let number =
        |node: NodeId| i64::try_from(node.0).map(toml::Value::Integer).map_err(|error| failed(error.to_string()));
    let (old, new) = (number(old)?, number(new)?);
    let members = config.get_mut("members").and_then(toml::Value::as_array_mut).into_iter().flatten();
    for member in members.filter_map(toml::Value::as_table_mut).filter(|member| member.get("node") == Some(&old)) {
        member.insert("node".into(), new.clone());
    }
    if config.get("node") == Some(&old) {
        config.insert("node".into(), new);
    }
    Ok(replace(file, &toml::to_string(&config).map_err(|error| failed(error.to_string()))?)?)
}
