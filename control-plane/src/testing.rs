//! A control-plane node in the test's own process, with a cell whose admin API is simulated.

pub mod cell;

use crate::{
    cell_client::CellAdminClient,
    certification::{
        CertificateVerifier,
        verification::tests::{SIGNING_KEY_SEED, passing_statement, signed_document},
    },
    context::{
        Context, cell_monitor::CellMonitor, config::HeadroomConfig, directory_verification::DirectoryVerification,
        dns::DnsConfig, health::HealthState, process_reports::ProcessReportTracker,
    },
    directory::{
        Directory,
        command::{Command, Proposal},
        record::CertificateSummary,
    },
    dispatch::{ControlPlaneLocation, Dispatcher},
    http::{access::ConfiguredTokens, sessions::Sessions},
    limits::sessions::DEFAULT_SESSION_MINUTES,
    machine::{DirectoryMachine, tests::cell_id},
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
    AccountId, Blueprint, NodeId,
    api::{
        cell::Member,
        control_plane::{FleetProcess, ResourceAmounts},
    },
};
use bulkhead_raft_store::{Replica, ReplicaConfig};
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

/// The build that the simulated cell reports by default.
pub const BUILD: &str = "0.1.0";
pub const BLUEPRINT: &str = include_str!("../../blueprints/dev.toml");

type SharedFakeCell = Arc<Mutex<cell::FakeCell>>;

/// A control-plane node and its simulated cell `c1`. Wall time stands still until a test advances it.
pub struct ControlPlaneFixture {
    pub cx: Context,
    pub fake_cell: SharedFakeCell,
    api_router: Router,
    routing_publisher: Arc<RoutingPublisher>,
    pub temp_dir: TempDir,
    pub cell_admin_address: SocketAddr,
}

impl ControlPlaneFixture {
    pub async fn start() -> Self {
        let fixture = Self::start_with_unverified_directory().await;
        fixture.cx.directory_verification.finish_comparison(Vec::new());
        fixture
    }

    /// Starts a node that has not yet compared its directory with the contents of the cells, as every node must at
    /// startup.
    pub async fn start_with_unverified_directory() -> Self {
        let temp_dir = tempfile::tempdir().expect("a temporary directory");
        let env = Env::for_tests(1);
        let directory = Directory::new(open_replica(&temp_dir, &env).await, env.clone());
        let cell = SharedFakeCell::default();
        let fake_cell_server =
            server::serve(&env, loopback(), ListenerOptions::new("fake cell"), cell::routes(Arc::clone(&cell)));
        let admin_address = fake_cell_server.await.expect("a free port").address;
        let clock = env.clock.clone();
        std::fs::write(temp_dir.path().join("dev.toml"), BLUEPRINT).expect("writable");

        let provisioner = provisioner(local_config(temp_dir.path()), temp_dir.path(), &directory, &env);
        let cell_admin =
            CellAdminClient::new(directory.clone(), provisioner.cell_tokens(), TransportSecurity::Plain, env.clone());
        let location = ControlPlaneLocation {
            node_region: "us-east-1".into(),
            default_region: "us-east-1".into(),
            is_single_machine: false,
            is_standalone_server: false,
        };
        let cx = Context {
            transfer_dispatcher: Dispatcher::new(directory.clone(), cell_admin.clone(), location, 1 << 30, env.clone()),
            cell_admin,
            provisioner,
            certificate_verifier: CertificateVerifier::with_key(
                SigningKey::from_seed(&SIGNING_KEY_SEED).verifying_key(),
                false,
                clock.clone(),
            ),
            cell_monitor: CellMonitor::new(clock.clone()),
            process_reports: ProcessReportTracker::new(
                FleetProcess::ControlPlane { node: NodeId(1) },
                TransportSecurity::Plain,
                clock,
            ),
            headroom_config: HeadroomConfig { blueprint: Some("dev".into()), ..HeadroomConfig::default() },
            moves_config: Default::default(),
            undelete_window_days: 0,
            dns_config: None,
            endpoint_url: None,
            directory,
            env: env.clone(),
            node_id: NodeId(1),
            running_backups: Default::default(),
            target_claims: Default::default(),
            controller_wakeup: Arc::default(),
            job_runner: JobRunner::new(env.clone()),
            directory_verification: DirectoryVerification::default(),
            health: HealthState::new(env.clock.now(), None),
            api_addresses: Vec::new(),
        };

        let routing_publisher = Arc::new(RoutingPublisher::new());
        cx.job_runner.start(RoutingTableJob(Arc::clone(&routing_publisher), cx.directory.clone()));
        let api_router = build_api_router(&cx, &routing_publisher);
        let fixture =
            Self { cx, fake_cell: cell, api_router, routing_publisher, temp_dir, cell_admin_address: admin_address };
        fixture.add_cell("c1", "us-east-1", 100).await;
        fixture
    }

