//! A control-plane node in the test's own process, with a cell whose admin API is simulated.

mod cell;

use crate::{
    cell_client::Cells,
    certification::{
        Certifier,
        gate::tests::{SEED, signed_document, statement},
    },
    context::{
        Context, config::HeadroomConfig, dns::DnsConfig, health::HealthState, tls_expiry::TlsExpiryTracker,
        trust::DirectoryTrust, watch::CellWatch,
    },
    directory::{
        Directory,
        command::{Command, Proposal},
        record::CertificateSummary,
    },
    dispatch::{Dispatcher, Site},
    http::{access::Tokens, sessions::Sessions},
    limits::sessions::SESSION_MINUTES,
    machine::DirectoryMachine,
    placement::plan::headroom::declared_capacity,
    provision::{
        ProvisionConfig, Provisioner,
        local::{LocalConfig, files::FleetNodeSettings},
    },
    routing::publisher::{Publisher, RoutingTableJob},
};
use axum::{Router, body::Body};
use bulkhead_api::{CellNode, CellState, certificate::SigningKey};
use bulkhead_model::{
    Blueprint, CellId, NodeId,
    api::{
        cell::Member,
        control_plane::{Process, Stats},
    },
};
use bulkhead_raft_store::{ApplyOutput, Family, Machine, Reader, Replica, ReplicaConfig, StoreError};
use bulkhead_service::{
    Env,
    auth::Token,
    http::{self as server, Options},
    jobs::Runner,
    tls::TransportSecurity,
};
use http::{Method, Request, StatusCode, header};
use http_body_util::BodyExt as _;
use parking_lot::Mutex;
use serde_json::Value;
use std::{net::SocketAddr, path::PathBuf, sync::Arc, time::Duration};
use tempfile::TempDir;
use tower::ServiceExt as _;

pub const ADMIN_TOKEN: &str = "admin-admin-admin-admin-admin-admin";
pub const MACHINE_TOKEN: &str = "machine-machine-machine-machine-machine";
const PEER_TOKEN: &str = "peer-peer-peer-peer-peer-peer-peer";

/// Default build of the simulated cell.
pub const BUILD: &str = "0.1.0";
pub const BLUEPRINT: &str = include_str!("../../blueprints/dev.toml");

type SharedFakeCell = Arc<Mutex<cell::FakeCell>>;

/// The state machine of a build that reads formats up to the given version.
struct FormatLimitedMachine(u8);

impl Machine for FormatLimitedMachine {
    fn families(&self) -> &'static [Family] {
        DirectoryMachine.families()
    }

    fn newest_format(&self) -> u8 {
        self.0
    }

    fn apply(&self, view: &dyn Reader, command: &[u8]) -> Result<ApplyOutput, StoreError> {
        DirectoryMachine.apply_at_version(self.newest_format(), view, command)
    }
}

/// A node and its cell `c1`. Wall time stands still until a test advances it.
pub struct World {
    pub cx: Context,
    pub cell: SharedFakeCell,
    router: Router,
    publisher: Arc<Publisher>,
    pub dir: TempDir,
    pub admin: SocketAddr,
}

impl World {
    pub async fn start() -> Self {
        let world = Self::start_before_comparison().await;
        world.cx.trust.finish_comparison(Vec::new());
        world
    }

    /// Starts a node that has not yet compared its directory with the cells.
    pub async fn start_before_comparison() -> Self {
        Self::start_with(Arc::new(DirectoryMachine)).await
    }

    /// Like [`World::start_before_comparison`], but the directory stays at `format`.
    pub async fn start_at_format(format: u8) -> Self {
        let world = Self::start_with(Arc::new(FormatLimitedMachine(format))).await;
        assert!(world.cx.directory.supports_format(format).await);
        world
    }

