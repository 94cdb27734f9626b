//! `bulkhead node replace`: starts a replacement and waits until the new node holds all its chunks.

use super::{CliError, Connection, Output, damage, question::Yes};
use crate::{
    endpoints::{cells, operations},
    limits::REPLACE_WAIT_SECONDS,
    progress::{Amount, Progress},
};
use bulkhead_api::{ReplaceStep, Replacement};
use bulkhead_control_plane::limits::POLL_PAUSE;
use bulkhead_model::{CellId, NodeId, error_text::StepKind, text::duration};
use bulkhead_service::env::Clock;
use clap::Args;
use std::time::Duration;

#[derive(Debug, Args)]
pub struct Replace {
    /// Node to replace, such as c1-2.
    #[arg(value_name = "NODE", value_parser = node, required_unless_present = "node", conflicts_with = "node")]
    name: Option<Node>,
    /// Further lost nodes of the same cell. The new nodes copy their data at the same time.
    #[arg(value_name = "MORE", value_parser = node, requires = "lost")]
    more: Vec<Node>,
    /// Cell of the node, if you specify the node by number.
    #[arg(long)]
    cell: Option<CellId>,
    /// Name or number of the node, as an alternative to the NODE argument.
    #[arg(long, value_parser = node)]
    node: Option<Node>,
    /// Treat the node's data as permanently lost.
    ///
    /// The replacement does not wait for the node, even if it held the last copy of some objects, and interrupts any
    /// other replacement in the cell. Requires an admin token.
    #[arg(long)]
    lost: bool,
    #[command(flatten)]
    yes: Yes,
    /// Seconds to wait for completion; 0 returns immediately. The replacement continues in the background.
    #[arg(long, value_name = "SECONDS", default_value_t = REPLACE_WAIT_SECONDS)]
    wait: u64,
}

/// A node as written on the command line: `c1-2` or `2`.
#[derive(Debug, Clone)]
struct Node {
    cell: Option<CellId>,
    id: NodeId,
}

const EXPECTED: &str = "expected a node name such as c1-2, or a node number together with --cell";

fn node(text: &str) -> Result<Node, &'static str> {
    let (cell, number) = match text.rsplit_once('-') {
        Some((cell, number)) => (Some(cell.parse::<CellId>().map_err(|_| EXPECTED)?), number),
        None => (None, text),
    };
    Ok(Node { cell, id: number.parse().map(NodeId).map_err(|_| EXPECTED)? })
}

impl Replace {
    fn target(&self) -> Result<(CellId, NodeId), String> {
        let Node { cell, id } = self.name.as_ref().or(self.node.as_ref()).ok_or(EXPECTED)?;
        match (cell, &self.cell) {
            (Some(own), Some(given)) if own != given => Err(format!("node {own}-{id} is not in cell {given}")),
            (Some(cell), _) | (None, Some(cell)) => Ok((cell.clone(), *id)),
            (None, None) => Err(EXPECTED.into()),
        }
    }

    pub async fn run(self, api: &Connection) -> Result<Output, CliError> {
        let (cell, mut node) = self.target().map_err(CliError::Refused)?;
        if self.more.iter().any(|other| other.cell.as_ref().is_some_and(|other| *other != cell)) {
            return Err(CliError::Refused("all nodes must be in the same cell".into()));
        }
        let loss = if self.lost { " Data that exists only on this node will be lost." } else { "" };
        for node in [node].into_iter().chain(self.more.iter().map(|other| other.id)) {
            self.yes.ask(&format!("This permanently replaces node {cell}-{node} with a new node.{loss}"))?;
        }

        for next in &self.more {
            take_over(api, &cell, node, self.wait).await?;
            node = next.id;
        }
        run(api, &cell, node, self.lost, self.wait).await
    }
}

/// Replaces a lost node, and waits only until the new node is a member. Its repair may need the other new nodes.
async fn take_over(api: &Connection, id: &CellId, node: NodeId, wait: u64) -> Result<(), CliError> {
    let clock = Clock::system();
    let deadline = clock.now() + Duration::from_secs(wait);
    let mut cell = api.call(cells::REPLACE_LOST_NODE.of(id, &node)).await?;
    while cell.nodes.iter().any(|known| known.node == node) {
        if clock.now() >= deadline {
            return Err(CliError::Refused(format!(
                "node {id}-{node} is still being replaced; see `bulkhead cell show {id}`, and repeat the command for \
                 the nodes that it still lists"
            )));
        }
        tokio::time::sleep(POLL_PAUSE).await;
        cell = api.call(cells::SHOW.of(id)).await?;
    }
    Progress::start().log(clock.wall(), &format!("A new node has taken over from {id}-{node}."));
    Ok(())
}

