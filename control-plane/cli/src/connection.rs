//! Finds the control plane (from options, the environment or the data directory) and calls its API.

use super::{CliError, GLOBAL_OPTIONS_HEADING};
use crate::{
    endpoints::accounts,
    limits::{API_RESPONSE_BYTES_MAX, DEFAULT_API_PORT},
    local_fleet::certificates,
    login::operator::OperatorSession,
    own_process::{self, OwnAddresses},
    server_code::loopback,
};
use bulkhead_api::{Account, limits::CLI_REQUEST_TIMEOUT};
use bulkhead_hosting::{
    host_dir::{self, HostDir},
    process::ProcessManager,
    process_record::ProcessRole,
    protocol::ports,
    server_state::ServerState,
    takeover,
};
use bulkhead_model::{
    AccountId,
    api::{
        control_plane::{IDEMPOTENCY_KEY_HEADER, TlsCertificateInfo, long_request_timeout},
        error::{ApiError, UNAVAILABLE_CODE},
        typed_endpoint::ResolvedEndpoint,
    },
};
use bulkhead_service::{
    client::{Client, ClientError, full_body, may_try_next_address},
    config,
    env::{Clock, Rng},
    tls::{MutualTls, TlsConfig},
};
use bytes::Bytes;
use clap::Args;
use http::{HeaderValue, Method, header};
use http_body_util::BodyExt as _;
use serde::{Serialize, de::DeserializeOwned};
use std::{
    io::Write as _,
    net::{Ipv4Addr, SocketAddr, ToSocketAddrs as _},
    path::{Path, PathBuf},
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
};

pub(crate) const DEFAULT_DATA_DIR: &str = ".bulkhead";

/// Options that every command takes.
#[derive(Debug, Clone, Args)]
pub struct GlobalOptions {
    /// Data directory of the fleet on this machine.
    ///
    /// On a host, /var/lib/bulkhead/host is used if the default directory does not exist.
    #[arg(long, global = true, help_heading = GLOBAL_OPTIONS_HEADING, env = "BULKHEAD_DATA", value_name = "DIR", default_value = DEFAULT_DATA_DIR)]
    pub data: PathBuf,
    /// Address of the control plane API, such as localhost:9002.
    ///
    /// Separate multiple addresses with commas; they are tried in order. Default: the addresses recorded in the data
    /// directory.
    #[arg(long, global = true, help_heading = GLOBAL_OPTIONS_HEADING, env = "BULKHEAD_ENDPOINT", value_name = "URL[,URL...]")]
    pub endpoint: Option<String>,
    /// File containing the API token.
    ///
    /// Default: `<data>/admin.token`, or the session from `bulkhead login`.
    #[arg(long, global = true, help_heading = GLOBAL_OPTIONS_HEADING, env = "BULKHEAD_TOKEN_FILE", value_name = "FILE")]
    pub token_file: Option<PathBuf>,
    /// CA certificate for mutual TLS.
    ///
    /// The three TLS options default to the files in `<data>/tls`, if they exist.
    #[arg(long, global = true, help_heading = GLOBAL_OPTIONS_HEADING, env = "BULKHEAD_TLS_CA", value_name = "FILE")]
    pub tls_ca: Option<PathBuf>,
    /// Client certificate for mutual TLS.
    #[arg(long, global = true, help_heading = GLOBAL_OPTIONS_HEADING, env = "BULKHEAD_TLS_CERT", value_name = "FILE")]
    pub tls_cert: Option<PathBuf>,
    /// Private key of the client certificate.
    #[arg(long, global = true, help_heading = GLOBAL_OPTIONS_HEADING, env = "BULKHEAD_TLS_KEY", value_name = "FILE")]
    pub tls_key: Option<PathBuf>,
    /// Unique string that makes a change safe to retry.
    ///
    /// A change that is retried with the same key is applied only once. Default: a random key.
    #[arg(long, global = true, help_heading = GLOBAL_OPTIONS_HEADING, env = "BULKHEAD_IDEMPOTENCY_KEY", value_name = "KEY")]
    pub idempotency_key: Option<String>,
}

