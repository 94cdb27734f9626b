//! Stores the results of probes.

use super::read::probe_history;
use crate::directory::{
    change_set::{ChangeSet, Decision},
    command::{CommandResult, probes::ProbeResults},
    keys,
};
use bulkhead_model::CellId;

pub fn record_probes(changes: &mut ChangeSet<'_>, cell: &CellId, results: ProbeResults) -> Decision {
    let mut history = probe_history(changes.view, cell)?;
    history.add(changes.time(), results);
    changes.put(keys::META, keys::probe_results(cell), &history);
    Ok(CommandResult::Ok)
}
