//! A fake cell node that reports its status and stores no objects.

use anyhow::Context as _;
use axum::{
    Json, Router,
    extract::State,
    http::StatusCode,
    routing::{delete, get, post, put},
};
use bulkhead_model::{
    Az, CellId, NodeId,
    api::cell::{CellUsage, ClaimOutcome, NodeLoad, NodeStatus},
    restrictions::Restrictions,
};
use bulkhead_service::{Env, build};
use serde::Deserialize;
use std::{
    collections::BTreeMap,
    net::SocketAddr,
    path::{Path, PathBuf},
};

/// The fields that the fake node reads from the configuration that the provisioner writes.
#[derive(Debug, Clone, Deserialize)]
struct Config {
    cell: CellId,
    node: NodeId,
    az: Az,
    admin: SocketAddr,
    data: PathBuf,
}

impl Config {
    /// The path of a marker file that is written when the Raft group is formed. All nodes of the cell share it.
    fn formed_marker_path(&self) -> PathBuf {
        let cell_dir = self.data.parent().and_then(Path::parent).unwrap_or(Path::new("."));
        cell_dir.join("formed")
    }
}

/// Serves requests until the process is killed.
pub async fn run() -> anyhow::Result<()> {
    let file = std::env::args().nth(2).context("--config FILE")?;
    let config: Config = toml::from_str(&std::fs::read_to_string(file)?)?;
    let listener = tokio::net::TcpListener::bind(config.admin).await?;
    serve(listener, config).await
}

/// Starts a fake node in this process, and returns its admin address.
pub async fn spawn_in_process(cell: &str, node: u64, cell_dir: &Path) -> anyhow::Result<SocketAddr> {
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await?;
    let admin = listener.local_addr()?;
    let az = ["az-a", "az-b", "az-c"][usize::try_from(node - 1)? % 3].parse()?;
    let data = cell_dir.join(node.to_string()).join("data");
    let config = Config { cell: cell.parse()?, node: NodeId(node), az, admin, data };
    Env::system().tasks.spawn("node", async move {
        serve(listener, config).await.expect("the listener is already bound");
    });
    Ok(admin)
}

async fn serve(listener: tokio::net::TcpListener, config: Config) -> anyhow::Result<()> {
    let routes = Router::new()
        .route("/admin/v1/status", get(status))
        .route("/admin/v1/form", post(form_group))
        .route("/admin/v1/load", get(node_load))
        // Accept every change to an account, and report that every claimed bucket exists.
        .route("/admin/v1/accounts/{account}", delete(no_content))
        .route("/admin/v1/accounts/{account}/document", put(no_content))
        .route("/admin/v1/accounts/{account}/keys/{key}", put(no_content).delete(no_content))
        .route("/admin/v1/accounts/{account}/restrictions", get(Json(Restrictions::default())).post(no_content))
        .route("/admin/v1/holdings/{list}", get("[]"))
        .route("/admin/v1/recovery", get("null"))
        .route("/admin/v1/recovery/checkpoint", put(no_content))
        .route("/admin/v1/claims/settle", post(async || Json(ClaimOutcome::BucketExists)))
        .with_state(config);

    Ok(axum::serve(listener, routes).await?)
}

async fn form_group(State(config): State<Config>) -> &'static str {
    std::fs::write(config.formed_marker_path(), "").expect("writable");
    "null"
}

async fn no_content() -> StatusCode {
    StatusCode::NO_CONTENT
}

async fn status(State(config): State<Config>) -> Json<NodeStatus> {
    let is_ready = config.formed_marker_path().exists();
    Json(NodeStatus {
        cell: config.cell,
        node: config.node,
        az: config.az,
        blueprint_hash: String::new(),
        build: build::current_build().into(),
        ready: is_ready,
        is_serving: is_ready,
        readiness_blockers: if is_ready { Vec::new() } else { vec!["a leader".into()] },
        leader: None,
        term: 0,
        applied_index: u64::from(is_ready),
        members: Vec::new(),
        learners: Vec::new(),
        roles: Vec::new(),
        must_be_replaced: false,
        missing_copies: None,
        usage: CellUsage::default(),
        fleet: None,
        region: None,
        s3_address: None,
    })
}

async fn node_load(State(config): State<Config>) -> Json<NodeLoad> {
    Json(NodeLoad {
        node: config.node,
        is_isolation_enabled: true,
        concurrency_limit_units: 1,
        used_units: 0,
        queued: 0,
        admitted: 0,
        completed: 0,
        failed: 0,
        rejected: BTreeMap::new(),
        accounts: Vec::new(),
    })
}
