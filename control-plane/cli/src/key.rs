//! `bulkhead key`: manages the access keys of an account's root user.

use super::{
    CliError, Connection, Output,
    account_ref::AccountRef,
    custom_key::{self, KeyOptions, RequestedKey, time_or_never, yes_or_no},
    output::{format_time, key_value_lines, render_table},
    prompt::Confirmation,
};
use crate::{account_names::account_label, endpoints::accounts};
use bulkhead_api::{AccessKeyInfo, CreatedKey, KeyOwner};
use bulkhead_model::AccessKeyId;
use clap::Subcommand;

#[derive(Debug, Subcommand)]
pub enum Command {
    /// Create an access key for an account.
    ///
    /// A generated secret access key is shown only once. To give an existing key a new secret, specify --key-id, the
    /// secret and --replace.
    #[command(after_help = "Example: bulkhead key create team-a")]
    Create {
        /// Account name, email address or id.
        account: AccountRef,
        #[command(flatten)]
        options: Box<KeyOptions>,
    },
    /// List an account's access keys.
    #[command(after_help = "Example: bulkhead key list team-a")]
    List {
        /// Account name, email address or id.
        account: AccountRef,
    },
    /// Find the owner of an access key.
    ///
    /// Use this command when a key has leaked. Add --stop to block the key.
    #[command(after_help = "Example: bulkhead key find BKAAAAAAAAAAAAAAAAAA")]
    Find {
        /// Access key id.
        key: AccessKeyId,
        /// Block the key. An account's key is disabled; a user's key is deleted.
        #[arg(long)]
        stop: bool,
        #[command(flatten)]
        yes: Confirmation,
    },
    /// Disable an access key.
    ///
    /// Requests signed with the key are rejected until you enable it again.
    #[command(after_help = "Example: bulkhead key disable team-a BKAAAAAAAAAAAAAAAAAA")]
    Disable {
        /// Account name, email address or id.
        account: AccountRef,
        /// Access key id.
        key: AccessKeyId,
    },
    /// Enable a disabled access key.
    #[command(after_help = "Example: bulkhead key enable team-a BKAAAAAAAAAAAAAAAAAA")]
    Enable {
        /// Account name, email address or id.
        account: AccountRef,
        /// Access key id.
        key: AccessKeyId,
    },
    /// Create a new access key and disable the old one.
    ///
    /// The new secret access key is shown only once.
    #[command(after_help = "Example: bulkhead key rotate team-a BKAAAAAAAAAAAAAAAAAA")]
    Rotate {
        /// Account name, email address or id.
        account: AccountRef,
        /// Access key id.
        key: AccessKeyId,
    },
    /// Permanently delete an access key.
    ///
    /// Requests signed with the key are rejected immediately.
    #[command(after_help = "Example: bulkhead key delete team-a BKAAAAAAAAAAAAAAAAAA")]
    Delete {
        /// Account name, email address or id.
        account: AccountRef,
        /// Access key id.
        key: AccessKeyId,
        #[command(flatten)]
        yes: Confirmation,
    },
}

impl Command {
    pub async fn run(self, api: &Connection) -> Result<Output, CliError> {
        match self {
            Self::Create { account, options } => {
                if let RequestedKey::Custom(request) = options.into_request(None)? {
                    return custom_key::set(api, &account, &request).await;
                }
                let created_key = api.call(accounts::CREATE_KEY.with_ids(&account)).await?;
                Ok(Output::new(format_created_key(api, &created_key).await, &created_key))
            }
            Self::Find { key, stop, yes: confirmation } => {
                let mut owner = api.call(accounts::FIND_KEY.with_ids(&key)).await?;
                if stop {
                    match &owner.user {
                        Some(user) => {
                            confirmation.confirm(&format!("This permanently deletes key {key} of user {user}."))?;
                            api.call(accounts::DELETE_USER_KEY.with_ids(&owner.account_id, user, &key)).await?;
                        }
                        None => drop(api.call(accounts::DISABLE_KEY.with_ids(&owner.account_id, &key)).await?),
                    }
                    owner.disabled = true;
                }

                Ok(Output::formatted(format_key_owner, &owner))
            }
            Self::Rotate { account, key } => {
                let created_key = api.call(accounts::ROTATE_KEY.with_ids(&account, &key)).await?;
                let disabled_message =
                    format!("Disabled the old key. To enable it again, run `bulkhead key enable {account} {key}`");
                let old_key_status = created_key.old_key_error.clone().unwrap_or(disabled_message);
                let text = format_created_key(api, &created_key).await + &format!("\n{old_key_status}.\n");
                Ok(Output::new(text, &created_key))
            }
            Self::Disable { account, key } => {
                let keys = api.call(accounts::DISABLE_KEY.with_ids(&account, &key)).await?;
                Ok(Output::new(format_key_list(&account, &keys), &keys))
            }
            Self::Enable { account, key } => {
                let keys = api.call(accounts::ENABLE_KEY.with_ids(&account, &key)).await?;
                Ok(Output::new(format_key_list(&account, &keys), &keys))
            }
            Self::List { account } => {
                let keys = api.call(accounts::LIST_KEYS.with_ids(&account)).await?;
                Ok(Output::new(format_key_list(&account, &keys), &keys))
            }
            Self::Delete { account, key, yes: confirmation } => {
                confirmation.confirm(&format!(
                    "This permanently deletes key {key} of account {account}. To block it temporarily, use `bulkhead \
                     key disable`."
                ))?;
                api.call(accounts::DELETE_KEY.with_ids(&account, &key)).await?;
                Ok(Output::message(format!("Deleted key {key}.")))
            }
        }
    }
}

fn format_key_owner(owner: &KeyOwner) -> String {
    let KeyOwner { access_key_id: key, account_id: account, display_name, email, user, disabled } = owner;
    let state =
        if *disabled { "stopped".to_owned() } else { format!("active; stop it with `bulkhead key find {key} --stop`") };
    key_value_lines(&[
        ("access key id", key.to_string()),
        ("account", account_label(display_name, *account)),
        ("email", email.clone()),
        ("user", user.clone().unwrap_or_else(|| "the account's root user".to_owned())),
        ("state", state),
        ("audit with", format!("bulkhead audit --requests --who {key}")),
    ])
}

async fn format_created_key(api: &Connection, created_key: &CreatedKey) -> String {
    let names = api.account_names([created_key.account_id]).await;
    let summary = key_value_lines(&[
        ("account", names.label_for(created_key.account_id)),
        ("access key id", created_key.access_key_id.to_string()),
        ("secret access key", created_key.secret_access_key.clone()),
    ]);
    format!("{summary}\nSave the secret access key now. It cannot be shown again.\n")
}

fn format_key_list(account: &AccountRef, keys: &[AccessKeyInfo]) -> String {
    let format_state = |key: &AccessKeyInfo| if key.disabled { "disabled" } else { "active" }.to_owned();
    let rows = keys.iter().map(|key| {
        [
            key.access_key_id.to_string(),
            format_state(key),
            format_time(key.created_at),
            time_or_never(key.expires_at),
            yes_or_no(key.has_policy),
            key.name.clone().unwrap_or_else(|| "-".to_owned()),
        ]
    });
    let empty_message = format!("Account {account} has no keys; create one with `bulkhead key create {account}`.");
    render_table(["access key id", "state", "created", "expires", "policy", "name"], rows, &empty_message)
}
