//! Describes the problems that the checks of the backup target have found. Performs no I/O.

use crate::directory::record::backups::{TargetCheck, TargetChecks};
use bulkhead_api::health::ProblemKind;
use bulkhead_model::text;
use std::collections::BTreeSet;

const SHARE_TARGET_REMEDY: &str =
    "give every control plane machine the same target and key, and every worker the same target, at the same paths";

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TargetProblem {
    pub kind: ProblemKind,
    pub description: String,
    pub remedy: String,
}

/// Returns at most one problem of each kind.
pub fn target_problems(checks: &TargetChecks) -> Vec<TargetProblem> {
    let unusable = error_problem(checks).or_else(|| missing_backup_problem(checks));
    unusable.into_iter().chain(fleet_host_problem(checks)).collect()
}

fn process_names(checks: &TargetChecks, is_affected: impl Fn(&TargetCheck) -> bool) -> String {
    let affected = checks.0.iter().filter(|check| is_affected(check));
    affected.map(|check| check.process_name.as_str()).collect::<Vec<_>>().join(", ")
}

fn error_problem(checks: &TargetChecks) -> Option<TargetProblem> {
    let error = checks.0.iter().find_map(|check| check.error.as_ref())?;
    let names = process_names(checks, |check| check.error.is_some());
    Some(TargetProblem {
        kind: ProblemKind::BackupTargetUnusable,
        description: format!("{names} cannot use the target: {error}"),
        remedy: SHARE_TARGET_REMEDY.into(),
    })
}

fn missing_backup_problem(checks: &TargetChecks) -> Option<TargetProblem> {
    let accounts: BTreeSet<_> = checks.0.iter().flat_map(|check| &check.missing_backups).copied().collect();
    let first = accounts.first()?;
    let names = process_names(checks, |check| !check.missing_backups.is_empty());
    let others = match accounts.len() - 1 {
        0 => String::new(),
        count => format!(" and {}", text::format_count(count, "other account")),
    };

    let is_lost = checks.0.iter().all(|check| check.missing_backups.contains(first));
    Some(TargetProblem {
        kind: ProblemKind::BackupTargetUnusable,
        description: format!("{names} cannot find the latest backup of account {first}{others}"),
        remedy: if is_lost { format!("bulkhead backup start {first}") } else { SHARE_TARGET_REMEDY.into() },
    })
}

fn fleet_host_problem(checks: &TargetChecks) -> Option<TargetProblem> {
    let host = checks.0.iter().find_map(|check| check.fleet_host.as_ref())?;
    Some(TargetProblem {
        kind: ProblemKind::BackupTargetOnFleetHost,
        description: format!("the target is on host {host}, so the backups would be lost together with the fleet"),
        remedy: "set a target outside the fleet, such as another S3 store or a network file system".into(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::directory::record::backups::TargetChecker;
    use bulkhead_model::{AccountId, NodeId, Timestamp};

    const ACCOUNT: AccountId = AccountId::PROBE;
    const BACKUP_TIME: Timestamp = Timestamp(5);

    fn passed(node: u64) -> TargetCheck {
        TargetCheck {
            checker: TargetChecker::ControlPlane(NodeId(node)),
            process_name: format!("n{node}"),
            error: None,
            missing_backups: BTreeSet::new(),
            newest_backup_at: None,
            fleet_host: None,
        }
    }

    fn failed(node: u64) -> TargetCheck {
        TargetCheck { error: Some("no key".into()), newest_backup_at: Some(BACKUP_TIME), ..passed(node) }
    }

    fn missing(node: u64) -> TargetCheck {
        TargetCheck { error: None, missing_backups: [ACCOUNT].into(), ..failed(node) }
    }

    #[test]
    fn backup_is_unreadable_only_if_no_node_can_read_it() {
        let is_unreadable = |checks: Vec<TargetCheck>, at| TargetChecks(checks).is_unreadable(ACCOUNT, at);
        let worker = TargetCheck { checker: TargetChecker::Worker("w".into()), ..passed(0) };

        assert!(!is_unreadable(Vec::new(), BACKUP_TIME));
        assert!(!is_unreadable(vec![passed(1), failed(2)], BACKUP_TIME));
        assert!(is_unreadable(vec![missing(1), failed(2), worker], BACKUP_TIME));
        assert!(!is_unreadable(vec![failed(1)], Timestamp(6)), "the backup is newer than the check");
    }

    #[test]
    fn failures_of_several_nodes_are_one_problem() {
        assert_eq!(target_problems(&TargetChecks(vec![passed(1)])), []);

        let problems = target_problems(&TargetChecks(vec![passed(1), failed(2), failed(3)]));
        let descriptions: Vec<_> = problems.iter().map(|problem| problem.description.as_str()).collect();
        assert_eq!(descriptions, ["n2, n3 cannot use the target: no key"]);
    }

    #[test]
    fn new_backup_is_the_remedy_only_if_no_process_finds_the_latest() {
        let remedy = |checks: Vec<TargetCheck>| target_problems(&TargetChecks(checks)).remove(0).remedy;

        assert_eq!(remedy(vec![missing(1), missing(2)]), format!("bulkhead backup start {ACCOUNT}"));
        assert_eq!(remedy(vec![passed(1), missing(2)]), SHARE_TARGET_REMEDY);
    }
}