impl GlobalOptions {
    /// Returns the options that select the fleet in a data directory, whatever the environment says.
    pub fn for_data_dir(data: PathBuf) -> Self {
        Self {
            data,
            endpoint: None,
            token_file: None,
            tls_ca: None,
            tls_cert: None,
            tls_key: None,
            idempotency_key: None,
        }
    }

    /// Replaces the default data directory with the host agent's directory if this machine has joined a fleet as a
    /// host, or is about to join one (`becomes_host`).
    pub fn with_host_data_dir_default(self, becomes_host: bool) -> Self {
        let is_host = || !self.data.exists() && HostDir::exists_at(Path::new(host_dir::DEFAULT_DIR));
        if self.data == Path::new(DEFAULT_DATA_DIR) && (becomes_host || is_host()) {
            Self { data: host_dir::DEFAULT_DIR.into(), ..self }
        } else {
            self
        }
    }

    /// Returns the manager of the fleet's processes on this machine.
    pub fn process_manager(&self) -> ProcessManager {
        ProcessManager::new(self.data.join("run"))
    }

    /// Returns whether an option or a local data directory selects a fleet. If so, a session saved by `bulkhead login`
    /// is never used, even if the selected fleet has no token, because the session may belong to another fleet.
    pub(crate) fn selects_fleet(&self) -> bool {
        let selects_data_dir = self.data != Path::new(DEFAULT_DATA_DIR) || !matches!(self.data.try_exists(), Ok(false));
        selects_data_dir || self.endpoint.is_some() || self.token_file.is_some() || self.tls_cert.is_some()
    }

    /// Creates a connection to the control plane. Nothing is sent yet.
    ///
    /// # Errors
    /// Fails if there is no token, or the endpoint is not a valid address.
    pub fn connect(&self) -> Result<Connection, CliError> {
        if !self.selects_fleet()
            && let Some(session) = OperatorSession::load()?
        {
            // With a login session, requests go through the web console, which chooses the control plane node. This
            // address is only a placeholder.
            let placeholder_addresses = vec![(Ipv4Addr::UNSPECIFIED, 0).into()];
            let connection = Connection::new(session.client.clone(), placeholder_addresses, &session.logins_file);
            let idempotency_key = self.idempotency_key.clone();
            let session = Some(Arc::new(session));
            return Ok(Connection { idempotency_key, session, ..connection });
        }

        let token_file = self.token_file.clone().unwrap_or_else(|| self.data.join("admin.token"));
        let token = config::read_token(&token_file).map_err(CliError::NoToken)?;
        let (addresses, own_addresses) = match &self.endpoint {
            Some(endpoint) => {
                let addresses = resolve_addresses(endpoint);
                (addresses.ok_or_else(|| CliError::InvalidEndpoint { endpoint: endpoint.clone() })?, Vec::new())
            }
            None => self.local_api_addresses()?,
        };

        let tls = self.mutual_tls()?;
        let client = Client::new(Some(&token), tls.as_ref().map(MutualTls::client_config));
        let connection = Connection::new(client, addresses, &token_file);
        let tls_certificates_in_use = tls.iter().flat_map(MutualTls::active_certificates).collect();
        let own_addresses = Some(OwnAddresses { dir: self.data.clone(), addresses: own_addresses });
        let idempotency_key = self.idempotency_key.clone();
        Ok(Connection { idempotency_key, tls_certificates_in_use, own_addresses, ..connection })
    }

    /// Returns the CLI's client certificate for mutual TLS, or `None` if the connection does not use TLS.
    pub fn mutual_tls(&self) -> Result<Option<MutualTls>, CliError> {
        Ok(self.tls_config()?.map(|files| MutualTls::open(&files, &[], &Clock::system())).transpose()?)
    }

