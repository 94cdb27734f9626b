//! Sends one signed S3 request through the router to check that the fleet serves clients.

use super::env_file::Credentials;
use bulkhead_model::Timestamp;
use bulkhead_s3_client::{Request, Signer};
use bulkhead_service::client::Client;
use http::{Method, StatusCode};
use std::{net::SocketAddr, time::Duration};

const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);

/// Lists the account's buckets. Any status other than `200` is returned as an error that includes the status and body.
pub async fn list_buckets(
    router: SocketAddr,
    region: &str,
    credentials: &Credentials,
    now: Timestamp,
) -> Result<(), String> {
    // Like any S3 client, this client has neither a control plane token nor a client certificate.
    let client = Client::new(None, None);
    let Credentials { access_key_id, secret_access_key } = credentials.clone();
    let signer = Signer { region: region.to_owned(), access_key_id, secret_access_key };
    let result = Request::new(Method::GET, "", "").send(&signer, &client, router, now, REQUEST_TIMEOUT).await;
    let response = result.map_err(|error| error.to_string())?;
    if response.status() == StatusCode::OK {
        return Ok(());
    }

    let body = String::from_utf8_lossy(response.body());
    Err(format!("{}: {}", response.status(), body.chars().take(300).collect::<String>()))
}
