//! Objects that are damaged on all nodes of a cell.

use super::{Found, outage};
use crate::limits::damage::DAMAGED_OBJECTS_SHOWN;
use bulkhead_model::{
    CellId,
    api::{control_plane::DamagedObject, health::Kind},
    text,
};

/// Replaces the nodes' counts of lost chunks among the problems of a cell by the objects of those chunks. The counts stay if no object is known.
pub fn list_damaged(cell: &CellId, objects: &[DamagedObject], found: &mut Vec<Found>) {
    if objects.is_empty() {
        return;
    }
    found.retain(|one| one.kind != Kind::DataUnreadable);
    found.extend(objects.iter().take(DAMAGED_OBJECTS_SHOWN).map(|object| {
        let (what, help) = match object.is_unrecoverable {
            true => {
                ("no other cell or backup has an intact copy", "ask the tenant to upload the object again or delete it")
            }
            false => (
                "searching other cells and backups for an intact copy",
                "wait; if this persists, check that the account's other cells and the backup target are reachable",
            ),
        };
        let (subject, what) = (format!("object {object}, in cell {cell}"), format!("damaged on all nodes; {what}"));
        outage(Kind::DataUnreadable, &subject, what, "the object cannot be read", help)
    }));
    if objects.len() > DAMAGED_OBJECTS_SHOWN {
        let what = format!(
            "at least {} damaged on all nodes",
            text::count(objects.len() - DAMAGED_OBJECTS_SHOWN, "more object")
        );
        let subject = format!("cell {cell}");
        found.push(outage(Kind::DataUnreadable, &subject, what, "the objects cannot be read", "bulkhead cell damaged"));
    }
}