    /// Returns the files for mutual TLS from the options or, if none are specified, from the data directory. Returns
    /// `None` if the connection does not use TLS.
    fn tls_config(&self) -> Result<Option<TlsConfig>, CliError> {
        let explicit_files = match (&self.tls_ca, &self.tls_cert, &self.tls_key) {
            (None, None, None) => None,
            (Some(ca), Some(certificate), Some(key)) => {
                Some(TlsConfig { ca: ca.clone(), certificate: certificate.clone(), key: key.clone() })
            }
            (None, _, _) => return Err(CliError::TlsIncomplete { missing: "--tls-ca" }),
            (_, None, _) => return Err(CliError::TlsIncomplete { missing: "--tls-cert" }),
            (_, _, None) => return Err(CliError::TlsIncomplete { missing: "--tls-key" }),
        };

        let endpoint = self.endpoint.clone().unwrap_or_default();
        if endpoint.starts_with("http://") {
            return if explicit_files.is_some() { Err(CliError::TlsWithHttpEndpoint { endpoint }) } else { Ok(None) };
        }

        let files = explicit_files.or_else(|| certificates::find_for_mutual_tls(&self.data));
        if files.is_none() && endpoint.starts_with("https://") {
            return Err(CliError::TlsMissing { endpoint });
        }
        Ok(files)
    }

    /// Returns the API addresses of the control plane nodes on this machine, running ones first. On a host, returns the
    /// addresses that the host has recorded. The second list has those that may be used only while a node runs in the
    /// data directory.
    fn local_api_addresses(&self) -> Result<(Vec<SocketAddr>, Vec<SocketAddr>), CliError> {
        let host_dir = HostDir::new(&self.data)?;
        if let Some(server) = ServerState::load(&host_dir)? {
            let mut addresses = takeover::host_api_addresses(&host_dir, server.addresses.api.ip())?;
            addresses.push(server.addresses.api);
            return Ok((addresses, vec![server.addresses.api]));
        }
        if let Some(identity) = host_dir.load_identity()? {
            let addresses = host_dir.control_plane_addresses(&identity)?.into_iter();
            return Ok((addresses.map(|address| (address, ports::CONTROL_PLANE_API).into()).collect(), Vec::new()));
        }

        let mut processes = self.process_manager().list()?;
        processes.retain(|process| process.role == ProcessRole::ControlPlane);
        processes.sort_by_key(|process| !process.is_alive());

        let api_addresses: Vec<_> =
            processes.iter().filter_map(|process| process.addresses.get("api").copied()).collect();
        let addresses = if api_addresses.is_empty() { vec![loopback(DEFAULT_API_PORT)] } else { api_addresses };

        let has_own_process = processes.first().is_some_and(|process| process.is_alive())
            && own_process::original_of(&self.data).is_none();
        let is_doubtful = own_process::is_local_fleet(&self.data) && !has_own_process;
        let own_addresses = if is_doubtful { addresses.clone() } else { Vec::new() };
        Ok((addresses, own_addresses))
    }
}

/// Resolves a comma-separated list of `HOST:PORT` addresses that share one scheme, or have none. Returns `None` if any
/// is invalid.
fn resolve_addresses(endpoint: &str) -> Option<Vec<SocketAddr>> {
    let scheme = ["http://", "https://"].into_iter().find(|scheme| endpoint.starts_with(scheme)).unwrap_or("");
    let mut all_addresses = Vec::new();
    for entry in endpoint.split(',') {
        let address = entry.trim().strip_prefix(scheme)?.trim_end_matches('/');
        if address.contains('/') {
            return None;
        }

        let mut resolved: Vec<SocketAddr> = address.to_socket_addrs().ok()?.collect();
        // `localhost` often resolves to `::1` first, but a local fleet listens on IPv4.
        resolved.sort_by_key(SocketAddr::is_ipv6);
        resolved.dedup();
        all_addresses.extend(resolved);
    }

    Some(all_addresses)
}

