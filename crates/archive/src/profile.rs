//! Finds the endpoint and access key in the same places as the AWS CLI: command-line options, environment variables and
//! profiles. Has no default endpoint, and never uses the network.

use crate::{
    Error, Result,
    credentials::{CredentialSource, Credentials},
};
use bulkhead_model::text::without_bom;
use http::Uri;
use ini::{Ini, ParseOption};
use std::{fs, io, path::PathBuf};

/// Command-line options, which take precedence over environment variables and profiles.
#[derive(Debug, Clone, Default)]
pub struct ProfileOverrides {
    pub endpoint_url: Option<String>,
    pub profile: Option<String>,
    pub region: Option<String>,
    pub ca_bundle: Option<String>,
}

pub struct Profile {
    /// Scheme, host and port.
    pub(crate) origin: String,
    pub(crate) region: String,
    pub(crate) credentials: CredentialSource,
    pub(crate) ca_bundle: Option<PathBuf>,
}

impl Profile {
    pub fn load(overrides: ProfileOverrides) -> Result<Self> {
        let config = load_ini("AWS_CONFIG_FILE", "config")?;
        let credentials = load_ini("AWS_SHARED_CREDENTIALS_FILE", "credentials")?;
        let name = overrides.profile.clone().or_else(|| env_var("AWS_PROFILE")).unwrap_or_else(|| "default".into());
        let sections = [
            credentials.section(Some(&name)),
            config.section(Some(format!("profile {name}"))),
            config.section(Some(&name)).filter(|_| name == "default"),
        ];

        if name != "default" && sections.iter().all(Option::is_none) {
            return Err(Error::Usage(format!(
                "the AWS profile {name} does not exist; check --profile and AWS_PROFILE"
            )));
        }

        let raw_profile_value = |key: &str| sections.iter().flatten().find_map(|section| section.get(key));
        let profile_value = |key: &str| raw_profile_value(key).map(unquoted);
        let setting = |option: Option<String>, variables: &[&str], key| {
            option.or_else(|| variables.iter().copied().find_map(env_var)).or_else(|| profile_value(key))
        };

        let endpoint = setting(overrides.endpoint_url, &["AWS_ENDPOINT_URL_S3", "AWS_ENDPOINT_URL"], "endpoint_url")
            .ok_or_else(|| {
                Error::Usage(
                    "no S3 endpoint is configured; specify --endpoint-url, or set AWS_ENDPOINT_URL or endpoint_url in \
                     the AWS profile"
                        .into(),
                )
            })?;

        let origin = parse_origin(&endpoint).ok_or_else(|| {
            Error::Usage(
                "the S3 endpoint is invalid; specify a URL without a path, such as https://s3.example.org".into(),
            )
        })?;

        let uses_env_credentials = overrides.profile.is_none() && env_var("AWS_ACCESS_KEY_ID").is_some();
        // Ignore the access key of a profile that has a `role_arn`, because that key is meant only for assuming the
        // role.
        let credential_parts = ["aws_access_key_id", "aws_secret_access_key", "aws_session_token"].map(|part| {
            if uses_env_credentials {
                env_var(&part.to_uppercase())
            } else {
                profile_value(part).filter(|_| profile_value("role_arn").is_none())
            }
        });

        let credential_process = raw_profile_value("credential_process")
            .filter(|_| !uses_env_credentials && profile_value("role_arn").is_none());
        let credentials = credential_source(credential_parts, credential_process)?;
        let region = setting(overrides.region, &["AWS_REGION", "AWS_DEFAULT_REGION"], "region")
            .unwrap_or_else(|| "us-east-1".into());
        let ca_bundle = setting(overrides.ca_bundle, &["AWS_CA_BUNDLE"], "ca_bundle").map(PathBuf::from);
        Ok(Self { origin, region, credentials, ca_bundle })
    }
}

fn credential_source(
    credential_parts: [Option<String>; 3],
    credential_process: Option<&str>,
) -> Result<CredentialSource> {
    match (credential_parts, credential_process) {
        ([Some(access_key_id), Some(secret_access_key), session_token], _) => {
            Ok(CredentialSource::Fixed(Credentials { access_key_id, secret_access_key, session_token }))
        }
        (_, Some(command)) => Ok(CredentialSource::from_process(command.to_owned())),
        (_, None) => Err(Error::Usage(
            "no access key is configured; set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or specify a --profile that \
             has a key or a credential_process, and no role_arn"
                .into(),
        )),
    }
}

fn unquoted(value: &str) -> String {
    let strip_quotes = |quote| value.strip_prefix(quote)?.strip_suffix(quote);
    strip_quotes('"').or_else(|| strip_quotes('\'')).unwrap_or(value).to_owned()
}

fn env_var(name: &str) -> Option<String> {
    std::env::var(name).ok().filter(|value| !value.is_empty())
}

fn parse_origin(url: &str) -> Option<String> {
    let uri: Uri = url.parse().ok()?;
    let scheme = uri.scheme_str()?;
    let host = uri.authority()?;
    let is_valid = ["http", "https"].contains(&scheme) && uri.path() == "/" && !url.contains(['@', '?']);
    is_valid.then(|| format!("{scheme}://{host}"))
}

fn load_ini(path_variable: &str, name: &str) -> Result<Ini> {
    let Some(path) = env_var(path_variable).or_else(|| Some(format!("{}/.aws/{name}", env_var("HOME")?))) else {
        return Ok(Ini::new());
    };

    // Keep quotes, because they are part of a `credential_process` command.
    let parse_options = ParseOption { enabled_quote: false, enabled_escape: false, ..ParseOption::default() };
    match fs::read_to_string(&path) {
        // Report only the line number, because the parser's message could quote a secret.
        Ok(text) => Ini::load_from_str_opt(without_bom(&text), parse_options)
            .map_err(|error| Error::Usage(format!("{path} has a syntax error near line {}", error.line))),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Ini::new()),
        Err(error) => Err(Error::Usage(format!("cannot read {path}: {error}"))),
    }
}
