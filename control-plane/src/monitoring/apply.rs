//! Stores the results of probes.

use super::read::probed;
use crate::directory::{
    change_set::ChangeSet,
    command::{Done, Outcome, probes::ProbeNote},
    keys,
};
use bulkhead_model::CellId;
use bulkhead_replica::StoreError;

pub fn note_probes(set: &mut ChangeSet<'_>, cell: &CellId, note: ProbeNote) -> Result<Outcome, StoreError> {
    let mut probed = probed(set.view, cell)?;
    probed.add(set.time(), note);
    set.put(keys::META, keys::probed(cell), &probed);
    Ok(Ok(Done::Ok))
}