/// A client for the control plane's API.
#[derive(Debug, Clone)]
pub struct Connection {
    client: Client,
    /// The addresses of the control plane nodes. Never empty.
    addresses: Vec<SocketAddr>,
    /// The index in `addresses` of the node that most recently handled a request successfully. It is tried first.
    preferred_index: Arc<AtomicUsize>,
    own_addresses: Option<OwnAddresses>,
    token_file: PathBuf,
    /// The session from `bulkhead login`. If it is set, requests are sent through the web console.
    session: Option<Arc<OperatorSession>>,
    idempotency_key: Option<String>,
    /// The TLS certificates that the CLI itself uses.
    pub tls_certificates_in_use: Vec<TlsCertificateInfo>,
}

impl Connection {
    /// Creates a connection that uses whichever of these addresses responds.
    pub fn new(client: Client, addresses: Vec<SocketAddr>, token_file: &Path) -> Self {
        let token_file = token_file.to_owned();
        let preferred_index = Arc::default();
        Self {
            client,
            addresses,
            preferred_index,
            token_file,
            own_addresses: None,
            session: None,
            idempotency_key: None,
            tls_certificates_in_use: Vec::new(),
        }
    }

    /// Returns a separate connection for each address.
    pub fn per_node_connections(&self) -> impl Iterator<Item = (SocketAddr, Self)> {
        let for_address = |address| Self { addresses: vec![address], preferred_index: Arc::default(), ..self.clone() };
        self.addresses.iter().map(move |address| (*address, for_address(*address)))
    }

    /// Calls an endpoint that takes no body.
    ///
    /// # Errors
    /// Fails with a [`CliError`] that contains the API's error message. The same applies to all calls below.
    pub async fn call<A: DeserializeOwned>(&self, target: impl Into<ResolvedEndpoint<(), A>>) -> Result<A, CliError> {
        let target = target.into();
        // Send the JSON body `null` for a POST, as earlier builds do. The server compares the bodies of requests that
        // have the same idempotency key, so a retry must have the same body whichever build sends it.
        let body = if target.method == Method::POST { "null" } else { "" };
        self.send_raw_json(target, body.into()).await
    }

    /// Reads a resource. Returns `None` only if the control plane reports that it does not exist.
    pub async fn call_optional<A: DeserializeOwned>(
        &self,
        target: ResolvedEndpoint<(), A>,
    ) -> Result<Option<A>, CliError> {
        match self.send_to_any_node(target.method, &target.path, Bytes::new()).await {
            Err(ClientError::Rejected { status: http::StatusCode::NOT_FOUND, .. }) => Ok(None),
            response => response.and_then(|body| parse_body(&body)).map(Some).map_err(|error| self.to_cli_error(error)),
        }
    }

    pub async fn call_with_body<Q: Serialize, A: DeserializeOwned>(
        &self,
        target: impl Into<ResolvedEndpoint<Q, A>>,
        body: &Q,
    ) -> Result<A, CliError> {
        let body = serde_json::to_string(body).expect("API types have string keys and plain values");
        self.send_raw_json(target.into(), body).await
    }

    /// Sends a JSON document unchanged.
    pub async fn send_raw_json<Q, A: DeserializeOwned>(
        &self,
        target: ResolvedEndpoint<Q, A>,
        body: String,
    ) -> Result<A, CliError> {
        let response = self.send_to_any_node(target.method, &target.path, body.into()).await;
        response.and_then(|response| parse_body(&response)).map_err(|error| self.to_cli_error(error))
    }

    /// Calls an endpoint and returns the response body without parsing it.
    pub async fn call_for_text<A>(&self, target: ResolvedEndpoint<(), A>) -> Result<String, CliError> {
        let response = self.send_to_any_node(target.method, &target.path, Bytes::new()).await;
        Ok(String::from_utf8_lossy(&response.map_err(|error| self.to_cli_error(error))?).into_owned())
    }

    /// Lists all accounts, ordered by id.
    pub async fn list_accounts(&self) -> Result<Vec<Account>, CliError> {
        self.fetch_all_pages(|| accounts::LIST.without_ids(), |account| account.account_id).await
    }

