//! `bulkhead key`.

use super::{
    CliError, Connection, Output,
    output::{facts, table, time},
    question::Yes,
    who::Who,
};
use crate::endpoints::accounts;
use bulkhead_model::{
    AccessKeyId,
    api::control_plane::{CreatedKey, Key, KeyOwner},
};
use clap::Subcommand;

#[derive(Debug, Subcommand)]
pub enum Command {
    /// Create another key for an account, and print the secret: it is never shown again.
    #[command(after_help = "Example: bulkhead key create 123456789012")]
    Create { account: Who },
    /// List an account's keys, without secrets.
    #[command(after_help = "Example: bulkhead key list 123456789012")]
    List { account: Who },
    /// Show whose a key is, for example one that was found in public, and stop it.
    #[command(after_help = "Example: bulkhead key find BKAAAAAAAAAAAAAAAAAA")]
    Find {
        key: AccessKeyId,
        /// Refuse its requests from now on. The key of an account is disabled, that of a user deleted.
        #[arg(long)]
        stop: bool,
    },
    /// Refuse requests signed with a key. It can be enabled again.
    #[command(after_help = "Example: bulkhead key disable 123456789012 BKAAAAAAAAAAAAAAAAAA")]
    Disable { account: Who, key: AccessKeyId },
    /// Accept requests signed with a disabled key again.
    #[command(after_help = "Example: bulkhead key enable 123456789012 BKAAAAAAAAAAAAAAAAAA")]
    Enable { account: Who, key: AccessKeyId },
    /// Create a new key and disable the old one. Prints the new secret, which is never shown again.
    #[command(after_help = "Example: bulkhead key rotate 123456789012 BKAAAAAAAAAAAAAAAAAA")]
    Rotate { account: Who, key: AccessKeyId },
    /// Delete a key. Requests signed with it are refused at once.
    #[command(after_help = "Example: bulkhead key delete 123456789012 BKAAAAAAAAAAAAAAAAAA")]
    Delete {
        account: Who,
        key: AccessKeyId,
        #[command(flatten)]
        yes: Yes,
    },
}

impl Command {
    pub async fn run(self, api: &Connection) -> Result<Output, CliError> {
        match self {
            Self::Create { account } => {
                Ok(Output::of(created_text, &api.call(accounts::CREATE_KEY.of(&account)).await?))
            }
            Self::Find { key, stop } => {
                let mut owner = api.call(accounts::FIND_KEY.of(&key)).await?;
                if stop {
                    match &owner.user {
                        Some(user) => api.call(accounts::DELETE_USER_KEY.of(&owner.account_id, user, &key)).await?,
                        None => drop(api.call(accounts::DISABLE_KEY.of(&owner.account_id, &key)).await?),
                    }
                    owner.disabled = true;
                }
                Ok(Output::of(owner_text, &owner))
            }
            Self::Rotate { account, key } => {
                let created = api.call(accounts::ROTATE_KEY.of(&account, &key)).await?;
                let disabled = format!("{key} is disabled; `bulkhead key enable {account} {key}` enables it again");
                let of_the_other = created.not_disabled.clone().unwrap_or(disabled);
                let text = format!("{}\n{of_the_other}.\n", created_text(&created));
                Ok(Output::new(text, &created))
            }
            Self::Disable { account, key } => {
                let keys = api.call(accounts::DISABLE_KEY.of(&account, &key)).await?;
                Ok(Output::new(list_text(&account, &keys), &keys))
            }
            Self::Enable { account, key } => {
                let keys = api.call(accounts::ENABLE_KEY.of(&account, &key)).await?;
                Ok(Output::new(list_text(&account, &keys), &keys))
            }
            Self::List { account } => {
                let keys = api.call(accounts::LIST_KEYS.of(&account)).await?;
                Ok(Output::new(list_text(&account, &keys), &keys))
            }
            Self::Delete { account, key, yes } => {
                if yes.asks() {
                    let keys = api.call(accounts::LIST_KEYS.of(&account)).await?;
                    // Nobody misses a disabled key.
                    if keys.iter().any(|one| one.access_key_id == key && !one.disabled) {
                        let disable = format!("`bulkhead key disable {account} {key}` can be undone");
                        yes.ask(&format!(
                            "Key {key} of account {account} may be in use. Deleting it cannot be undone; {disable}."
                        ))?;
                    }
                }
                api.call(accounts::DELETE_KEY.of(&account, &key)).await?;
                Ok(Output::done(format!("Key {key} is deleted.")))
            }
        }
    }
}

fn owner_text(owner: &KeyOwner) -> String {
    let KeyOwner { access_key_id: key, account_id: account, display_name, email, user, disabled } = owner;
    let state =
        if *disabled { "stopped".to_owned() } else { format!("it works; `bulkhead key find {key} --stop` stops it") };
    facts(&[
        ("access key id", key.to_string()),
        ("account", format!("{account} {display_name} <{email}>")),
        ("user", user.clone().unwrap_or_else(|| "none: it is a key of the account itself".to_owned())),
        ("state", state),
        ("what it changed", format!("bulkhead audit --requests --who {key}")),
    ])
}

fn created_text(created: &CreatedKey) -> String {
    let shown = facts(&[
        ("account", created.account_id.to_string()),
        ("access key id", created.access_key_id.to_string()),
        ("secret access key", created.secret_access_key.clone()),
    ]);
    format!("{shown}\nKeep the secret: it is stored in the cell only and is never shown again.\n")
}

fn list_text(account: &Who, keys: &[Key]) -> String {
    let state = |key: &Key| if key.disabled { "disabled" } else { "good" }.to_owned();
    let rows = keys.iter().map(|key| [key.access_key_id.to_string(), state(key), time(key.created_at)]);
    let hint = format!("Account {account} has no keys; create one with `bulkhead key create {account}`.");
    table(["access key id", "state", "created"], rows, &hint)
}
