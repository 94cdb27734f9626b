//! Collects the state of the fleet's secrets for the health rules.

use crate::{
    context::Context,
    directory::read,
    limits::ROTATION_DURATION_EXPECTED,
    monitoring::rules::{DetectedProblem, secrets},
    provision::ProvisionError,
    rotation::{
        plan::{is_rotation_interrupted, rotation_status},
        saved_key,
    },
};
use bulkhead_model::Timestamp;

pub(super) fn problems(cx: &Context, now: Timestamp) -> Result<Vec<DetectedProblem>, ProvisionError> {
    let view = cx.directory.local_view();
    let mut problems = Vec::new();
    match rotation_status(cx, &view)? {
        Some(rotation) if rotation.started_at.plus(ROTATION_DURATION_EXPECTED) < now => {
            problems.push(secrets::stalled_rotation(&rotation.waiting_for));
        }
        None if is_rotation_interrupted(cx, &view)? => problems.push(secrets::interrupted_rotation()),
        None if saved_key::unsaved_digest(cx, &view)?.is_some() => problems.push(secrets::unsaved_backup_key()),
        None if read::secrets::history(&view)?.is_recovery_file_outdated => {
            problems.push(secrets::outdated_recovery_file());
        }
        Some(_) | None => {}
    }

    // A fleet on one machine has nothing to confine.
    let spans_machines = cx.api_addresses.iter().any(|address| !address.ip().is_loopback());
    if spans_machines && cx.process_reports.accepts_machine_token() {
        let is_fleet_on_hosts = cx.provisioner.host_provisioner().is_some();
        problems.push(secrets::accepted_machine_token(is_fleet_on_hosts, cx.process_reports.machine_token_user()));
    }

    Ok(problems)
}
