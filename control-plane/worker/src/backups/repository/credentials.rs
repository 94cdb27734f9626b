//! Provides the credentials of an S3 backup target: either an access key from the credentials file, or a session of the
//! role that the file specifies.
//!
//! Unlike in the AWS SDKs, there is no fallback to other sources of credentials. Only the source specified in the file
//! is queried, so the machine's role is never used by accident.

use super::{BackupError, store::read_secret_file};
use crate::limits::backups::{CREDENTIALS_BYTES_MAX, CREDENTIALS_RENEWAL_MARGIN, CREDENTIALS_TIMEOUT};
use bulkhead_service::{Env, client::ExternalClient, tls};
use bytes::Bytes;
use hmac::{Hmac, KeyInit as _, Mac as _};
use http::{Request, Response};
use reqsign_aws_v4::{
    AssumeRoleCredentialProvider, AssumeRoleWithWebIdentityCredentialProvider, Credential, ECSCredentialProvider,
    IMDSv2CredentialProvider, RequestSigner, StaticCredentialProvider,
};
use reqsign_core::{
    Context, Error, FileRead, HttpSend, ProvideCredential as _, Signer, StaticEnv, crypto::CryptoProvider,
};
use serde::Deserialize;
use sha2::{Digest as _, Sha256};
use std::{path::PathBuf, time::Duration};
use tokio::sync::Mutex;

const SESSION_NAME: &str = "bulkhead-backup";

/// The contents of a credentials file.
#[derive(Default, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields, default)]
struct CredentialsFile {
    source: Option<CredentialSource>,
    access_key_id: String,
    secret_access_key: String,
    session_token: Option<String>,
    /// A role to assume, using the access key or the credentials from `source`.
    role_arn: Option<String>,
    external_id: Option<String>,
}

#[derive(Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "kebab-case")]
enum CredentialSource {
    Instance,
    Container,
    WebIdentity,
}

impl CredentialsFile {
    /// Parses a credentials file, either as TOML or as one value per line. The TOML parser's errors are discarded,
    /// because they could quote a secret from the file.
    fn parse(text: &str) -> Option<Self> {
        toml::from_str(text).ok().or_else(|| Self::from_lines(text)).filter(|credentials_file: &Self| {
            let key = [&credentials_file.access_key_id, &credentials_file.secret_access_key];
            let has_one_source = match credentials_file.source {
                Some(_) => key.iter().all(|part| part.is_empty()) && credentials_file.session_token.is_none(),
                None => key.iter().all(|part| !part.is_empty()),
            };
            has_one_source && (credentials_file.external_id.is_none() || credentials_file.role_arn.is_some())
        })
    }

    fn from_lines(text: &str) -> Option<Self> {
        let (id, secret, session_token) = match text.split_whitespace().collect::<Vec<_>>()[..] {
            [id, secret] => (id, secret, None),
            [id, secret, token] if text.trim().lines().count() == 3 => (id, secret, Some(token.to_owned())),
            _ => return None,
        };

        // Invalid TOML, or a file in the format of the AWS CLI, must not be sent to the S3 service as if it were an
        // access key.
        let is_key = !id.trim_end_matches('=').contains(['=', '[']);
        is_key.then(|| Self {
            access_key_id: id.into(),
            secret_access_key: secret.into(),
            session_token,
            ..Self::default()
        })
    }

    async fn fetch(&self, cx: &Context, region: &str) -> Result<Credential, Error> {
        let require = |credential: Option<Credential>, reason| credential.ok_or_else(|| Error::config_invalid(reason));
        let base_credential = match self.source {
            None => Credential {
                access_key_id: self.access_key_id.clone(),
                secret_access_key: self.secret_access_key.clone(),
                session_token: self.session_token.clone(),
                expires_in: None,
            },
            Some(CredentialSource::Instance) => require(
                IMDSv2CredentialProvider::new().provide_credential(cx).await?,
                "AWS_EC2_METADATA_DISABLED is set",
            )?,
            Some(CredentialSource::Container) => require(
                ECSCredentialProvider::new().provide_credential(cx).await?,
                "the process needs AWS_CONTAINER_CREDENTIALS_FULL_URI or AWS_CONTAINER_CREDENTIALS_RELATIVE_URI",
            )?,
            Some(CredentialSource::WebIdentity) => {
                let provider = AssumeRoleWithWebIdentityCredentialProvider::new()
                    .with_role_session_name(SESSION_NAME.into())
                    .with_region(region.into())
                    .with_regional_sts_endpoint();
                require(
                    provider.provide_credential(cx).await?,
                    "the process needs AWS_ROLE_ARN and AWS_WEB_IDENTITY_TOKEN_FILE",
                )?
            }
        };

        let Some(role) = &self.role_arn else { return Ok(base_credential) };
        let mut static_provider =
            StaticCredentialProvider::new(&base_credential.access_key_id, &base_credential.secret_access_key);
        if let Some(token) = &base_credential.session_token {
            static_provider = static_provider.with_session_token(token);
        }

        let signer = Signer::new(cx.clone(), static_provider, RequestSigner::new("sts", region));
        let mut provider = AssumeRoleCredentialProvider::new(role.clone(), signer)
            .with_role_session_name(SESSION_NAME.into())
            .with_region(region.into())
            .with_regional_sts_endpoint();

        if let Some(id) = &self.external_id {
            provider = provider.with_external_id(id.clone());
        }
        require(provider.provide_credential(cx).await?, "STS returned no credentials")
    }
}

