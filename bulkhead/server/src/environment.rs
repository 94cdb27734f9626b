//! Reads the server's environment variables. Each has a name that begins with `BULKHEAD_`, and MinIO's name.

use crate::{default_buckets, root_account::Credentials};
use anyhow::{Context as _, bail};
use bulkhead_hosting::server_state::AnonymousAccess;
use std::{collections::BTreeMap, fs};

pub struct Environment {
    pub root_credentials: Option<Credentials>,
    pub default_buckets: Option<BTreeMap<String, AnonymousAccess>>,
    pub address: Option<String>,
    pub console_address: Option<String>,
    /// The names of the `MINIO_` variables that have no effect.
    pub ignored_names: Vec<String>,
    /// Why variables cannot be applied. They count as unset.
    pub errors: Vec<String>,
}

impl Environment {
    pub fn from_process() -> anyhow::Result<Self> {
        let mut variables = BTreeMap::new();
        for (name, value) in std::env::vars_os() {
            let Some(name) = name.to_str().filter(|name| name.starts_with("MINIO_") || name.starts_with("BULKHEAD_"))
            else {
                continue;
            };
            let value = value.into_string().ok().with_context(|| format!("{name} is not valid UTF-8"))?;
            variables.insert(name.to_owned(), value);
        }
        Ok(Self::parse(variables))
    }

    pub fn parse(mut variables: BTreeMap<String, String>) -> Self {
        // Compose turns an unset variable into an empty one. But an empty list of buckets must end their public access.
        let has_bucket_list = variables.keys().any(|name| name.ends_with("_DEFAULT_BUCKETS"));
        variables.retain(|_, value| !value.is_empty());
        let mut variables = Variables(variables);

        let mut root_credentials = Ok(None);
        for [user, password] in [
            ["BULKHEAD_ROOT_USER", "BULKHEAD_ROOT_PASSWORD"],
            ["MINIO_ROOT_USER", "MINIO_ROOT_PASSWORD"],
            ["MINIO_ACCESS_KEY", "MINIO_SECRET_KEY"],
        ] {
            if matches!(root_credentials, Ok(None)) {
                root_credentials = variables.take_credentials(user, password);
            }
        }

        let bucket_list = variables
            .0
            .remove_entry("BULKHEAD_DEFAULT_BUCKETS")
            .or_else(|| variables.0.remove_entry("MINIO_DEFAULT_BUCKETS"));
        let default_buckets = bucket_list
            .or_else(|| has_bucket_list.then(Default::default))
            .map(|(name, list)| default_buckets::parse(&list).with_context(|| format!("{name} is not valid")))
            .transpose();

        let mut errors = variables.take_unsupported_restrictions();
        let root_credentials = root_credentials.map_err(|error| errors.push(format!("{error:#}"))).unwrap_or_default();
        let default_buckets = default_buckets.map_err(|error| errors.push(format!("{error:#}"))).unwrap_or_default();

        let address = variables.0.remove("MINIO_ADDRESS");
        let console_address = match variables.0.remove("MINIO_BROWSER").is_some_and(|value| is_off(&value)) {
            true => Some("off".to_owned()),
            false => variables.0.remove("MINIO_CONSOLE_ADDRESS"),
        };

        let ignored_names = variables.0.into_keys().filter(|name| name.starts_with("MINIO_")).collect();
        Self { root_credentials, default_buckets, address, console_address, ignored_names, errors }
    }
}

fn is_off(value: &str) -> bool {
    ["off", "false", "no", "0", "disabled"].contains(&value.to_ascii_lowercase().as_str())
}

/// The variables that have not been used yet.
struct Variables(BTreeMap<String, String>);

impl Variables {
    /// Returns an error for each variable that would restrict access on MinIO. Ignoring it would leave that open.
    fn take_unsupported_restrictions(&mut self) -> Vec<String> {
        let mut errors = Vec::new();
        if self.0.remove("MINIO_API_ROOT_ACCESS").is_some_and(|value| is_off(&value)) {
            errors.push("MINIO_API_ROOT_ACCESS is not supported; unset it, and use `bulkhead key disable`".into());
        }
        if self.0.remove("MINIO_API_CORS_ALLOW_ORIGIN").is_some_and(|origins| origins != "*") {
            errors
                .push("MINIO_API_CORS_ALLOW_ORIGIN is not supported; unset it, and give each bucket CORS rules".into());
        }
        errors
    }

    fn take_credentials(&mut self, user_name: &str, password_name: &str) -> anyhow::Result<Option<Credentials>> {
        match (self.take_value_or_file(user_name)?, self.take_value_or_file(password_name)?) {
            (None, None) => Ok(None),
            (Some(_), None) => bail!("{user_name} is set, but {password_name} is not; set both"),
            (None, Some(_)) => bail!("{password_name} is set, but {user_name} is not; set both"),
            (Some(user), Some(password)) => Credentials::new(&user, password)
                .map(Some)
                .with_context(|| format!("{user_name} or {password_name} is not valid")),
        }
    }

    /// Returns the content of the file in `NAME_FILE`, or else the value of `NAME`.
    fn take_value_or_file(&mut self, name: &str) -> anyhow::Result<Option<String>> {
        let Some(file) = self.0.remove(&format!("{name}_FILE")) else { return Ok(self.0.remove(name)) };

        // As on MinIO, a plain name refers to a Docker secret.
        let secret_file = format!("/run/secrets/{file}");
        let text = fs::read_to_string(&file)
            .or_else(|error| if file.contains('/') { Err(error) } else { fs::read_to_string(secret_file) })
            .with_context(|| format!("{name}_FILE is {file}, which cannot be read"))?;
        Ok(Some(text.trim_start_matches('\u{feff}').trim().to_owned()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(variables: &[(&str, &str)]) -> Environment {
        Environment::parse(variables.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect())
    }

    #[test]
    fn own_names_take_precedence_and_unused_minio_names_are_listed() {
        let environment = parse(&[
            ("BULKHEAD_ROOT_USER", "first"),
            ("BULKHEAD_ROOT_PASSWORD", "first-secret"),
            ("MINIO_ROOT_USER", "second"),
            ("MINIO_REGION", "eu"),
            ("MINIO_DOMAIN", ""),
        ]);
        assert_eq!(environment.root_credentials.expect("set").access_key_id.as_str(), "first");
        assert_eq!(environment.ignored_names, ["MINIO_REGION", "MINIO_ROOT_USER"]);
    }

    #[test]
    fn incomplete_or_invalid_credentials_are_rejected_without_showing_the_password() {
        for (variables, reason) in [
            (&[("MINIO_ROOT_USER", "admin")][..], "MINIO_ROOT_PASSWORD is not"),
            (&[("MINIO_ROOT_USER", "admin"), ("MINIO_ROOT_PASSWORD", "tiny")], "8 to"),
            (&[("MINIO_ROOT_USER", "a"), ("MINIO_ROOT_PASSWORD", "tiny-but-valid")], "access key id"),
            (&[("MINIO_ROOT_USER", "admin"), ("MINIO_ROOT_PASSWORD_FILE", "/nonexistent/file")], "cannot be read"),
            (&[("MINIO_API_ROOT_ACCESS", "off")], "not supported"),
        ] {
            let message = parse(variables).errors.concat();
            assert!(message.contains(reason) && !message.contains("tiny"), "{message}");
        }
    }
}