    /// Reads a list that is paged by account id, until a page is empty.
    pub async fn fetch_all_pages<T: DeserializeOwned>(
        &self,
        list_target: impl Fn() -> ResolvedEndpoint<(), Vec<T>>,
        account_id_of: fn(&T) -> AccountId,
    ) -> Result<Vec<T>, CliError> {
        let mut items = Vec::new();
        loop {
            let after = items.last().map(account_id_of);
            let page = self.call(list_target().with_query("after", after)).await?;
            if page.is_empty() {
                return Ok(items);
            }
            items.extend(page);
        }
    }

    /// Streams a response body of any length to a file.
    pub async fn download(&self, target: ResolvedEndpoint<(), ()>, file: &Path) -> Result<(), CliError> {
        let file_error = |error: std::io::Error| CliError::Failed(format!("{}: {error}", file.display()));
        let mut last_error = ClientError::InvalidRequest("no address is configured".into());
        for address in &self.addresses {
            if let Err(error) = self.check_address(*address) {
                last_error = error;
                continue;
            }

            let request = self.client.build_request(target.method.clone(), *address, &target.path, full_body(""));
            match self.client.open_stream(request.map_err(|error| self.to_cli_error(error))?, CLI_REQUEST_TIMEOUT).await
            {
                Ok(response) => {
                    let mut body = response.into_body();
                    let mut output_file = std::fs::File::create(file).map_err(file_error)?;
                    while let Some(frame) = body.frame().await {
                        let frame =
                            frame.map_err(|error| self.to_cli_error(ClientError::ConnectionLost(error.to_string())))?;
                        if let Ok(data) = frame.into_data() {
                            output_file.write_all(&data).map_err(file_error)?;
                        }
                    }

                    return output_file.sync_all().map_err(file_error);
                }
                Err(error) => last_error = error,
            }
        }

        Err(self.to_cli_error(last_error))
    }

    fn check_address(&self, address: SocketAddr) -> Result<(), ClientError> {
        self.own_addresses.as_ref().map_or(Ok(()), |own_addresses| own_addresses.check(address))
    }

    fn to_cli_error(&self, error: ClientError) -> CliError {
        match &self.session {
            Some(session) => session.to_cli_error(error),
            None => CliError::from_client_error(&self.addresses, &self.token_file, error),
        }
    }

    /// Tries the addresses in order, starting at `preferred_index`. A request that changes something is sent to the
    /// next address only if the previous node certainly did not execute it. All attempts use the same idempotency key.
    async fn send_to_any_node(&self, method: Method, path: &str, body: Bytes) -> Result<Bytes, ClientError> {
        let idempotency_key = self.idempotency_key.clone().unwrap_or_else(|| format!("{:032x}", Rng::from_os().u128()));
        let idempotency_key = HeaderValue::from_bytes(idempotency_key.as_bytes())
            .map_err(|error| ClientError::InvalidRequest(error.to_string()))?;
        let start_index = self.preferred_index.load(Ordering::Relaxed);
        let mut last_error = ClientError::Unreachable("no address is configured".into());

        for offset in 0..self.addresses.len() {
            let index = (start_index + offset) % self.addresses.len();
            match self.send_to(self.addresses[index], &method, path, body.clone(), &idempotency_key).await {
                Ok(response) => {
                    self.preferred_index.store(index, Ordering::Relaxed);
                    return Ok(response);
                }
                Err(error) if may_try_next_address(method == Method::GET, &error) || was_not_executed(&error) => {
                    // Keep an error response in preference to a connection error, because it explains the cause better.
                    if !matches!(last_error, ClientError::Rejected { .. }) {
                        last_error = error;
                    }
                }
                Err(error) => return Err(error),
            }
        }

        Err(last_error)
    }

