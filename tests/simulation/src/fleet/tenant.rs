//! The simulated tenants, who send signed requests to routers, to cell endpoints and sometimes to a node's internal S3
//! listener, which only routers normally use.

use super::{
    features::{endpoints, rekeys},
    history::{ObjectWrite, Outcome},
    programs::{CellNumber, ENDPOINT_PORT, REGIONS, ROUTER_HOSTS, cell_number},
    run::Fleet,
};
use crate::net::{HostId, S3_PORT, host_address};
use base64::{Engine as _, engine::general_purpose::STANDARD};
use bulkhead_api::CreatedAccount;
use bulkhead_control_plane::s3::Signer;
use bulkhead_model::AccountId;
use bulkhead_service::client::{Body, Client, full_body};
use bytes::Bytes;
use futures::StreamExt as _;
use http::{HeaderMap, Method};
use http_body_util::BodyExt as _;
use md5::{Digest as _, Md5};
use std::{
    cell::{Cell, RefCell},
    convert::Infallible,
    fmt,
    net::SocketAddr,
    time::Duration,
};

const TIMEOUT: Duration = Duration::from_secs(6);

pub struct Tenant {
    pub id: AccountId,
    /// The id and the secret of the key with which the tenant signs. They change only in accounts that are rekeyed.
    pub root_key: RefCell<(String, String)>,
    pub key_renewed_at: Cell<u64>,
    pub running_rekeys: Cell<usize>,
}

impl From<CreatedAccount> for Tenant {
    fn from(CreatedAccount { account_id, access_key_id, secret_access_key, .. }: CreatedAccount) -> Self {
        let root_key = RefCell::new((access_key_id.to_string(), secret_access_key));
        Self { id: account_id, root_key, key_renewed_at: Cell::new(0), running_rekeys: Cell::new(0) }
    }
}

/// The listener to which a request is sent.
#[derive(Debug, Clone, Copy)]
pub enum EntryPoint {
    /// The S3 listener of a router, or the internal S3 listener of a node.
    RouterOrNode(HostId),
    /// The cell endpoint of a node.
    CellEndpoint(HostId),
}

impl From<HostId> for EntryPoint {
    fn from(host: HostId) -> Self {
        Self::RouterOrNode(host)
    }
}

impl EntryPoint {
    fn address(self) -> SocketAddr {
        match self {
            Self::RouterOrNode(host) => host_address(S3_PORT, host),
            Self::CellEndpoint(node) => host_address(ENDPOINT_PORT, node),
        }
    }
}

#[derive(Clone)]
pub struct Request {
    pub service: &'static str,
    method: Method,
    /// The path without its first slash, and the query in canonical form.
    target: String,
    headers: Vec<(&'static str, String)>,
    body: Bytes,
    entry_point: EntryPoint,
    /// An access key and its secret to sign with instead of the account's root access key.
    pub credentials: Option<(String, String)>,
    /// The time between sending the first and the second half of the body.
    pub body_delay: Duration,
    /// Reads the outcome from the body of a response with a successful status.
    pub parse_outcome: fn(&[u8]) -> Outcome,
}

impl Request {
    pub fn new(method: &str, target: impl Into<String>) -> Self {
        let method = method.parse().expect("a method");
        let target = target.into();
        let parse_outcome = |body: &[u8]| {
            if String::from_utf8_lossy(body).contains("<Error>") { Outcome::Unknown } else { Outcome::Succeeded }
        };

        Self {
            service: "s3",
            method,
            target,
            headers: Vec::new(),
            body: Bytes::new(),
            entry_point: ROUTER_HOSTS[0].into(),
            credentials: None,
            body_delay: Duration::ZERO,
            parse_outcome,
        }
    }

    /// A request for an action of a query API such as IAM, STS or SNS.
    pub fn query_action(service: &'static str, query_action: &str, parameters: &[(&str, &str)]) -> Self {
        let encode = |value: &str| value.bytes().map(|byte| format!("%{byte:02X}")).collect::<String>();
        let fields: String = parameters.iter().map(|(name, value)| format!("&{name}={}", encode(value))).collect();
        let request = Self::new("POST", "").header("content-type", "application/x-www-form-urlencoded");
        Self { service, ..request.body(format!("Action={query_action}{fields}")) }
    }

