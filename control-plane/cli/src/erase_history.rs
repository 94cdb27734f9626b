//! `bulkhead account erase-history`: erases overwritten and deleted objects from an account's undo log.

use crate::{
    CliError, Connection, Output, account_ref::AccountRef, endpoints::rewind, limits::REWIND_POLL_INTERVAL,
    operation::WaitOption, prompt::TypedConfirmation,
};
use bulkhead_model::api::cell::EraseHistory;
use bulkhead_service::Env;
use clap::{ArgGroup, Args};
use std::time::Duration;

#[derive(Debug, Args)]
#[command(group(ArgGroup::new("keys").required(true).args(["key", "prefix"])))]
#[group(skip)]
pub struct Command {
    /// Account name, email address or id.
    account: AccountRef,
    /// Bucket that had the objects. It may have been deleted.
    #[arg(long)]
    bucket: String,
    /// Erase the history of exactly this key.
    #[arg(long)]
    key: Option<String>,
    /// Erase the history of all keys that start with this prefix. An empty prefix selects the whole bucket.
    #[arg(long)]
    prefix: Option<String>,
    #[command(flatten)]
    yes: TypedConfirmation,
    #[command(flatten)]
    wait: WaitOption,
}

impl Command {
    pub async fn run(self, api: &Connection) -> Result<Output, CliError> {
        let Self { account, bucket, key, prefix, yes: confirmation, wait } = self;
        let is_prefix = prefix.is_some();
        let key = key.or(prefix).unwrap_or_default();
        let subject = format!("{} {key:?} in bucket {bucket}", if is_prefix { "prefix" } else { "key" });
        if confirmation.will_warn() {
            let amount = crate::deleted_amount::of_undo_log(api, &account).await;
            let warning = format!("This permanently erases the history of {subject}. No rewind can bring it back.");
            confirmation.confirm(&format!("{amount}\n{warning}"), &bucket)?;
        }

        let request = EraseHistory { bucket, key, is_prefix };
        let mut undo_log_status = api.call_with_body(rewind::ERASE_HISTORY.with_ids(&account), &request).await?;
        let clock = Env::system().clock;
        let deadline = clock.now() + Duration::from_secs(wait.wait);
        while wait.wait > 0
            && undo_log_status.buckets.iter().any(|status| status.bucket == request.bucket && status.is_deleting)
        {
            if clock.now() >= deadline {
                let status_command = format!("`bulkhead account undo-log {account}`");
                return Err(wait.timeout_error("the deletion of the erased records", &status_command));
            }
            tokio::time::sleep(REWIND_POLL_INTERVAL).await;
            undo_log_status = api.call(rewind::UNDO_LOG.with_ids(&account)).await?;
        }

        let text =
            format!("Erased the history of {subject}. Current objects, existing versions and backups are unchanged.\n");
        Ok(Output::new(text, &undo_log_status))
    }
}