    async fn send_to(
        &self,
        address: SocketAddr,
        method: &Method,
        path: &str,
        body: Bytes,
        idempotency_key: &HeaderValue,
    ) -> Result<Bytes, ClientError> {
        self.check_address(address)?;
        let has_body = !body.is_empty();
        let mut request = self.client.build_request(method.clone(), address, path, full_body(body))?;
        let headers = request.headers_mut();
        if has_body {
            headers.insert(header::CONTENT_TYPE, HeaderValue::from_static("application/json"));
        }
        if *method != Method::GET {
            headers.insert(IDEMPOTENCY_KEY_HEADER, idempotency_key.clone());
        }

        let timeout = long_request_timeout(method.as_str(), path).unwrap_or(CLI_REQUEST_TIMEOUT);
        let response = self.client.call(request, timeout, API_RESPONSE_BYTES_MAX).await?;
        let status = response.status();
        let body = response.into_body();
        if status.is_success() {
            return Ok(body);
        }

        let error = serde_json::from_slice(&body).unwrap_or_else(|_| {
            let body_start = String::from_utf8_lossy(&body[..body.len().min(200)]);
            ApiError::new("unknown", format!("{status}: {body_start}"))
        });
        Err(ClientError::Rejected { status, error })
    }
}

/// Returns whether the control plane reports that it did not execute the request, as a node does when it is partitioned
/// from the others.
fn was_not_executed(error: &ClientError) -> bool {
    matches!(error, ClientError::Rejected { error, .. } if error.code == UNAVAILABLE_CODE)
}

