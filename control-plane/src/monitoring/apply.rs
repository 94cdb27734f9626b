//! Stores the results of probes.

use super::read::probed;
use crate::directory::{
    change_set::{ChangeSet, Decision},
    command::{Done, probes::ProbeNote},
    keys,
};
use bulkhead_model::CellId;

pub fn note_probes(set: &mut ChangeSet<'_>, cell: &CellId, note: ProbeNote) -> Decision {
    let mut probed = probed(set.view, cell)?;
    probed.add(set.time(), note);
    set.put(keys::META, keys::probed(cell), &probed);
    Ok(Done::Ok)
}