/// Replaces a node without asking for confirmation, and waits up to `wait` seconds.
pub async fn run(api: &Connection, id: &CellId, node: NodeId, lost: bool, wait: u64) -> Result<Output, CliError> {
    let clock = Clock::system();
    let mut display = Progress::start();
    let deadline = clock.now() + Duration::from_secs(wait);
    let call = if lost { cells::REPLACE_LOST_NODE } else { cells::REPLACE_NODE };
    let mut cell = api.call(call.of(id, &node)).await?;
    let begun = cell.replacement.clone();
    let mut told = None;
    let mut trouble = None;
    while let Some(replacement) = &cell.replacement
        && clock.now() < deadline
    {
        if told.replace(replacement.step) != Some(replacement.step) {
            display.log(replacement.since, &progress(id, replacement));
        }
        display.draw(&format!("Replacing node {id}-{}", replacement.old), Amount::Unknown);
        if let Some(number) = cell.operation {
            let operation = api.call(operations::SHOW.of(&number)).await?;
            let last = operation
                .steps
                .into_iter()
                .last()
                .map(|step| step.what)
                .filter(|what| matches!(StepKind::from_text(what), StepKind::Blocked | StepKind::Verifying));
            if let Some(what) = last.filter(|what| trouble.replace(what.clone()).as_ref() != Some(what)) {
                display.log(clock.wall(), &format!("The replacement {what}"));
            }
        }
        tokio::time::sleep(POLL_PAUSE).await;
        cell = api.call(cells::SHOW.of(id)).await?;
    }
    // Another replacement may have taken the place of this one.
    if cell.replacement.is_none() && cell.nodes.iter().any(|known| known.node == node) {
        return Err(CliError::Refused(format!(
            "node {id}-{node} was not replaced because a lost node took priority; run the command again"
        )));
    }
    let new = begun.map(|begun| format!(" with {id}-{}", begun.new)).unwrap_or_default();
    let text = match &cell.replacement {
        None => format!("Replaced node {id}-{node}{new}.\n"),
        Some(replacement) if wait == 0 => progress(id, replacement),
        Some(replacement) => {
            let waited = duration(Duration::from_secs(wait));
            let state = progress(id, replacement);
            let hint = format!("Keep waiting with `bulkhead node replace {id}-{}`.", replacement.old);
            return Err(CliError::Refused(format!("the replacement is not complete after {waited}. {state}{hint}")));
        }
    };
    let damaged = damage::objects(api, |object| object.cell == *id).await?;
    let damaged = api.with_names(&damage::text(&damaged)).await;
    Ok(Output::new(text + &damaged, &cell).ending_with(u8::from(!damaged.is_empty())))
}

/// The progress of a replacement, in a sentence.
pub fn progress(cell: &CellId, replacement: &Replacement) -> String {
    let Replacement { old, new, step, .. } = replacement;
    let step = match step {
        ReplaceStep::Joining => "is catching up",
        ReplaceStep::Swapping => "is taking over",
        ReplaceStep::Repairing => "is serving requests while its data is copied",
    };
    format!("Replacing {cell}-{old} with {cell}-{new}: the new node {step}.\n")
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::Parser;

    #[derive(Parser)]
    struct Line {
        #[command(flatten)]
        replace: Replace,
    }

    #[test]
    fn a_node_is_specified_by_name_or_by_cell_and_number() {
        let target =
            |line: &str| Line::try_parse_from(format!("replace {line}").split_whitespace()).ok()?.replace.target().ok();
        for line in ["eu-1-2", "--node eu-1-2", "--cell eu-1 --node 2", "--cell eu-1 --node eu-1-2 --yes"] {
            assert_eq!(target(line), Some(("eu-1".parse().expect("a label"), NodeId(2))), "{line}");
        }
        for line in ["", "2", "c1", "c1-", "c1-2 --cell c2", "c1-2 --node 3"] {
            assert_eq!(target(line), None, "{line}");
        }
    }
}
