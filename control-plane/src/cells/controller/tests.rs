//! Tests of stamping (creating) a cell. The controller is restarted after every step, because the leader may crash at
//! any point.

use super::CellController;
use crate::{
    context::rounds::run_once,
    directory::{command::Command, read, record::Cell},
    limits::FAILED_PASSES_BEFORE_REPORT,
    provision::{
        ProvisionConfig, Provisioner,
        local::{LocalConfig, files::FleetNodeSettings},
    },
    recovery::rules::compare::CellContents,
    testing::{BLUEPRINT, BUILD, ControlPlaneFixture},
};
use axum::{
    Json, Router,
    routing::{get, post},
};
use bulkhead_api::{CellNode, CellState};
use bulkhead_hosting::process::{ProcessManager, StopMode};
use bulkhead_model::{
    Blueprint, CellId, NodeId,
    api::cell::{CellUsage, NodeStatus, StoredAccount},
    error_text::BLOCKED_STEP_PREFIX,
};
use bulkhead_service::http::{self, ListenerOptions};
use std::{
    fs,
    net::SocketAddr,
    os::unix::fs::PermissionsExt as _,
    path::Path,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    time::Duration,
};

pub(super) fn c2() -> CellId {
    "c2".parse().expect("a label")
}

/// Returns a provisioner whose cell binary only sleeps, and whose load test outputs the certificate in `signed.json` if
/// that file exists.
pub(super) fn local_provisioner(dir: &Path, world: &ControlPlaneFixture) -> Provisioner {
    let write_script = |name: &str, script: String| {
        let file = dir.join(name);
        fs::write(&file, script).expect("writable");
        fs::set_permissions(&file, fs::Permissions::from_mode(0o700)).expect("the test owns the file");
    };

    write_script("bulkhead-cell", "#!/bin/sh\nexec sleep 600\n".into());
    let certificate_path = dir.join("signed.json");
    let parse_out_argument = "while [ $# -gt 0 ]; do case \"$1\" in --out) out=\"$2\";; esac; shift; done";
    let script = format!(
        "#!/bin/sh\n{parse_out_argument}\necho trying\ncp {} \"$out/certificate.json\"\n",
        certificate_path.display()
    );

    write_script("bulkhead-loadtest", script);
    fs::write(dir.join("dev.toml"), BLUEPRINT).expect("writable");

    // No process binds the planned ports, so another test could plan them too. The admin port of the test
    // `ControlPlaneFixture` is unique on this machine, so it is used to derive a separate loopback address for each
    // test.
    let [high, low] = world.cell_admin_address.port().to_be_bytes();
    let config = LocalConfig {
        cells_dir: world.cells_dir(),
        run_dir: dir.join("run"),
        binaries_dir: dir.into(),
        port_base: 9_100,
        node_addresses: vec![[127, 1, high, low].into()],
        region: "us-east-1".into(),
        domains: Vec::new(),
        otlp_endpoint: None,
    };

    let rng = world.cx.env.rng.clone();
    let machine_token_file = dir.join("machine.token");
    let fleet_node_settings =
        FleetNodeSettings { control_plane_addresses: Vec::new(), machine_token_file, tls: None, rng };
    let key_path = dir.join("certification.key");
    Provisioner::new(
        &ProvisionConfig::Local(config),
        fleet_node_settings,
        Some(dir.into()),
        key_path,
        &world.cx.directory,
        &world.cx.env,
    )
}

/// Starts a mock node, which becomes ready once the group has been formed.
async fn spawn_mock_node(world: &ControlPlaneFixture, node: u64, form_count: Arc<AtomicUsize>) -> CellNode {
    let az: bulkhead_model::Az = format!("az-{node}").parse().expect("a label");
    let status_az = az.clone();
    let status_form_count = Arc::clone(&form_count);
    let status_handler = move || {
        let ready = status_form_count.load(Ordering::SeqCst) > 0;
        let status = NodeStatus {
            cell: c2(),
            node: NodeId(node),
            az: status_az.clone(),
            blueprint_hash: String::new(),
            build: BUILD.into(),
            ready,
            is_serving: None,
            readiness_blockers: Vec::new(),
            leader: None,
            term: 0,
            applied_index: 0,
            members: Vec::new(),
            learners: Vec::new(),
            roles: Vec::new(),
            is_wiped: false,
            missing_copies: None,
            usage: CellUsage::default(),
            fleet: None,
            region: None,
            s3_address: None,
        };

        std::future::ready(Json(status))
    };

    let form_handler = move || {
        form_count.fetch_add(1, Ordering::SeqCst);
        std::future::ready(())
    };

    let routes =
        Router::new().route("/admin/v1/status", get(status_handler)).route("/admin/v1/form", post(form_handler));
    let any_port: SocketAddr = ([127, 0, 0, 1], 0).into();
    let server = http::serve(&world.cx.env, any_port, ListenerOptions::new("node"), routes).await.expect("a free port");
    CellNode { node: NodeId(node), az, s3: any_port, admin: server.address, peer: any_port }
}

