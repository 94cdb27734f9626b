//! `bulkhead node replace`: starts a replacement and waits until the new node holds all its chunks.

use super::{CliError, Connection, Output, damage, prompt::Confirmation};
use crate::{
    endpoints::{cells, operations},
    limits::NODE_REPLACEMENT_WAIT_SECONDS,
    progress::{Progress, ProgressAmount},
};
use bulkhead_api::{NodeReplacement, ReplaceStep};
use bulkhead_hosting::limits::POLL_INTERVAL;
use bulkhead_model::{CellId, NodeId, text::format_duration};
use bulkhead_service::env::Clock;
use clap::Args;
use std::time::Duration;

#[derive(Debug, Args)]
pub struct ReplaceNodeCommand {
    /// Node to replace, such as c1-2.
    #[arg(value_name = "NODE", value_parser = parse_node, required_unless_present = "node", conflicts_with = "node")]
    name: Option<NodeArgument>,
    /// Further lost nodes of the same cell. The new nodes copy their data at the same time.
    #[arg(value_name = "MORE", value_parser = parse_node, requires = "lost")]
    more: Vec<NodeArgument>,
    /// Cell of the node, if you specify the node by number.
    #[arg(long)]
    cell: Option<CellId>,
    /// Name or number of the node, as an alternative to the NODE argument.
    #[arg(long, value_parser = parse_node)]
    node: Option<NodeArgument>,
    /// Treat the node's data as permanently lost.
    ///
    /// The replacement does not wait for the node, even if it held the last copy of some objects, and interrupts any
    /// other replacement in the cell. Requires an admin token.
    #[arg(long)]
    lost: bool,
    #[command(flatten)]
    yes: Confirmation,
    /// Seconds to wait for completion; 0 returns immediately. The replacement continues in the background.
    #[arg(long, value_name = "SECONDS", default_value_t = NODE_REPLACEMENT_WAIT_SECONDS)]
    wait: u64,
}

/// A node as written on the command line: `c1-2` or `2`.
#[derive(Debug, Clone)]
struct NodeArgument {
    cell: Option<CellId>,
    id: NodeId,
}

const INVALID_NODE_MESSAGE: &str = "expected a node name such as c1-2, or a node number together with --cell";

fn parse_node(text: &str) -> Result<NodeArgument, &'static str> {
    let (cell, number) = match text.rsplit_once('-') {
        Some((cell, number)) => (Some(cell.parse::<CellId>().map_err(|_| INVALID_NODE_MESSAGE)?), number),
        None => (None, text),
    };
    Ok(NodeArgument { cell, id: number.parse().map(NodeId).map_err(|_| INVALID_NODE_MESSAGE)? })
}

impl ReplaceNodeCommand {
    fn target_node(&self) -> Result<(CellId, NodeId), String> {
        let NodeArgument { cell, id } = self.name.as_ref().or(self.node.as_ref()).ok_or(INVALID_NODE_MESSAGE)?;
        match (cell, &self.cell) {
            (Some(node_cell), Some(cell_option)) if node_cell != cell_option => {
                Err(format!("node {node_cell}-{id} is not in cell {cell_option}"))
            }
            (Some(cell), _) | (None, Some(cell)) => Ok((cell.clone(), *id)),
            (None, None) => Err(INVALID_NODE_MESSAGE.into()),
        }
    }

    pub async fn run(self, api: &Connection) -> Result<Output, CliError> {
        let (cell, mut node) = self.target_node().map_err(CliError::Failed)?;
        if self.more.iter().any(|other| other.cell.as_ref().is_some_and(|other| *other != cell)) {
            return Err(CliError::Failed("all nodes must be in the same cell".into()));
        }

        let data_loss_warning = if self.lost { " Data that exists only on this node will be lost." } else { "" };
        for node in [node].into_iter().chain(self.more.iter().map(|other| other.id)) {
            self.yes.confirm(&format!(
                "This permanently replaces node {cell}-{node} with a new node.{data_loss_warning}"
            ))?;
        }

        for next_node in &self.more {
            replace_until_joined(api, &cell, node, self.wait).await?;
            node = next_node.id;
        }
        replace_and_wait(api, &cell, node, self.lost, self.wait).await
    }
}

/// Replaces a lost node, and waits only until the new node has joined the cell. It does not wait for the new node's
/// data to be repaired, because the repair may require the other lost nodes to be replaced first.
async fn replace_until_joined(
    api: &Connection,
    cell_id: &CellId,
    node: NodeId,
    wait_seconds: u64,
) -> Result<(), CliError> {
    let clock = Clock::system();
    let deadline = clock.now() + Duration::from_secs(wait_seconds);
    let mut cell = api.call(cells::REPLACE_LOST_NODE.with_ids(cell_id, &node)).await?;
    while cell.nodes.iter().any(|member| member.node == node) {
        if clock.now() >= deadline {
            return Err(CliError::Failed(format!(
                "node {cell_id}-{node} is still being replaced; see `bulkhead cell show {cell_id}`, and repeat the \
                 command for the nodes that it still lists"
            )));
        }
        tokio::time::sleep(POLL_INTERVAL).await;
        cell = api.call(cells::SHOW.with_ids(cell_id)).await?;
    }

    Progress::start().log(clock.wall_time(), &format!("A new node has taken over from {cell_id}-{node}."));
    Ok(())
}

