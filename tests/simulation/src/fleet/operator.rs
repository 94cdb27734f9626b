//! The simulated operator, who runs the real `bulkhead` command line.

use super::{
    features::Invariant,
    history::Outcome,
    programs::{CellNumber, cell_number},
    run::Fleet,
    steps::{ACCOUNT_COUNT, Step},
};
use bulkhead_api::Account;
use bulkhead_cli::{Arguments, CliError, Output};
use bulkhead_model::AccountId;
use clap::FromArgMatches as _;
use serde::de::DeserializeOwned;

/// The option that limits how long the operator waits for an operation.
pub const WAIT_OPTION: &str = "--wait 8";

/// The parts of messages from which an operator learns that a failed command may still have an effect.
const UNKNOWN_OUTCOME_PHRASES: [&str; 8] = [
    "not answer",
    "not confirm",
    "not known",
    "no leader",
    "is under way:",
    "cannot go on",
    "cannot be reached",
    "the change is recorded",
];

pub fn reports_unknown_outcome(message: &str) -> bool {
    !message.contains("the directory is being") && UNKNOWN_OUTCOME_PHRASES.iter().any(|part| message.contains(part))
}

/// The result of a command.
pub struct CommandResult {
    pub started_at: u64,
    pub outcome: Outcome,
    pub text: String,
    output: Option<Output>,
}

impl CommandResult {
    pub fn is_success(&self) -> bool {
        self.outcome == Outcome::Succeeded
    }

    /// Parses the output that `--json` prints. The JSON is printed even if the command only partly succeeds.
    pub fn json<T: DeserializeOwned>(&self) -> Result<T, String> {
        let output = self.output.as_ref().ok_or_else(|| self.text.clone())?;
        Ok(serde_json::from_str(&output.render(true)).expect("the documented JSON"))
    }
}

impl Fleet {
    pub fn account_id(&self, account: usize) -> AccountId {
        self.tenant(account).id
    }

    pub fn account_index(&self, id: AccountId) -> usize {
        (0..ACCOUNT_COUNT)
            .find(|account| self.account_id(*account) == id)
            .expect("the id belongs to a simulated account")
    }

    /// Runs a command without recording it.
    pub async fn run_cli(&self, command_line: &str) -> CommandResult {
        let command_line =
            format!("bulkhead {command_line} --data . --endpoint {}", self.layout.control_plane_addresses().join(","));
        let matches = self.cli_parser.borrow_mut().try_get_matches_from_mut(command_line.split_whitespace());
        let arguments = matches.and_then(|mut matches| Arguments::from_arg_matches_mut(&mut matches));
        let started_at = self.now_ms();
        let arguments = arguments.unwrap_or_else(|error| panic!("{command_line}: {error}"));
        let health_failure_exits_as_warning =
            command_line.starts_with("bulkhead health") && arguments.failure_exit_status() < 2;
        let result = Box::pin(bulkhead_cli::run(arguments)).await;
        self.require(!health_failure_exits_as_warning || result.is_ok(), Invariant::HealthReportsRisks, || {
            "health only warns when it gets no answer".into()
        });

        let text = result.as_ref().map_or_else(ToString::to_string, |output| output.render(false));
        let outcome = match &result {
            Ok(output) if output.exit_status == 0 => Outcome::Succeeded,
            Err(CliError::Failed(reason)) if !reports_unknown_outcome(reason) => Outcome::Rejected,
            // The command failed so quickly that none of its calls can have reached the control plane.
            Err(CliError::Unreachable { .. }) if self.now_ms() - started_at < 8 => Outcome::Rejected,
            Ok(_) | Err(_) => Outcome::Unknown,
        };

        CommandResult {
            started_at,
            outcome,
            text: text.split_whitespace().collect::<Vec<_>>().join(" "),
            output: result.ok(),
        }
    }

    /// Runs a read-only command and parses its JSON output.
    pub async fn query_cli<T: DeserializeOwned>(&self, command_line: &str) -> Result<T, String> {
        self.run_cli(command_line).await.json()
    }

    /// Like [`Self::query_cli`], but retries, and panics if the command keeps failing. Use it only after the injected
    /// faults have ended.
    pub async fn query_cli_with_retries<T: DeserializeOwned>(&self, command_line: &str) -> T {
        self.eventually(async || self.query_cli(command_line).await)
            .await
            .unwrap_or_else(|reason| panic!("bulkhead {command_line}: {reason}"))
    }

    /// Runs a command, and records it as an event of this kind.
    pub async fn run_cli_and_record(
        &self,
        kind: &'static str,
        account: impl Into<Option<usize>>,
        command_line: String,
    ) -> CommandResult {
        let event_index = self.begin_event(kind, account.into(), command_line.clone());
        self.log(format!("bulkhead {command_line}"));
        let command_result = self.run_cli(&command_line).await;
        self.end_event(event_index, command_result.outcome);
        self.history_mut().events[event_index].output.clone_from(&command_result.text);
        self.log(format!("  {kind}: {:?}: {:.400}", command_result.outcome, command_result.text));
        command_result
    }

    /// Runs the command that a message suggests, if one starts with `prefix`.
    pub async fn run_suggested_command(&self, message: &str, prefix: &str) {
        if let Some(command_line) = message
            .split('`')
            .filter_map(|part| part.strip_prefix("bulkhead "))
            .find(|command_line| command_line.starts_with(prefix))
        {
            self.run_cli_and_record("advice", None, command_line.into()).await;
        }
    }

    /// The account as the operator sees it, or `None` if the fleet does not have it.
    pub async fn fetch_account(&self, account: usize) -> Result<Option<Account>, String> {
        let accounts: Vec<Account> = self.query_cli("account list").await?;
        Ok(accounts.into_iter().find(|account_record| account_record.account_id == self.account_id(account)))
    }

    /// The account's cell, or a guess if the control plane does not report it.
    pub async fn current_cell(&self, account: usize) -> CellNumber {
        let last_cell = self.history().events_of_kinds(account, &["put"]).filter_map(|event| event.cell).last();
        self.fetch_account(account)
            .await
            .ok()
            .flatten()
            .map(|account_record| cell_number(account_record.cell.as_str()))
            .or(last_cell)
            .unwrap_or(1)
    }

    /// Picks the cell that a step affects, which is usually the cell of the step's account.
    pub async fn pick_affected_cell(&self, step: Step) -> CellNumber {
        let current_cell = self.current_cell(step.account).await;
        step.try_pick("cell", &self.provisioner.cells())
            .filter(|_| !step.is_scripted() && step.with_chance_one_in("any cell", 3))
            .unwrap_or(current_cell)
    }

    /// Checks that `health` reports a problem whose kind or description contains `expected_text`, provided that
    /// `is_warning_required` returns true.
    pub async fn expect_health_warning(&self, expected_text: &str, is_warning_required: impl Fn() -> bool) {
        let command_result = self.run_cli("health").await;
        // An older copy is reported in place of the problems with its backups.
        let is_replaced = expected_text.starts_with("account-backup") && command_result.text.contains("older-copy");
        let is_unreported = command_result.output.is_some()
            && !is_replaced
            && !command_result.text.contains(expected_text)
            && !command_result.text.contains("health-unknown");
        self.increment_counter("health checks".into());
        self.require(!is_unreported || !is_warning_required(), Invariant::HealthReportsRisks, || {
            format!("{expected_text} is not reported: {}", command_result.text)
        });
    }
}