fn parse_body<A: DeserializeOwned>(body: &[u8]) -> Result<A, ClientError> {
    let text = if body.is_empty() { b"null" } else { body };
    serde_json::from_slice(text).map_err(|error| ClientError::MalformedResponse(error.to_string()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{endpoints::standbys, tests::serve};
    use axum::{Json, Router, routing::post};
    use bulkhead_api::AbandonedVersions;
    use bulkhead_model::api::typed_endpoint::Endpoint;
    use bulkhead_service::Env;
    use http::StatusCode;
    use std::time::Duration;

    #[test]
    fn endpoint_accepts_address_list_with_optional_scheme() {
        let expected = Some(vec![loopback(9002)]);
        for endpoint in ["http://127.0.0.1:9002", "http://127.0.0.1:9002/", "127.0.0.1:9002", "https://127.0.0.1:9002"]
        {
            assert_eq!(resolve_addresses(endpoint), expected, "{endpoint}");
        }

        let two_addresses = resolve_addresses("https://127.0.0.1:9002,https://127.0.0.1:9004/");
        assert_eq!(two_addresses, Some(vec![loopback(9002), loopback(9004)]));
        for invalid in ["https://example.com", "http://127.0.0.1:9002,https://127.0.0.1:9004", ""] {
            assert_eq!(resolve_addresses(invalid), None, "{invalid}");
        }
    }

    #[test]
    fn endpoint_accepts_host_name() {
        for endpoint in ["localhost:9000", "http://localhost:9000/"] {
            assert_eq!(resolve_addresses(endpoint).expect(endpoint)[0], loopback(9000));
        }
    }

    #[tokio::test]
    async fn change_is_retried_on_next_node_only_if_not_executed() {
        let env = Env::for_tests(1);
        let responding_with = |status: StatusCode, code: &str| {
            let error = ApiError::new(code, code);
            Router::new().route("/", post(async move || (status, Json(error))))
        };

        let partitioned = serve(&env, responding_with(StatusCode::SERVICE_UNAVAILABLE, UNAVAILABLE_CODE)).await;
        let outcome_unknown = serve(&env, responding_with(StatusCode::SERVICE_UNAVAILABLE, "outcome_unknown")).await;
        let healthy = serve(&env, Router::new().route("/", post(async || Json(7)))).await;
        let send_change = async |addresses: [SocketAddr; 2]| {
            let connection = Connection::new(Client::new(None, None), addresses.to_vec(), Path::new("token"));
            connection.call(Endpoint::<(), u64>::post("/", "")).await.map_err(|error| error.to_string())
        };

        assert_eq!(send_change([partitioned, healthy]).await, Ok(7));
        assert_eq!(send_change([loopback(1), healthy]).await, Ok(7));
        assert_eq!(send_change([outcome_unknown, healthy]).await, Err("outcome_unknown".into()));
        assert_eq!(
            send_change([partitioned, loopback(1)]).await,
            Err(UNAVAILABLE_CODE.into()),
            "an error response must take precedence over a connection error"
        );
    }

    #[tokio::test]
    async fn only_long_requests_outlast_the_usual_timeout() {
        let respond_after_an_hour = async || {
            tokio::time::pause();
            tokio::time::sleep(Duration::from_secs(3600)).await;
            tokio::time::resume();
            Json(AbandonedVersions { versions: Vec::new(), unlisted_count: 0 })
        };
        let env = Env::for_tests(1);
        let routes = Router::new().fallback(respond_after_an_hour);
        let address = serve(&env, routes).await;
        let connection = Connection::new(Client::new(None, None), vec![address], Path::new("token"));

        connection.call(standbys::ABANDON_UNSENT.with_ids(&"acme")).await.expect("a response");
        let result = connection.call(Endpoint::<(), AbandonedVersions>::post("/", "")).await;

        assert!(matches!(result, Err(CliError::OutcomeUnknown { .. })), "{result:?}");
    }

    #[tokio::test]
    async fn unavailable_resource_is_not_reported_as_missing() {
        let env = Env::for_tests(1);
        for (status, expected) in [(StatusCode::NOT_FOUND, Some(None)), (StatusCode::SERVICE_UNAVAILABLE, None)] {
            let routes = Router::new().fallback(async move || status);
            let address = serve(&env, routes).await;
            let connection = Connection::new(Client::new(None, None), vec![address], Path::new("token"));

            let result = connection.call_optional(Endpoint::<(), u64>::get("/", "").into()).await;

            assert_eq!(result.ok(), expected, "{status}");
        }
    }

    #[test]
    fn mutual_tls_is_used_if_set_by_options_or_data_directory() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let data = dir.path().to_owned();
        let options = |endpoint: &str, files: [Option<&str>; 3]| {
            let [tls_ca, tls_cert, tls_key] = files.map(|file| file.map(PathBuf::from));
            let endpoint = (!endpoint.is_empty()).then(|| endpoint.to_owned());
            let data = data.clone();
            GlobalOptions { data, endpoint, token_file: None, tls_ca, tls_cert, tls_key, idempotency_key: None }
        };

        let all_files = [Some("ca"), Some("cert"), Some("key")];
        let selected_ca = |endpoint, files| {
            let result = options(endpoint, files).tls_config();
            result.map(|tls| tls.map(|tls| tls.ca)).map_err(|error| error.to_string())
        };

        assert_eq!(selected_ca("", [None; 3]), Ok(None));
        assert_eq!(selected_ca("", all_files), Ok(Some("ca".into())));
        for (endpoint, files, reason) in [
            ("https://127.0.0.1:1", [None; 3], "requires a client certificate"),
            ("http://127.0.0.1:1", all_files, "does not use TLS"),
            ("", [None, Some("cert"), Some("key")], "--tls-ca is missing"),
            ("", [Some("ca"), None, Some("key")], "--tls-cert is missing"),
            ("", [Some("ca"), Some("cert"), None], "--tls-key is missing"),
        ] {
            let error = selected_ca(endpoint, files).expect_err(reason);
            assert!(error.contains(reason), "{error}");
        }

        let default_files = host_dir::tls_files(&data);
        std::fs::create_dir_all(default_files.ca.parent().expect("a directory")).expect("writable");
        std::fs::write(&default_files.ca, "").expect("writable");
        assert_eq!(selected_ca("", [None; 3]), Ok(Some(default_files.ca.clone())));
        assert_eq!(
            selected_ca("http://127.0.0.1:1", [None; 3]),
            Ok(None),
            "an http:// endpoint must ignore the TLS files in the data directory"
        );
    }
}
