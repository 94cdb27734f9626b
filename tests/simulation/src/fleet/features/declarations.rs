//! `bulkhead apply` in the fleet simulation. A fleet file never brings back a secret that was replaced by hand,
//! whichever moves, failovers, restores and recoveries follow.

use super::{Action, Actor, Feature, Invariant};
use crate::fleet::{
    programs::write_file,
    run::Fleet,
    steps::{ACCOUNT_COUNT, Step},
    tenant::Request,
};
use async_trait::async_trait;

const APPLY: &str = "apply-file";
const REPLACE: &str = "replace-declared-secret";
const CHECKED_COUNTER: &str = "replaced secrets checked after an apply";
const SECRET_FILE: &str = "declarations/secret";
const DECLARED_SECRET: &str = "the-declared-secret";

pub struct Declarations;

fn key_id(account: usize) -> String {
    format!("declared-key-{account}")
}

/// Returns the command that declares the account's key, or `None` if the account is not available.
async fn apply_command(fleet: &Fleet, account: usize) -> Option<String> {
    let record = fleet.fetch_account(account).await.ok()??;
    let table = format!("[accounts.declared]\nname = {:?}\nemail = {:?}", record.display_name, record.email);
    let file = format!("declarations/{account}.toml");
    write_file(SECRET_FILE, DECLARED_SECRET);
    write_file(&file, &format!("{table}\nkeys.{}.secret = {{ file = \"secret\" }}", key_id(account)));
    Some(format!("apply {file}"))
}

#[async_trait(?Send)]
impl Feature for Declarations {
    fn actions(&self) -> Vec<Action> {
        [APPLY, REPLACE].map(|name| Actor::Fault.action(name, 0)).into()
    }

    fn required_coverage_counters(&self) -> &'static [&'static str] {
        &[CHECKED_COUNTER]
    }

    async fn perform_action(&self, fleet: &Fleet, step: Step) {
        let command = if step.action.name == APPLY {
            apply_command(fleet, step.account).await
        } else {
            write_file("declarations/replacement", "the-replacement");
            let options = format!("--key-id {} --secret-file declarations/replacement", key_id(step.account));
            Some(format!("key create {} {options} --replace", fleet.account_id(step.account)))
        };

        if let Some(command) = command {
            fleet.run_cli_and_record(step.action.name, step.account, command).await;
        }
    }

    async fn check_invariants(&self, fleet: &Fleet) {
        for account in 0..ACCOUNT_COUNT {
            let first_success = |kind| {
                let history = fleet.history();
                history.events_of_kinds(account, &[kind]).find(|event| event.is_success()).cloned()
            };
            let Some((declared, replaced)) = first_success(APPLY).zip(first_success(REPLACE)) else { continue };
            let Some(command) = apply_command(fleet, account).await else { continue };
            if declared.ended_at > replaced.started_at {
                continue;
            }

            let result = fleet.run_cli_and_record(APPLY, account, format!("{command} --overwrite")).await;
            let mut request = Request::query_action("sts", "GetCallerIdentity", &[]);
            request.credentials = Some((key_id(account), DECLARED_SECRET.into()));
            let reply = fleet.send_with_retries(account, request).await;

            let is_refused = matches!(reply.status, 400 | 403) && result.text.contains("was revoked");
            fleet.require(is_refused, Invariant::RevokedStaysRevoked, || {
                format!("a replaced secret gets {reply}, and apply says: {}", result.text)
            });
            fleet.increment_counter(CHECKED_COUNTER.into());

            // The fleet becomes healthy only if the operator follows the advice to declare a new secret.
            write_file(SECRET_FILE, "the-next-declared-secret");
            fleet.run_cli_and_record(APPLY, account, command).await;
        }
    }
}