pub struct Credentials {
    file: String,
    pub region: String,
    context: Context,
    cached: Mutex<Option<(CredentialsFile, Credential)>>,
    env: Env,
}

impl Credentials {
    /// Fails if the file is unreadable or invalid. Sends no request.
    pub async fn open(file: &str, region: &str, ca_file: Option<&str>, env: &Env) -> Result<Self, BackupError> {
        let env_vars =
            std::env::vars_os().filter_map(|(name, value)| name.into_string().ok().zip(value.into_string().ok()));
        let adapter = SigningAdapter { ca_file: ca_file.map(PathBuf::from), env: env.clone() };
        let context = Context::new()
            .with_env(StaticEnv {
                home_dir: None,
                envs: env_vars.filter(|(name, _)| name.starts_with("AWS_")).collect(),
            })
            .with_http_send(adapter.clone())
            .with_file_read(adapter.clone())
            .with_crypto(adapter);

        let credentials =
            Self { file: file.into(), region: region.into(), context, cached: Mutex::default(), env: env.clone() };
        credentials.read_credentials_file().await?;
        Ok(credentials)
    }

    async fn read_credentials_file(&self) -> Result<CredentialsFile, BackupError> {
        CredentialsFile::parse(&read_secret_file(&self.file, &self.env).await?).ok_or_else(|| {
            BackupError::Refused(format!(
                "{} must contain the access key id on the first line and the secret key on the second, with any \
                 session token on the third; for a role, write TOML with either source = \"instance\", \"container\" \
                 or \"web-identity\", or access_key_id and secret_access_key, and optionally role_arn and external_id",
                self.file
            ))
        })
    }

    /// Returns the current credentials. Rereads the file for every request, because a backup can run longer than the
    /// temporary access key with which it started is valid.
    pub async fn current(&self) -> Result<Credential, BackupError> {
        let credentials_file = self.read_credentials_file().await?;
        let mut cached = self.cached.lock().await;
        let cached_if_valid_for = |margin: Duration| {
            let (_, credential) = cached.as_ref().filter(|(cached_file, _)| *cached_file == credentials_file)?;
            let required_until_secs = i128::from(self.env.clock.wall_time().unix_seconds() + margin.as_secs());
            credential
                .expires_in
                .is_none_or(|expires_at| i128::from(expires_at.as_second()) > required_until_secs)
                .then(|| credential.clone())
        };

        if let Some(credential) = cached_if_valid_for(CREDENTIALS_RENEWAL_MARGIN) {
            return Ok(credential);
        }

        match Box::pin(credentials_file.fetch(&self.context, &self.region)).await {
            Ok(credential) => Ok(cached.insert((credentials_file, credential)).1.clone()),
            Err(error) => {
                let reason =
                    format!("cannot get credentials for the role in {}: {:#}", self.file, anyhow::Error::new(error));
                let Some(credential) = cached_if_valid_for(Duration::ZERO) else {
                    return Err(BackupError::Unavailable(reason));
                };
                tracing::warn!(why = reason, "the backup target's current credentials are used until they expire");
                Ok(credential)
            }
        }
    }
}

/// Adapts this program's HTTP client, file access and hash functions to the signing library.
#[derive(Debug, Clone)]
struct SigningAdapter {
    ca_file: Option<PathBuf>,
    env: Env,
}

impl HttpSend for SigningAdapter {
    async fn http_send(&self, request: Request<Bytes>) -> Result<Response<Bytes>, Error> {
        let host = request.uri().host().unwrap_or_default().to_owned();
        let ca_file = self.ca_file.clone();
        let is_https = request.uri().scheme_str() == Some("https");
        let load_tls_config = move || {
            ca_file.as_deref().map_or_else(tls::client_config_with_system_roots, tls::client_config_with_ca_file)
        };
        let tls_config = self.env.tasks.run_blocking_work(move || is_https.then(load_tls_config).transpose()).await;
        let tls_config = tls_config.map_err(|error| Error::unexpected(error.to_string()))?;
        let client = ExternalClient::new(tls_config.map_err(|error| Error::unexpected(error.to_string()))?);

        client.call(request, CREDENTIALS_TIMEOUT, CREDENTIALS_BYTES_MAX).await.map_err(|error| {
            // Logged here, because the library drops the cause when AssumeRole fails.
            tracing::warn!(host, %error, "a request for the backup target's credentials failed");
            Error::unexpected(format!("{host}: {error}"))
        })
    }
}

impl FileRead for SigningAdapter {
    async fn file_read(&self, path: &str) -> Result<Vec<u8>, Error> {
        read_secret_file(path, &self.env)
            .await
            .map(String::into_bytes)
            .map_err(|error| Error::unexpected(error.to_string()))
    }
}

impl CryptoProvider for SigningAdapter {
    fn sha256(&self, input: &[u8]) -> Result<[u8; 32], Error> {
        Ok(Sha256::digest(input).into())
    }

    fn hmac_sha256(&self, key: &[u8], input: &[u8]) -> Result<[u8; 32], Error> {
        let mac = Hmac::<Sha256>::new_from_slice(key).expect("HMAC takes keys of any length");
        Ok(mac.chain_update(input).finalize().into_bytes().into())
    }

    fn sha1(&self, _: &[u8]) -> Result<[u8; 20], Error> {
        Err(Error::unexpected("Signature Version 4 does not use SHA-1"))
    }

    fn hmac_sha1(&self, _: &[u8], input: &[u8]) -> Result<[u8; 20], Error> {
        self.sha1(input)
    }
}
