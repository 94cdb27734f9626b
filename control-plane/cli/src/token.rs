//! `bulkhead token`: manages the tokens of the control plane's API.

use super::{
    CliError, Connection, Output,
    output::{format_time, key_value_lines, render_table},
    prompt::Confirmation,
};
use crate::endpoints::access;
use bulkhead_api::{CreateToken, Role, TokenInfo};
use clap::Subcommand;

#[derive(Debug, Subcommand)]
pub enum Command {
    /// Create an API token.
    ///
    /// The token is shown only once.
    #[command(after_help = "Example: bulkhead token create --name ci --role read-only")]
    Create {
        /// Name shown in the audit log: 1 to 32 lowercase letters, digits or hyphens.
        #[arg(long)]
        name: String,
        /// Role of the token: read-only, operator or admin.
        ///
        /// An operator can change accounts, keys and cells. An admin can also manage tokens and purge data.
        #[arg(long)]
        role: Role,
    },
    /// List the names and roles of all tokens.
    #[command(after_help = "Example: bulkhead token list")]
    List,
    /// Revoke an API token.
    ///
    /// The token stops working immediately. To revoke the initial token, `admin`, use another token with the admin
    /// role.
    #[command(after_help = "Example: bulkhead token revoke ci")]
    Revoke {
        /// Name of the token. With `sso:NAME`, as in the audit log, ends the sessions of that person instead.
        name: String,
        #[command(flatten)]
        yes: Confirmation,
    },
}

impl Command {
    pub async fn run(self, api: &Connection) -> Result<Output, CliError> {
        match self {
            Self::Create { name, role } => {
                let created_token = api.call_with_body(access::CREATE_TOKEN, &CreateToken { name, role }).await?;
                let details = key_value_lines(&[
                    ("name", created_token.name.clone()),
                    ("role", created_token.role.to_string()),
                    ("token", created_token.token.clone()),
                ]);

                let text = format!(
                    "{details}\nSave the token in a file and pass it with --token-file. It cannot be shown again.\n"
                );
                Ok(Output::new(text, &created_token))
            }
            Self::List => {
                let tokens = api.call(access::LIST_TOKENS).await?;
                let format_row =
                    |token: &TokenInfo| [token.name.clone(), token.role.to_string(), format_time(token.created_at)];
                let empty_message =
                    "No tokens have been created; create one with `bulkhead token create --name NAME --role ROLE`.";
                Ok(Output::new(
                    render_table(["name", "role", "created"], tokens.iter().map(format_row), empty_message),
                    &tokens,
                ))
            }
            Self::Revoke { name, yes: confirmation } => {
                let target_description = if name.starts_with("sso:") { "any sessions of" } else { "token" };
                confirmation.confirm(&format!("This permanently revokes {target_description} {name}."))?;
                api.call(access::REVOKE_TOKEN.with_ids(&name)).await?;
                Ok(Output::message(format!("Revoked {target_description} {name}.")))
            }
        }
    }
}