    /// Adds a certified cell. All cells share the same simulated admin API.
    pub async fn add_cell(&self, name: &str, region: &str, account_capacity: u64) {
        let cell = cell_id(name);
        let az = "az-a".parse().expect("a valid name");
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
            capacity: ResourceAmounts { accounts: account_capacity, ..declared_capacity(&blueprint.capacity) },
        })
        .await;

        self.propose(Command::SetCellNodes { cell: cell.clone(), nodes: vec![node] }).await;
        for to in [CellState::Provisioning, CellState::Forming, CellState::Certifying] {
            self.set_cell_state(name, to).await;
        }
        self.store_certificate(name, &self.certificate(name)).await;
    }

    /// Changes the state of a cell.
    pub async fn set_cell_state(&self, name: &str, to: CellState) {
        self.propose(Command::AdvanceCellState {
            cell: cell_id(name),
            expected_state_entered_at: self.cell_record(name).state_entered_at,
            to,
            progress_message: "moved by a test".into(),
        })
        .await;
    }

    /// A valid certificate for a simulated cell.
    pub fn certificate(&self, name: &str) -> String {
        let hash = Blueprint::parse(BLUEPRINT).expect("valid").hash();
        signed_document(passing_statement(&cell_id(name), &hash, BUILD, self.cx.env.clock.wall_time()))
    }

    /// Records a certificate as if it had passed verification.
    pub async fn store_certificate(&self, name: &str, document: &str) {
        let statement =
            bulkhead_api::certificate::Certificate::parse(document.as_bytes()).expect("a certificate").statement;
        let certificate_summary = CertificateSummary {
            blueprint_hash: statement.blueprint_hash,
            build: statement.build,
            digest: "d".into(),
            issued_at: statement.issued_at,
            expires_at: statement.expires_at,
        };

        let cell = name.parse().expect("a valid name");
        self.propose(Command::CertifyCell { cell, certificate_summary, document: document.into() }).await;
    }

    /// A cell's record.
    pub fn cell_record(&self, name: &str) -> crate::directory::record::Cell {
        self.cx.directory.local_cell(&cell_id(name)).expect("readable").expect("requested")
    }

    /// Lets the cell monitor observe a cell once.
    pub async fn observe_cell(&self, name: &str) {
        self.cx.cell_monitor.observe(&self.cx.cell_admin, &cell_id(name), &self.cell_record(name)).await;
    }

    pub async fn propose(&self, command: impl Into<Proposal>) {
        self.cx.directory.propose(command).await.expect("accepted");
    }

    /// The directory that contains one directory for each cell.
    pub fn cells_dir(&self) -> PathBuf {
        self.temp_dir.path().join("cells")
    }

    /// Advances wall time.
    pub fn advance_clock(&self, duration: Duration) {
        self.cx.env.clock.set_manual_time(self.cx.env.clock.wall_time().plus(duration));
    }

    /// Makes the API use this DNS configuration from now on.
    pub fn enable_dns(&mut self, dns: DnsConfig) {
        self.cx.dns_config = Some(Arc::new(dns));
        self.api_router = build_api_router(&self.cx, &self.routing_publisher);
    }

    /// Sets the undelete window to seven days for accounts that are deleted with their data from now on.
    pub fn allow_undelete_for_a_week(&mut self) {
        self.cx.undelete_window_days = 7;
        self.api_router = build_api_router(&self.cx, &self.routing_publisher);
    }

    /// Asks the API to create an account. `extra_fields` are added to the request, unless they are `Value::Null`.
    pub async fn request_account(&self, name: &str, extra_fields: Value) -> (StatusCode, Value) {
        self.call_api(Method::POST, "/v1/accounts", Some(account_request(name, extra_fields))).await
    }

    pub async fn create_account(&self, name: &str) -> AccountId {
        self.create_account_with(name, Value::Null).await
    }

    /// Like [`Self::request_account`], but requires the request to succeed.
    pub async fn create_account_with(&self, name: &str, extra_fields: Value) -> AccountId {
        let (status, response) = self.request_account(name, extra_fields).await;
        assert_eq!(status, StatusCode::CREATED, "{response}");
        response["account_id"].as_str().expect("an id").parse().expect("an id")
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
        let response = self.api_router.clone().oneshot(request).await.expect("infallible");
        let status = response.status();
        let body = response.into_body().collect().await.expect("a body").to_bytes();
        (status, serde_json::from_slice(&body).unwrap_or(Value::Null))
    }

    /// Requests `path` with the machine token and the given `Accept` header, and returns the response body.
    pub async fn get_with_accept_header(&self, accept: &str, path: &str) -> Vec<u8> {
        let authorization = format!("Bearer {MACHINE_TOKEN}");
        let request = Request::get(path).header(header::AUTHORIZATION, authorization).header(header::ACCEPT, accept);
        let request = request.body(Body::empty()).expect("a request");
        let response = self.api_router.clone().oneshot(request).await.expect("infallible");
        assert_eq!(response.status(), StatusCode::OK);
        assert!(response.headers().get(header::CONTENT_TYPE).is_some_and(|kind| kind.as_bytes() == accept.as_bytes()));
        response.into_body().collect().await.expect("a body").to_bytes().to_vec()
    }
}

