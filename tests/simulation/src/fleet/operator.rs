//! The operator, who runs the real `bulkhead` command line.

use super::{
    features::Rule,
    history::Outcome,
    plan::{ACCOUNTS, Step},
    programs::{Cell, number},
    scenario::Fleet,
};
use bulkhead_api::Account;
use bulkhead_cli::{Arguments, CliError, Output};
use bulkhead_model::AccountId;
use clap::FromArgMatches as _;
use serde::de::DeserializeOwned;

/// How long the operator waits for an operation before turning to something else.
pub const WAIT: &str = "--wait 8";

/// The parts of messages from which an operator learns that a failed command may still have an effect.
const UNCERTAIN: [&str; 8] = [
    "not answer",
    "not confirm",
    "not known",
    "no leader",
    "is under way:",
    "cannot go on",
    "cannot be reached",
    "the change is recorded",
];

pub fn is_uncertain(message: &str) -> bool {
    !message.contains("the directory is being") && UNCERTAIN.iter().any(|part| message.contains(part))
}

/// The result of a command.
pub struct Told {
    pub began: u64,
    pub outcome: Outcome,
    pub text: String,
    output: Option<Output>,
}

impl Told {
    pub fn is_done(&self) -> bool {
        self.outcome == Outcome::Done
    }

    /// What `--json` prints. A command that skips something prints it too.
    pub fn json<T: DeserializeOwned>(&self) -> Result<T, String> {
        let output = self.output.as_ref().ok_or_else(|| self.text.clone())?;
        Ok(serde_json::from_str(&output.render(true)).expect("the documented JSON"))
    }
}

impl Fleet {
    pub fn id(&self, account: usize) -> AccountId {
        self.tenant(account).id
    }

    pub fn index(&self, id: AccountId) -> usize {
        (0..ACCOUNTS).find(|account| self.id(*account) == id).expect("nobody else has an account")
    }

    /// Runs a command without recording it.
    pub async fn execute(&self, line: &str) -> Told {
        let line = format!("bulkhead {line} --data . --endpoint {}", self.shape.apis().join(","));
        let matches = self.parser.borrow_mut().try_get_matches_from_mut(line.split_whitespace());
        let arguments = matches.and_then(|mut matches| Arguments::from_arg_matches_mut(&mut matches));
        let began = self.now();
        let arguments = arguments.unwrap_or_else(|error| panic!("{line}: {error}"));
        let is_mild = line.starts_with("bulkhead health") && arguments.failure_status() < 2;
        let result = bulkhead_cli::run(arguments).await;
        self.require(!is_mild || result.is_ok(), Rule::Health, || "health only warns when it gets no answer".into());
        let text = result.as_ref().map_or_else(ToString::to_string, |output| output.render(false));
        let outcome = match &result {
            Ok(output) if output.status == 0 => Outcome::Done,
            Err(CliError::Refused(why)) if !is_uncertain(why) => Outcome::Refused,
            // Too fast for any call to have succeeded before.
            Err(CliError::Unreachable { .. }) if self.now() - began < 8 => Outcome::Refused,
            Ok(_) | Err(_) => Outcome::Unknown,
        };
        Told { began, outcome, text: text.split_whitespace().collect::<Vec<_>>().join(" "), output: result.ok() }
    }

    /// Runs a command that changes nothing.
    pub async fn show<T: DeserializeOwned>(&self, line: &str) -> Result<T, String> {
        self.execute(line).await.json()
    }

    /// As [`Self::show`], in a fleet that has settled.
    pub async fn read<T: DeserializeOwned>(&self, line: &str) -> T {
        self.eventually(async || self.show(line).await).await.unwrap_or_else(|why| panic!("bulkhead {line}: {why}"))
    }

    /// Runs a command, and records it as an event of this kind.
    pub async fn command(&self, kind: &'static str, account: impl Into<Option<usize>>, line: String) -> Told {
        let event = self.begin(kind, account.into(), line.clone());
        self.log(format!("bulkhead {line}"));
        let told = self.execute(&line).await;
        self.end(event, told.outcome);
        self.history_mut().events[event].output.clone_from(&told.text);
        self.log(format!("  {kind}: {:?}: {:.400}", told.outcome, told.text));
        told
    }

    /// Runs the command that a message suggests, if one starts with these words.
    pub async fn follow_advice(&self, message: &str, words: &str) {
        if let Some(line) =
            message.split('`').filter_map(|part| part.strip_prefix("bulkhead ")).find(|line| line.starts_with(words))
        {
            self.command("advice", None, line.into()).await;
        }
    }

    /// The account as the operator sees it, or `None` if the fleet does not have it.
    pub async fn account(&self, account: usize) -> Result<Option<Account>, String> {
        let all: Vec<Account> = self.show("account list").await?;
        Ok(all.into_iter().find(|one| one.account_id == self.id(account)))
    }

    /// The account's cell, or a guess if the control plane does not say.
    pub async fn home(&self, account: usize) -> Cell {
        let last = self.history().of(account, &["put"]).filter_map(|event| event.cell).last();
        self.account(account).await.ok().flatten().map(|known| number(known.cell.as_str())).or(last).unwrap_or(1)
    }

    /// The cell at which a step is aimed: usually that of its account.
    pub async fn target(&self, step: Step) -> Cell {
        let home = self.home(step.account).await;
        step.pick_any("cell", &self.provisioner.cells())
            .filter(|_| !step.is_aimed() && step.one_in("any cell", 3))
            .unwrap_or(home)
    }

    /// Checks that `health` reports a problem whose kind or text has this word, for as long as `is_at_risk`.
    pub async fn expect_warning(&self, word: &str, is_at_risk: impl Fn() -> bool) {
        let told = self.execute("health").await;
        let is_silent = told.output.is_some() && !told.text.contains(word) && !told.text.contains("health-unknown");
        self.count("health checks".into());
        self.require(!is_silent || !is_at_risk(), Rule::Health, || format!("{word} is not reported: {}", told.text));
    }
}
