//! Stand-in cells: every node has a listener that answers the admin API and probes from memory.

use crate::{LOOPBACK, TOKEN, records};
use anyhow::{Context as _, Result};
use axum::{
    Json,
    response::{IntoResponse as _, Response},
};
use bulkhead_model::{
    AccountId, Blueprint, CellId,
    api::{
        cell::{
            ClaimSettled, HELD_ACCOUNTS_PER_ANSWER, HELD_BUCKETS_PER_ANSWER, HeldConfiguration, NodeSummary, PutKey,
            SUMMARY_PATH,
        },
        usage::AskUsage,
    },
    headers,
    holdings::HoldingsSum,
};
use bulkhead_service::{
    Env,
    http::{Options, RequestBody, serve},
};
use bytes::Bytes;
use http::{Method, Request, StatusCode, request::Parts};
use http_body_util::BodyExt as _;
use parking_lot::Mutex;
use std::{
    collections::BTreeMap,
    net::SocketAddr,
    sync::{
        Arc, OnceLock,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::Duration,
};
use tokio::time::Instant;

/// As in a real cell.
const USED_ACCOUNTS_PER_ANSWER: usize = 100;

pub struct StandIns {
    pub env: Env,
    pub blueprint: String,
    pub blueprint_hash: String,
    pub cells: Vec<Cell>,
    /// The number of calls of each kind.
    pub calls: Mutex<BTreeMap<String, u64>>,
}

pub struct Cell {
    pub id: CellId,
    /// In ascending order.
    pub accounts: Vec<AccountId>,
    holdings: HoldingsSum,
    nodes: OnceLock<Vec<NodeSummary>>,
    objects: Mutex<BTreeMap<String, Bytes>>,
    /// The nodes accept connections, but never respond.
    pub is_hung: AtomicBool,
    pub observed: Mutex<Gaps>,
    pub probed: Mutex<Gaps>,
}

/// The times between events.
#[derive(Default)]
pub struct Gaps {
    pub last: Option<Instant>,
    longest: Duration,
}

impl Gaps {
    fn note(&mut self, now: Instant) {
        self.longest = self.take_longest(now);
        self.last = Some(now);
    }

    /// Includes the gap that is still open.
    pub fn take_longest(&mut self, now: Instant) -> Duration {
        std::mem::take(&mut self.longest).max(self.last.map_or(Duration::MAX, |last| now - last))
    }
}

impl StandIns {
    pub fn new(env: Env, cells: usize, accounts: usize) -> Result<Arc<Self>> {
        anyhow::ensure!(cells >= 2 && accounts >= 1, "the benchmark needs at least two cells with one account each");
        // Half full, so that the cells stay open.
        let capacity = format!("accounts = {}", 2 * accounts);
        let blueprint = include_str!("../../../blueprints/dev.toml").replace("accounts = 1000", &capacity);
        let step = (AccountId::END - AccountId::FIRST) / (cells * accounts + 2) as u64;
        let cell = |number: usize| {
            let ids = (0..accounts).map(|n| AccountId::new(AccountId::FIRST + (n * cells + number) as u64 * step));
            let accounts = ids.collect::<Result<Vec<_>, _>>()?;
            let (nodes, objects, is_hung, observed, probed) = Default::default();
            let id = format!("c{number}").parse()?;
            let holdings = records::holdings(&accounts);
            Ok(Cell { id, accounts, holdings, nodes, objects, is_hung, observed, probed })
        };
        let cells = (1..=cells).map(cell).collect::<Result<_>>()?;
        let blueprint_hash = Blueprint::parse(&blueprint)?.hash();
        Ok(Arc::new(Self { env, blueprint, blueprint_hash, cells, calls: Mutex::default() }))
    }

    pub fn count(&self, call: &str) {
        *self.calls.lock().entry(call.into()).or_default() += 1;
    }

    /// Starts three nodes for each cell. Returns them as `--node` arguments.
    pub async fn serve_cells(self: &Arc<Self>) -> Result<Vec<String>> {
        let mut arguments = Vec::new();
        for (position, cell) in self.cells.iter().enumerate() {
            let mut addresses = Vec::new();
            for node in 0..3 {
                addresses.push(self.listen(Some((position, node))).await?);
            }
            arguments.extend(addresses.iter().map(|address| format!("--node={}={address}", cell.id)));
            cell.nodes.get_or_init(|| records::nodes(self, cell, &addresses));
        }
        Ok(arguments)
    }

    /// Listens as a node of a cell, or as a router if `node` is `None`.
    pub async fn listen(self: &Arc<Self>, node: Option<(usize, usize)>) -> Result<SocketAddr> {
        let this = Arc::clone(self);
        let handler = tower::service_fn(move |request| Arc::clone(&this).respond(node, request));
        Ok(serve(&self.env, (LOOPBACK, 0).into(), Options::new("stand-in"), handler).await?.address)
    }

    async fn respond(self: Arc<Self>, node: Option<(usize, usize)>, request: Request<RequestBody>) -> Result<Response> {
        let (head, body) = request.into_parts();
        let body = body.collect().await?.to_bytes();
        let probed =
            head.uri.path().strip_prefix("/sthree-probe-c").map(|rest| rest.split_once('/').unwrap_or((rest, "")));
        let position = node.map(|(cell, _)| cell).or_else(|| probed?.0.parse::<usize>().ok()?.checked_sub(1));
        let cell = position.and_then(|position| self.cells.get(position)).context("no such cell")?;
        if cell.is_hung.load(Relaxed) {
            self.env.tasks.stopping().cancelled().await;
        }
        let Some((_, key)) = probed else { return self.admin(cell, node.context("not a node")?.1, &head, &body) };
        let is_routed = node.is_none() || head.headers.contains_key(headers::REQUEST_ID);
        self.count(match (node, is_routed) {
            (None, _) => "probe requests through stand-in routers",
            (Some(_), true) => "probe requests through the real router",
            (Some(_), false) => "probe requests through cell endpoints",
        });
        let mut objects = cell.objects.lock();
        Ok(match head.method {
            Method::PUT => {
                objects.insert(key.into(), body.to_vec().into());
                StatusCode::OK.into_response()
            }
            // The control plane sends this request only if the other three have succeeded.
            Method::DELETE => {
                if objects.remove(key).is_some() && is_routed {
                    cell.probed.lock().note(self.env.clock.now());
                }
                StatusCode::NO_CONTENT.into_response()
            }
            _ if key.is_empty() => {
                objects.keys().flat_map(|key| ["<Key>", key, "</Key>"]).collect::<String>().into_response()
            }
            _ => objects.get(key).cloned().ok_or(StatusCode::NOT_FOUND).into_response(),
        })
    }

    fn admin(&self, cell: &Cell, node: usize, head: &Parts, body: &[u8]) -> Result<Response> {
        let path = head.uri.path();
        let nodes = cell.nodes.get().context("the cell is starting")?;
        self.count(path);
        // Bucket names end with the id of their account.
        let after: Option<AccountId> = head.uri.query().and_then(|query| query.rsplit(['=', '-']).next()?.parse().ok());
        let rest = cell.accounts[cell.accounts.partition_point(|account| Some(*account) <= after)..].iter().copied();
        if path == SUMMARY_PATH {
            cell.observed.lock().note(self.env.clock.now());
        }
        let now = self.env.clock.wall();
        Ok(match path.trim_start_matches("/admin/v1/") {
            "summary" => Json(records::summary(nodes, now)).into_response(),
            "status" => Json(&nodes[node].status).into_response(),
            "load" => Json(&nodes[node].load).into_response(),
            "storage" => Json(&records::summary(nodes, now).nodes[node].storage).into_response(),
            "jobs" => Json(&nodes[node].jobs).into_response(),
            "/_bulkhead/endpoint" => Json(&nodes[node].endpoint).into_response(),
            "probe" => Json(PutKey { secret_access_key: TOKEN.into() }).into_response(),
            "fleet" | "fleet/notes" => StatusCode::NO_CONTENT.into_response(),
            "claims/settle" => Json(ClaimSettled::Exists).into_response(),
            "holdings" => Json(&cell.holdings).into_response(),
            "holdings/accounts" => list(rest.take(HELD_ACCOUNTS_PER_ANSWER).map(records::account)),
            "holdings/buckets" => list(rest.take(HELD_BUCKETS_PER_ANSWER).map(records::bucket)),
            "holdings/configuration" => Json(HeldConfiguration::default()).into_response(),
            "holdings/copies" | "holdings/tombstones" | "holdings/largest" | "lost-chunks" => "[]".into_response(),
            "usage" => {
                let AskUsage { bounds } = serde_json::from_slice(body)?;
                list(rest.take(USED_ACCOUNTS_PER_ANSWER).map(|account| records::usage(account, &bounds)))
            }
            _ => StatusCode::NOT_FOUND.into_response(),
        })
    }
}

fn list(items: impl Iterator<Item: serde::Serialize>) -> Response {
    Json(Vec::from_iter(items)).into_response()
}
