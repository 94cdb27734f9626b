//! `bulkhead login` and `bulkhead logout`: single sign-on through a fleet's web console.
//!
//! Every saved login records the URL of its console, and the login's secrets are sent only to that URL.

mod browser;
mod console;
mod identity_provider;
pub mod operator;
mod store;
mod sts;
mod tenant;

use crate::{CliError, GlobalOptions, Output, prompt};
use bulkhead_model::{AccountId, text::format_count};
use bulkhead_service::Env;
use clap::{ArgGroup, Args};
use console::{ConsoleClient, ConsoleUrl};
use std::path::PathBuf;
use store::LoginStore;

#[derive(Debug, Args)]
#[command(group(ArgGroup::new("kind").required(true).args(["account", "operator"])))]
pub struct Login {
    /// URL of the fleet's web console.
    #[arg(long, value_name = "URL")]
    console: ConsoleUrl,
    /// Sign in to the tenant account with this 12-digit id.
    #[arg(long, value_name = "ID")]
    account: Option<AccountId>,
    /// Role to assume. Default: the only role that accepts you, or your choice from a list.
    #[arg(long, value_name = "NAME", conflicts_with = "operator")]
    role: Option<String>,
    /// Sign in as an operator of the fleet.
    ///
    /// Later commands use the session, unless they have --endpoint, --token-file, --data or a local fleet.
    #[arg(long)]
    operator: bool,
    /// Identity provider to use, if the console has several.
    #[arg(long, value_name = "NAME")]
    provider: Option<String>,
    /// Local port for the provider's redirect. Default: its `login_port`, or any free port.
    #[arg(long)]
    port: Option<u16>,
    /// Print the sign-in URL without opening a browser.
    #[arg(long)]
    no_browser: bool,
    /// CA certificates for an https:// console. Default: the system's.
    #[arg(long, value_name = "FILE")]
    ca_bundle: Option<PathBuf>,
    /// Print the credentials of an earlier login for `credential_process` in an AWS profile.
    ///
    /// Renews the credentials if the identity provider allows it. Never opens a browser.
    #[arg(long, conflicts_with = "operator")]
    credential_process: bool,
}

impl Login {
    pub async fn run(self, global_options: &GlobalOptions) -> Result<Output, CliError> {
        let env = Env::system();
        let store = LoginStore::find_or_fail()?;
        if let Some(account) = self.account.filter(|_| self.credential_process) {
            return tenant::credential_process(&env, &store, &self, account).await;
        }
        if self.console.is_unencrypted_remote() {
            eprintln!("Warning: {} does not use TLS. Others on the network can read your credentials.", self.console);
        }

        let console = ConsoleClient::new(self.console.clone(), self.ca_bundle.as_deref())?;
        let user_kind = if self.account.is_some() { "tenant" } else { "operator" };
        let provider =
            choose("provider", self.provider.as_deref(), &identity_provider::list_names(&console, user_kind).await?)?;
        let tokens = identity_provider::sign_in(&env, &console, &provider, &self).await?;
        match self.account {
            Some(account) => tenant::log_in(&store, &console, (account, self.role.as_deref()), provider, tokens).await,
            None => operator::log_in(&store, &console, tokens, global_options).await,
        }
    }
}

#[derive(Debug, Args)]
pub struct Logout {
    /// Remove only the logins for this console. Default: all logins.
    #[arg(long, value_name = "URL")]
    console: Option<ConsoleUrl>,
}

impl Logout {
    pub async fn run(self) -> Result<Output, CliError> {
        let store = LoginStore::find_or_fail()?;
        let mut locked_store = store.lock().await?;
        let is_selected = |url: &ConsoleUrl| self.console.as_ref().is_none_or(|selected| selected == url);
        let tenant_logins: Vec<_> =
            locked_store.logins.tenants.extract_if(.., |login| is_selected(&login.console.url)).collect();
        let operator_login = locked_store.logins.operator.take_if(|login| is_selected(&login.console.url));
        locked_store.save()?;

        let mut revocation_results = Vec::new();
        for login in tenant_logins {
            revocation_results.push(login.credentials.revoke(login.console, Env::system().clock.wall_time()).await);
        }
        if let Some(login) = operator_login {
            revocation_results.push(operator::revoke(login).await);
        }
        for error in revocation_results.iter().filter_map(|result| result.as_ref().err()) {
            eprintln!("Warning: a session stays valid until it expires: {error}");
        }

        Ok(Output::message(match revocation_results.len() {
            0 => "There is no saved login to remove.".to_owned(),
            removed_count => format!("Removed {} from this machine.", format_count(removed_count, "login")),
        }))
    }
}

/// Returns the value of the option `--{flag}`, which must be in `choices`. If the option was omitted, returns the only
/// choice or prompts the user to choose.
fn choose(flag: &str, flag_value: Option<&str>, choices: &[String]) -> Result<String, CliError> {
    let choice_list = choices.join(", ");
    let selection = match (flag_value, choices) {
        (Some(flag_value), _) => flag_value.to_owned(),
        (None, [only_choice]) => only_choice.clone(),
        (None, [first, ..]) if prompt::is_terminal() => {
            prompt::prompt_for_value(&format!("Which {flag} ({choice_list})?"), first.clone())?
        }
        (None, _) => return Err(CliError::Failed(format!("specify --{flag} with one of: {choice_list}"))),
    };

    if choices.contains(&selection) {
        return Ok(selection);
    }
    Err(CliError::Failed(format!(
        "the {flag} {selection} is not available to you; specify --{flag} with one of: {choice_list}"
    )))
}
