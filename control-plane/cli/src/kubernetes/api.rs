//! A small client for the Kubernetes API, which uses the pod's service account and namespace.

use crate::{
    CliError,
    limits::{API_RESPONSE_BYTES_MAX, KUBERNETES_REQUEST_TIMEOUT},
};
use base64::{Engine as _, prelude::BASE64_STANDARD};
use bulkhead_hosting::error::io_error_at;
use bulkhead_service::client::ExternalClient;
use bytes::Bytes;
use http::{Method, Request, header};
use serde_json::{Value, json};
use std::{
    collections::BTreeMap,
    env, fs,
    net::{IpAddr, SocketAddr},
    path::Path,
};

const SERVICE_ACCOUNT_DIR: &str = "/var/run/secrets/kubernetes.io/serviceaccount";
/// The prefixes of the API groups.
pub const CORE: &str = "api/v1";
pub const APPS: &str = "apis/apps/v1";
pub const COORDINATION: &str = "apis/coordination.k8s.io/v1";

pub struct KubernetesApi {
    client: ExternalClient,
    url: String,
    namespace: String,
}

/// A Secret as it was read.
pub struct Secret {
    name: String,
    version: Value,
    pub entries: BTreeMap<String, String>,
}

fn read_service_account_file(name: &str) -> Result<String, CliError> {
    let file = Path::new(SERVICE_ACCOUNT_DIR).join(name);
    Ok(fs::read_to_string(&file).map_err(io_error_at(&file))?.trim().to_owned())
}

impl KubernetesApi {
    pub fn from_service_account() -> Result<Self, CliError> {
        let host = env::var("KUBERNETES_SERVICE_HOST").ok().and_then(|host| host.parse::<IpAddr>().ok());
        let port = env::var("KUBERNETES_SERVICE_PORT").ok().and_then(|port| port.parse::<u16>().ok());
        let Some(address) = host.zip(port).map(SocketAddr::from) else {
            return Err(CliError::Failed("this command works only in a pod of the Helm chart".into()));
        };

        let url = format!("https://{address}");
        let client = ExternalClient::for_url(&url, Some(&Path::new(SERVICE_ACCOUNT_DIR).join("ca.crt")))?;
        Ok(Self { client, url, namespace: read_service_account_file("namespace")? })
    }

    /// Sends a request for `path` within the namespace, such as `pods/NAME`. The body of a PATCH is a merge patch.
    pub async fn call(&self, method: Method, group: &str, path: &str, body: Option<&Value>) -> Result<Value, CliError> {
        let failure = |reason: String| CliError::Failed(format!("Kubernetes: {method} {path} failed: {reason}"));
        let content_type = if method == Method::PATCH { "application/merge-patch+json" } else { "application/json" };
        // The token is read each time, because the kubelet replaces it.
        let request = Request::builder()
            .method(&method)
            .uri(format!("{}/{group}/namespaces/{}/{path}", self.url, self.namespace))
            .header(header::AUTHORIZATION, format!("Bearer {}", read_service_account_file("token")?))
            .header(header::CONTENT_TYPE, content_type)
            .body(Bytes::from(body.map(Value::to_string).unwrap_or_default()))
            .map_err(|error| failure(error.to_string()))?;

        let response = self.client.call(request, KUBERNETES_REQUEST_TIMEOUT, API_RESPONSE_BYTES_MAX).await;
        let response = response.map_err(|error| failure(error.to_string()))?;
        let document = serde_json::from_slice::<Value>(response.body());
        if response.status().is_success() {
            return document.map_err(|error| failure(error.to_string()));
        }

        let message = document.ok().and_then(|document| Some(document["message"].as_str()?.to_owned()));
        Err(failure(message.unwrap_or_else(|| response.status().to_string())))
    }

    pub async fn get(&self, group: &str, path: &str) -> Result<Value, CliError> {
        self.call(Method::GET, group, path, None).await
    }

    pub async fn get_secret(&self, name: &str) -> Result<Secret, CliError> {
        let document = self.get(CORE, &format!("secrets/{name}")).await?;
        let mut entries = BTreeMap::new();
        for (key, value) in document["data"].as_object().into_iter().flatten() {
            let bytes = value.as_str().and_then(|encoded| BASE64_STANDARD.decode(encoded).ok());
            let text = bytes.and_then(|bytes| String::from_utf8(bytes).ok());
            let text = text.ok_or_else(|| CliError::Failed(format!("{key} in Secret {name} is not text")))?;
            entries.insert(key.clone(), text);
        }

        Ok(Secret { name: name.into(), version: document["metadata"]["resourceVersion"].clone(), entries })
    }

    /// Sets entries, and removes those whose value is `None`. Fails if the Secret has changed since it was read.
    pub async fn update_secret(
        &self,
        secret: &Secret,
        changes: impl IntoIterator<Item = (String, Option<String>)>,
    ) -> Result<(), CliError> {
        let encode = |(key, value): (String, Option<String>)| (key, value.map(|text| BASE64_STANDARD.encode(text)));
        let data: BTreeMap<_, _> = changes.into_iter().map(encode).collect();
        if data.is_empty() {
            return Ok(());
        }

        let patch = json!({ "metadata": { "resourceVersion": secret.version }, "data": data });
        self.call(Method::PATCH, CORE, &format!("secrets/{}", secret.name), Some(&patch)).await.map(drop)
    }
}
