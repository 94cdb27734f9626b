//! Rules for secrets that an operator has to act on.

use super::{DetectedProblem, warning};
use bulkhead_api::health::ProblemKind;
use std::net::IpAddr;

fn problem(subject: &str, description: impl Into<String>, remediation: &str) -> DetectedProblem {
    warning(ProblemKind::SecretsNeedAttention, subject, description, "none", remediation)
}

pub fn stalled_rotation(waiting_for: &[String]) -> DetectedProblem {
    problem(
        "rotation of secrets",
        format!("is waiting for {}", waiting_for.join(", ")),
        "start what is down; if a host is lost: bulkhead host revoke HOST",
    )
}

pub fn interrupted_rotation() -> DetectedProblem {
    problem(
        "rotation of secrets",
        "was interrupted by a recovery, so the old secrets are still accepted",
        "bulkhead secret rotate --all",
    )
}

pub fn unsaved_backup_key() -> DetectedProblem {
    warning(
        ProblemKind::SecretsNeedAttention,
        "recovery file",
        "none has been saved with the current backup key and target, so no account counts as backed up",
        "none, but the backups would be unreadable after the loss of the data directory",
        "run `bulkhead recovery-file save FILE`, and keep FILE on another machine",
    )
}

pub fn outdated_recovery_file() -> DetectedProblem {
    problem(
        "recovery file",
        "lacks the secrets of the last rotation, so it cannot recover the fleet or its newest backups",
        "bulkhead recovery-file save FILE",
    )
}

/// `last_user` is the address of a process that has recently authenticated with the token alone.
pub fn accepted_machine_token(is_fleet_on_hosts: bool, last_user: Option<IpAddr>) -> DetectedProblem {
    let remediation = match is_fleet_on_hosts && last_user.is_none() {
        true => "bulkhead secret rotate machine-token",
        false => "give each process a certificate with its role, then retire the token; see docs/operators/tls.md",
    };
    let user = last_user.map(|address| format!("; {address} still needs it")).unwrap_or_default();
    problem(
        "machine token",
        format!("is still accepted, so a stolen machine is not confined to its own cell{user}"),
        remediation,
    )
}
