//! The operator's commands in a run with timelines.

use super::{Checked, Timeline, model::Backup};
use crate::fleet::{
    features::{Invariant, revocations},
    operator::CommandResult,
    steps::ACCOUNT_COUNT,
};
use bulkhead_api::{
    AccountBackupStatus,
    health::{HealthReport, Problem, ProblemKind},
};

pub const COPY_PROBLEM: ProblemKind = ProblemKind::OlderCopy;
pub const CLOCK_PROBLEM: ProblemKind = ProblemKind::ClockJumped;
/// The problems that must end once the faults have. The others are about parts that these runs lack, such as hosts.
const BACKUP_AND_CLOCK_PROBLEMS: [ProblemKind; 6] = [
    COPY_PROBLEM,
    CLOCK_PROBLEM,
    ProblemKind::AccountBackupMissing,
    ProblemKind::AccountBackupOld,
    ProblemKind::BackupTargetUnusable,
    ProblemKind::ClockSkew,
];
/// The number of writes to the target that a failed run prints.
const LOGGED_TARGET_WRITES: usize = 40;

fn describe(problem: &Problem) -> String {
    let Problem { kind, subject, description, recommended_action, .. } = problem;
    format!("health reports {}: {subject}: {description} ({recommended_action})", kind.name())
}

impl Timeline<'_> {
    pub(super) async fn run_command(&self, command_line: &str) -> CommandResult {
        self.fleet.run_cli_and_record("command", None, command_line.into()).await
    }

    pub(super) async fn run_until_success(&self, invariant: Invariant, command_line: &str) -> Checked<CommandResult> {
        let attempt = async || {
            let result = self.run_command(command_line).await;
            if result.is_success() { Ok(result) } else { Err(format!("`{command_line}` fails: {}", result.text)) }
        };
        self.eventually(invariant, attempt).await
    }

    pub(super) async fn run_backup_command(&self, account: usize) -> CommandResult {
        self.run_command(&format!("backup start {} --wait 8", self.fleet.account_id(account))).await
    }

    pub(super) async fn back_up_all(&mut self) -> Checked {
        for account in 0..ACCOUNT_COUNT {
            self.back_up(account).await?;
        }
        Ok(())
    }

    pub(super) async fn back_up(&mut self, account: usize) -> Checked {
        let is_backed_up = self.back_up_unless_older_copy(account).await?;
        self.require(is_backed_up, Invariant::OriginalIgnoresCopy, || "the server takes itself for a copy".into())
    }

    /// Backs up an account, and returns whether it could. It cannot only if `health` reports an older copy.
    pub(super) async fn back_up_unless_older_copy(&mut self, account: usize) -> Checked<bool> {
        let attempt = async || {
            let result = self.run_backup_command(account).await;
            if result.is_success() {
                return Ok(result.json::<Vec<AccountBackupStatus>>()?.pop().and_then(|status| status.last_backup));
            }
            match self.find_problem(COPY_PROBLEM).await? {
                Some(_) => Ok(None),
                None => Err(format!("a backup fails: {}", result.text)),
            }
        };

        let Some(point) = self.eventually(Invariant::OriginalIgnoresCopy, attempt).await? else { return Ok(false) };
        if !self.server.is_test_copy {
            let state_index = self.target.states[account].len();
            self.record_change(account);
            self.target.backups.push(Backup { account, point, state_index, finished_at: self.fleet.now_ms() });
            if account == revocations::ACCOUNT {
                self.target.revoked.extend(&self.server.revoked);
            }
        }
        Ok(true)
    }

    /// Drills the latest backup. Three servers would need a second cell for that.
    pub(super) async fn drill(&self, account: usize) -> Checked {
        if !self.fleet.layout.has_standalone_cell {
            return Ok(());
        }

        let command_line = format!("backup drill {} --wait 30", self.fleet.account_id(account));
        self.run_until_success(Invariant::BackupsRestorable, &command_line).await.map(drop)
    }

    pub(super) async fn resume_paused_rules(&self) -> Checked {
        for account in 0..ACCOUNT_COUNT {
            let command_line = format!("account timers {} --confirm --yes", self.fleet.account_id(account));
            self.run_until_success(Invariant::OperationsFinish, &command_line).await?;
        }
        Ok(())
    }

    async fn find_problem(&self, kind: ProblemKind) -> Result<Option<Problem>, String> {
        let report: HealthReport = self.fleet.query_cli("health").await?;
        Ok(report.problems.into_iter().find(|problem| problem.kind == kind))
    }

    pub(super) async fn wait_for_problem(&self, kind: ProblemKind, invariant: Invariant) -> Checked {
        let is_reported = async || {
            let problem = self.find_problem(kind).await?.ok_or_else(|| format!("health omits {}", kind.name()))?;
            self.fleet.log(describe(&problem));
            Ok(())
        };
        self.eventually(invariant, is_reported).await
    }

    pub(super) async fn wait_for_end_of_problem(&self, kind: ProblemKind, invariant: Invariant) -> Checked {
        let has_ended = async || self.find_problem(kind).await?.map_or(Ok(()), |problem| Err(describe(&problem)));
        self.eventually(invariant, has_ended).await
    }

    /// Checks that the server does not take itself for a copy. That state lasts, so a later backup would show it too.
    pub(super) async fn check_is_original(&self) -> Checked {
        self.wait_for_end_of_problem(COPY_PROBLEM, Invariant::OriginalIgnoresCopy).await
    }

    /// Checks that no problem with backups or clocks remains, and that none needs a command.
    pub(super) async fn check_health(&self) -> Checked {
        let is_healthy = async || {
            let report: HealthReport = self.fleet.query_cli("health").await?;
            let problem = report.problems.iter().find(|problem| BACKUP_AND_CLOCK_PROBLEMS.contains(&problem.kind));
            problem.map_or(Ok(()), |problem| Err(describe(problem)))
        };
        self.eventually(Invariant::OperationsFinish, is_healthy).await
    }

    /// Prints what is needed to understand a broken rule.
    pub(super) async fn log_diagnostics(&self) {
        let fleet = self.fleet;
        fleet.log(format!("# site {} has a clock error of {} ms", self.server.site, self.clock_error_ms));
        for command_line in ["health", "backup list", "backup list --stored"] {
            fleet.log(format!("# {command_line}: {}", fleet.run_cli(command_line).await.text));
        }
        for Backup { account, point, .. } in &self.target.backups {
            fleet.log(format!("# account {account} had the backup {point:?}"));
        }

        let writes = self.target_writes.all();
        for (site, request_line) in &writes[writes.len().saturating_sub(LOGGED_TARGET_WRITES)..] {
            fleet.log(format!("# site {site} sent {request_line}"));
        }
    }
}
