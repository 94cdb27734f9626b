//! The HTTP client for a fleet's web console.

use crate::{
    CliError,
    limits::{API_RESPONSE_BYTES_MAX, CONSOLE_TIMEOUT},
};
use bulkhead_model::api::error::{ApiError, UNKNOWN_ERROR_CODE};
use bulkhead_service::client::{self, Body, ClientError, ExternalClient};
use bytes::Bytes;
use futures::{FutureExt as _, future::BoxFuture};
use http::{HeaderValue, Method, Request, Response, Uri, header};
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use std::{
    fmt,
    net::IpAddr,
    path::{Path, PathBuf},
    str::FromStr,
};

/// The scheme, host and port of a console, in lower case.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ConsoleUrl(String);

impl FromStr for ConsoleUrl {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let error_message = "specify a URL without a path, such as https://console.example.org";
        let uri: Uri = text.parse().map_err(|_| error_message)?;
        match (uri.scheme_str(), uri.authority(), uri.path()) {
            (Some(scheme @ ("http" | "https")), Some(host), "/") if !text.contains(['@', '?']) => {
                Ok(Self(format!("{scheme}://{host}").to_ascii_lowercase()))
            }
            _ => Err(error_message),
        }
    }
}

impl fmt::Display for ConsoleUrl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl ConsoleUrl {
    fn has_tls(&self) -> bool {
        self.0.starts_with("https:")
    }

    /// Returns whether the URL uses plain HTTP to reach a host other than this machine.
    pub fn is_unencrypted_remote(&self) -> bool {
        let is_local = |host: &str| {
            host == "localhost" || host.trim_matches(['[', ']']).parse().is_ok_and(|ip: IpAddr| ip.is_loopback())
        };
        !self.has_tls() && !self.0.parse().is_ok_and(|uri: Uri| uri.host().is_some_and(is_local))
    }
}

/// The settings that a saved login needs to reach its console again.
#[derive(Clone, Serialize, Deserialize)]
pub struct ConsoleConnectionSettings {
    pub url: ConsoleUrl,
    /// The absolute path of the CA certificates to trust, or `None` to use the system's.
    ca_bundle: Option<PathBuf>,
}

impl ConsoleConnectionSettings {
    /// Creates a client for the console without sending any request.
    pub fn into_client(self) -> Result<ConsoleClient, CliError> {
        let client = ExternalClient::for_url(&self.url.0, self.ca_bundle.as_deref())?;
        Ok(ConsoleClient { settings: self, client })
    }

    /// Returns the `bulkhead login` command for this console, without the options that select an account or the
    /// operator role.
    pub fn login_command(&self) -> String {
        let ca_bundle = self.ca_bundle.as_ref().map(|file| format!(" --ca-bundle {file:?}"));
        format!("bulkhead login --console {}{}", self.url, ca_bundle.unwrap_or_default())
    }
}

/// A client for a console. It follows no redirects and does not retry.
pub struct ConsoleClient {
    pub settings: ConsoleConnectionSettings,
    client: ExternalClient,
}

impl ConsoleClient {
    pub fn new(url: ConsoleUrl, ca_bundle: Option<&Path>) -> Result<Self, CliError> {
        let ca_bundle = ca_bundle.map(std::path::absolute).transpose();
        let ca_bundle = ca_bundle.map_err(|error| CliError::Failed(format!("--ca-bundle is invalid: {error}")))?;
        ConsoleConnectionSettings { url, ca_bundle }.into_client()
    }

    /// Sends `request` to `path` at this console, regardless of the request's own URI.
    pub fn send(
        &self,
        path: &str,
        mut request: Request<Body>,
    ) -> BoxFuture<'static, Result<Response<Body>, ClientError>> {
        let client = self.client.clone();
        let uri = format!("{}{path}", self.settings.url).parse::<Uri>();
        Box::pin(async move {
            *request.uri_mut() = uri.map_err(|error| ClientError::InvalidRequest(error.to_string()))?;
            client.send(request).await
        })
    }

    /// Sends the request and returns the complete response, regardless of its status.
    pub fn call(&self, path: &str, request: Request<Body>) -> BoxFuture<'static, Result<Response<Bytes>, ClientError>> {
        let response_future = self.send(path, request);
        let response = tokio::time::timeout(CONSOLE_TIMEOUT, async move {
            let (parts, body) = response_future.await?.into_parts();
            Ok(Response::from_parts(parts, client::collect_body(body, API_RESPONSE_BYTES_MAX).await?))
        });
        response.map(|outcome| outcome.unwrap_or(Err(ClientError::TimedOut(CONSOLE_TIMEOUT)))).boxed()
    }

    pub async fn get<A: DeserializeOwned>(&self, path: &str) -> Result<A, ClientError> {
        read_json(&self.call(path, Request::new(client::full_body(""))).await?)
    }

    pub async fn post<A: DeserializeOwned>(&self, path: &str, body: &impl Serialize) -> Result<A, ClientError> {
        let body = serde_json::to_string(body).expect("request bodies always serialize");
        read_json(&self.call(path, post_request("application/json", body)).await?)
    }

    /// Describes a failed request as "cannot `action` at URL". `action` is a verb phrase such as "complete the
    /// sign-in".
    pub fn request_error(&self, action: &str, error: &ClientError) -> CliError {
        let advice =
            if matches!(error, ClientError::CertificateRejected(_)) { "; specify the CA with --ca-bundle" } else { "" };
        CliError::Failed(format!("cannot {action} at {}: {error}{advice}", self.settings.url))
    }
}

pub fn post_request(content_type: &'static str, body: String) -> Request<Body> {
    let mut request = Request::new(client::full_body(body));
    *request.method_mut() = Method::POST;
    request.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static(content_type));
    request
}

fn read_json<A: DeserializeOwned>(response: &Response<Bytes>) -> Result<A, ClientError> {
    if !response.status().is_success() {
        return Err(parse_error_response(response));
    }
    serde_json::from_slice(response.body()).map_err(|error| ClientError::MalformedResponse(error.to_string()))
}

/// Extracts the error from a response that the console generated itself, as opposed to one that it forwarded.
pub fn parse_error_response(response: &Response<Bytes>) -> ClientError {
    let unknown_error =
        |_| ApiError::new(UNKNOWN_ERROR_CODE, "the response is not from a Bulkhead console; check --console");
    ClientError::Rejected {
        status: response.status(),
        error: serde_json::from_slice(response.body()).unwrap_or_else(unknown_error),
    }
}