    /// A request for one version, or for a subresource of it such as `tagging`.
    pub fn for_version(method: &str, write: &ObjectWrite, subresource: Option<&str>) -> Self {
        let version = write.version_id.as_ref().map(|version| format!("versionId={version}"));
        let query: Vec<_> = subresource.map(|name| format!("{name}=")).into_iter().chain(version).collect();
        Self::new(method, format!("{}?{}", write.path(), query.join("&")))
    }

    pub fn header(mut self, name: &'static str, value: impl Into<String>) -> Self {
        self.headers.push((name, value.into()));
        self
    }

    pub fn body(self, body: impl Into<Bytes>) -> Self {
        let body: Bytes = body.into();
        let digest = STANDARD.encode(Md5::digest(&body));
        Self { body, ..self }.header("content-md5", digest)
    }

    pub fn via(self, entry_point: impl Into<EntryPoint>) -> Self {
        Self { entry_point: entry_point.into(), ..self }
    }
}

fn delayed_body(mut body: Bytes, delay: Duration) -> Body {
    if delay.is_zero() {
        return full_body(body);
    }

    let halves = [(Duration::ZERO, body.split_to(body.len() / 2)), (delay, body)];
    let stream = futures::stream::iter(halves).then(|(delay, half)| async move {
        tokio::time::sleep(delay).await;
        Ok::<_, Infallible>(half)
    });
    axum::body::Body::from_stream(stream).map_err(axum::Error::into_inner).boxed_unsync()
}

pub struct Reply {
    /// 0 if there was no response.
    pub status: u16,
    pub outcome: Outcome,
    pub body: Bytes,
    headers: HeaderMap,
    /// Set if the request was sent to a cell endpoint.
    pub endpoint_routing: Option<endpoints::EndpointRouting>,
}

impl Reply {
    pub fn is_success(&self) -> bool {
        self.outcome == Outcome::Succeeded
    }

    pub fn header(&self, name: &str) -> Option<&str> {
        self.headers.get(name)?.to_str().ok()
    }

    pub fn text(&self) -> &str {
        str::from_utf8(&self.body).unwrap_or_default()
    }

    pub fn cell(&self) -> Option<CellNumber> {
        Some(cell_number(self.header("x-amz-id-2")?.split_once('/')?.0))
    }
}

impl fmt::Display for Reply {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.status)?;
        self.cell().map_or(Ok(()), |cell| write!(f, " from c{cell}"))?;
        self.endpoint_routing.map_or(Ok(()), |routing| write!(f, " ({routing:?})"))?;
        let message = xml_elements(self.text(), "Message").next().unwrap_or(self.text());
        if self.is_success() { Ok(()) } else { write!(f, ": {message:.160}") }
    }
}

/// The contents of all XML elements with this name.
pub fn xml_elements<'a>(document: &'a str, name: &str) -> impl Iterator<Item = &'a str> + use<'a> {
    let open = format!("<{name}>");
    let close = format!("</{name}>");
    let contents: Vec<_> = document.split(&open).skip(1).filter_map(|rest| Some(rest.split_once(&close)?.0)).collect();
    contents.into_iter()
}

impl Fleet {
    pub fn tenant(&self, account: usize) -> &Tenant {
        &self.tenants.get().expect("the accounts are set up")[account]
    }

