//! `bulkhead user`: manages an account's IAM users and their access keys.

use super::{
    CliError, Connection, Output,
    output::{facts, table, time},
    question::Yes,
    who::Who,
};
use crate::endpoints::accounts;
use bulkhead_api::{CreateUser, CreateUserKey};
use bulkhead_model::{
    Timestamp,
    api::cell::{CreatedUserKey, User, UserKey},
};
use clap::Subcommand;

#[derive(Debug, Subcommand)]
pub enum Command {
    /// Create a user in an account.
    ///
    /// A new user has no permissions. Attach a policy or add the user to a group through the IAM API.
    #[command(after_help = "Example: bulkhead user create team-a backup")]
    Create {
        /// Account name, email address or id.
        account: Who,
        /// Name of the user.
        user: String,
    },
    /// List an account's users with their groups and keys.
    #[command(after_help = "Example: bulkhead user list team-a")]
    List {
        /// Account name, email address or id.
        account: Who,
    },
    /// Delete a user.
    ///
    /// The user must have no access keys, policies or group memberships.
    #[command(after_help = "Example: bulkhead user delete team-a backup")]
    Delete {
        /// Account name, email address or id.
        account: Who,
        /// Name of the user.
        user: String,
        #[command(flatten)]
        yes: Yes,
    },
    /// Manage the access keys of a user.
    #[command(subcommand, after_help = "Example: bulkhead user key list team-a backup")]
    Key(Key),
}

#[derive(Debug, Subcommand)]
pub enum Key {
    /// Create an access key for a user.
    ///
    /// The secret access key is shown only once.
    #[command(after_help = "Example: bulkhead user key create team-a backup --days 90")]
    Create {
        /// Account name, email address or id.
        account: Who,
        /// Name of the user.
        user: String,
        /// Days until the key expires, from 1 to 3650. By default, the key never expires.
        #[arg(long, value_parser = clap::value_parser!(u32).range(1..=3650))]
        days: Option<u32>,
    },
    /// List a user's access keys.
    #[command(after_help = "Example: bulkhead user key list team-a backup")]
    List {
        /// Account name, email address or id.
        account: Who,
        /// Name of the user.
        user: String,
    },
    /// Permanently delete a user's access key.
    ///
    /// Requests signed with the key are rejected within a second.
    #[command(after_help = "Example: bulkhead user key delete team-a backup BUAAAAAAAAAAAAAAAAAA")]
    Delete {
        /// Account name, email address or id.
        account: Who,
        /// Name of the user.
        user: String,
        /// Access key id.
        key: String,
        #[command(flatten)]
        yes: Yes,
    },
}

impl Command {
    pub async fn run(self, api: &Connection) -> Result<Output, CliError> {
        match self {
            Self::Create { account, user } => {
                let created = api.send(accounts::CREATE_USER.of(&account), &CreateUser { name: user }).await?;
                Ok(Output::new(created_text(&account, &created), &created))
            }
            Self::List { account } => {
                let all = api.call(accounts::LIST_USERS.of(&account)).await?;
                Ok(Output::new(list_text(&account, &all), &all))
            }
            Self::Delete { account, user, yes } => {
                yes.ask(&format!("This deletes user {user} of account {account}."))?;
                api.call(accounts::DELETE_USER.of(&account, &user)).await?;
                Ok(Output::done(format!("Deleted user {user}.")))
            }
            Self::Key(key) => key.run(api).await,
        }
    }
}

impl Key {
    async fn run(self, api: &Connection) -> Result<Output, CliError> {
        match self {
            Self::Create { account, user, days } => {
                let wanted = CreateUserKey { valid_seconds: days.map(|days| days * 24 * 60 * 60) };
                let created = api.send(accounts::CREATE_USER_KEY.of(&account, &user), &wanted).await?;
                Ok(Output::of(created_key_text, &created))
            }
            Self::List { account, user } => {
                let keys = api.call(accounts::LIST_USER_KEYS.of(&account, &user)).await?;
                Ok(Output::new(keys_text(&account, &user, &keys), &keys))
            }
            Self::Delete { account, user, key, yes } => {
                yes.ask(&format!("This permanently deletes key {key} of user {user}."))?;
                api.call(accounts::DELETE_USER_KEY.of(&account, &user, &key)).await?;
                Ok(Output::done(format!("Deleted key {key}.")))
            }
        }
    }
}

fn created_text(account: &Who, created: &User) -> String {
    let name = &created.name;
    let shown = facts(&[("user", name.clone()), ("arn", created.arn.clone())]);
    format!(
        "{shown}\nThe user has no permissions until you attach a policy through the IAM API.\n\
         Create an access key with `bulkhead user key create {account} {name}`.\n"
    )
}

fn created_key_text(created: &CreatedUserKey) -> String {
    let shown = facts(&[
        ("user", created.user.clone()),
        ("access key id", created.access_key_id.to_string()),
        ("secret access key", created.secret_access_key.clone()),
        ("expires", or_never(created.expires_at)),
    ]);
    format!("{shown}\nSave the secret access key now. It cannot be shown again.\n")
}

fn list_text(account: &Who, users: &[User]) -> String {
    let row = |user: &User| {
        let groups = if user.groups.is_empty() { "-".to_owned() } else { user.groups.join(", ") };
        [user.name.clone(), groups, user.keys.len().to_string(), time(user.created_at)]
    };
    let hint = format!("Account {account} has no users; create one with `bulkhead user create {account} NAME`.");
    table(["user", "groups", "keys", "created"], users.iter().map(row), &hint)
}

fn keys_text(account: &Who, user: &str, keys: &[UserKey]) -> String {
    let state = |key: &UserKey| if key.disabled { "disabled" } else { "active" }.to_owned();
    let rows: Vec<_> = keys
        .iter()
        .map(|key| {
            let [expires, used] = [key.expires_at, key.last_used_at].map(or_never);
            [key.access_key_id.to_string(), state(key), time(key.created_at), expires, used]
        })
        .collect();
    let hint = format!("User {user} has no keys; create one with `bulkhead user key create {account} {user}`.");
    table(["access key id", "state", "created", "expires", "last used"], rows, &hint)
}

fn or_never(at: Option<Timestamp>) -> String {
    at.map_or_else(|| "never".to_owned(), time)
}
