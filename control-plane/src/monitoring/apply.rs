//! Stores the results of probes.

use super::read::probe_history;
use crate::directory::{
    change_set::{ApplyResult, ChangeSet},
    command::{CommandResult, probes::ProbeResults},
    keys,
};
use bulkhead_model::CellId;

pub fn record_probes(changes: &mut ChangeSet<'_>, cell: &CellId, results: ProbeResults) -> ApplyResult {
    let mut history = probe_history(changes.view, cell)?;
    history.add(changes.command_time(), results);
    changes.put(keys::META, keys::probe_results(cell), &history);
    Ok(CommandResult::Ok)
}