pub(super) fn cell_record(world: &ControlPlaneFixture) -> Cell {
    read::cell(&world.cx.directory.local_view(), &c2()).expect("readable").expect("stamped")
}

/// Runs one pass of a newly created controller, as if the control plane had restarted.
pub async fn run_fresh_controller_once(world: &ControlPlaneFixture, provisioner: &Provisioner) {
    let cx = &world.cx;
    let directory = cx.directory.clone();
    let cells = cx.cell_admin.clone();
    let mut controller =
        CellController::new(directory, cells, provisioner.clone(), cx.certifier.clone(), cx.env.clone());
    run_once(&mut controller).await.expect("readable");
}

pub(super) async fn request_cell(world: &ControlPlaneFixture, nodes: Vec<CellNode>) {
    let blueprint = Blueprint::parse(BLUEPRINT).expect("valid");
    let capacity = crate::placement::plan::headroom::declared_capacity(&blueprint.capacity);
    let blueprint_hash = blueprint.hash();
    let region = "us-east-1".into();
    let blueprint = "dev".into();
    world.propose(Command::RequestCell { cell: c2(), blueprint, blueprint_hash, region, capacity }).await;
    world.propose(Command::PlanCell { cell: c2(), nodes }).await;
}

/// Requests a cell as [`request_cell`] does, and advances it until it accepts accounts.
pub(super) async fn stamp(world: &ControlPlaneFixture, nodes: Vec<CellNode>) {
    request_cell(world, nodes).await;
    for to in [CellState::Provisioning, CellState::Forming, CellState::Certifying] {
        world.set_cell_state("c2", to).await;
    }
    world.certify("c2", &world.certificate("c2")).await;
}

pub(super) async fn kill_all(processes: &ProcessManager, world: &ControlPlaneFixture) {
    for process in processes.list().expect("readable") {
        processes.stop(&process.name, StopMode::Kill, &world.cx.env.clock).await.expect("killed");
    }
}

/// Returns three mock nodes of `c2`, and a counter of how often their group was formed.
async fn spawn_three_mock_nodes(world: &ControlPlaneFixture) -> (Vec<CellNode>, Arc<AtomicUsize>) {
    let form_count = Arc::new(AtomicUsize::new(0));
    let mut nodes = Vec::new();
    for node in 1..=3 {
        nodes.push(spawn_mock_node(world, node, Arc::clone(&form_count)).await);
    }
    (nodes, form_count)
}

/// Runs one pass after another, each with a new controller, until the cell reaches the expected state.
async fn run_until(
    world: &ControlPlaneFixture,
    provisioner: &Provisioner,
    is_expected: impl Fn(&CellState) -> bool,
) -> Vec<CellState> {
    let mut states: Vec<CellState> = Vec::new();
    let deadline = world.cx.env.clock.now() + Duration::from_secs(120);
    loop {
        let state = cell_record(world).state;
        if states.last() != Some(&state) {
            states.push(state.clone());
        }
        if is_expected(&state) {
            return states;
        }

        assert!(world.cx.env.clock.now() < deadline, "{states:?}");
        run_fresh_controller_once(world, provisioner).await;
    }
}

fn operation_steps(world: &ControlPlaneFixture) -> Vec<String> {
    let operation = cell_record(world).last_operation_id.expect("the cell has an operation");
    let record = read::operation(&world.cx.directory.local_view(), operation).expect("readable").expect("kept");
    record.steps.into_iter().map(|step| step.description).collect()
}

#[tokio::test]
async fn stamp_survives_restart_after_every_step_and_keeps_its_processes() {
    let world = ControlPlaneFixture::start().await;
    let dir = tempfile::tempdir().expect("a temporary directory");
    let provisioner = local_provisioner(dir.path(), &world);
    fs::write(dir.path().join("signed.json"), world.certificate("c2")).expect("writable");

    let (nodes, form_count) = spawn_three_mock_nodes(&world).await;
    request_cell(&world, nodes).await;
    let states = run_until(&world, &provisioner, |state| *state == CellState::Active).await;
    use CellState::{Active, Certifying, Forming, Provisioning, Requested};
    assert_eq!(states, [Requested, Provisioning, Forming, Certifying, Active]);

    let processes = ProcessManager::new(dir.path().join("run"));
    let pids = || {
        processes
            .list()
            .expect("readable")
            .iter()
            .map(|process| (process.name.clone(), process.instance.clone()))
            .collect::<Vec<_>>()
    };

    let initial_pids = pids();
    run_fresh_controller_once(&world, &provisioner).await;
    assert_eq!(initial_pids.len(), 1 + 3, "the node of c1 and those of c2: {initial_pids:?}");
    assert_eq!(pids(), initial_pids, "a restarted controller adopts the running processes");
    assert_eq!(form_count.load(Ordering::SeqCst), 1);

    let operation_steps = operation_steps(&world);
    for part in ["requested", "assigned addresses", "starting", "forming", "certification started", "certified"] {
        assert!(operation_steps.iter().any(|step| step.contains(part)), "{part} is not in {operation_steps:?}");
    }

    assert_eq!(cell_record(&world).invalid_certificate_reason(world.cx.env.clock.wall_time()), None);
    kill_all(&processes, &world).await;
}

