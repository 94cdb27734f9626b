//! The AWS Security Token Service (STS) actions that a login uses. They are sent through the fleet's web console.

use super::console::{ConsoleClient, ConsoleConnectionSettings, parse_error_response, post_request};
use crate::CliError;
use bulkhead_model::{AccountId, Timestamp, api::error::ApiError};
use bulkhead_s3_client::{Request, Signer};
use bulkhead_service::client::ClientError;
use http::{HeaderMap, HeaderValue, header::HOST};
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use std::time::Duration;
use time::{OffsetDateTime, format_description::well_known::Rfc3339};

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct Role {
    pub role_name: String,
    pub arn: String,
    pub max_session_duration: u32,
}

/// The temporary credentials of a role. STS responses and the `credential_process` output that AWS tools read use the
/// same field names.
#[derive(Clone, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct RoleCredentials {
    access_key_id: String,
    secret_access_key: String,
    session_token: String,
    pub expiration: String,
}

impl RoleCredentials {
    pub fn are_valid_for(&self, duration: Duration, now: Timestamp) -> bool {
        let required_until = OffsetDateTime::UNIX_EPOCH + Duration::from_millis(now.0) + duration;
        OffsetDateTime::parse(&self.expiration, &Rfc3339).is_ok_and(|expires| required_until < expires)
    }

    pub async fn revoke(self, console: ConsoleConnectionSettings, now: Timestamp) -> Result<(), CliError> {
        if !self.are_valid_for(Duration::ZERO, now) {
            return Ok(());
        }
        let Self { access_key_id, secret_access_key, session_token, .. } = self;
        let signer = Signer { region: "us-east-1".into(), access_key_id, secret_access_key };
        let form = "Action=RevokeSession&Version=2011-06-15";
        let request = Request::sts(form).session_token(Some(session_token));

        let console = console.into_client()?;
        let revoke_error = |error| console.request_error("revoke it", &error);
        // The console sets this `Host` header when it forwards the request, so the signature must cover this value.
        let mut signed_headers = request.signed_headers(&signer, "console.invalid", now).map_err(revoke_error)?;
        signed_headers.remove(HOST);
        send(&console, form.into(), signed_headers).await.map(drop).map_err(revoke_error)
    }
}

/// An STS client that authenticates with a user's OpenID Connect ID token.
pub struct StsClient<'s> {
    pub console: &'s ConsoleClient,
    pub id_token: &'s str,
    pub session_name: &'s str,
}

#[derive(Deserialize)]
struct ResponseDocument<T> {
    #[serde(alias = "ListRolesForWebIdentityResult", alias = "AssumeRoleWithWebIdentityResult", alias = "Error")]
    content: T,
}

#[derive(Deserialize)]
struct ActionResult<T> {
    #[serde(alias = "Roles", alias = "Credentials")]
    value: T,
}

#[derive(Deserialize)]
struct Roles {
    #[serde(default)]
    member: Vec<Role>,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct ErrorDetails {
    code: String,
    message: String,
}

impl StsClient<'_> {
    pub async fn list_roles(&self, account: AccountId) -> Result<Vec<Role>, ClientError> {
        Ok(self.call::<Roles>("ListRolesForWebIdentity", &[("AccountId", &account.to_string())]).await?.member)
    }

    pub async fn assume_role(&self, arn: &str, seconds: u32) -> Result<RoleCredentials, ClientError> {
        self.call("AssumeRoleWithWebIdentity", &[("RoleArn", arn), ("DurationSeconds", &seconds.to_string())]).await
    }

    async fn call<T: DeserializeOwned>(&self, action: &str, parameters: &[(&str, &str)]) -> Result<T, ClientError> {
        let form = form_urlencoded::Serializer::new(String::new())
            .extend_pairs([("Action", action), ("Version", "2011-06-15")])
            .extend_pairs([("WebIdentityToken", self.id_token), ("RoleSessionName", self.session_name)])
            .extend_pairs(parameters)
            .finish();
        let text = send(self.console, form, HeaderMap::new()).await?;
        let document = quick_xml::de::from_str::<ResponseDocument<ActionResult<T>>>(&text);
        Ok(document.map_err(|error| ClientError::MalformedResponse(error.to_string()))?.content.value)
    }
}

async fn send(console: &ConsoleClient, form: String, headers: HeaderMap) -> Result<String, ClientError> {
    let mut request = post_request("application/x-www-form-urlencoded", form);
    request.headers_mut().extend(headers);
    request.headers_mut().insert("x-console-target", HeaderValue::from_static("/"));

    let response = console.call("/api/s3", request).await?;
    let status = response.status();
    let text = String::from_utf8_lossy(response.body());
    if status.is_success() {
        return Ok(text.into_owned());
    }

    Err(match quick_xml::de::from_str::<ResponseDocument<ErrorDetails>>(&text) {
        Ok(ResponseDocument { content }) => {
            ClientError::Rejected { status, error: ApiError::new(&content.code, content.message) }
        }
        Err(_) => parse_error_response(&response),
    })
}
