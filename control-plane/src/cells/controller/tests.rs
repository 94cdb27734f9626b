//! Tests of stamping (creating) a cell. The controller is restarted after every step, because the leader may crash at
//! any point.

use super::CellController;
use crate::{
    context::{Context, per_cell_controller::run_once},
    directory::{command::Command, read, record::Cell},
    limits::FAILED_PASSES_BEFORE_REPORT,
    provision::{Provisioner, local::LocalConfig},
    recovery::rules::compare::CellContents,
    testing::{BLUEPRINT, BUILD, ControlPlaneFixture, cell::ready_node_status},
};
use axum::{
    Json, Router,
    routing::{get, post},
};
use bulkhead_api::{CellNode, CellState};
use bulkhead_hosting::process::{ProcessManager, StopMode};
use bulkhead_model::{
    Blueprint, CellId, NodeId,
    api::cell::{NodeStatus, StoredAccount},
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
use tempfile::TempDir;

pub(super) fn c2() -> CellId {
    "c2".parse().expect("a valid name")
}

/// Returns a provisioner whose cell binary only sleeps, and whose load test outputs the certificate in `signed.json` if
/// that file exists.
fn local_provisioner(dir: &Path, fixture: &ControlPlaneFixture) -> Provisioner {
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

    // No process binds the ports that the provisioner assigns to nodes, so another test could be assigned the same
    // ones. The fixture's admin port is unique on this machine, so it is used to derive a separate loopback address for
    // each test.
    let [high, low] = fixture.cell_admin_address.port().to_be_bytes();
    let config = LocalConfig {
        cells_dir: fixture.cells_dir(),
        binaries_dir: dir.into(),
        node_addresses: vec![[127, 1, high, low].into()],
        ..crate::testing::local_config(dir)
    };

    crate::testing::provisioner(config, dir, &fixture.cx.directory, &fixture.cx.env)
}

/// Starts a control plane and a [`local_provisioner`], whose files are in the returned directory.
pub(super) async fn start_with_local_provisioner() -> (ControlPlaneFixture, TempDir, Provisioner) {
    let fixture = ControlPlaneFixture::start().await;
    let dir = tempfile::tempdir().expect("a temporary directory");
    let provisioner = local_provisioner(dir.path(), &fixture);
    (fixture, dir, provisioner)
}

/// Starts a mock node, which becomes ready once the Raft group has been formed.
async fn spawn_mock_node(fixture: &ControlPlaneFixture, node: u64, form_group_calls: Arc<AtomicUsize>) -> CellNode {
    let az: bulkhead_model::Az = format!("az-{node}").parse().expect("a valid name");
    let status_az = az.clone();
    let status_form_group_calls = Arc::clone(&form_group_calls);
    let status_handler = move || {
        let ready = status_form_group_calls.load(Ordering::SeqCst) > 0;
        let status = NodeStatus {
            build: BUILD.into(),
            ready,
            is_serving: ready,
            ..ready_node_status(c2(), NodeId(node), status_az.clone())
        };

        std::future::ready(Json(status))
    };

    let form_group_handler = move || {
        form_group_calls.fetch_add(1, Ordering::SeqCst);
        std::future::ready(())
    };

    let routes =
        Router::new().route("/admin/v1/status", get(status_handler)).route("/admin/v1/form", post(form_group_handler));
    let any_port: SocketAddr = ([127, 0, 0, 1], 0).into();
    let server =
        http::serve(&fixture.cx.env, any_port, ListenerOptions::new("node"), routes).await.expect("a free port");
    CellNode { node: NodeId(node), az, s3: any_port, admin: server.address, peer: any_port }
}

pub(super) fn cell_record(fixture: &ControlPlaneFixture) -> Cell {
    read::cell(&fixture.cx.directory.local_view(), &c2()).expect("readable").expect("stamped")
}

fn new_controller(cx: &Context, provisioner: Provisioner) -> CellController {
    let verifier = cx.certificate_verifier.clone();
    CellController::new(cx.directory.clone(), cx.cell_admin.clone(), provisioner, verifier, cx.env.clone())
}

/// Runs one pass of a newly created controller, as if the control plane had restarted.
pub async fn run_fresh_controller_once(fixture: &ControlPlaneFixture, provisioner: &Provisioner) {
    run_once(&mut new_controller(&fixture.cx, provisioner.clone())).await.expect("readable");
}

pub(super) async fn request_cell(fixture: &ControlPlaneFixture, nodes: Vec<CellNode>) {
    let blueprint = Blueprint::parse(BLUEPRINT).expect("valid");
    let capacity = crate::placement::plan::headroom::declared_capacity(&blueprint.capacity);
    let blueprint_hash = blueprint.hash();
    let region = "us-east-1".into();
    let blueprint = "dev".into();
    fixture.propose(Command::RequestCell { cell: c2(), blueprint, blueprint_hash, region, capacity }).await;
    fixture.propose(Command::SetCellNodes { cell: c2(), nodes }).await;
}

/// Requests a cell as [`request_cell`] does, and advances it until it accepts accounts.
pub(super) async fn stamp_until_active(fixture: &ControlPlaneFixture, nodes: Vec<CellNode>) {
    request_cell(fixture, nodes).await;
    for to in [CellState::Provisioning, CellState::Forming, CellState::Certifying] {
        fixture.set_cell_state("c2", to).await;
    }
    fixture.store_certificate("c2", &fixture.certificate("c2")).await;
}

pub(super) async fn kill_all(processes: &ProcessManager, fixture: &ControlPlaneFixture) {
    for process in processes.list().expect("readable") {
        processes.stop(&process.name, StopMode::Kill, &fixture.cx.env.clock).await.expect("killed");
    }
}

/// Returns three mock nodes of `c2`, and a counter of the requests to form their Raft group.
async fn spawn_three_mock_nodes(fixture: &ControlPlaneFixture) -> (Vec<CellNode>, Arc<AtomicUsize>) {
    let form_group_calls = Arc::new(AtomicUsize::new(0));
    let mut nodes = Vec::new();
    for node in 1..=3 {
        nodes.push(spawn_mock_node(fixture, node, Arc::clone(&form_group_calls)).await);
    }
    (nodes, form_group_calls)
}

/// Runs one pass after another, each with a new controller, until the cell reaches the expected state. Returns the
/// states that the cell went through.
async fn run_until(
    fixture: &ControlPlaneFixture,
    provisioner: &Provisioner,
    is_expected: impl Fn(&CellState) -> bool,
) -> Vec<CellState> {
    let mut states: Vec<CellState> = Vec::new();
    let deadline = fixture.cx.env.clock.now() + Duration::from_secs(120);
    loop {
        let state = cell_record(fixture).state;
        if states.last() != Some(&state) {
            states.push(state.clone());
        }
        if is_expected(&state) {
            return states;
        }

        assert!(fixture.cx.env.clock.now() < deadline, "{states:?}");
        run_fresh_controller_once(fixture, provisioner).await;
    }
}

fn operation_steps(fixture: &ControlPlaneFixture) -> Vec<String> {
    let operation = cell_record(fixture).last_operation_id.expect("the cell has an operation");
    let record = read::operation(&fixture.cx.directory.local_view(), operation).expect("readable").expect("kept");
    record.steps.into_iter().map(|step| step.description).collect()
}

#[tokio::test]
async fn stamping_survives_restart_after_every_step_and_keeps_its_processes() {
    let (fixture, dir, provisioner) = start_with_local_provisioner().await;
    fs::write(dir.path().join("signed.json"), fixture.certificate("c2")).expect("writable");

    let (nodes, form_group_calls) = spawn_three_mock_nodes(&fixture).await;
    request_cell(&fixture, nodes).await;
    let states = run_until(&fixture, &provisioner, |state| *state == CellState::Active).await;
    use CellState::{Active, Certifying, Forming, Provisioning, Requested};
    assert_eq!(states, [Requested, Provisioning, Forming, Certifying, Active]);

    let processes = ProcessManager::new(dir.path().join("run"));
    let process_instances = || {
        processes
            .list()
            .expect("readable")
            .iter()
            .map(|process| (process.name.clone(), process.instance.clone()))
            .collect::<Vec<_>>()
    };

    let initial_instances = process_instances();
    run_fresh_controller_once(&fixture, &provisioner).await;
    assert_eq!(initial_instances.len(), 1 + 3, "the node of c1 and those of c2: {initial_instances:?}");
    assert_eq!(process_instances(), initial_instances, "a restarted controller adopts the running processes");
    assert_eq!(form_group_calls.load(Ordering::SeqCst), 1);

    let operation_steps = operation_steps(&fixture);
    for expected_text in
        ["requested", "assigned addresses", "starting", "forming", "certification started", "certified"]
    {
        assert!(
            operation_steps.iter().any(|step| step.contains(expected_text)),
            "{expected_text} is not in {operation_steps:?}"
        );
    }

    assert_eq!(cell_record(&fixture).invalid_certificate_reason(fixture.cx.env.clock.wall_time()), None);
    kill_all(&processes, &fixture).await;
}

#[tokio::test]
async fn invalid_certificate_fails_cell_with_reason_and_resume_succeeds() {
    let (fixture, dir, provisioner) = start_with_local_provisioner().await;
    let tampered = fixture.certificate("c2").replace(BUILD, "0.0.9");
    fs::write(dir.path().join("signed.json"), tampered).expect("writable");

    let (nodes, _) = spawn_three_mock_nodes(&fixture).await;
    request_cell(&fixture, nodes).await;
    let is_failed = |state: &CellState| matches!(state, CellState::Failed { .. });
    run_until(&fixture, &provisioner, is_failed).await;
    assert!(matches!(cell_record(&fixture).state, CellState::Failed { reason  } if reason.contains("tampered with")));
    assert_eq!(fixture.cx.directory.local_cell(&c2()).expect("readable").map(|cell| cell.nodes.len()), Some(3));

    fs::write(dir.path().join("signed.json"), fixture.certificate("c2")).expect("writable");
    fixture.advance_clock(Duration::from_secs(1));
    fixture.propose(Command::ResumeCell { cell: c2() }).await;
    run_until(&fixture, &provisioner, |state| *state == CellState::Active).await;
    kill_all(&ProcessManager::new(dir.path().join("run")), &fixture).await;
}

#[tokio::test]
async fn blocked_stamping_is_reported_in_operation_until_it_resumes() {
    let (fixture, dir, provisioner) = start_with_local_provisioner().await;
    request_cell(&fixture, Vec::new()).await;

    let blocking_file = fixture.cells_dir().join("c2");
    fs::write(&blocking_file, "a file").expect("writable");
    let mut controller = new_controller(&fixture.cx, provisioner);
    for _ in 0..FAILED_PASSES_BEFORE_REPORT {
        run_once(&mut controller).await.expect("readable");
    }

    let last_step = operation_steps(&fixture).pop().expect("the operation has steps");
    assert!(last_step.starts_with("cannot go on") && last_step.contains("cells/c2"), "{last_step}");
    fs::remove_file(blocking_file).expect("the test owns the file");
    run_once(&mut controller).await.expect("readable");
    assert!(operation_steps(&fixture).iter().any(|step| step == "resumed"), "{:?}", operation_steps(&fixture));
    kill_all(&ProcessManager::new(dir.path().join("run")), &fixture).await;
}

#[tokio::test]
async fn next_leader_uses_original_blueprint_of_cell() {
    let (fixture, dir, provisioner) = start_with_local_provisioner().await;
    request_cell(&fixture, Vec::new()).await;
    fixture.set_cell_state("c2", CellState::Failed { reason: "w".into() }).await;
    run_fresh_controller_once(&fixture, &provisioner).await;

    // Simulate a second control-plane machine. It has no stored copy of the blueprint, only an identical file of the
    // same name, which is then changed.
    let cell = cell_record(&fixture);
    let cell_dir = fixture.cells_dir().join("c2");
    let stored_copy = || provisioner.blueprints.for_cell(&c2(), "dev", &cell.blueprint_hash);
    fs::remove_dir_all(&cell_dir).expect("the cell's directory exists");
    run_fresh_controller_once(&fixture, &provisioner).await;
    fs::write(dir.path().join("dev.toml"), BLUEPRINT.replace("accounts = 1000", "accounts = 999")).expect("writable");

    let copy = stored_copy().expect("the cell has a stored copy of its blueprint");
    assert_eq!(copy.hash(), cell.blueprint_hash);
    // Simulate a third machine, which has only the changed file.
    fs::remove_dir_all(&cell_dir).expect("the cell's directory exists");
    assert_eq!(
        provisioner
            .blueprint(&c2(), &cell)
            .expect("the blueprint is read from the directory until a pass stores a copy")
            .hash(),
        cell.blueprint_hash
    );

    let view = fixture.cx.directory.local_view();
    let cells = vec![(c2(), Cell { state: CellState::Active, ..cell.clone() })];
    let in_use = provisioner.blueprints.find_in_use("dev", &view, &cells).expect("out of the directory").expect("used");
    assert_eq!(in_use.hash(), cell.blueprint_hash);
    run_fresh_controller_once(&fixture, &provisioner).await;

    let copy = stored_copy().expect("the controller has stored a copy of the blueprint");
    assert_eq!(copy.hash(), cell.blueprint_hash);
    kill_all(&ProcessManager::new(dir.path().join("run")), &fixture).await;
}

#[tokio::test]
async fn teardown_of_failed_cell_leaves_nothing_behind() {
    let (fixture, dir, provisioner) = start_with_local_provisioner().await;
    let (nodes, _) = spawn_three_mock_nodes(&fixture).await;
    request_cell(&fixture, nodes).await;
    run_until(&fixture, &provisioner, |state| matches!(state, CellState::Failed { .. })).await;

    let reason = match cell_record(&fixture).state {
        CellState::Failed { reason } => reason,
        other => panic!("{other:?}"),
    };

    assert!(
        reason.contains("certification failed") && reason.contains("signed.json"),
        "the reason includes the load test's output: {reason}"
    );

    fixture.propose(Command::DismantleCell { cell: c2(), delete_record: true }).await;
    run_fresh_controller_once(&fixture, &provisioner).await;
    assert_eq!(fixture.cx.directory.local_cell(&c2()).expect("readable"), None);

    let processes = ProcessManager::new(dir.path().join("run"));
    let remaining: Vec<_> =
        processes.list().expect("readable").into_iter().filter(|process| process.cell == Some(c2())).collect();
    assert!(remaining.is_empty(), "{remaining:?}");
    assert!(!fixture.cells_dir().join("c2").exists());
    kill_all(&processes, &fixture).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn cell_with_accounts_missing_from_directory_is_not_removed() {
    let fixture = ControlPlaneFixture::start().await;
    let text = r#"{
        "account": "100000000001", "display_name": "n", "email": "n@e", "epoch": 1, "keys": [], "limits": {}, "limits_version": 0,
        "quota": {}, "reserved": {}, "suspended": false, "disabled_keys": [], "settings_version": 0
    }"#;

    let account: StoredAccount = serde_json::from_str(text).expect("an account");
    fixture.fake_cell.lock().inventory = Some(CellContents { accounts: vec![account], buckets: Vec::new() });
    fixture.set_cell_state("c1", CellState::Draining).await;
    fixture.propose(Command::DismantleCell { cell: "c1".parse().expect("a valid name"), delete_record: false }).await;
    run_fresh_controller_once(&fixture, &fixture.cx.provisioner).await;
    assert!(matches!(fixture.cell_record("c1").state, CellState::Dismantling { .. }), "the cell has not been removed");
    assert!(fixture.cells_dir().join("c1").is_dir());

    let operation = fixture.cell_record("c1").last_operation_id.expect("an operation");
    let record = read::operation(&fixture.cx.directory.local_view(), operation).expect("readable").expect("kept");
    let last_step = record.steps.last().map(|step| step.description.clone()).unwrap_or_default();
    assert!(last_step.contains("holds accounts that are missing from the directory"), "{last_step}");

    // Once the accounts are deleted, the cell can be removed.
    fixture.fake_cell.lock().inventory = Some(CellContents::default());
    run_fresh_controller_once(&fixture, &fixture.cx.provisioner).await;
    assert_eq!(fixture.cell_record("c1").state, CellState::Retired);
}

#[tokio::test]
async fn active_cells_are_spread_over_rounds_but_forming_cell_is_in_each() {
    let active_cell = ControlPlaneFixture::start().await.cell_record("c1");
    let forming_cell = super::Cell { state: super::CellState::Forming, ..active_cell.clone() };
    let cell = |n| {
        (
            format!("c{n}").parse().expect("a valid name"),
            if n == 7 { forming_cell.clone() } else { active_cell.clone() },
        )
    };
    let cells = (0..3 * super::IDLE_CELLS_CHECKED_PER_ROUND).map(cell).collect();
    let scheduled_cells: Vec<_> = (5..8).flat_map(|round| super::cells_in_round(&cells, round)).collect();

    for (id, cell) in &cells {
        assert_eq!(
            scheduled_cells.iter().filter(|(scheduled_id, _)| *scheduled_id == id).count(),
            if *cell == forming_cell { 3 } else { 1 },
            "{id}"
        );
    }
}
