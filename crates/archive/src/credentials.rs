//! The credentials that sign requests: fixed ones, or those that a profile's `credential_process` prints.

use crate::{
    Error, Result,
    limits::{CREDENTIAL_PROCESS_INTERVAL_MIN, CREDENTIALS_RENEWAL_MARGIN},
};
use bulkhead_model::Timestamp;
use parking_lot::Mutex;
use serde::Deserialize;
use std::process::{Command, Stdio};
use time::{OffsetDateTime, format_description::well_known::Rfc3339};

#[derive(Clone, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct Credentials {
    pub access_key_id: String,
    pub secret_access_key: String,
    pub session_token: Option<String>,
}

pub enum CredentialSource {
    Fixed(Credentials),
    /// The command runs again shortly before its credentials expire, because an archive can take hours.
    Process {
        command: String,
        cached: Mutex<Option<CachedCredentials>>,
    },
}

pub struct CachedCredentials {
    credentials: Credentials,
    /// `None` if the credentials do not expire.
    renew_at: Option<Timestamp>,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct ProcessOutput {
    version: u32,
    #[serde(flatten)]
    credentials: Credentials,
    expiration: Option<String>,
}

impl CredentialSource {
    pub fn from_process(command: String) -> Self {
        Self::Process { command, cached: Mutex::default() }
    }

    /// Returns the current credentials. Blocks while the command runs, which may prompt the user.
    pub fn get(&self, now: Timestamp) -> Result<Credentials> {
        let (command, mut cached) = match self {
            Self::Fixed(credentials) => return Ok(credentials.clone()),
            Self::Process { command, cached } => (command, cached.lock()),
        };

        if let Some(fresh) = cached.as_ref().filter(|cached| cached.renew_at.is_none_or(|at| now < at)) {
            return Ok(fresh.credentials.clone());
        }

        let to_error = |reason| Error::Usage(format!("the credential_process of the AWS profile {reason}"));
        Ok(cached.insert(run_credential_process(command, now).map_err(to_error)?).credentials.clone())
    }
}

/// Runs a `credential_process`. Errors include neither the command nor its output, since both can contain secrets.
fn run_credential_process(command: &str, now: Timestamp) -> Result<CachedCredentials, String> {
    let output =
        Command::new("/bin/sh").args(["-c", command]).stdin(Stdio::inherit()).stderr(Stdio::inherit()).output();
    let output = output.map_err(|error| format!("cannot be started: {error}"))?;
    if !output.status.success() {
        return Err(format!("failed ({})", output.status));
    }

    let parsed = serde_json::from_slice::<ProcessOutput>(&output.stdout).ok().filter(|parsed| parsed.version == 1);
    let parsed = parsed.ok_or("must print a JSON object with Version 1, AccessKeyId and SecretAccessKey")?;
    let expires_at =
        parsed.expiration.map(|text| parse_timestamp(&text).ok_or("printed an invalid Expiration")).transpose()?;
    let earliest_renewal = now.plus(CREDENTIAL_PROCESS_INTERVAL_MIN);
    let renew_at =
        expires_at.map(|expires_at| expires_at.minus(CREDENTIALS_RENEWAL_MARGIN).max(earliest_renewal).min(expires_at));
    Ok(CachedCredentials { credentials: parsed.credentials, renew_at })
}

fn parse_timestamp(text: &str) -> Option<Timestamp> {
    let seconds = OffsetDateTime::parse(text, &Rfc3339).ok()?.unix_timestamp();
    Some(Timestamp(u64::try_from(seconds).ok()? * 1_000))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn process_reruns_only_when_credentials_are_about_to_expire() {
        let file = tempfile::NamedTempFile::new().expect("a temporary file");
        let source = CredentialSource::from_process(format!("cat '{}'", file.path().display()));
        let key_used_at = |minute: u64, key_id: &str| {
            let other_fields = r#""Version": 1, "SecretAccessKey": "s", "Expiration": "1970-01-01T01:00:00Z""#;
            std::fs::write(file.path(), format!(r#"{{"AccessKeyId": "{key_id}", {other_fields}}}"#)).expect("writable");
            source.get(Timestamp(minute * 60_000)).expect("credentials").access_key_id
        };
        assert_eq!(
            [key_used_at(0, "a"), key_used_at(30, "b"), key_used_at(55, "c"), key_used_at(55, "d")],
            ["a", "a", "c", "c"]
        );
    }

    #[test]
    fn error_does_not_include_process_output() {
        for (command, reason) in [("echo hidden; exit 3", "failed"), (r#"echo '{"Version": "hidden"}'"#, "must print")]
        {
            let error = run_credential_process(command, Timestamp(0)).map(drop).expect_err(command);
            assert!(error.contains(reason) && !error.contains("hidden"), "{error}");
        }
    }
}
