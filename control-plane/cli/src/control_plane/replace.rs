//! `bulkhead control-plane replace-node`: replaces a control plane node that has lost its data. The new node gets a new
//! id and, by default, the old node's addresses.

use super::GlobalOptions;
use crate::{
    CliError, Output,
    endpoints::{hosts, membership},
    limits::CONTROL_PLANE_RECOVERY_WAIT_SECONDS,
    prompt::Confirmation,
    server_code::Config,
};
use bulkhead_api::ControlPlaneStatus;
use bulkhead_hosting::{
    bootstrap::{self, BootstrapMode},
    files::write_atomically,
    limits::POLL_INTERVAL,
    process::StopMode,
    process_record::{ProcessRecord, ProcessRole},
};
use bulkhead_model::{Az, NodeId, api::cell::Member};
use bulkhead_service::{config, env::Clock};
use clap::Args;
use std::{
    fs,
    net::SocketAddr,
    path::{Path, PathBuf},
    time::Duration,
};

pub(super) const MANAGED_BY_HOSTS_MESSAGE: &str = "this control plane runs on hosts. To move a node to a new \
    machine, run `bulkhead host replace HOST`. To rebuild it on the same machine, run `bulkhead host remove-role \
    HOST control-plane` and then `bulkhead host add-role HOST control-plane`";

#[derive(Debug, Args)]
pub struct ReplaceNode {
    /// Name or number of the lost node, such as control-plane-2 or 2.
    #[arg(value_parser = parse_node_number)]
    node: u64,
    /// Name or number of the new node, which must not have been used before.
    ///
    /// Required if the control plane runs on several machines. First start the new node with --join and with this
    /// number in its configuration.
    #[arg(long, value_parser = parse_node_number, requires_all = ["az", "peer"])]
    new: Option<u64>,
    /// Availability zone of the new node.
    #[arg(long, requires = "new")]
    az: Option<Az>,
    /// Peer address of the new node, such as 10.64.0.12:9003.
    #[arg(long, value_parser = crate::node::parse_address::<SocketAddr>, requires = "new")]
    peer: Option<SocketAddr>,
    #[command(flatten)]
    yes: Confirmation,
}

fn parse_node_number(text: &str) -> Result<u64, &'static str> {
    let number = text.strip_prefix("control-plane-").unwrap_or(text);
    number.parse().map_err(|_| "expected a node name or number, such as control-plane-2 or 2")
}

impl ReplaceNode {
    pub async fn run(self, options: &GlobalOptions) -> Result<Output, CliError> {
        // Only a fleet that runs on hosts can list them. Any other error recurs below.
        if let Ok(api) = options.connect()
            && api.call(hosts::LIST).await.is_ok()
        {
            return Err(CliError::Failed(MANAGED_BY_HOSTS_MESSAGE.into()));
        }

        let old = NodeId(self.node);
        self.yes.confirm(&format!("This permanently replaces control-plane-{old} with a new node."))?;
        let new = match (self.new, self.az, self.peer) {
            (Some(node), Some(az), Some(peer)) => Member { node: NodeId(node), az, peer_address: peer },
            (_, _, _) => start_local_replacement(options, old).await?,
        };

        let api = options.connect()?;
        let clock = Clock::system();
        let deadline = clock.now() + Duration::from_secs(CONTROL_PLANE_RECOVERY_WAIT_SECONDS);

        // Detects a mistyped node number, so that the loop below does not retry until the deadline. A replacement that
        // is in progress does not look like a typo: it has either removed the old node, which leaves an even number of
        // voters, or already added the new node.
        let is_node_number_mistyped = |ControlPlaneStatus { nodes, leader, .. }| {
            leader.is_some() && nodes.len() % 2 == 1 && !nodes.contains(&old) && !nodes.contains(&new.node)
        };

        // Retry, because only the leader can change the membership, and it makes one change at a time.
        let status: ControlPlaneStatus = loop {
            match api.call_with_body(membership::REPLACE_NODE.with_ids(&old), &new).await {
                Ok(status) => break status,
                Err(error)
                    if clock.now() >= deadline
                        || api.call(membership::STATUS).await.is_ok_and(is_node_number_mistyped) =>
                {
                    return Err(error);
                }
                Err(_) => tokio::time::sleep(POLL_INTERVAL).await,
            }
        };

        let text =
            format!("Replaced control-plane-{old} with control-plane-{}, which is copying the directory.\n", new.node);
        Ok(Output::new(text, &status))
    }
}