/// Replaces a node without prompting for confirmation, and waits up to `wait_seconds`.
pub async fn replace_and_wait(
    api: &Connection,
    cell_id: &CellId,
    node: NodeId,
    is_lost: bool,
    wait_seconds: u64,
) -> Result<Output, CliError> {
    let clock = Clock::system();
    let mut progress = Progress::start();
    let deadline = clock.now() + Duration::from_secs(wait_seconds);
    let endpoint = if is_lost { cells::REPLACE_LOST_NODE } else { cells::REPLACE_NODE };
    let mut cell = api.call(endpoint.with_ids(cell_id, &node)).await?;
    let initial_replacement = cell.replacement.clone();
    let mut last_printed_step = None;
    let mut last_printed_wait_reason = None;

    while let Some(replacement) = &cell.replacement
        && clock.now() < deadline
    {
        if last_printed_step.replace(replacement.step) != Some(replacement.step) {
            progress.log(replacement.step_entered_at, &describe_progress(cell_id, replacement));
        }

        progress.update_bar_only(&format!("Replacing node {cell_id}-{}", replacement.old), ProgressAmount::Unknown);
        if let Some(operation_id) = cell.last_operation_id {
            let operation = api.call(operations::SHOW.with_ids(&operation_id)).await?;
            // A message that was recorded after the current step began tells what the step is waiting for.
            let last_step = operation.steps.into_iter().last();
            let wait_reason =
                last_step.filter(|step| step.at > replacement.step_entered_at).map(|step| step.description);

            if let Some(message) = wait_reason
                .filter(|message| last_printed_wait_reason.replace(message.clone()).as_ref() != Some(message))
            {
                progress.log(clock.wall_time(), &format!("Replacement status: {message}"));
            }
        }

        tokio::time::sleep(POLL_INTERVAL).await;
        cell = api.call(cells::SHOW.with_ids(cell_id)).await?;
    }

    // If no replacement is running but the old node is still a member, this replacement was interrupted by the
    // replacement of another node that was declared lost.
    if cell.replacement.is_none() && cell.nodes.iter().any(|member| member.node == node) {
        return Err(CliError::Failed(format!(
            "node {cell_id}-{node} was not replaced because a lost node took priority; run the command again"
        )));
    }

    let new_node_note =
        initial_replacement.map(|replacement| format!(" with {cell_id}-{}", replacement.new)).unwrap_or_default();
    let text = match &cell.replacement {
        None => format!("Replaced node {cell_id}-{node}{new_node_note}.\n"),
        Some(replacement) if wait_seconds == 0 => describe_progress(cell_id, replacement),
        Some(replacement) => {
            let timeout = format_duration(Duration::from_secs(wait_seconds));
            let progress_text = describe_progress(cell_id, replacement);
            let hint = format!("Keep waiting with `bulkhead node replace {cell_id}-{}`.", replacement.old);
            return Err(CliError::Failed(format!(
                "the replacement is not complete after {timeout}. {progress_text}{hint}"
            )));
        }
    };

    let damaged_objects = damage::fetch_damaged_objects(api, |object| object.cell == *cell_id).await?;
    let damage_report = api.add_account_names(&damage::format_objects(&damaged_objects)).await;
    Ok(Output::new(text + &damage_report, &cell).with_exit_status(u8::from(!damage_report.is_empty())))
}

/// Describes the progress of a replacement in one sentence.
pub fn describe_progress(cell: &CellId, replacement: &NodeReplacement) -> String {
    let NodeReplacement { old, new, step, .. } = replacement;
    let step = match step {
        ReplaceStep::Joining if replacement.planned_node.is_none() => "is waiting for a machine to run on",
        ReplaceStep::Joining => "is catching up",
        ReplaceStep::TakingOver => "is taking over",
        ReplaceStep::Repairing => "is serving requests while its data is copied",
    };
    format!("Replacing {cell}-{old} with {cell}-{new}: the new node {step}.\n")
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::Parser;

    #[derive(Parser)]
    struct CommandLine {
        #[command(flatten)]
        replace: ReplaceNodeCommand,
    }

    #[test]
    fn node_is_specified_by_name_or_by_cell_and_number() {
        let parse_target = |line: &str| {
            CommandLine::try_parse_from(format!("replace {line}").split_whitespace()).ok()?.replace.target_node().ok()
        };
        for line in ["eu-1-2", "--node eu-1-2", "--cell eu-1 --node 2", "--cell eu-1 --node eu-1-2 --yes"] {
            assert_eq!(parse_target(line), Some(("eu-1".parse().expect("a valid name"), NodeId(2))), "{line}");
        }
        for line in ["", "2", "c1", "c1-", "c1-2 --cell c2", "c1-2 --node 3"] {
            assert_eq!(parse_target(line), None, "{line}");
        }
    }
}