    async fn start_with(machine: Arc<dyn Machine>) -> Self {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let env = Env::for_tests(1);
        let directory = Directory::new(replica(&dir, machine, &env).await, env.clone());
        let cell = SharedFakeCell::default();
        let fake_cell_server =
            server::serve(&env, loopback(), Options::new("fake cell"), cell::routes(Arc::clone(&cell)));
        let admin = fake_cell_server.await.expect("a free port").address;
        let clock = env.clock.clone();
        std::fs::write(dir.path().join("dev.toml"), BLUEPRINT).expect("writable");

        let provisioner = provisioner(dir.path(), &directory, &env);
        let cells = Cells::new(directory.clone(), provisioner.tokens(), TransportSecurity::Plain, env.clone());
        let site = Site { node_region: "us-east-1".into(), default_region: "us-east-1".into(), is_local: false };
        let cx = Context {
            dispatcher: Dispatcher::new(directory.clone(), cells.clone(), site, 1 << 30, env.clone()),
            cells,
            provisioner,
            certifier: Certifier::with_key(SigningKey::from_seed(&SEED).verifying_key(), false, clock.clone()),
            watch: CellWatch::new(clock.clone()),
            tls_expiry_tracker: TlsExpiryTracker::new(
                Process::ControlPlane { node: NodeId(1) },
                TransportSecurity::Plain,
                clock,
            ),
            headroom: HeadroomConfig::default(),
            moves: Default::default(),
            restore_days: 0,
            dns: None,
            endpoint_url: None,
            directory,
            env: env.clone(),
            node: NodeId(1),
            backups: Default::default(),
            wake: Arc::default(),
            jobs: Runner::new(env.clone()),
            trust: DirectoryTrust::default(),
            health: HealthState::new(env.clock.now(), None),
            apis: Vec::new(),
        };

        let publisher = Arc::new(Publisher::new());
        cx.jobs.start(RoutingTableJob(Arc::clone(&publisher), cx.directory.clone()));
        let router = router(&cx, &publisher);
        let world = Self { cx, cell, router, publisher, dir, admin };
        world.add_cell("c1", "us-east-1", 100).await;
        world
    }

    /// Adds a certified cell with the simulated admin API.
    pub async fn add_cell(&self, name: &str, region: &str, accounts: u64) {
        let cell: CellId = name.parse().expect("a label");
        let az = "az-a".parse().expect("a label");
        let node = CellNode { node: NodeId(1), az, s3: loopback(), admin: self.admin, peer: loopback() };
        let cell_dir = self.cells_dir().join(name);
        std::fs::create_dir_all(&cell_dir).expect("writable");
        std::fs::write(cell_dir.join("admin.token"), ADMIN_TOKEN).expect("writable");

        let blueprint = Blueprint::parse(BLUEPRINT).expect("valid");
        self.propose(Command::RequestCell {
            cell: cell.clone(),
            blueprint: "dev".into(),
            blueprint_hash: blueprint.hash(),
            region: region.into(),
            capacity: Stats { accounts, ..declared_capacity(&blueprint.capacity) },
        })
        .await;

        self.propose(Command::PlanCell { cell: cell.clone(), nodes: vec![node] }).await;
        for to in [CellState::Provisioning, CellState::Forming, CellState::Certifying] {
            self.set_cell_state(name, to).await;
        }
        self.certify(name, &self.certificate(name)).await;
    }

    /// Moves a cell to another state.
    pub async fn set_cell_state(&self, name: &str, to: CellState) {
        let cell: CellId = name.parse().expect("a label");
        let state_since = self.record(name).since;
        self.propose(Command::AdvanceCell { cell, expected_since: state_since, to, note: "moved by a test".into() })
            .await;
    }

    /// A valid certificate for a simulated cell.
    pub fn certificate(&self, name: &str) -> String {
        let hash = Blueprint::parse(BLUEPRINT).expect("valid").hash();
        signed_document(statement(&name.parse().expect("a label"), &hash, BUILD, self.cx.env.clock.wall()))
    }

    /// Records a certificate as if it had passed verification.
    pub async fn certify(&self, name: &str, document: &str) {
        let parsed =
            bulkhead_api::certificate::Certificate::parse(document.as_bytes()).expect("a certificate").statement;
        let certificate_summary = CertificateSummary {
            blueprint_hash: parsed.blueprint_hash,
            build: parsed.build,
            digest: "d".into(),
            issued: parsed.issued,
            expires: parsed.expires,
        };

        let cell = name.parse().expect("a label");
        self.propose(Command::CertifyCell { cell, certificate_summary, document: document.into() }).await;
    }

    /// A cell's record.
    pub fn record(&self, name: &str) -> crate::directory::record::Cell {
        let cell: CellId = name.parse().expect("a label");
        self.cx.directory.local_cell(&cell).expect("readable").expect("requested")
    }

    pub async fn propose(&self, command: impl Into<Proposal>) {
        self.cx.directory.propose(command).await.expect("accepted");
    }

    /// The directory that contains one directory for each cell.
    pub fn cells_dir(&self) -> PathBuf {
        self.dir.path().join("cells")
    }

    /// Advances wall time.
    pub fn advance_clock(&self, duration: Duration) {
        self.cx.env.clock.set_wall(self.cx.env.clock.wall().plus(duration));
    }

    /// Publishes DNS names through the API from now on.
    pub fn publish_names(&mut self, dns: DnsConfig) {
        self.cx.dns = Some(Arc::new(dns));
        self.router = router(&self.cx, &self.publisher);
    }