/// Starts the new node on this machine, with the configuration of the old one.
async fn start_local_replacement(options: &GlobalOptions, old: NodeId) -> Result<Member, CliError> {
    let process_manager = options.process_manager();
    let mut processes = process_manager.list()?;
    processes.retain(|process| process.role == ProcessRole::ControlPlane);

    let config_files: Vec<PathBuf> = processes.iter().filter_map(super::config_path).collect();
    let old_node = processes.iter().zip(&config_files).find(|(process, _)| process.node == old);
    let Some((old_process, file)) = old_node.filter(|_| processes.len() == config_files.len()) else {
        return Err(CliError::Failed(format!(
            "control-plane-{old} does not run on this machine; specify the new node with --new, --az and --peer"
        )));
    };

    let config: Config = config::load(file).map_err(|error| CliError::Failed(error.to_string()))?;
    if bootstrap::database_path(&config.data).exists() {
        let data = config.data.display();
        return Err(CliError::Failed(format!(
            "control-plane-{old} still has its data in {data}; start it with `bulkhead node start {}`, or move the \
             data away if it is damaged",
            old_process.name
        )));
    }

    let highest_id = load_members(&config_files)?.iter().map(|member| member.node.0).max();
    let new = NodeId(highest_id.unwrap_or(old.0) + 1);
    for file in &config_files {
        change_node_id(file, old, new)?;
    }
    if old_process.is_alive() {
        process_manager.stop(&old_process.name, StopMode::Kill, &Clock::system()).await?;
    }

    BootstrapMode::Join.save(&config.data)?;
    process_manager.remove_record(&old_process.name)?;
    let new_process = ProcessRecord {
        name: format!("control-plane-{new}"),
        node: new,
        instance: None,
        is_stopped_by_operator: false,
        ..old_process.clone()
    };
    process_manager.force_start(new_process)?;
    Ok(Member { node: new, az: config.az, peer_address: config.peer })
}

fn load_members(config_files: &[PathBuf]) -> Result<Vec<Member>, CliError> {
    let mut members = Vec::new();
    for file in config_files {
        let config: Config = config::load(file).map_err(|error| CliError::Failed(error.to_string()))?;
        members.extend(config.members);
    }
    Ok(members)
}

/// Changes a node's id in a configuration file, both in `node` and in `members`.
fn change_node_id(file: &Path, old: NodeId, new: NodeId) -> Result<(), CliError> {
    let file_error = |reason: String| CliError::Failed(format!("{}: {reason}", file.display()));
    let text = fs::read_to_string(file).map_err(|error| file_error(error.to_string()))?;
    let mut config: toml::Table = toml::from_str(&text).map_err(|error| file_error(error.to_string()))?;
    let to_toml_integer =
        |node: NodeId| i64::try_from(node.0).map(toml::Value::Integer).map_err(|error| file_error(error.to_string()));
    let old = to_toml_integer(old)?;
    let new = to_toml_integer(new)?;
    let members = config.get_mut("members").and_then(toml::Value::as_array_mut).into_iter().flatten();
    for member in members.filter_map(toml::Value::as_table_mut).filter(|member| member.get("node") == Some(&old)) {
        member.insert("node".into(), new.clone());
    }
    if config.get("node") == Some(&old) {
        config.insert("node".into(), new);
    }
    Ok(write_atomically(file, &toml::to_string(&config).map_err(|error| file_error(error.to_string()))?)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn node_is_specified_by_name_or_number() {
        assert_eq!(["control-plane-2", "2", "c1-2"].map(|text| parse_node_number(text).ok()), [Some(2), Some(2), None]);
    }
}
