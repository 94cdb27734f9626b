//! A control-plane node in the test's own process, with a cell whose admin API is simulated.

mod cell;

use crate::{
    cell_client::CellAdminClient,
    certification::{
        CertificateVerifier,
        gate::tests::{SEED, passing_statement, signed_document},
    },
    context::{
        Context, config::HeadroomConfig, dns::DnsConfig, health::HealthState, tls_expiry::TlsExpiryTracker,
        trust::DirectoryTrust, watch::CellMonitor,
    },
    directory::{
        Directory,
        command::{Command, Proposal},
        record::CertificateSummary,
    },
    dispatch::{ControlPlaneLocation, Dispatcher},
    http::{access::ConfiguredTokens, sessions::Sessions},
    limits::sessions::SESSION_LIFETIME_MINUTES,
    machine::DirectoryMachine,
    placement::plan::headroom::declared_capacity,
    provision::{
        ProvisionConfig, Provisioner,
        local::{LocalConfig, files::FleetNodeSettings},
    },
    routing::publisher::{RoutingPublisher, RoutingTableJob},
};
use axum::{Router, body::Body};
use bulkhead_api::{CellNode, CellState, certificate::SigningKey};
use bulkhead_model::{
    Blueprint, CellId, NodeId,
    api::{
        cell::Member,
        control_plane::{FleetProcess, ResourceAmounts},
    },
};
use bulkhead_raft_store::{
    ApplyOutput, Replica, ReplicaConfig, StateColumnFamily, StateMachine, StateReader, StoreError,
};
use bulkhead_service::{
    Env,
    auth::Token,
    http::{self as server, ListenerOptions},
    jobs::JobRunner,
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

impl StateMachine for FormatLimitedMachine {
    fn families(&self) -> &'static [StateColumnFamily] {
        DirectoryMachine.families()
    }

    fn newest_format(&self) -> u8 {
        self.0
    }

    fn apply(&self, view: &dyn StateReader, command: &[u8]) -> Result<ApplyOutput, StoreError> {
        DirectoryMachine.apply_at_version(self.newest_format(), view, command)
    }
}

/// A node and its cell `c1`. Wall time stands still until a test advances it.
pub struct ControlPlaneFixture {
    pub cx: Context,
    pub fake_cell: SharedFakeCell,
    router: Router,
    publisher: Arc<RoutingPublisher>,
    pub dir: TempDir,
    pub cell_admin_address: SocketAddr,
}

impl ControlPlaneFixture {
    pub async fn start() -> Self {
        let world = Self::start_before_comparison().await;
        world.cx.directory_trust.finish_comparison(Vec::new());
        world
    }

    /// Starts a node that has not yet compared its directory with the cells.
    pub async fn start_before_comparison() -> Self {
        Self::start_with(Arc::new(DirectoryMachine)).await
    }

    /// Like [`ControlPlaneFixture::start_before_comparison`], but the directory stays at `format`.
    pub async fn start_at_format(format: u8) -> Self {
        let world = Self::start_with(Arc::new(FormatLimitedMachine(format))).await;
        assert!(world.cx.directory.supports_format(format).await);
        world
    }

    async fn start_with(machine: Arc<dyn StateMachine>) -> Self {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let env = Env::for_tests(1);
        let directory = Directory::new(replica(&dir, machine, &env).await, env.clone());
        let cell = SharedFakeCell::default();
        let fake_cell_server =
            server::serve(&env, loopback(), ListenerOptions::new("fake cell"), cell::routes(Arc::clone(&cell)));
        let admin = fake_cell_server.await.expect("a free port").address;
        let clock = env.clock.clone();
        std::fs::write(dir.path().join("dev.toml"), BLUEPRINT).expect("writable");

        let provisioner = provisioner(dir.path(), &directory, &env);
        let cells =
            CellAdminClient::new(directory.clone(), provisioner.cell_tokens(), TransportSecurity::Plain, env.clone());
        let site = ControlPlaneLocation {
            node_region: "us-east-1".into(),
            default_region: "us-east-1".into(),
            is_single_machine: false,
        };
        let cx = Context {
            dispatcher: Dispatcher::new(directory.clone(), cells.clone(), site, 1 << 30, env.clone()),
            cell_admin: cells,
            provisioner,
            certifier: CertificateVerifier::with_key(
                SigningKey::from_seed(&SEED).verifying_key(),
                false,
                clock.clone(),
            ),
            cell_monitor: CellMonitor::new(clock.clone()),
            tls_expiry_tracker: TlsExpiryTracker::new(
                FleetProcess::ControlPlane { node: NodeId(1) },
                TransportSecurity::Plain,
                clock,
            ),
            headroom_config: HeadroomConfig::default(),
            moves_config: Default::default(),
            undelete_window_days: 0,
            dns_config: None,
            endpoint_url: None,
            directory,
            env: env.clone(),
            node_id: NodeId(1),
            running_backups: Default::default(),
            controller_wakeup: Arc::default(),
            job_runner: JobRunner::new(env.clone()),
            directory_trust: DirectoryTrust::default(),
            health: HealthState::new(env.clock.now(), None),
            api_addresses: Vec::new(),
        };

        let publisher = Arc::new(RoutingPublisher::new());
        cx.job_runner.start(RoutingTableJob(Arc::clone(&publisher), cx.directory.clone()));
        let router = router(&cx, &publisher);
        let world = Self { cx, fake_cell: cell, router, publisher, dir, cell_admin_address: admin };
        world.add_cell("c1", "us-east-1", 100).await;
        world
    }

