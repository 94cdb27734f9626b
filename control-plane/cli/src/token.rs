//! `bulkhead token`: the tokens of the control plane's API.

use super::{
    CliError, Connection, Output,
    output::{facts, table, time},
};
use crate::endpoints::access;
use bulkhead_model::api::control_plane::{CreateToken, Role, Token};
use clap::Subcommand;

#[derive(Debug, Subcommand)]
pub enum Command {
    /// Create a token and print it: it is never shown again.
    #[command(after_help = "Example: bulkhead token create --name ci --role read-only")]
    Create {
        /// Name of the token in the audit log: 1 to 32 of a-z, 0-9 and '-'.
        #[arg(long)]
        name: String,
        /// Rights of the token: read-only, operator (also change accounts, keys and cells) or admin (also manage tokens and purge).
        #[arg(long)]
        role: Role,
    },
    /// List the names and roles of all tokens.
    #[command(after_help = "Example: bulkhead token list")]
    List,
    /// Revoke a token, also the first one, `admin`. Calls made with it are refused at once.
    #[command(after_help = "Example: bulkhead token revoke ci")]
    Revoke { name: String },
}

impl Command {
    pub async fn run(self, api: &Connection) -> Result<Output, CliError> {
        match self {
            Self::Create { name, role } => {
                let created = api.send(access::CREATE_TOKEN, &CreateToken { name, role }).await?;
                let shown = facts(&[
                    ("name", created.name.clone()),
                    ("role", created.role.to_string()),
                    ("token", created.token.clone()),
                ]);
                let text = format!(
                    "{shown}\nKeep the token in a file and name it with --token-file: it is never shown again.\n"
                );
                Ok(Output::new(text, &created))
            }
            Self::List => {
                let tokens = api.call(access::LIST_TOKENS).await?;
                let row = |one: &Token| [one.name.clone(), one.role.to_string(), time(one.created_at)];
                let hint =
                    "There is only the first token; make another with `bulkhead token create --name NAME --role ROLE`.";
                Ok(Output::new(table(["name", "role", "created"], tokens.iter().map(row), hint), &tokens))
            }
            Self::Revoke { name } => {
                api.call(access::REVOKE_TOKEN.of(&name)).await?;
                Ok(Output::done(format!("Token {name} is revoked.")))
            }
        }
    }
}
