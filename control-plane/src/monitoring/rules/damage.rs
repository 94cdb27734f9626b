//! Objects that are damaged on all nodes of a cell, or that need a disk or node that is out of service.

use super::{Found, outage, warning};
use crate::limits::damage::DAMAGED_OBJECTS_SHOWN;
use bulkhead_api::health::Kind;
use bulkhead_model::{CellId, api::control_plane::DamagedObject, text};

/// Replaces the nodes' counts of lost chunks among the problems of a cell by the objects of those chunks. The counts stay if no object is known.
pub fn list_damaged(cell: &CellId, objects: &[DamagedObject], unavailable: &[DamagedObject], found: &mut Vec<Found>) {
    if objects.is_empty() && unavailable.is_empty() {
        return;
    }
    found.retain(|one| one.kind != Kind::DataUnreadable);
    found.extend(of_unavailable(cell, unavailable));

    let (deleted, objects): (Vec<_>, Vec<_>) = objects.iter().partition(|object| object.is_deleted);
    if !deleted.is_empty() {
        let what = format!("undo logs have {} with damaged data", text::count(deleted.len(), "deleted object"));
        let tenants = "a rewind would bring them back unreadable";
        let help = "wait until they expire from the undo logs; to list them, run bulkhead cell damaged";
        found.push(warning(Kind::DataUnreadable, &format!("undo logs of cell {cell}"), what, tenants, help));
    }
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
        let subject = format!("object {object}, in cell {cell}");
        let what = format!("damaged on all nodes; {what}");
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

fn of_unavailable(cell: &CellId, objects: &[DamagedObject]) -> Vec<Found> {
    let named = objects.iter().take(DAMAGED_OBJECTS_SHOWN).map(|object| format!("object {object}, in cell {cell}"));
    let others = (objects.len() > DAMAGED_OBJECTS_SHOWN).then(|| format!("more objects in cell {cell}"));
    let what = "too many disks or nodes are out of service";
    let help = "return them to service; if a disk's data is permanently lost, run bulkhead disk replace --lost";
    named.chain(others).map(|subject| outage(Kind::DataUnreadable, &subject, what, "reads fail", help)).collect()
}
