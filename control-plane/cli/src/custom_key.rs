//! The options and the output that the commands for accounts, keys and users share for custom access keys.

use crate::{
    CliError, Connection, Output,
    account_ref::AccountRef,
    endpoints::accounts,
    output::{format_time, key_value_lines},
};
use bulkhead_api::periods::parse_time;
use bulkhead_model::{
    AccessKeyId, Timestamp,
    api::custom_keys::{KeyOutcome, SavedKey, SecretAccessKey, SetKey},
};
use bulkhead_service::env::Clock;
use clap::Args;
use std::{
    env, fs, io,
    path::{Path, PathBuf},
    time::Duration,
};

#[derive(Debug, Args)]
pub struct CredentialOptions {
    /// Access key id to use instead of a generated one. It must be unique in the fleet.
    #[arg(long, value_name = "ID")]
    key_id: Option<AccessKeyId>,
    /// File containing the secret access key to use instead of a generated one, or - for standard input.
    #[arg(long, value_name = "FILE")]
    secret_file: Option<PathBuf>,
    /// Environment variable containing the secret access key.
    #[arg(long, value_name = "NAME", conflicts_with = "secret_file")]
    secret_env: Option<String>,
}

impl CredentialOptions {
    /// Returns the request for a key with these credentials, or `None` if no option is given.
    pub fn into_request(self) -> Result<Option<SetKey>, CliError> {
        let secret = match (self.secret_file, self.secret_env) {
            (Some(path), _) => Some(read_file(&path)?),
            (None, Some(name)) => Some(env::var(&name).map_err(|_| {
                CliError::Failed(format!("the environment variable {name} is not set, or is not valid UTF-8"))
            })?),
            (None, None) => None,
        };

        let secret_access_key = secret.as_deref().map(secret_from_text);
        let request = SetKey { access_key_id: self.key_id, secret_access_key, ..SetKey::default() };
        request.validate().map_err(CliError::Failed)?;
        Ok((request != SetKey::default()).then_some(request))
    }
}

#[derive(Debug, Args)]
pub struct KeyOptions {
    #[command(flatten)]
    credentials: CredentialOptions,
    /// Days until the key expires, from 1 to 3650. By default, the key never expires.
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..=3650))]
    days: Option<u32>,
    /// Date or time at which the key expires, such as 2027-01-31 or "2027-01-31 14:00" (UTC).
    #[arg(long, value_name = "TIME", conflicts_with = "days")]
    expires: Option<String>,
    /// File containing an IAM policy. The key can do only what both this policy and its owner's permissions allow.
    #[arg(long, value_name = "FILE")]
    policy_file: Option<PathBuf>,
    /// Name of the key, shown in lists.
    #[arg(long, value_name = "NAME")]
    key_name: Option<String>,
    /// Description of the key.
    #[arg(long, value_name = "TEXT")]
    description: Option<String>,
    /// Change the key if it exists. It keeps its secret unless you give one, but loses an expiry time, policy, name or
    /// description that you omit.
    #[arg(long, requires = "key_id")]
    replace: bool,
}

/// The kind of key that [`KeyOptions`] ask for.
pub enum RequestedKey {
    Generated { valid_seconds: Option<u32> },
    Custom(Box<SetKey>),
}

impl KeyOptions {
    /// `user` is `None` for the root user, whose generated keys cannot expire.
    pub fn into_request(self, user: Option<&str>) -> Result<RequestedKey, CliError> {
        let valid_seconds = self.days.map(|days| days * 24 * 60 * 60);
        let expires_at = self.expires.map(|text| parse_time("--expires", &text));
        let mut request = SetKey {
            expires_at: expires_at.transpose().map_err(CliError::Failed)?,
            policy: self.policy_file.as_deref().map(read_file).transpose()?,
            name: self.key_name,
            description: self.description,
            replace: self.replace,
            ..self.credentials.into_request()?.unwrap_or_default()
        };
        if request == SetKey::default() && (user.is_some() || valid_seconds.is_none()) {
            return Ok(RequestedKey::Generated { valid_seconds });
        }

        request.user = user.map(str::to_owned);
        if let Some(seconds) = valid_seconds {
            request.expires_at = Some(Clock::system().wall_time().plus(Duration::from_secs(seconds.into())));
        }
        Ok(RequestedKey::Custom(Box::new(request)))
    }
}

fn read_file(path: &Path) -> Result<String, CliError> {
    let text = if path == Path::new("-") { io::read_to_string(io::stdin()) } else { fs::read_to_string(path) };
    text.map_err(|error| CliError::Failed(format!("cannot read {}: {error}", path.display())))
}

/// Removes the line ending that editors add. Spaces are part of the secret.
pub fn secret_from_text(text: &str) -> SecretAccessKey {
    SecretAccessKey(text.trim_end_matches(['\r', '\n']).to_owned())
}

pub async fn set(api: &Connection, account: &AccountRef, request: &SetKey) -> Result<Output, CliError> {
    let saved = api.call_with_body(accounts::SET_CUSTOM_KEY.with_ids(account), request).await?;
    Ok(Output::formatted(format_saved_key, &saved))
}

pub fn format_saved_key(saved: &SavedKey) -> String {
    let key = &saved.key;
    let mut lines = vec![
        ("user", key.user.clone().unwrap_or_else(|| "the account's root user".to_owned())),
        ("access key id", key.access_key_id.to_string()),
    ];
    lines.extend(saved.secret_access_key.as_ref().map(|secret| ("secret access key", secret.0.clone())));
    lines.push(("expires", time_or_never(key.expires_at)));
    lines.push(("policy", yes_or_no(key.policy.is_some())));

    let summary = match saved.outcome {
        _ if saved.secret_access_key.is_some() => "Save the secret access key now. It cannot be shown again.",
        _ if key.disabled => "The key stays disabled until you run `bulkhead key enable`.",
        KeyOutcome::Created => "Created the key.",
        KeyOutcome::Changed => "Changed the key.",
        KeyOutcome::Unchanged => "The key already exists with these settings.",
    };
    format!("{}\n{summary}\n", key_value_lines(&lines))
}

pub fn time_or_never(timestamp: Option<Timestamp>) -> String {
    timestamp.map_or_else(|| "never".to_owned(), format_time)
}

pub fn yes_or_no(value: bool) -> String {
    if value { "yes" } else { "no" }.to_owned()
}