#[tokio::test]
async fn invalid_certificate_fails_cell_with_reason_and_resume_succeeds() {
    let world = ControlPlaneFixture::start().await;
    let dir = tempfile::tempdir().expect("a temporary directory");
    let provisioner = local_provisioner(dir.path(), &world);
    let tampered = world.certificate("c2").replace(BUILD, "0.0.9");
    fs::write(dir.path().join("signed.json"), tampered).expect("writable");

    let (nodes, _) = spawn_three_mock_nodes(&world).await;
    request_cell(&world, nodes).await;
    let is_failed = |state: &CellState| matches!(state, CellState::Failed { .. });
    run_until(&world, &provisioner, is_failed).await;
    assert!(matches!(cell_record(&world).state, CellState::Failed { why: reason } if reason.contains("tampered with")));
    assert_eq!(world.cx.directory.local_cell(&c2()).expect("readable").map(|cell| cell.nodes.len()), Some(3));

    fs::write(dir.path().join("signed.json"), world.certificate("c2")).expect("writable");
    world.advance_clock(Duration::from_secs(1));
    world.propose(Command::ResumeCell { cell: c2() }).await;
    run_until(&world, &provisioner, |state| *state == CellState::Active).await;
    kill_all(&ProcessManager::new(dir.path().join("run")), &world).await;
}

#[tokio::test]
async fn blocked_stamp_is_reported_in_operation_until_it_resumes() {
    let world = ControlPlaneFixture::start().await;
    let dir = tempfile::tempdir().expect("a temporary directory");
    let cx = &world.cx;
    let provisioner = local_provisioner(dir.path(), &world);
    request_cell(&world, Vec::new()).await;

    let blocking_file = world.cells_dir().join("c2");
    fs::write(&blocking_file, "a file").expect("writable");
    let mut controller = CellController::new(
        cx.directory.clone(),
        cx.cell_admin.clone(),
        provisioner,
        cx.certifier.clone(),
        cx.env.clone(),
    );
    for _ in 0..FAILED_PASSES_BEFORE_REPORT {
        run_once(&mut controller).await.expect("readable");
    }

    let last_step = operation_steps(&world).pop().expect("the operation has steps");
    assert!(last_step.starts_with(BLOCKED_STEP_PREFIX) && last_step.contains("cells/c2"), "{last_step}");
    fs::remove_file(blocking_file).expect("the test owns the file");
    run_once(&mut controller).await.expect("readable");
    assert!(operation_steps(&world).iter().any(|step| step == "resumed"), "{:?}", operation_steps(&world));
    kill_all(&ProcessManager::new(dir.path().join("run")), &world).await;
}

#[tokio::test]
async fn next_leader_uses_original_blueprint_of_cell() {
    let world = ControlPlaneFixture::start().await;
    let dir = tempfile::tempdir().expect("a temporary directory");
    let provisioner = local_provisioner(dir.path(), &world);
    request_cell(&world, Vec::new()).await;
    world.set_cell_state("c2", CellState::Failed { why: "w".into() }).await;
    run_fresh_controller_once(&world, &provisioner).await;

    // Simulate a second machine. It has no stored copy of the blueprint, only an identical file of the same name, which
    // is then changed.
    let cell = cell_record(&world);
    let cell_dir = world.cells_dir().join("c2");
    fs::remove_dir_all(&cell_dir).expect("the cell's directory exists");
    run_fresh_controller_once(&world, &provisioner).await;
    fs::write(dir.path().join("dev.toml"), BLUEPRINT.replace("accounts = 1000", "accounts = 999")).expect("writable");

    let copy = provisioner
        .blueprints
        .for_cell(&c2(), "dev", &cell.blueprint_hash)
        .expect("the cell has a stored copy of its blueprint");

    assert_eq!(copy.hash(), cell.blueprint_hash);
    // Simulate a third machine, which has only the changed file.
    fs::remove_dir_all(&cell_dir).expect("the cell's directory exists");
    assert_eq!(provisioner.blueprint(&c2(), &cell).expect("before the first pass").hash(), cell.blueprint_hash);

    let view = world.cx.directory.local_view();
    let cells = vec![(c2(), Cell { state: CellState::Active, ..cell.clone() })];
    let in_use = provisioner.blueprints.find_in_use("dev", &view, &cells).expect("out of the directory").expect("used");
    assert_eq!(in_use.hash(), cell.blueprint_hash);
    run_fresh_controller_once(&world, &provisioner).await;

    let copy = provisioner.blueprints.for_cell(&c2(), "dev", &cell.blueprint_hash).expect("written by the pass");
    assert_eq!(copy.hash(), cell.blueprint_hash);
    kill_all(&ProcessManager::new(dir.path().join("run")), &world).await;
}

