//! `bulkhead user`: manages an account's IAM users and their access keys.

use super::{
    CliError, Connection, Output,
    account_ref::AccountRef,
    custom_key::{self, CredentialOptions, KeyOptions, RequestedKey, time_or_never, yes_or_no},
    output::{format_time, key_value_lines, render_table},
    prompt::Confirmation,
};
use crate::endpoints::accounts;
use bulkhead_api::{CreateUser, CreateUserKey};
use bulkhead_model::api::{
    cell::{CreatedUserKey, User, UserKey},
    custom_keys::SetKey,
};
use clap::Subcommand;

#[derive(Debug, Subcommand)]
pub enum Command {
    /// Create a user in an account.
    ///
    /// A new user has no permissions. Attach a policy or add the user to a group through the IAM API. The user
    /// gets an access key only if you specify its id or secret.
    #[command(after_help = "Example: bulkhead user create team-a backup")]
    Create {
        /// Account name, email address or id.
        account: AccountRef,
        /// Name of the user.
        user: String,
        #[command(flatten)]
        credentials: CredentialOptions,
    },
    /// List an account's users with their groups and keys.
    #[command(after_help = "Example: bulkhead user list team-a")]
    List {
        /// Account name, email address or id.
        account: AccountRef,
    },
    /// Delete a user.
    ///
    /// The user must have no access keys, policies or group memberships.
    #[command(after_help = "Example: bulkhead user delete team-a backup")]
    Delete {
        /// Account name, email address or id.
        account: AccountRef,
        /// Name of the user.
        user: String,
        #[command(flatten)]
        yes: Confirmation,
    },
    /// Manage the access keys of a user.
    #[command(subcommand, after_help = "Example: bulkhead user key list team-a backup")]
    Key(KeyCommand),
}

#[derive(Debug, Subcommand)]
pub enum KeyCommand {
    /// Create an access key for a user.
    ///
    /// A generated secret access key is shown only once. A user can have two keys, and 100 more that are created with
    /// any option besides --days.
    #[command(after_help = "Example: bulkhead user key create team-a backup --days 90")]
    Create {
        /// Account name, email address or id.
        account: AccountRef,
        /// Name of the user.
        user: String,
        #[command(flatten)]
        options: Box<KeyOptions>,
    },
    /// List a user's access keys.
    #[command(after_help = "Example: bulkhead user key list team-a backup")]
    List {
        /// Account name, email address or id.
        account: AccountRef,
        /// Name of the user.
        user: String,
    },
    /// Permanently delete a user's access key.
    ///
    /// Requests signed with the key are rejected within a second.
    #[command(after_help = "Example: bulkhead user key delete team-a backup BUAAAAAAAAAAAAAAAAAA")]
    Delete {
        /// Account name, email address or id.
        account: AccountRef,
        /// Name of the user.
        user: String,
        /// Access key id.
        key: String,
        #[command(flatten)]
        yes: Confirmation,
    },
}

impl Command {
    pub async fn run(self, api: &Connection) -> Result<Output, CliError> {
        match self {
            Self::Create { account, user, credentials } => {
                let key = credentials.into_request()?;
                let created_user =
                    api.call_with_body(accounts::CREATE_USER.with_ids(&account), &CreateUser { name: user }).await?;
                let Some(key) = key else {
                    return Ok(Output::new(format_created_user(&account, &created_user), &created_user));
                };

                let name = created_user.name;
                let request = SetKey { user: Some(name.clone()), ..key };
                custom_key::set(api, &account, &request).await.map_err(|error| {
                    CliError::Failed(format!(
                        "created user {name}, but not the key: {error}\nRetry with `bulkhead user key create {account} \
                         {name}`"
                    ))
                })
            }
            Self::List { account } => {
                let users = api.call(accounts::LIST_USERS.with_ids(&account)).await?;
                Ok(Output::new(format_user_list(&account, &users), &users))
            }
            Self::Delete { account, user, yes: confirmation } => {
                confirmation.confirm(&format!("This deletes user {user} of account {account}."))?;
                api.call(accounts::DELETE_USER.with_ids(&account, &user)).await?;
                Ok(Output::message(format!("Deleted user {user}.")))
            }
            Self::Key(key) => key.run(api).await,
        }
    }
}

impl KeyCommand {
    async fn run(self, api: &Connection) -> Result<Output, CliError> {
        match self {
            Self::Create { account, user, options } => {
                let request = match options.into_request(Some(&user))? {
                    RequestedKey::Generated { valid_seconds } => CreateUserKey { valid_seconds },
                    RequestedKey::Custom(request) => return custom_key::set(api, &account, &request).await,
                };
                let created_key =
                    api.call_with_body(accounts::CREATE_USER_KEY.with_ids(&account, &user), &request).await?;
                Ok(Output::formatted(format_created_key, &created_key))
            }
            Self::List { account, user } => {
                let keys = api.call(accounts::LIST_USER_KEYS.with_ids(&account, &user)).await?;
                Ok(Output::new(format_key_list(&account, &user, &keys), &keys))
            }
            Self::Delete { account, user, key, yes: confirmation } => {
                confirmation.confirm(&format!("This permanently deletes key {key} of user {user}."))?;
                api.call(accounts::DELETE_USER_KEY.with_ids(&account, &user, &key)).await?;
                Ok(Output::message(format!("Deleted key {key}.")))
            }
        }
    }
}

fn format_created_user(account: &AccountRef, created_user: &User) -> String {
    let name = &created_user.name;
    let details = key_value_lines(&[("user", name.clone()), ("arn", created_user.arn.clone())]);
    format!(
        "{details}\nThe user has no permissions until you attach a policy through the IAM API.\n\
         Create an access key with `bulkhead user key create {account} {name}`.\n"
    )
}

pub fn format_created_key(created_key: &CreatedUserKey) -> String {
    let details = key_value_lines(&[
        ("user", created_key.user.clone()),
        ("access key id", created_key.access_key_id.to_string()),
        ("secret access key", created_key.secret_access_key.clone()),
        ("expires", time_or_never(created_key.expires_at)),
    ]);
    format!("{details}\nSave the secret access key now. It cannot be shown again.\n")
}

fn format_user_list(account: &AccountRef, users: &[User]) -> String {
    let format_row = |user: &User| {
        let groups = if user.groups.is_empty() { "-".to_owned() } else { user.groups.join(", ") };
        [user.name.clone(), groups, user.keys.len().to_string(), format_time(user.created_at)]
    };
    let empty_message =
        format!("Account {account} has no users; create one with `bulkhead user create {account} NAME`.");
    render_table(["user", "groups", "keys", "created"], users.iter().map(format_row), &empty_message)
}

fn format_key_list(account: &AccountRef, user: &str, keys: &[UserKey]) -> String {
    let format_state = |key: &UserKey| if key.disabled { "disabled" } else { "active" }.to_owned();
    let rows: Vec<_> = keys
        .iter()
        .map(|key| {
            let [expires, last_used] = [key.expires_at, key.last_used_at].map(time_or_never);
            let created = format_time(key.created_at);
            let name = key.name.clone().unwrap_or_else(|| "-".to_owned());
            [
                key.access_key_id.to_string(),
                format_state(key),
                created,
                expires,
                last_used,
                yes_or_no(key.has_policy),
                name,
            ]
        })
        .collect();

    let empty_message =
        format!("User {user} has no keys; create one with `bulkhead user key create {account} {user}`.");
    render_table(["access key id", "state", "created", "expires", "last used", "policy", "name"], rows, &empty_message)
}