    /// Sends a request without recording it. While a rekey leaves the tenant without a root key, the account counts as
    /// unavailable.
    pub async fn send(&self, account: usize, request: Request) -> Reply {
        let is_key_lost =
            |reply: &Reply| request.credentials.is_none() && rekeys::has_lost_root_key(self, account, reply);
        let reply = self.send_once(account, request.clone()).await;
        if !is_key_lost(&reply) || matches!(Box::pin(self.fetch_account(account)).await, Ok(None)) {
            return reply;
        }

        // A node that is asked directly also lacks the key if the account is in another cell.
        if !matches!(request.entry_point, EntryPoint::RouterOrNode(host) if !ROUTER_HOSTS.contains(&host)) {
            Box::pin(rekeys::renew_root_key(self, account)).await;
        }
        let reply = self.send_once(account, request.clone()).await;
        if is_key_lost(&reply) { Reply { status: 503, ..reply } } else { reply }
    }

    async fn send_once(&self, account: usize, request: Request) -> Reply {
        let Request { service, method, target, mut headers, body, entry_point, credentials, body_delay, parse_outcome } =
            request;
        let destination = entry_point.address();
        let target = format!("/{}", target.trim_end_matches('?'));
        let (path, query) = target.split_once('?').unwrap_or((&target, ""));
        headers.extend([("host", destination.to_string()), ("content-length", body.len().to_string())]);

        let invocation_id =
            matches!(entry_point, EntryPoint::CellEndpoint(_)).then(|| format!("{:032x}", self.env.rng.u128()));
        headers.extend(invocation_id.clone().map(|invocation_id| ("amz-sdk-invocation-id", invocation_id)));

        let (access_key_id, secret_access_key) =
            credentials.unwrap_or_else(|| self.tenant(account).root_key.borrow().clone());
        let signer = Signer { region: REGIONS[0].into(), access_key_id, secret_access_key };
        let now = self.env.clock.wall_time();
        let signature_headers =
            signer.sign_for_service(service, (&method, path, query), &headers, &body, now).expect("valid headers");
        let client = self.http_client.borrow_mut().get_or_insert_with(|| Client::new(None, None)).clone();
        let mut request =
            client.build_request(method, destination, &target, delayed_body(body, body_delay)).expect("a valid path");
        request.headers_mut().extend(signature_headers);

        let mut reply = match client.call(request, TIMEOUT, 1 << 20).await.map(http::Response::into_parts) {
            Ok((head, body)) => {
                let outcome = match head.status.as_u16() {
                    200..300 => parse_outcome(&body),
                    300..500 | 503 => Outcome::Rejected,
                    _ => Outcome::Unknown,
                };
                Reply { status: head.status.as_u16(), outcome, body, headers: head.headers, endpoint_routing: None }
            }
            Err(error) => {
                let outcome = if error.is_certainly_unsent() { Outcome::Rejected } else { Outcome::Unknown };
                Reply {
                    status: 0,
                    outcome,
                    body: error.to_string().into(),
                    headers: HeaderMap::new(),
                    endpoint_routing: None,
                }
            }
        };

        if let Some(invocation_id) = invocation_id {
            reply.endpoint_routing = Some(endpoints::detect_routing(self, &invocation_id));
            endpoints::check_relayed_if_standby_exists(self, account, now.0, &reply);
        }
        reply
    }

    /// Sends a request, and retries it as an SDK does.
    pub async fn send_with_retries(&self, account: usize, request: Request) -> Reply {
        for pause_ms in [100, 400, 1_000, 2_000, 4_000] {
            match self.send(account, request.clone()).await {
                Reply { status: 0 | 502 | 503, .. } => self.sleep_ms(pause_ms).await,
                reply => return reply,
            }
        }
        self.send(account, request).await
    }

    /// Sends a request, and records it as an event of this kind.
    pub async fn send_and_record(
        &self,
        kind: &'static str,
        account: usize,
        subject: String,
        request: Request,
    ) -> Reply {
        let event_index = self.begin_event(kind, Some(account), subject.clone());
        let reply = self.send(account, request).await;
        self.end_event(event_index, reply.outcome);
        self.history_mut().events[event_index].cell = reply.cell();
        self.history_mut().events[event_index].request_id = reply.header("x-amz-request-id").map(str::to_owned);
        self.log(format!("tenant {}: {kind} {subject}: {reply}", self.account_id(account)));
        reply
    }
}
