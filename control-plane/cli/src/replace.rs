//! `bulkhead node replace`: begins a replacement and waits until the new node holds all its chunks.

use super::{CliError, Connection, Output, damage};
use crate::{
    endpoints::{cells, operations},
    limits::REPLACE_WAIT_SECONDS,
};
use bulkhead_control_plane::{cells::rules::troubles::CANNOT_GO_ON, limits::POLL_PAUSE};
use bulkhead_model::{
    CellId, NodeId,
    api::control_plane::{ReplaceStep, Replacement},
};
use bulkhead_service::env::Clock;
use clap::Args;
use std::time::Duration;

#[derive(Debug, Args)]
pub struct Replace {
    /// Cell of the node.
    #[arg(long)]
    pub cell: CellId,
    /// Number of the node to replace, as `bulkhead cell show` lists it.
    #[arg(long, value_parser = number)]
    pub node: NodeId,
    /// The node's data is gone for good: do not wait for the node, even if it held the last copy of some objects. Also interrupts the replacement of
    /// another node. Needs a token with role admin.
    #[arg(long)]
    pub lost: bool,
    /// Seconds to wait for the replacement; 0 returns at once. The replacement continues either way.
    #[arg(long, default_value_t = REPLACE_WAIT_SECONDS)]
    pub wait: u64,
}

fn number(text: &str) -> Result<NodeId, &'static str> {
    text.parse().map(NodeId).map_err(|_| "expected the number of a node, as `bulkhead cell show CELL` lists them")
}

impl Replace {
    pub async fn run(self, api: &Connection) -> Result<Output, CliError> {
        let clock = Clock::system();
        let deadline = clock.now() + Duration::from_secs(self.wait);
        let call = if self.lost { cells::REPLACE_LOST_NODE } else { cells::REPLACE_NODE };
        let mut cell = api.call(call.of(&self.cell, &self.node)).await?;
        let (begun, mut told, mut trouble) = (cell.replacement.clone(), None, None);
        while let Some(replacement) = &cell.replacement
            && clock.now() < deadline
        {
            if told.replace(replacement.step) != Some(replacement.step) {
                eprint!("{}", progress(replacement));
            }
            if let Some(number) = cell.operation {
                let operation = api.call(operations::SHOW.of(&number)).await?;
                let last = operation
                    .steps
                    .into_iter()
                    .last()
                    .map(|step| step.what)
                    .filter(|what| what.starts_with(CANNOT_GO_ON));
                if let Some(what) = last.filter(|what| trouble.replace(what.clone()).as_ref() != Some(what)) {
                    eprintln!("It {what}");
                }
            }
            tokio::time::sleep(POLL_PAUSE).await;
            cell = api.call(cells::SHOW.of(&self.cell)).await?;
        }
        // Another replacement may have taken the place of this one.
        if cell.replacement.is_none() && cell.nodes.iter().any(|known| known.node == self.node) {
            return Err(CliError::Refused(format!(
                "node {} was not replaced, because a lost node was replaced first. Repeat the command.",
                self.node
            )));
        }
        let new = begun.map(|begun| begun.new.to_string()).unwrap_or_default();
        let text = match &cell.replacement {
            None => format!("Node {} of cell {} is replaced by node {new}.\n", self.node, self.cell),
            Some(replacement) if self.wait == 0 => progress(replacement),
            Some(replacement) => {
                let (seconds, progress) = (self.wait, progress(replacement));
                return Err(CliError::Refused(format!(
                    "the replacement is not complete after {seconds} s. {progress}Keep waiting with `bulkhead node replace --cell {0} --node {1}`.",
                    self.cell, replacement.old
                )));
            }
        };
        // The new node has every chunk that exists, so damaged objects are no failure of the replacement.
        let damaged = damage::objects(api, |object| object.cell == self.cell).await?;
        Ok(Output::new(text + &damage::text(&damaged), &cell))
    }
}

/// The progress of a replacement, in a sentence.
pub fn progress(replacement: &Replacement) -> String {
    let Replacement { old, new, step, .. } = replacement;
    let step = match step {
        ReplaceStep::Joining => "is catching up",
        ReplaceStep::Swapping => "is taking its place",
        ReplaceStep::Repairing => "has taken its place, and its chunks are being copied to it",
    };
    format!("Node {new} replaces node {old}: it {step}. This continues in the background.\n")
}
