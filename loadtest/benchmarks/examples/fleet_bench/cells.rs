//! Mock cells for the fleet benchmark. Every node has a listener that responds from memory to admin API calls and to
//! probes, the control plane's synthetic S3 requests.

use crate::{LOOPBACK_IP, MACHINE_TOKEN, records};
use anyhow::{Context as _, Result};
use axum::{
    Json,
    response::{IntoResponse as _, Response},
};
use bulkhead_model::{
    AccountId, Blueprint, CellId,
    api::{
        cell::{
            CELL_SUMMARY, ClaimOutcome, INVENTORY_PAGE_ACCOUNTS_MAX, INVENTORY_PAGE_BUCKETS_MAX, NodeSummary,
            PlaintextSecretKey, StoredConfiguration,
        },
        usage::UsageRequest,
    },
    headers,
    inventory::InventoryDigest,
};
use bulkhead_service::{
    Env,
    http::{ListenerOptions, RequestBody, serve},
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

/// The number of accounts in one page of a usage report, as in a real cell.
const USAGE_ACCOUNTS_PER_RESPONSE: usize = 100;

pub struct MockFleet {
    pub env: Env,
    pub blueprint: String,
    pub blueprint_hash: String,
    pub cells: Vec<Cell>,
    /// The number of calls of each kind that the mock processes have received or made.
    pub call_counts: Mutex<BTreeMap<String, u64>>,
}

pub struct Cell {
    pub id: CellId,
    /// The cell's accounts, in ascending order.
    pub accounts: Vec<AccountId>,
    inventory_digest: InventoryDigest,
    nodes: OnceLock<Vec<NodeSummary>>,
    objects: Mutex<BTreeMap<String, Bytes>>,
    /// If set, the nodes accept connections but never respond.
    pub is_hung: AtomicBool,
    pub summary_poll_gaps: Mutex<GapTracker>,
    pub probe_gaps: Mutex<GapTracker>,
}

/// Tracks the longest time between events.
#[derive(Default)]
pub struct GapTracker {
    pub last_event_at: Option<Instant>,
    longest_gap: Duration,
}

impl GapTracker {
    fn record(&mut self, now: Instant) {
        self.longest_gap = self.take_longest(now);
        self.last_event_at = Some(now);
    }

    /// Returns and resets the longest gap, including the time since the last event.
    pub fn take_longest(&mut self, now: Instant) -> Duration {
        std::mem::take(&mut self.longest_gap).max(self.last_event_at.map_or(Duration::MAX, |last| now - last))
    }
}

impl MockFleet {
    pub fn new(env: Env, cell_count: usize, accounts_per_cell: usize) -> Result<Arc<Self>> {
        anyhow::ensure!(
            cell_count >= 2 && accounts_per_cell >= 1,
            "the benchmark needs at least two cells with one account each"
        );

        // Give each cell twice the account capacity that it uses, so that it stays open to new accounts.
        let capacity = format!("accounts = {}", 2 * accounts_per_cell);
        let blueprint = include_str!("../../../../blueprints/dev.toml").replace("accounts = 1000", &capacity);
        let id_spacing = (AccountId::END - AccountId::FIRST) / (cell_count * accounts_per_cell + 2) as u64;
        let build_cell = |number: usize| {
            let ids = (0..accounts_per_cell)
                .map(|n| AccountId::new(AccountId::FIRST + (n * cell_count + number) as u64 * id_spacing));
            let accounts = ids.collect::<Result<Vec<_>, _>>()?;
            let (nodes, objects, is_hung, summary_poll_gaps, probe_gaps) = Default::default();
            let id = format!("c{number}").parse()?;
            let inventory_digest = records::inventory_digest(&accounts);
            Ok(Cell { id, accounts, inventory_digest, nodes, objects, is_hung, summary_poll_gaps, probe_gaps })
        };

        let cells = (1..=cell_count).map(build_cell).collect::<Result<_>>()?;
        let blueprint_hash = Blueprint::parse(&blueprint)?.hash();
        Ok(Arc::new(Self { env, blueprint, blueprint_hash, cells, call_counts: Mutex::default() }))
    }

    pub fn count_call(&self, call: &str) {
        *self.call_counts.lock().entry(call.into()).or_default() += 1;
    }

    /// Starts three mock nodes for each cell. Returns their addresses as `--node` arguments for
    /// `bulkhead control-plane recover`.
    pub async fn serve_cells(self: &Arc<Self>) -> Result<Vec<String>> {
        let mut node_arguments = Vec::new();
        for (cell_index, cell) in self.cells.iter().enumerate() {
            let mut addresses = Vec::new();
            for node in 0..3 {
                addresses.push(self.listen(Some((cell_index, node))).await?);
            }
            node_arguments.extend(addresses.iter().map(|address| format!("--node={}={address}", cell.id)));
            cell.nodes.get_or_init(|| records::node_summaries(self, cell, &addresses));
        }

        Ok(node_arguments)
    }

    /// Starts a listener for a mock node, or for a mock router if `node` is `None`. `node` holds the index of the cell
    /// and the index of the node within it.
    pub async fn listen(self: &Arc<Self>, node: Option<(usize, usize)>) -> Result<SocketAddr> {
        let fleet = Arc::clone(self);
        let handler = tower::service_fn(move |request| Arc::clone(&fleet).respond(node, request));
        Ok(serve(&self.env, (LOOPBACK_IP, 0).into(), ListenerOptions::new("stand-in"), handler).await?.address)
    }

    async fn respond(self: Arc<Self>, node: Option<(usize, usize)>, request: Request<RequestBody>) -> Result<Response> {
        let (request_parts, body) = request.into_parts();
        let body = body.collect().await?.to_bytes();
        let probe_cell_and_key = request_parts
            .uri
            .path()
            .strip_prefix("/sthree-probe-c")
            .map(|rest| rest.split_once('/').unwrap_or((rest, "")));
        let cell_index =
            node.map(|(cell, _)| cell).or_else(|| probe_cell_and_key?.0.parse::<usize>().ok()?.checked_sub(1));
        let cell = cell_index.and_then(|cell_index| self.cells.get(cell_index)).context("no such cell")?;
        if cell.is_hung.load(Relaxed) {
            self.env.tasks.stop_token().cancelled().await;
        }

        let Some((_, key)) = probe_cell_and_key else {
            return self.handle_admin(cell, node.context("not a node")?.1, &request_parts, &body);
        };
        let is_via_router = node.is_none() || request_parts.headers.contains_key(headers::REQUEST_ID);
        self.count_call(match (node, is_via_router) {
            (None, _) => "probe requests through stand-in routers",
            (Some(_), true) => "probe requests through the real router",
            (Some(_), false) => "probe requests through cell endpoints",
        });

        let mut objects = cell.objects.lock();
        Ok(match request_parts.method {
            Method::PUT => {
                objects.insert(key.into(), body.to_vec().into());
                StatusCode::OK.into_response()
            }
            // Record a successful probe when its DELETE arrives. The control plane sends the DELETE only after the
            // probe's other three requests have succeeded.
            Method::DELETE => {
                if objects.remove(key).is_some() && is_via_router {
                    cell.probe_gaps.lock().record(self.env.clock.now());
                }
                StatusCode::NO_CONTENT.into_response()
            }
            _ if key.is_empty() => {
                objects.keys().flat_map(|key| ["<Key>", key, "</Key>"]).collect::<String>().into_response()
            }
            _ => objects.get(key).cloned().ok_or(StatusCode::NOT_FOUND).into_response(),
        })
    }

    fn handle_admin(&self, cell: &Cell, node: usize, request_parts: &Parts, body: &[u8]) -> Result<Response> {
        let path = request_parts.uri.path();
        let nodes = cell.nodes.get().context("the cell is starting")?;
        self.count_call(path);

        // The `after` parameter is an account id, or a bucket name that ends with an account id. In both cases, take
        // the account id from the end of the query.
        let after: Option<AccountId> =
            request_parts.uri.query().and_then(|query| query.rsplit(['=', '-']).next()?.parse().ok());
        let remaining_accounts =
            cell.accounts[cell.accounts.partition_point(|account| Some(*account) <= after)..].iter().copied();
        if path == CELL_SUMMARY.spec.path {
            cell.summary_poll_gaps.lock().record(self.env.clock.now());
        }

        let now = self.env.clock.wall_time();
        Ok(match path.trim_start_matches("/admin/v1/") {
            "summary" => Json(records::cell_summary(nodes, now)).into_response(),
            "status" => Json(&nodes[node].status).into_response(),
            "load" => Json(&nodes[node].load).into_response(),
            "storage" => Json(&records::cell_summary(nodes, now).nodes[node].storage).into_response(),
            "jobs" => Json(&nodes[node].jobs).into_response(),
            "/_bulkhead/endpoint" => Json(&nodes[node].endpoint).into_response(),
            "probe" => Json(PlaintextSecretKey { secret_access_key: MACHINE_TOKEN.into() }).into_response(),
            "fleet" | "fleet/notes" | "recovery/checkpoint" => StatusCode::NO_CONTENT.into_response(),
            "claims/settle" => Json(ClaimOutcome::BucketExists).into_response(),
            "holdings" => Json(&cell.inventory_digest).into_response(),
            "holdings/accounts" => {
                json_list(remaining_accounts.take(INVENTORY_PAGE_ACCOUNTS_MAX).map(records::account))
            }
            "holdings/buckets" => json_list(remaining_accounts.take(INVENTORY_PAGE_BUCKETS_MAX).map(records::bucket)),
            "holdings/configuration" => Json(StoredConfiguration::default()).into_response(),
            "holdings/copies" | "holdings/tombstones" | "holdings/largest" | "lost-chunks" => "[]".into_response(),
            "holdings/restrictions" | "holdings/key-ids" => "[]".into_response(),
            "recovery" => "null".into_response(),
            "usage" => {
                let UsageRequest { period_bounds } = serde_json::from_slice(body)?;
                json_list(
                    remaining_accounts
                        .take(USAGE_ACCOUNTS_PER_RESPONSE)
                        .map(|account| records::usage(account, &period_bounds)),
                )
            }
            _ => StatusCode::NOT_FOUND.into_response(),
        })
    }
}

fn json_list(items: impl Iterator<Item: serde::Serialize>) -> Response {
    Json(Vec::from_iter(items)).into_response()
}