    /// Accounts that are deleted with their data from now on can be undeleted for a week.
    pub fn keep_deleted_for_a_week(&mut self) {
        self.cx.restore_days = 7;
        self.router = router(&self.cx, &self.publisher);
    }

    /// Calls the API with the admin token.
    pub async fn call(&self, method: Method, path: &str, body: Option<Value>) -> (StatusCode, Value) {
        self.call_as(Some(ADMIN_TOKEN), method, path, body).await
    }

    pub async fn call_as(
        &self,
        token: Option<&str>,
        method: Method,
        path: &str,
        body: Option<Value>,
    ) -> (StatusCode, Value) {
        self.send(token, &[], method, path, body).await
    }

    /// Calls the API with additional headers.
    pub async fn call_with(
        &self,
        token: &str,
        headers: &[(&str, &str)],
        method: Method,
        path: &str,
        body: Option<Value>,
    ) -> (StatusCode, Value) {
        self.send(Some(token), headers, method, path, body).await
    }

    async fn send(
        &self,
        token: Option<&str>,
        headers: &[(&str, &str)],
        method: Method,
        path: &str,
        body: Option<Value>,
    ) -> (StatusCode, Value) {
        let mut request = Request::builder().method(method).uri(path);
        for (name, value) in headers {
            request = request.header(*name, *value);
        }
        if let Some(token) = token {
            request = request.header(header::AUTHORIZATION, format!("Bearer {token}"));
        }

        let body = body.map_or_else(Body::empty, |body| Body::from(body.to_string()));
        let request = request.body(body).expect("a request");
        let response = self.router.clone().oneshot(request).await.expect("infallible");
        let status = response.status();
        let body = response.into_body().collect().await.expect("a body").to_bytes();
        (status, serde_json::from_slice(&body).unwrap_or(Value::Null))
    }

    /// Requests `path` with the machine token and the given `Accept` header, and returns the response body.
    pub async fn get_bytes(&self, accept: &str, path: &str) -> Vec<u8> {
        let authorization = format!("Bearer {MACHINE_TOKEN}");
        let request = Request::get(path).header(header::AUTHORIZATION, authorization).header(header::ACCEPT, accept);
        let request = request.body(Body::empty()).expect("a request");
        let response = self.router.clone().oneshot(request).await.expect("infallible");
        assert_eq!(response.status(), StatusCode::OK);
        assert!(response.headers().get(header::CONTENT_TYPE).is_some_and(|kind| kind.as_bytes() == accept.as_bytes()));
        response.into_body().collect().await.expect("a body").to_bytes().to_vec()
    }
}

fn router(cx: &Context, publisher: &Arc<Publisher>) -> Router {
    crate::server::router(cx.clone(), Arc::clone(publisher), tokens(&cx.env))
}

pub fn tokens(env: &Env) -> Tokens {
    let token = |text| Token::new(text).expect("long enough");
    let sessions = Sessions::new(Some(&token(PEER_TOKEN)), SESSION_MINUTES, None, env);
    Tokens { admin: token(ADMIN_TOKEN), machine: token(MACHINE_TOKEN), worker_file: PathBuf::new(), sessions }
}

async fn replica(dir: &TempDir, machine: Arc<dyn Machine>, env: &Env) -> Replica {
    let node = NodeId(1);
    let az = "az-a".parse().expect("a label");
    let peer = loopback();
    let config = ReplicaConfig {
        dir: dir.path().join("directory"),
        node,
        az,
        peer_address: peer,
        cache_bytes: 1 << 20,
        resources: Default::default(),
        checkpoint_log_bytes: 1 << 24,
        peer_token: None,
        transport_security: Default::default(),
    };

    let az = config.az.clone();
    let replica = Replica::open(config, machine, env.clone()).await.expect("a new directory");
    replica.form(&[Member { node, az, peer }]).await.expect("formed");
    replica
}

/// A provisioner whose programs do not exist, so that every start fails.
fn provisioner(dir: &std::path::Path, directory: &Directory, env: &Env) -> Provisioner {
    let config = LocalConfig {
        dir: dir.join("cells"),
        run: dir.join("run"),
        binaries: dir.join("nothing"),
        port_base: 9100,
        hosts: Vec::new(),
        region: "us-east-1".into(),
        domains: Vec::new(),
        otlp_endpoint: None,
    };

    let rng = env.rng.clone();
    let machine_token_file = dir.join("machine.token");
    let fleet_node_settings = FleetNodeSettings { control_plane: Vec::new(), machine_token_file, tls: None, rng };
    let key_file = dir.join("certification.key");
    Provisioner::new(&ProvisionConfig::Local(config), fleet_node_settings, Some(dir.into()), key_file, directory, env)
}

fn loopback() -> SocketAddr {
    ([127, 0, 0, 1], 0).into()
}