/// The body of a request that creates the account `name`, with the email address `NAME@example.com`.
pub fn account_request(name: &str, extra_fields: Value) -> Value {
    let mut fields = extra_fields.as_object().cloned().unwrap_or_default();
    fields.insert("name".into(), name.into());
    fields.insert("email".into(), format!("{name}@example.com").into());
    fields.into()
}

pub fn error_message(response: &Value) -> &str {
    response["message"].as_str().unwrap_or_default()
}

#[track_caller]
pub fn assert_message_contains(response: &Value, expected: &str) {
    assert!(error_message(response).contains(expected), "{response}");
}

fn build_api_router(cx: &Context, routing_publisher: &Arc<RoutingPublisher>) -> Router {
    crate::server::build_api_router(cx.clone(), Arc::clone(routing_publisher), test_tokens(&cx.env))
}

pub fn test_tokens(env: &Env) -> ConfiguredTokens {
    let token = |text| Token::new(text).expect("long enough");
    let sessions = Sessions::new(Some(&token(PEER_TOKEN)), DEFAULT_SESSION_MINUTES, None, env);
    ConfiguredTokens {
        admin: token(ADMIN_TOKEN),
        machine: token(MACHINE_TOKEN),
        worker_token_file: PathBuf::new(),
        sessions,
        delegation_token: token(PEER_TOKEN),
    }
}

async fn open_replica(temp_dir: &TempDir, env: &Env) -> Replica {
    let node = NodeId(1);
    let az = "az-a".parse().expect("a valid name");
    let peer = loopback();
    let config = ReplicaConfig {
        dir: temp_dir.path().join("directory"),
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
    let replica = Replica::open(config, Arc::new(DirectoryMachine), env.clone()).await.expect("a new directory");
    replica.form_group(&[Member { node, az, peer_address: peer }]).await.expect("formed");
    while replica.format_version() != crate::directory::format::NEWEST {
        tokio::time::sleep(std::time::Duration::from_millis(1)).await;
    }
    replica
}

/// Configures a provisioner whose binaries directory does not exist, so that no node can start.
pub fn local_config(temp_dir: &std::path::Path) -> LocalConfig {
    LocalConfig {
        cells_dir: temp_dir.join("cells"),
        run_dir: temp_dir.join("run"),
        binaries_dir: temp_dir.join("nothing"),
        port_base: 9100,
        node_addresses: Vec::new(),
        region: "us-east-1".into(),
        domains: Vec::new(),
        otlp_endpoint: None,
    }
}

/// Returns a local provisioner that keeps its secrets and blueprints in `temp_dir`.
pub fn provisioner(config: LocalConfig, temp_dir: &std::path::Path, directory: &Directory, env: &Env) -> Provisioner {
    let rng = env.rng.clone();
    let machine_token_file = temp_dir.join("machine.token");
    let fleet_node_settings =
        FleetNodeSettings { control_plane_addresses: Vec::new(), machine_token_file, tls: None, rng };
    let key_file = temp_dir.join("certification.key");
    Provisioner::new(
        &ProvisionConfig::Local(config),
        fleet_node_settings,
        Some(temp_dir.into()),
        key_file,
        directory,
        env,
    )
}

pub fn loopback() -> SocketAddr {
    ([127, 0, 0, 1], 0).into()
}
