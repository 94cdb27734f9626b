//! Reads what only MinIO's admin API has: identities with their secrets, and quotas.

use crate::{Dialect, Error, Result, Source, zip};
use bulkhead_model::api::custom_keys::SecretAccessKey;
use bulkhead_s3_client::responses;
use http::{StatusCode, header::SERVER};
use serde::{Deserialize, de::DeserializeOwned};
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};

/// The errors of a service that takes the path of MinIO's admin API for an object in a bucket named `minio`.
const OTHER_SERVICE_CODES: [&str; 6] = [
    "AccessDenied",
    "AllAccessDisabled",
    "AuthorizationHeaderMalformed",
    "NoSuchBucket",
    "NoSuchKey",
    "PermanentRedirect",
];

/// Returns the dialect from which the source's policies must be translated, or `None` unless it is MinIO or a fork.
///
/// # Errors
/// Fails unless the source gives a definite answer.
pub async fn detect_dialect(source: &Source) -> Result<Option<Dialect>> {
    let listing = source.get("", "").send_for_any_status().await?;
    let server = listing.headers().get(SERVER).map(|name| name.as_bytes().to_ascii_lowercase()).unwrap_or_default();
    for (name, dialect) in [("minio", Dialect::Minio), ("silo", Dialect::Silo)] {
        if server.starts_with(name.as_bytes()) {
            return Ok(Some(dialect));
        }
    }

    // A proxy may have replaced that header. MinIO's admin API responds with JSON, and S3 with XML.
    let call = source.get("minio", "admin/v3/accountinfo");
    let response = call.send_for_any_status().await?;
    let document = serde_json::from_slice::<Value>(response.body()).unwrap_or_default();
    if document["AccountName"].is_string() || document["Code"] == "AccessDenied" {
        return Ok(Some(Dialect::Unknown));
    }

    let code = responses::parse_error(response.body()).code;
    if response.status() == StatusCode::NOT_IMPLEMENTED || OTHER_SERVICE_CODES.contains(&code.as_str()) {
        return Ok(None);
    }
    Err(Error::Usage(format!(
        "cannot tell whether the source is MinIO: {}. Check the source's credentials, and that no proxy blocks \
         /minio/admin/",
        Error::rejected(call.describe(), &response)
    )))
}

/// Returns the maximum size of a bucket in bytes.
pub(crate) async fn bucket_quota(source: &Source, bucket: &str) -> Result<Option<u64>> {
    #[derive(Deserialize)]
    struct Quota {
        /// The older name of `size`.
        quota: u64,
        #[serde(default)]
        size: u64,
    }

    let call = source.get("minio", "admin/v3/get-bucket-quota").query("bucket", bucket);
    let response = call.send_for_any_status().await?;
    if !response.status().is_success() {
        let document = serde_json::from_slice::<Value>(response.body()).unwrap_or_default();
        if document["Code"] == "XMinioAdminNoSuchQuotaConfiguration" {
            return Ok(None);
        }
        return Err(with_advice(Error::rejected(call.describe(), &response), "admin:GetBucketQuota"));
    }

    let quota: Quota =
        serde_json::from_slice(response.body()).map_err(|error| call.invalid_response(error.to_string()))?;
    Ok([quota.size, quota.quota].into_iter().find(|bytes| *bytes != 0))
}

fn with_advice(error: Error, action: &str) -> Error {
    if error.status() != Some(StatusCode::FORBIDDEN) {
        return error;
    }
    Error::Usage(format!("{error}. Use MinIO's root credentials, or a key that is allowed {action}"))
}

/// All identities of a MinIO deployment, by name.
#[derive(Default)]
pub(crate) struct IamExport {
    pub policies: BTreeMap<String, Value>,
    pub users: BTreeMap<String, User>,
    pub groups: BTreeMap<String, Group>,
    pub service_accounts: BTreeMap<String, ServiceAccount>,
    pub user_mappings: BTreeMap<String, Mapping>,
    pub group_mappings: BTreeMap<String, Mapping>,
    /// The policies of users who sign in through LDAP, OpenID or a certificate.
    pub sts_mappings: BTreeMap<String, Mapping>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct User {
    pub secret_key: SecretAccessKey,
    pub status: String,
}

#[derive(Deserialize)]
pub(crate) struct Group {
    pub status: String,
    pub members: Option<BTreeSet<String>>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct ServiceAccount {
    pub parent: String,
    pub secret_key: SecretAccessKey,
    pub status: String,
    pub session_policy: Value,
    #[serde(default)]
    pub claims: Value,
    #[serde(default)]
    pub name: String,
    #[serde(default)]
    pub description: String,
    pub expiration: Option<String>,
}

#[derive(Deserialize)]
pub(crate) struct Mapping {
    /// Names, separated by commas.
    pub policy: String,
}

impl IamExport {
    /// Fails unless the export is complete. MinIO reports an error in the middle of an export only by ending it early.
    pub async fn read(source: &Source) -> Result<Self> {
        let call = source.get("minio", "admin/v3/export-iam");
        let response = call.send().await.map_err(|error| with_advice(error, "admin:ExportIAM"))?;
        Self::parse(response.body()).map_err(|reason| call.invalid_response(reason))
    }

    fn parse(archive: &[u8]) -> Result<Self, String> {
        Ok(Self {
            policies: parse_file(archive, "policies")?,
            users: parse_file(archive, "users")?,
            groups: parse_file(archive, "groups")?,
            service_accounts: parse_file(archive, "svcaccts")?,
            user_mappings: parse_file(archive, "user_mappings")?,
            group_mappings: parse_file(archive, "group_mappings")?,
            sts_mappings: parse_file(archive, "stsuser_mappings")?,
        })
    }
}

fn parse_file<T: DeserializeOwned>(archive: &[u8], name: &str) -> Result<T, String> {
    let path = format!("iam-assets/{name}.json");
    let content = zip::read_file(archive, &path).ok_or_else(|| format!("{path} is missing, damaged or too large"))?;

    // The parser's message could quote a secret.
    serde_json::from_slice(&content).map_err(|error| format!("{path} is not valid at column {}", error.column()))
}
