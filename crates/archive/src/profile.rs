//! Finds the endpoint and access key where the AWS CLI does: in options, variables and profiles. Has no default endpoint, and never uses the network.

use crate::{
    Error, Result,
    credentials::{CredentialSource, Credentials},
};
use bulkhead_model::text::without_bom;
use http::Uri;
use ini::{Ini, ParseOption};
use std::{fs, io, path::PathBuf};

/// Options of the command line, which take precedence.
#[derive(Debug, Clone, Default)]
pub struct Overrides {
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
    pub fn load(given: Overrides) -> Result<Self> {
        let config = file("AWS_CONFIG_FILE", "config")?;
        let credentials = file("AWS_SHARED_CREDENTIALS_FILE", "credentials")?;
        let name = given.profile.clone().or_else(|| variable("AWS_PROFILE")).unwrap_or_else(|| "default".into());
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
        let raw = |key: &str| sections.iter().flatten().find_map(|section| section.get(key));
        let saved = |key: &str| raw(key).map(unquoted);
        let setting = |given: Option<String>, variables: &[&str], key| {
            given.or_else(|| variables.iter().copied().find_map(variable)).or_else(|| saved(key))
        };
        let endpoint = setting(given.endpoint_url, &["AWS_ENDPOINT_URL_S3", "AWS_ENDPOINT_URL"], "endpoint_url").ok_or_else(|| {
            Error::Usage("no S3 endpoint is configured; specify --endpoint-url, or set AWS_ENDPOINT_URL or endpoint_url in the AWS profile".into())
        })?;
        let origin = origin(&endpoint).ok_or_else(|| {
            Error::Usage(
                "the S3 endpoint is invalid; specify a URL without a path, such as https://s3.example.org".into(),
            )
        })?;
        let from_variables = given.profile.is_none() && variable("AWS_ACCESS_KEY_ID").is_some();
        // The key of a profile with a role is meant only for assuming that role.
        let key = ["aws_access_key_id", "aws_secret_access_key", "aws_session_token"].map(|part| {
            if from_variables {
                variable(&part.to_uppercase())
            } else {
                saved(part).filter(|_| saved("role_arn").is_none())
            }
        });
        let process = raw("credential_process").filter(|_| !from_variables && saved("role_arn").is_none());
        let credentials = credential_source(key, process)?;
        let region = setting(given.region, &["AWS_REGION", "AWS_DEFAULT_REGION"], "region")
            .unwrap_or_else(|| "us-east-1".into());
        let ca_bundle = setting(given.ca_bundle, &["AWS_CA_BUNDLE"], "ca_bundle").map(PathBuf::from);
        Ok(Self { origin, region, credentials, ca_bundle })
    }
}

fn credential_source(key: [Option<String>; 3], process: Option<&str>) -> Result<CredentialSource> {
    match (key, process) {
        ([Some(access_key_id), Some(secret_access_key), session_token], _) => {
            Ok(CredentialSource::Fixed(Credentials { access_key_id, secret_access_key, session_token }))
        }
        (_, Some(command)) => Ok(CredentialSource::process(command.to_owned())),
        (_, None) => Err(Error::Usage(
            "no access key is configured; set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or specify a --profile that \
             has a key or a credential_process, and no role_arn"
                .into(),
        )),
    }
}

fn unquoted(value: &str) -> String {
    let inside = |quote| value.strip_prefix(quote)?.strip_suffix(quote);
    inside('"').or_else(|| inside('\'')).unwrap_or(value).to_owned()
}

fn variable(name: &str) -> Option<String> {
    std::env::var(name).ok().filter(|value| !value.is_empty())
}

fn origin(url: &str) -> Option<String> {
    let uri: Uri = url.parse().ok()?;
    let scheme = uri.scheme_str()?;
    let host = uri.authority()?;
    let is_valid = ["http", "https"].contains(&scheme) && uri.path() == "/" && !url.contains(['@', '?']);
    is_valid.then(|| format!("{scheme}://{host}"))
}

fn file(path_variable: &str, name: &str) -> Result<Ini> {
    let Some(path) = variable(path_variable).or_else(|| Some(format!("{}/.aws/{name}", variable("HOME")?))) else {
        return Ok(Ini::new());
    };
    // Quotes are significant in a `credential_process`.
    let literal = ParseOption { enabled_quote: false, enabled_escape: false, ..ParseOption::default() };
    match fs::read_to_string(&path) {
        // The parser's message could quote a secret.
        Ok(text) => Ini::load_from_str_opt(without_bom(&text), literal)
            .map_err(|error| Error::Usage(format!("{path} has a syntax error near line {}", error.line))),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Ini::new()),
        Err(error) => Err(Error::Usage(format!("cannot read {path}: {error}"))),
    }
}