#[tokio::test]
async fn teardown_of_failed_cell_leaves_nothing_behind() {
    let world = ControlPlaneFixture::start().await;
    let dir = tempfile::tempdir().expect("a temporary directory");
    let provisioner = local_provisioner(dir.path(), &world);
    let (nodes, _) = spawn_three_mock_nodes(&world).await;
    request_cell(&world, nodes).await;
    run_until(&world, &provisioner, |state| matches!(state, CellState::Failed { .. })).await;

    let reason = match cell_record(&world).state {
        CellState::Failed { why: reason } => reason,
        other => panic!("{other:?}"),
    };

    assert!(
        reason.contains("certification failed") && reason.contains("signed.json"),
        "the reason includes the load test's output: {reason}"
    );

    world.propose(Command::DismantleCell { cell: c2(), delete_record: true }).await;
    run_fresh_controller_once(&world, &provisioner).await;
    assert_eq!(world.cx.directory.local_cell(&c2()).expect("readable"), None);

    let processes = ProcessManager::new(dir.path().join("run"));
    let remaining: Vec<_> =
        processes.list().expect("readable").into_iter().filter(|process| process.cell == Some(c2())).collect();
    assert!(remaining.is_empty(), "{remaining:?}");
    assert!(!world.cells_dir().join("c2").exists());
    kill_all(&processes, &world).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn cell_with_accounts_missing_from_directory_is_not_removed() {
    let world = ControlPlaneFixture::start().await;
    let text = r#"{
        "account": "100000000001", "display_name": "n", "email": "n@e", "epoch": 1, "keys": [], "limits": {}, "limits_version": 0,
        "quota": {}, "suspended": false, "disabled_keys": [], "settings_version": 0
    }"#;

    let account: StoredAccount = serde_json::from_str(text).expect("an account");
    world.fake_cell.lock().inventory = Some(CellContents { accounts: vec![account], buckets: Vec::new() });
    world.set_cell_state("c1", CellState::Draining).await;
    world.propose(Command::DismantleCell { cell: "c1".parse().expect("a label"), delete_record: false }).await;
    run_fresh_controller_once(&world, &world.cx.provisioner).await;
    assert!(matches!(world.cell_record("c1").state, CellState::Dismantling { .. }), "the cell has not been removed");
    assert!(world.cells_dir().join("c1").is_dir());

    let operation = world.cell_record("c1").last_operation_id.expect("an operation");
    let record = read::operation(&world.cx.directory.local_view(), operation).expect("readable").expect("kept");
    let last_step = record.steps.last().map(|step| step.description.clone()).unwrap_or_default();
    assert!(last_step.contains("holds accounts that are missing from the directory"), "{last_step}");

    // Once the accounts are deleted, the cell can be removed.
    world.fake_cell.lock().inventory = Some(CellContents::default());
    run_fresh_controller_once(&world, &world.cx.provisioner).await;
    assert_eq!(world.cell_record("c1").state, CellState::Retired);
}

#[tokio::test]
async fn steady_cells_rotate_and_changing_cell_steps_every_round() {
    let steady = ControlPlaneFixture::start().await.cell_record("c1");
    let forming = super::Cell { state: super::CellState::Forming, ..steady.clone() };
    let cell = |n| (format!("c{n}").parse().expect("a label"), if n == 7 { forming.clone() } else { steady.clone() });
    let cells = (0..3 * super::STEADY_CELLS_PER_ROUND).map(cell).collect();
    let scheduled_cells: Vec<_> = (5..8).flat_map(|round| super::cells_in_round(&cells, round)).collect();

    for (id, cell) in &cells {
        assert_eq!(
            scheduled_cells.iter().filter(|(step_cell, _)| *step_cell == id).count(),
            if *cell == forming { 3 } else { 1 },
            "{id}"
        );
    }
}
