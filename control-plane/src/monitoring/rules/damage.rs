//! Reports objects that are damaged on all nodes of a cell, or that need a disk or node that is out of service.

use super::{DetectedProblem, outage, warning};
use crate::limits::lost_chunks::DAMAGED_OBJECTS_LISTED_MAX;
use bulkhead_api::health::ProblemKind;
use bulkhead_model::{CellId, api::control_plane::DamagedObject, text};

/// Replaces the per-node counts of lost chunks in a cell's `problems` with a list of the affected objects. `damaged`
/// objects have no intact copy, and `unavailable` objects need a disk or node that is out of service. The counts are
/// kept if both lists are empty.
pub fn replace_counts_with_damaged_objects(
    cell: &CellId,
    damaged: &[DamagedObject],
    unavailable: &[DamagedObject],
    problems: &mut Vec<DetectedProblem>,
) {
    if damaged.is_empty() && unavailable.is_empty() {
        return;
    }
    problems.retain(|problem| problem.kind != ProblemKind::DataUnreadable);
    problems.extend(unavailable_problems(cell, unavailable));

    let (deleted, existing_objects): (Vec<_>, Vec<_>) = damaged.iter().partition(|object| object.is_deleted);
    if !deleted.is_empty() {
        let description =
            format!("undo logs have {} with damaged data", text::format_count(deleted.len(), "deleted object"));
        let impact = "a rewind would bring them back unreadable";
        let remediation = "wait until they expire from the undo logs; to list them, run bulkhead cell damaged";
        problems.push(warning(
            ProblemKind::DataUnreadable,
            &format!("undo logs of cell {cell}"),
            description,
            impact,
            remediation,
        ));
    }

    problems.extend(existing_objects.iter().take(DAMAGED_OBJECTS_LISTED_MAX).map(|object| {
        let (description, remediation) = match object.is_unrecoverable {
            true => ("no intact copy exists", "ask the tenant to upload the object again or delete it"),
            false => (
                "searching for an intact copy",
                "wait; if this persists, check that the backup target and any other copy of the account are reachable",
            ),
        };

        let subject = format!("object {object}, in cell {cell}");
        let description = format!("damaged; {description}");
        outage(ProblemKind::DataUnreadable, &subject, description, "the object cannot be read", remediation)
    }));

    if existing_objects.len() > DAMAGED_OBJECTS_LISTED_MAX {
        let description = format!(
            "at least {} damaged",
            text::format_count(existing_objects.len() - DAMAGED_OBJECTS_LISTED_MAX, "more object")
        );

        let subject = format!("cell {cell}");
        problems.push(outage(
            ProblemKind::DataUnreadable,
            &subject,
            description,
            "the objects cannot be read",
            "bulkhead cell damaged",
        ));
    }
}

fn unavailable_problems(cell: &CellId, objects: &[DamagedObject]) -> Vec<DetectedProblem> {
    let subjects =
        objects.iter().take(DAMAGED_OBJECTS_LISTED_MAX).map(|object| format!("object {object}, in cell {cell}"));
    let overflow_subject = (objects.len() > DAMAGED_OBJECTS_LISTED_MAX).then(|| format!("more objects in cell {cell}"));
    let description = "too many disks or machines are out of service";
    let remediation = "return them to service; if a disk's data is permanently lost, run bulkhead disk replace --lost";
    subjects
        .chain(overflow_subject)
        .map(|subject| outage(ProblemKind::DataUnreadable, &subject, description, "reads fail", remediation))
        .collect()
}