    /// Adds a certified cell with the simulated admin API.
    pub async fn add_cell(&self, name: &str, region: &str, accounts: u64) {
        let cell: CellId = name.parse().expect("a label");
        let az = "az-a".parse().expect("a label");
        let node = CellNode { node: NodeId(1), az, s3: loopback(), admin: self.cell_admin_address, peer: loopback() };
        let cell_dir = self.cells_dir().join(name);
        std::fs::create_dir_all(&cell_dir).expect("writable");
        std::fs::write(cell_dir.join("admin.token"), ADMIN_TOKEN).expect("writable");

        let blueprint = Blueprint::parse(BLUEPRINT).expect("valid");
        self.propose(Command::RequestCell {
            cell: cell.clone(),
            blueprint: "dev".into(),
            blueprint_hash: blueprint.hash(),
            region: region.into(),
            capacity: ResourceAmounts { accounts, ..declared_capacity(&blueprint.capacity) },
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
        let state_since = self.cell_record(name).state_entered_at;
        self.propose(Command::AdvanceCell { cell, expected_since: state_since, to, note: "moved by a test".into() })
            .await;
    }

    /// A valid certificate for a simulated cell.
    pub fn certificate(&self, name: &str) -> String {
        let hash = Blueprint::parse(BLUEPRINT).expect("valid").hash();
        signed_document(passing_statement(&name.parse().expect("a label"), &hash, BUILD, self.cx.env.clock.wall_time()))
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
    pub fn cell_record(&self, name: &str) -> crate::directory::record::Cell {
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
        self.cx.env.clock.set_wall_time(self.cx.env.clock.wall_time().plus(duration));
    }

    /// Publishes DNS names through the API from now on.
    pub fn publish_names(&mut self, dns: DnsConfig) {
        self.cx.dns_config = Some(Arc::new(dns));
        self.router = router(&self.cx, &self.publisher);
    }

    /// Accounts that are deleted with their data from now on can be undeleted for a week.
    pub fn allow_undelete_for_a_week(&mut self) {
        self.cx.undelete_window_days = 7;
        self.router = router(&self.cx, &self.publisher);
    }

    /// Calls the API with the admin token.
    pub async fn call_api(&self, method: Method, path: &str, body: Option<Value>) -> (StatusCode, Value) {
        self.call_api_as(Some(ADMIN_TOKEN), method, path, body).await
    }

    pub async fn call_api_as(
        &self,
        token: Option<&str>,
        method: Method,
        path: &str,
        body: Option<Value>,
    ) -> (StatusCode, Value) {
        self.send(token, &[], method, path, body).await
    }

    /// Calls the API with additional headers.
    pub async fn call_api_with_headers(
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

fn router(cx: &Context, publisher: &Arc<RoutingPublisher>) -> Router {
    crate::server::build_api_router(cx.clone(), Arc::clone(publisher), test_tokens(&cx.env))
}

pub fn test_tokens(env: &Env) -> ConfiguredTokens {
    let token = |text| Token::new(text).expect("long enough");
    let sessions = Sessions::new(Some(&token(PEER_TOKEN)), SESSION_LIFETIME_MINUTES, None, env);
    ConfiguredTokens {
        admin: token(ADMIN_TOKEN),
        machine: token(MACHINE_TOKEN),
        worker_token_file: PathBuf::new(),
        sessions,
    }
}

async fn replica(dir: &TempDir, machine: Arc<dyn StateMachine>, env: &Env) -> Replica {
    let node = NodeId(1);
    let az = "az-a".parse().expect("a label");
    let peer = loopback();
    let config = ReplicaConfig {
        dir: dir.path().join("directory"),
        node_id: node,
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
    replica.form_group(&[Member { node, az, peer_address: peer }]).await.expect("formed");
    replica
}

/// A provisioner whose programs do not exist, so that every start fails.
fn provisioner(dir: &std::path::Path, directory: &Directory, env: &Env) -> Provisioner {
    let config = LocalConfig {
        cells_dir: dir.join("cells"),
        run_dir: dir.join("run"),
        binaries_dir: dir.join("nothing"),
        port_base: 9100,
        node_addresses: Vec::new(),
        region: "us-east-1".into(),
        domains: Vec::new(),
        otlp_endpoint: None,
    };

    let rng = env.rng.clone();
    let machine_token_file = dir.join("machine.token");
    let fleet_node_settings =
        FleetNodeSettings { control_plane_addresses: Vec::new(), machine_token_file, tls: None, rng };
    let key_file = dir.join("certification.key");
    Provisioner::new(&ProvisionConfig::Local(config), fleet_node_settings, Some(dir.into()), key_file, directory, env)
}

fn loopback() -> SocketAddr {
    ([127, 0, 0, 1], 0).into()
}
