//! A fake cell node that reports its status and stores no objects.

use anyhow::Context as _;
use axum::{
    Json, Router,
    extract::State,
    http::StatusCode,
    routing::{get, post, put},
};
use bulkhead_model::{
    Az, CellId, NodeId,
    api::cell::{CellUsage, ClaimSettled, NodeLoad, NodeStatus},
};
use bulkhead_service::{Env, build};
use serde::Deserialize;
use std::{
    collections::BTreeMap,
    net::SocketAddr,
    path::{Path, PathBuf},
};

/// What it reads of the configuration that the provisioner writes.
#[derive(Debug, Clone, Deserialize)]
struct Config {
    cell: CellId,
    node: NodeId,
    az: Az,
    admin: SocketAddr,
    data: PathBuf,
}

impl Config {
    /// Written when the group is formed, for all nodes of the cell.
    fn formed(&self) -> PathBuf {
        let home = self.data.parent().and_then(Path::parent).unwrap_or(Path::new("."));
        home.join("formed")
    }
}

/// Serves until it is killed.
pub async fn run() -> anyhow::Result<()> {
    let file = std::env::args().nth(2).context("--config FILE")?;
    let config: Config = toml::from_str(&std::fs::read_to_string(file)?)?;
    let listener = tokio::net::TcpListener::bind(config.admin).await?;
    serve(listener, config).await
}

/// Serves a node in this process, and says where. `data` is a directory of its cell.
pub async fn here(cell: &str, node: u64, data: &Path) -> anyhow::Result<SocketAddr> {
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await?;
    let admin = listener.local_addr()?;
    let az = ["az-a", "az-b", "az-c"][usize::try_from(node - 1)? % 3].parse()?;
    let data = data.join(node.to_string()).join("data");
    let config = Config { cell: cell.parse()?, node: NodeId(node), az, admin, data };
    Env::system().tasks.spawn("node", async move {
        serve(listener, config).await.expect("the listener is ours");
    });
    Ok(admin)
}

async fn serve(listener: tokio::net::TcpListener, config: Config) -> anyhow::Result<()> {
    let routes = Router::new()
        .route("/admin/v1/status", get(status))
        .route("/admin/v1/form", post(form))
        .route("/admin/v1/load", get(load))
        // Whatever it is told about accounts is as it should be, and every bucket that was claimed is there.
        .route("/admin/v1/accounts/{*what}", put(nothing).delete(nothing))
        .route("/admin/v1/claims/settle", post(async || Json(ClaimSettled::Exists)))
        .with_state(config);
    Ok(axum::serve(listener, routes).await?)
}

async fn form(State(config): State<Config>) -> &'static str {
    std::fs::write(config.formed(), "").expect("writable");
    "null"
}

async fn nothing() -> StatusCode {
    StatusCode::NO_CONTENT
}

async fn status(State(config): State<Config>) -> Json<NodeStatus> {
    let ready = config.formed().exists();
    Json(NodeStatus {
        cell: config.cell,
        node: config.node,
        az: config.az,
        blueprint_hash: String::new(),
        build: build::own().into(),
        ready,
        serves: None,
        waits_for: if ready { Vec::new() } else { vec!["a leader".into()] },
        leader: None,
        term: 0,
        applied: u64::from(ready),
        members: Vec::new(),
        learners: Vec::new(),
        roles: Vec::new(),
        wiped: false,
        missing_copies: None,
        usage: CellUsage::default(),
        fleet: None,
        region: None,
        s3: None,
    })
}

async fn load(State(config): State<Config>) -> Json<NodeLoad> {
    Json(NodeLoad {
        node: config.node,
        isolation: true,
        limit_units: 1,
        held_units: 0,
        queued: 0,
        admitted: 0,
        answered: 0,
        failed: 0,
        refused: BTreeMap::new(),
        accounts: Vec::new(),
    })
}
