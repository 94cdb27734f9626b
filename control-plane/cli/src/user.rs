//! `bulkhead user`.

use super::{
    CliError, Connection, Output,
    output::{facts, table, time},
    who::Who,
};
use crate::endpoints::accounts;
use bulkhead_model::{
    Timestamp,
    api::{
        cell::{CreatedUserKey, User, UserKey},
        control_plane::{CreateUser, CreateUserKey},
    },
};
use clap::Subcommand;

#[derive(Debug, Subcommand)]
pub enum Command {
    /// Create a user, who may do nothing until it has a policy or is in a group.
    #[command(after_help = "Example: bulkhead user create 123456789012 backup")]
    Create { account: Who, user: String },
    /// List an account's users with their groups and keys.
    #[command(after_help = "Example: bulkhead user list 123456789012")]
    List { account: Who },
    /// Delete a user without keys, policies and groups.
    #[command(after_help = "Example: bulkhead user delete 123456789012 backup")]
    Delete { account: Who, user: String },
    /// Manage the access keys of a user.
    #[command(subcommand, after_help = "Example: bulkhead user key list 123456789012 backup")]
    Key(Key),
}

#[derive(Debug, Subcommand)]
pub enum Key {
    /// Create a key for a user, and print the secret: it is never shown again.
    #[command(after_help = "Example: bulkhead user key create 123456789012 backup --days 90")]
    Create {
        account: Who,
        user: String,
        /// How many days the key can be used; for ever if not given.
        #[arg(long, value_parser = clap::value_parser!(u32).range(1..=3650))]
        days: Option<u32>,
    },
    /// List a user's keys, without secrets.
    #[command(after_help = "Example: bulkhead user key list 123456789012 backup")]
    List { account: Who, user: String },
    /// Delete a key. Requests signed with it are refused within a second.
    #[command(after_help = "Example: bulkhead user key delete 123456789012 backup BUAAAAAAAAAAAAAAAAAA")]
    Delete { account: Who, user: String, key: String },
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
            Self::Delete { account, user } => {
                api.call(accounts::DELETE_USER.of(&account, &user)).await?;
                Ok(Output::done(format!("User {user} is deleted.")))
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
            Self::Delete { account, user, key } => {
                api.call(accounts::DELETE_USER_KEY.of(&account, &user, &key)).await?;
                Ok(Output::done(format!("Key {key} is deleted.")))
            }
        }
    }
}

fn created_text(account: &Who, created: &User) -> String {
    let name = &created.name;
    let shown = facts(&[("user", name.clone()), ("arn", created.arn.clone())]);
    format!(
        "{shown}\nIt may do nothing until the account gives it a policy through the IAM API. `bulkhead user key create {account} {name}` makes a key.\n"
    )
}

fn created_key_text(created: &CreatedUserKey) -> String {
    let shown = facts(&[
        ("user", created.user.clone()),
        ("access key id", created.access_key_id.to_string()),
        ("secret access key", created.secret_access_key.clone()),
        ("expires", or_never(created.expires_at)),
    ]);
    format!("{shown}\nKeep the secret: it is stored in the cell only and is never shown again.\n")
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
    let state = |key: &UserKey| if key.disabled { "disabled" } else { "good" }.to_owned();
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
