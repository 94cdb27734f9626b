//! Finds the control plane (from options, the environment or the data directory) and calls its API.

use super::{CliError, GLOBAL_OPTIONS};
use crate::{
    endpoints::accounts,
    limits::{API_ANSWER_BYTES_MAX, DEFAULT_API_PORT},
    local_fleet::certificates,
    login::operator::OperatorSession,
};
use bulkhead_api::Account;
use bulkhead_control_plane::{
    http::{
        endpoint::{Call, Target},
        openapi,
    },
    limits::API_TIMEOUT,
    provision::local::plan::loopback,
};
use bulkhead_hosting::{
    home::{self, Home},
    process::Processes,
    run_file::Role,
    wire::ports,
};
use bulkhead_model::{
    AccountId,
    api::{
        control_plane::{IDEMPOTENCY_KEY, TlsCertificate},
        error::{ApiError, UNAVAILABLE},
    },
};
use bulkhead_service::{
    client::{Client, ClientError, full, may_ask_another},
    config,
    env::{Clock, Rng},
    tls::{Mutual, TlsConfig},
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

const DATA: &str = ".bulkhead";

/// Options that every command takes.
#[derive(Debug, Clone, Args)]
pub struct Settings {
    /// Data directory of the fleet on this machine.
    ///
    /// On a host, /var/lib/bulkhead/host is used if the default directory does not exist.
    #[arg(long, global = true, help_heading = GLOBAL_OPTIONS, env = "BULKHEAD_DATA", value_name = "DIR", default_value = DATA)]
    pub data: PathBuf,
    /// Address of the control plane API, such as localhost:9002.
    ///
    /// Separate multiple addresses with commas; they are tried in order. Default: the addresses recorded in the data directory.
    #[arg(long, global = true, help_heading = GLOBAL_OPTIONS, env = "BULKHEAD_ENDPOINT", value_name = "URL[,URL...]")]
    pub endpoint: Option<String>,
    /// File containing the API token.
    ///
    /// Default: `<data>/admin.token`, or the session from `bulkhead login`.
    #[arg(long, global = true, help_heading = GLOBAL_OPTIONS, env = "BULKHEAD_TOKEN_FILE", value_name = "FILE")]
    pub token_file: Option<PathBuf>,
    /// CA certificate for mutual TLS.
    ///
    /// The three TLS options default to the files in `<data>/tls`, if they exist.
    #[arg(long, global = true, help_heading = GLOBAL_OPTIONS, env = "BULKHEAD_TLS_CA", value_name = "FILE")]
    pub tls_ca: Option<PathBuf>,
    /// Client certificate for mutual TLS.
    #[arg(long, global = true, help_heading = GLOBAL_OPTIONS, env = "BULKHEAD_TLS_CERT", value_name = "FILE")]
    pub tls_cert: Option<PathBuf>,
    /// Private key of the client certificate.
    #[arg(long, global = true, help_heading = GLOBAL_OPTIONS, env = "BULKHEAD_TLS_KEY", value_name = "FILE")]
    pub tls_key: Option<PathBuf>,
    /// Unique string that makes a change safe to retry.
    ///
    /// A change that is retried with the same key is applied only once. Default: a random key.
    #[arg(long, global = true, help_heading = GLOBAL_OPTIONS, env = "BULKHEAD_IDEMPOTENCY_KEY", value_name = "KEY")]
    pub idempotency_key: Option<String>,
}

impl Settings {
    /// Defaults to the host data directory if this machine is a host or `becomes` one.
    pub fn on_host(self, becomes: bool) -> Self {
        let is_host = || !self.data.exists() && Home::is_at(Path::new(home::DEFAULT));
        if self.data == Path::new(DATA) && (becomes || is_host()) {
            Self { data: home::DEFAULT.into(), ..self }
        } else {
            self
        }
    }

    /// The fleet's processes on this machine.
    pub fn processes(&self) -> Processes {
        Processes::new(self.data.join("run"))
    }

    /// Whether an option or a local data directory selects a fleet. A saved session may belong to another fleet, so it
    /// is not used in that case, even if the selected fleet has no token.
    pub(crate) fn selects_fleet(&self) -> bool {
        let has_data = self.data != Path::new(DATA) || !matches!(self.data.try_exists(), Ok(false));
        has_data || self.endpoint.is_some() || self.token_file.is_some() || self.tls_cert.is_some()
    }

    /// A connection to the control plane. Nothing is sent yet.
    ///
    /// # Errors
    /// When there is no token, or the endpoint is not an address.
    pub fn connect(&self) -> Result<Connection, CliError> {
        if !self.selects_fleet()
            && let Some(session) = OperatorSession::load()?
        {
            // The console chooses the control plane node.
            let any_node = vec![(Ipv4Addr::UNSPECIFIED, 0).into()];
            let connection = Connection::new(session.client.clone(), any_node, &session.file);
            let idempotency_key = self.idempotency_key.clone();
            let session = Some(Arc::new(session));
            return Ok(Connection { idempotency_key, session, ..connection });
        }
        let token_file = self.token_file.clone().unwrap_or_else(|| self.data.join("admin.token"));
        let token = config::read_token(&token_file).map_err(CliError::NoToken)?;
        let addresses = match &self.endpoint {
            Some(given) => addresses(given).ok_or_else(|| CliError::Endpoint { given: given.clone() })?,
            None => self.local_control_planes()?,
        };
        let tls = self.mutual()?;
        let client = Client::new(Some(&token), tls.as_ref().map(Mutual::client));
        let connection = Connection::new(client, addresses, &token_file);
        let in_use = tls.iter().flat_map(Mutual::in_use).collect();
        Ok(Connection { idempotency_key: self.idempotency_key.clone(), in_use, ..connection })
    }

    /// The certificate of this command; `None` if the connection does not use TLS.
    pub fn mutual(&self) -> Result<Option<Mutual>, CliError> {
        Ok(self.tls()?.map(|files| Mutual::open(&files, &[], &Clock::system())).transpose()?)
    }

    /// The files for mutual TLS: those given as options, else those in the data directory. `None` if the connection does not use TLS.
    fn tls(&self) -> Result<Option<TlsConfig>, CliError> {
        let named = match (&self.tls_ca, &self.tls_cert, &self.tls_key) {
            (None, None, None) => None,
            (Some(ca), Some(certificate), Some(key)) => {
                Some(TlsConfig { ca: ca.clone(), certificate: certificate.clone(), key: key.clone() })
            }
            (None, _, _) => return Err(CliError::TlsIncomplete { missing: "--tls-ca" }),
            (_, None, _) => return Err(CliError::TlsIncomplete { missing: "--tls-cert" }),
            (_, _, None) => return Err(CliError::TlsIncomplete { missing: "--tls-key" }),
        };
        let given = self.endpoint.clone().unwrap_or_default();
        if given.starts_with("http://") {
            return if named.is_some() { Err(CliError::TlsUnused { given }) } else { Ok(None) };
        }
        let files = named.or_else(|| certificates::of(&self.data));
        if files.is_none() && given.starts_with("https://") {
            return Err(CliError::TlsMissing { given });
        }
        Ok(files)
    }

    /// API addresses of the control planes on this machine, running ones first. On a host, those that it knows.
    fn local_control_planes(&self) -> Result<Vec<SocketAddr>, CliError> {
        let home = Home::new(&self.data)?;
        if let Some(identity) = home.identity()? {
            return Ok(home
                .control_plane(&identity)?
                .into_iter()
                .map(|address| (address, ports::API).into())
                .collect());
        }
        let mut runs = self.processes().list()?;
        runs.retain(|run| run.role == Role::ControlPlane);
        runs.sort_by_key(|run| !run.is_alive());
        let known: Vec<_> = runs.iter().filter_map(|run| run.addresses.get("api").copied()).collect();
        Ok(if known.is_empty() { vec![loopback(DEFAULT_API_PORT)] } else { known })
    }
}

/// Resolves a comma-separated list of `HOST:PORT` addresses that share one scheme, or have none. Returns `None` if any is invalid.
fn addresses(given: &str) -> Option<Vec<SocketAddr>> {
    let scheme = ["http://", "https://"].into_iter().find(|scheme| given.starts_with(scheme)).unwrap_or("");
    let mut all = Vec::new();
    for one in given.split(',') {
        let address = one.trim().strip_prefix(scheme)?.trim_end_matches('/');
        if address.contains('/') {
            return None;
        }
        let mut resolved: Vec<SocketAddr> = address.to_socket_addrs().ok()?.collect();
        // `localhost` often resolves to `::1` first, but a local fleet listens on IPv4.
        resolved.sort_by_key(SocketAddr::is_ipv6);
        resolved.dedup();
        all.extend(resolved);
    }
    Some(all)
}

/// The control plane's API as the CLI calls it.
#[derive(Debug, Clone)]
pub struct Connection {
    client: Client,
    /// At least one.
    addresses: Vec<SocketAddr>,
    /// Index in `addresses` of the one that answered last.
    preferred: Arc<AtomicUsize>,
    token_file: PathBuf,
    /// Set if the requests go through a console.
    session: Option<Arc<OperatorSession>>,
    idempotency_key: Option<String>,
    /// The certificates that the command itself uses.
    pub in_use: Vec<TlsCertificate>,
}

impl Connection {
    /// A connection to whichever of these addresses answers.
    pub fn new(client: Client, addresses: Vec<SocketAddr>, token_file: &Path) -> Self {
        let token_file = token_file.to_owned();
        let preferred = Arc::default();
        Self { client, addresses, preferred, token_file, session: None, idempotency_key: None, in_use: Vec::new() }
    }

    /// A connection to each single address.
    pub fn each_node(&self) -> impl Iterator<Item = (SocketAddr, Self)> {
        let only = |address| Self { addresses: vec![address], preferred: Arc::default(), ..self.clone() };
        self.addresses.iter().map(move |address| (*address, only(*address)))
    }

    /// Calls an endpoint that takes no body.
    ///
    /// # Errors
    /// [`CliError`] with the API's own reason, as for all calls below.
    pub async fn call<A: DeserializeOwned>(&self, target: impl Into<Target<(), A>>) -> Result<A, CliError> {
        let target = target.into();
        // The body is part of what an idempotency key identifies, and earlier builds send `null`.
        let body = if target.method == Method::POST { "null" } else { "" };
        self.send_text(target, body.into()).await
    }

    /// Reads a resource. Returns `None` only if the control plane says that it does not exist.
    pub async fn find<A: DeserializeOwned>(&self, target: Target<(), A>) -> Result<Option<A>, CliError> {
        match self.exchange(target.method, &target.path, Bytes::new()).await {
            Err(ClientError::Refused { status: http::StatusCode::NOT_FOUND, .. }) => Ok(None),
            response => response.and_then(|body| read(&body)).map(Some).map_err(|error| self.failure(error)),
        }
    }

    pub async fn send<Q: Serialize, A: DeserializeOwned>(
        &self,
        target: impl Into<Target<Q, A>>,
        body: &Q,
    ) -> Result<A, CliError> {
        let body = serde_json::to_string(body).expect("API types have string keys and plain values");
        self.send_text(target.into(), body).await
    }

    /// Sends a JSON document unchanged.
    pub async fn send_text<Q, A: DeserializeOwned>(&self, target: Target<Q, A>, body: String) -> Result<A, CliError> {
        let answer = self.exchange(target.method, &target.path, body.into()).await;
        answer.and_then(|answer| read(&answer)).map_err(|error| self.failure(error))
    }

    /// The body of the response, unparsed.
    pub async fn text<A>(&self, target: Target<(), A>) -> Result<String, CliError> {
        let answer = self.exchange(target.method, &target.path, Bytes::new()).await;
        Ok(String::from_utf8_lossy(&answer.map_err(|error| self.failure(error))?).into_owned())
    }

    /// Whether the control plane's build has this call.
    pub async fn offers(&self, call: &Call) -> Result<bool, CliError> {
        let document = self.call(openapi::DOCUMENT).await?;
        Ok(document.get("paths").is_some_and(|paths| paths.get(call.path).is_some()))
    }

    /// All accounts, in the order of their ids.
    pub async fn accounts(&self) -> Result<Vec<Account>, CliError> {
        self.all_pages(|| accounts::LIST.target(), |account| account.account_id).await
    }

    /// Reads a list that is paged by account id, until a page is empty.
    pub async fn all_pages<T: DeserializeOwned>(
        &self,
        list: impl Fn() -> Target<(), Vec<T>>,
        id: fn(&T) -> AccountId,
    ) -> Result<Vec<T>, CliError> {
        let mut all = Vec::new();
        loop {
            let after = all.last().map(id);
            let more = self.call(list().with("after", after)).await?;
            if more.is_empty() {
                return Ok(all);
            }
            all.extend(more);
        }
    }

    /// Writes the body of an answer to a file as it arrives, however long it is.
    pub async fn download(&self, target: Target<(), ()>, file: &Path) -> Result<(), CliError> {
        let failed = |why: std::io::Error| CliError::Refused(format!("{}: {why}", file.display()));
        let mut last = ClientError::Unusable("no address is configured".into());
        for address in &self.addresses {
            let request = self.client.request(target.method.clone(), *address, &target.path, full(""));
            match self.client.open(request.map_err(|error| self.failure(error))?, API_TIMEOUT).await {
                Ok(answer) => {
                    let mut body = answer.into_body();
                    let mut to = std::fs::File::create(file).map_err(failed)?;
                    while let Some(frame) = body.frame().await {
                        let frame = frame.map_err(|error| self.failure(ClientError::Lost(error.to_string())))?;
                        if let Ok(data) = frame.into_data() {
                            to.write_all(&data).map_err(failed)?;
                        }
                    }
                    return to.sync_all().map_err(failed);
                }
                Err(error) => last = error,
            }
        }
        Err(self.failure(last))
    }

    fn failure(&self, error: ClientError) -> CliError {
        match &self.session {
            Some(session) => session.failure(error),
            None => CliError::from_call(&self.addresses, &self.token_file, error),
        }
    }

    /// Tries the addresses in turn, beginning with the one that answered last. A change goes to the next address only if the previous
    /// one has certainly not made it, and under the same idempotency key.
    async fn exchange(&self, method: Method, path: &str, body: Bytes) -> Result<Bytes, ClientError> {
        let key = self.idempotency_key.clone().unwrap_or_else(|| format!("{:032x}", Rng::from_os().u128()));
        let key = HeaderValue::try_from(key).map_err(|error| ClientError::Unusable(error.to_string()))?;
        let first = self.preferred.load(Ordering::Relaxed);
        let mut last = ClientError::Unreachable("no address is configured".into());
        for step in 0..self.addresses.len() {
            let index = (first + step) % self.addresses.len();
            match self.send_to(self.addresses[index], &method, path, body.clone(), &key).await {
                Ok(answer) => {
                    self.preferred.store(index, Ordering::Relaxed);
                    return Ok(answer);
                }
                Err(error) if may_ask_another(method == Method::GET, &error) || was_not_done(&error) => {
                    // A refusal says more about the cause than a missing answer.
                    if !matches!(last, ClientError::Refused { .. }) {
                        last = error;
                    }
                }
                Err(error) => return Err(error),
            }
        }
        Err(last)
    }

    async fn send_to(
        &self,
        address: SocketAddr,
        method: &Method,
        path: &str,
        body: Bytes,
        key: &HeaderValue,
    ) -> Result<Bytes, ClientError> {
        let has_body = !body.is_empty();
        let mut request = self.client.request(method.clone(), address, path, full(body))?;
        let headers = request.headers_mut();
        if has_body {
            headers.insert(header::CONTENT_TYPE, HeaderValue::from_static("application/json"));
        }
        if *method != Method::GET {
            headers.insert(IDEMPOTENCY_KEY, key.clone());
        }
        let answer = self.client.call(request, API_TIMEOUT, API_ANSWER_BYTES_MAX).await?;
        let status = answer.status();
        let body = answer.into_body();
        if status.is_success() {
            return Ok(body);
        }
        let error = serde_json::from_slice(&body).unwrap_or_else(|_| {
            let said = String::from_utf8_lossy(&body[..body.len().min(200)]);
            ApiError::new("unknown", format!("{status}: {said}"))
        });
        Err(ClientError::Refused { status, error })
    }
}

/// Whether the control plane reports that it has not executed the request, as a node does that is cut off from the others.
fn was_not_done(error: &ClientError) -> bool {
    matches!(error, ClientError::Refused { error, .. } if error.code == UNAVAILABLE)
}

fn read<A: DeserializeOwned>(body: &[u8]) -> Result<A, ClientError> {
    let text = if body.is_empty() { b"null" } else { body };
    serde_json::from_slice(text).map_err(|error| ClientError::Malformed(error.to_string()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use axum::{Json, Router, routing::post};
    use bulkhead_control_plane::http::endpoint::Endpoint;
    use bulkhead_service::{
        Env,
        http::{self as serving, Options},
    };
    use http::StatusCode;

    #[test]
    fn an_endpoint_is_one_or_more_addresses_with_or_without_a_scheme() {
        let expected = Some(vec![loopback(9002)]);
        for given in ["http://127.0.0.1:9002", "http://127.0.0.1:9002/", "127.0.0.1:9002", "https://127.0.0.1:9002"] {
            assert_eq!(addresses(given), expected, "{given}");
        }
        let two = addresses("https://127.0.0.1:9002,https://127.0.0.1:9004/");
        assert_eq!(two, Some(vec![loopback(9002), loopback(9004)]));
        for refused in ["https://example.com", "http://127.0.0.1:9002,https://127.0.0.1:9004", ""] {
            assert_eq!(addresses(refused), None, "{refused}");
        }
    }

    #[test]
    fn an_endpoint_may_have_a_host_name() {
        for given in ["localhost:9000", "http://localhost:9000/"] {
            assert_eq!(addresses(given).expect(given)[0], loopback(9000));
        }
    }

    #[tokio::test]
    async fn a_change_goes_to_another_node_only_when_the_first_has_certainly_not_made_it() {
        let env = Env::for_tests(1);
        let answers = |status: StatusCode, code: &str| {
            let error = ApiError::new(code, code);
            Router::new().route("/", post(async move || (status, Json(error))))
        };
        let serve = async |routes| {
            serving::serve(&env, loopback(0), Options::new("api"), routes).await.expect("a free port").address
        };
        let cut_off = serve(answers(StatusCode::SERVICE_UNAVAILABLE, UNAVAILABLE)).await;
        let unsure = serve(answers(StatusCode::SERVICE_UNAVAILABLE, "outcome_unknown")).await;
        let whole = serve(Router::new().route("/", post(async || Json(7)))).await;
        let change = async |addresses: [SocketAddr; 2]| {
            let connection = Connection::new(Client::new(None, None), addresses.to_vec(), Path::new("token"));
            connection.call(Endpoint::<(), u64>::post("/", "")).await.map_err(|error| error.to_string())
        };
        assert_eq!(change([cut_off, whole]).await, Ok(7));
        assert_eq!(change([loopback(1), whole]).await, Ok(7));
        assert_eq!(change([unsure, whole]).await, Err("outcome_unknown".into()));
        assert_eq!(change([cut_off, loopback(1)]).await, Err(UNAVAILABLE.into()), "one answers, and says why not");
    }

    #[tokio::test]
    async fn unavailable_resource_is_not_reported_as_missing() {
        let env = Env::for_tests(1);
        for (status, expected) in [(StatusCode::NOT_FOUND, Some(None)), (StatusCode::SERVICE_UNAVAILABLE, None)] {
            let routes = Router::new().fallback(async move || status);
            let server = serving::serve(&env, loopback(0), Options::new("api"), routes).await.expect("a free port");
            let connection = Connection::new(Client::new(None, None), vec![server.address], Path::new("token"));

            let found = connection.find(Endpoint::<(), u64>::get("/", "").into()).await;

            assert_eq!(found.ok(), expected, "{status}");
        }
    }

    #[test]
    fn mutual_tls_is_spoken_when_it_was_asked_for_or_the_data_directory_has_it() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let data = dir.path().to_owned();
        let settings = |endpoint: &str, files: [Option<&str>; 3]| {
            let [tls_ca, tls_cert, tls_key] = files.map(|file| file.map(PathBuf::from));
            let endpoint = (!endpoint.is_empty()).then(|| endpoint.to_owned());
            let data = data.clone();
            Settings { data, endpoint, token_file: None, tls_ca, tls_cert, tls_key, idempotency_key: None }
        };
        let all = [Some("ca"), Some("cert"), Some("key")];
        let said = |endpoint, files| {
            let found = settings(endpoint, files).tls();
            found.map(|tls| tls.map(|tls| tls.ca)).map_err(|error| error.to_string())
        };
        assert_eq!(said("", [None; 3]), Ok(None));
        assert_eq!(said("", all), Ok(Some("ca".into())));
        for (endpoint, files, reason) in [
            ("https://127.0.0.1:1", [None; 3], "requires a client certificate"),
            ("http://127.0.0.1:1", all, "does not use TLS"),
            ("", [None, Some("cert"), Some("key")], "--tls-ca is missing"),
            ("", [Some("ca"), None, Some("key")], "--tls-cert is missing"),
            ("", [Some("ca"), Some("cert"), None], "--tls-key is missing"),
        ] {
            let error = said(endpoint, files).expect_err(reason);
            assert!(error.contains(reason), "{error}");
        }
        let own = home::tls_files(&data);
        std::fs::create_dir_all(own.ca.parent().expect("a directory")).expect("writable");
        std::fs::write(&own.ca, "").expect("writable");
        assert_eq!(said("", [None; 3]), Ok(Some(own.ca.clone())));
        assert_eq!(said("http://127.0.0.1:1", [None; 3]), Ok(None), "another fleet, and a plain one");
    }
}
