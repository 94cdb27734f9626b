//! Tests of stamping a cell one step at a time: the leading process may die after any step.

use super::CellKeeper;
use crate::{
    context::rounds::run_once,
    directory::{command::Command, read, record::Cell},
    limits::FAILED_PASSES_TOLD,
    provision::{
        Provision, Provisioner,
        local::{LocalConfig, files::Surroundings},
    },
    recovery::rules::compare::Held,
    testing::{BLUEPRINT, BUILD, World},
};
use axum::{
    Json, Router,
    routing::{get, post},
};
use bulkhead_api::{CellNode, CellState};
use bulkhead_hosting::process::{End, Processes};
use bulkhead_model::{
    Blueprint, CellId, NodeId,
    api::cell::{CellUsage, HeldAccount, NodeStatus},
    error_text::CANNOT_GO_ON,
};
use bulkhead_service::http::{self, Options};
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

/// A provisioner whose cell binary only waits, and whose load test writes the certificate in `signed.json`, if there is one.
pub(super) fn local(dir: &Path, world: &World) -> Provisioner {
    let program = |name: &str, script: String| {
        let file = dir.join(name);
        fs::write(&file, script).expect("writable");
        fs::set_permissions(&file, fs::Permissions::from_mode(0o700)).expect("ours");
    };
    program("bulkhead-cell", "#!/bin/sh\nexec sleep 600\n".into());
    let signed = dir.join("signed.json");
    let find_out = "while [ $# -gt 0 ]; do case \"$1\" in --out) out=\"$2\";; esac; shift; done";
    let script = format!("#!/bin/sh\n{find_out}\necho trying\ncp {} \"$out/certificate.json\"\n", signed.display());
    program("bulkhead-loadtest", script);
    fs::write(dir.join("dev.toml"), BLUEPRINT).expect("writable");

    // No process binds the planned ports, so another test could plan them too. The world's own port is unique on this
    // machine, and gives each test a separate loopback address.
    let [high, low] = world.admin.port().to_be_bytes();
    let config = LocalConfig {
        dir: world.cells_dir(),
        run: dir.join("run"),
        binaries: dir.into(),
        port_base: 9_100,
        hosts: vec![[127, 1, high, low].into()],
        region: "us-east-1".into(),
        domains: Vec::new(),
        otlp_endpoint: None,
    };
    let rng = world.cx.env.rng.clone();
    let machine_token_file = dir.join("machine.token");
    let surroundings = Surroundings { control_plane: Vec::new(), machine_token_file, tls: None, rng };
    let key = dir.join("certification.key");
    Provisioner::new(&Provision::Local(config), surroundings, Some(dir.into()), key, &world.cx.directory, &world.cx.env)
}

/// A simulated node, which is not ready before the group is formed.
async fn pretended_node(world: &World, node: u64, formed: Arc<AtomicUsize>) -> CellNode {
    let az: bulkhead_model::Az = format!("az-{node}").parse().expect("a label");
    let status_az = az.clone();
    let seen = Arc::clone(&formed);
    let status = move || {
        let ready = seen.load(Ordering::SeqCst) > 0;
        let status = NodeStatus {
            cell: c2(),
            node: NodeId(node),
            az: status_az.clone(),
            blueprint_hash: String::new(),
            build: BUILD.into(),
            ready,
            serves: None,
            waits_for: Vec::new(),
            leader: None,
            term: 0,
            applied: 0,
            members: Vec::new(),
            learners: Vec::new(),
            roles: Vec::new(),
            wiped: false,
            missing_copies: None,
            usage: CellUsage::default(),
            fleet: None,
            region: None,
            s3: None,
        };
        std::future::ready(Json(status))
    };
    let form = move || {
        formed.fetch_add(1, Ordering::SeqCst);
        std::future::ready(())
    };
    let routes = Router::new().route("/admin/v1/status", get(status)).route("/admin/v1/form", post(form));
    let any: SocketAddr = ([127, 0, 0, 1], 0).into();
    let running = http::serve(&world.cx.env, any, Options::new("node"), routes).await.expect("a free port");
    CellNode { node: NodeId(node), az, s3: any, admin: running.address, peer: any }
}

pub(super) fn record(world: &World) -> Cell {
    read::cell(&world.cx.directory.local_view(), &c2()).expect("readable").expect("stamped")
}

/// Starts a control plane, runs one pass, and stops it.
pub async fn one_life(world: &World, local: &Provisioner) {
    let cx = &world.cx;
    let directory = cx.directory.clone();
    let cells = cx.cells.clone();
    let mut keeper = CellKeeper::new(directory, cells, local.clone(), cx.certifier.clone(), cx.env.clone());
    run_once(&mut keeper).await.expect("readable");
}

pub(super) async fn request(world: &World, nodes: Vec<CellNode>) {
    let blueprint = Blueprint::parse(BLUEPRINT).expect("valid");
    let capacity = crate::placement::plan::headroom::figures(&blueprint.capacity);
    let (blueprint, blueprint_hash, region) = ("dev".into(), blueprint.hash(), "us-east-1".into());
    world.propose(Command::RequestCell { cell: c2(), blueprint, blueprint_hash, region, capacity }).await;
    world.propose(Command::PlanCell { cell: c2(), nodes }).await;
}

/// Requests a cell as [`request`] does, and brings it to the state in which it takes accounts.
pub(super) async fn stamp(world: &World, nodes: Vec<CellNode>) {
    request(world, nodes).await;
    for to in [CellState::Provisioning, CellState::Forming, CellState::Certifying] {
        world.advance("c2", to).await;
    }
    world.certify("c2", &world.certificate("c2")).await;
}

pub(super) async fn end_all(processes: &Processes, world: &World) {
    for run in processes.list().expect("readable") {
        processes.end(&run.name, End::Kill, &world.cx.env.clock).await.expect("killed");
    }
}

/// Three simulated nodes of `c2`, and a counter of how often their group was formed.
async fn three(world: &World) -> (Vec<CellNode>, Arc<AtomicUsize>) {
    let formed = Arc::new(AtomicUsize::new(0));
    let mut nodes = Vec::new();
    for node in 1..=3 {
        nodes.push(pretended_node(world, node, Arc::clone(&formed)).await);
    }
    (nodes, formed)
}

/// Starts control planes for one pass each, until the cell reaches the expected state.
async fn live_until(world: &World, local: &Provisioner, is_there: impl Fn(&CellState) -> bool) -> Vec<CellState> {
    let mut states: Vec<CellState> = Vec::new();
    let deadline = world.cx.env.clock.now() + Duration::from_secs(120);
    loop {
        let now = record(world).state;
        if states.last() != Some(&now) {
            states.push(now.clone());
        }
        if is_there(&now) {
            return states;
        }
        assert!(world.cx.env.clock.now() < deadline, "{states:?}");
        one_life(world, local).await;
    }
}

fn steps(world: &World) -> Vec<String> {
    let operation = record(world).operation.expect("it is watched");
    let found = read::operation(&world.cx.directory.local_view(), operation).expect("readable").expect("kept");
    found.steps.into_iter().map(|step| step.what).collect()
}

#[tokio::test]
async fn a_stamp_that_dies_after_every_step_comes_to_the_same_end_with_the_same_processes() {
    let world = World::start().await;
    let dir = tempfile::tempdir().expect("a temporary directory");
    let local = local(dir.path(), &world);
    fs::write(dir.path().join("signed.json"), world.certificate("c2")).expect("writable");
    let (nodes, formed) = three(&world).await;
    request(&world, nodes).await;
    let states = live_until(&world, &local, |state| *state == CellState::Active).await;
    use CellState::{Active, Certifying, Forming, Provisioning, Requested};
    assert_eq!(states, [Requested, Provisioning, Forming, Certifying, Active]);
    let processes = Processes::new(dir.path().join("run"));
    let pids = || {
        processes
            .list()
            .expect("readable")
            .iter()
            .map(|run| (run.name.clone(), run.instance.clone()))
            .collect::<Vec<_>>()
    };
    let started = pids();
    one_life(&world, &local).await;
    assert_eq!(started.len(), 1 + 3, "the node of c1 and those of c2: {started:?}");
    assert_eq!(pids(), started, "a later life adopts what an earlier one started");
    assert_eq!(formed.load(Ordering::SeqCst), 1);
    let steps = steps(&world);
    for part in ["requested", "assigned addresses", "starting", "forming", "certification started", "certified"] {
        assert!(steps.iter().any(|step| step.contains(part)), "{part} is not in {steps:?}");
    }
    assert_eq!(record(&world).unvouched(world.cx.env.clock.wall()), None);
    end_all(&processes, &world).await;
}

#[tokio::test]
async fn a_cell_whose_certificate_does_not_hold_fails_with_the_reason_and_is_torn_down_or_resumed() {
    let world = World::start().await;
    let dir = tempfile::tempdir().expect("a temporary directory");
    let local = local(dir.path(), &world);
    let other = world.certificate("c2").replace(BUILD, "0.0.9");
    fs::write(dir.path().join("signed.json"), other).expect("writable");
    let (nodes, _) = three(&world).await;
    request(&world, nodes).await;
    let failed = |state: &CellState| matches!(state, CellState::Failed { .. });
    live_until(&world, &local, failed).await;
    assert!(matches!(record(&world).state, CellState::Failed { why } if why.contains("tampered with")));
    assert_eq!(world.cx.directory.local_cell(&c2()).expect("readable").map(|cell| cell.nodes.len()), Some(3));

    fs::write(dir.path().join("signed.json"), world.certificate("c2")).expect("writable");
    world.pass(Duration::from_secs(1));
    world.propose(Command::ResumeCell { cell: c2() }).await;
    live_until(&world, &local, |state| *state == CellState::Active).await;
    end_all(&Processes::new(dir.path().join("run")), &world).await;
}

#[tokio::test]
async fn what_keeps_a_cell_from_being_stamped_is_said_in_its_operation_until_it_goes_on() {
    let world = World::start().await;
    let dir = tempfile::tempdir().expect("a temporary directory");
    let cx = &world.cx;
    let local = local(dir.path(), &world);
    request(&world, Vec::new()).await;
    let in_the_way = world.cells_dir().join("c2");
    fs::write(&in_the_way, "a file").expect("writable");
    let mut keeper =
        CellKeeper::new(cx.directory.clone(), cx.cells.clone(), local, cx.certifier.clone(), cx.env.clone());
    for _ in 0..FAILED_PASSES_TOLD {
        run_once(&mut keeper).await.expect("readable");
    }
    let last = steps(&world).pop().expect("it has steps");
    assert!(last.starts_with(CANNOT_GO_ON) && last.contains("cells/c2"), "{last}");
    fs::remove_file(in_the_way).expect("ours");
    run_once(&mut keeper).await.expect("readable");
    assert!(steps(&world).iter().any(|step| step == "resumed"), "{:?}", steps(&world));
    end_all(&Processes::new(dir.path().join("run")), &world).await;
}

#[tokio::test]
async fn who_leads_next_has_the_blueprint_that_a_cell_was_requested_with() {
    let world = World::start().await;
    let dir = tempfile::tempdir().expect("a temporary directory");
    let local = local(dir.path(), &world);
    request(&world, Vec::new()).await;
    world.advance("c2", CellState::Failed { why: "w".into() }).await;
    one_life(&world, &local).await;
    // Another machine: it has no copy of the blueprint, but the same file of that name until the file is changed.
    let cell = record(&world);
    let own = world.cells_dir().join("c2");
    fs::remove_dir_all(&own).expect("it has one");
    one_life(&world, &local).await;
    fs::write(dir.path().join("dev.toml"), BLUEPRINT.replace("accounts = 1000", "accounts = 999")).expect("writable");
    let copy = local.blueprints.of(&c2(), "dev", &cell.blueprint_hash).expect("its own copy");
    assert_eq!(copy.hash(), cell.blueprint_hash);
    // A third machine: it has only the changed file.
    fs::remove_dir_all(&own).expect("it has one");
    assert_eq!(local.blueprint(&c2(), &cell).expect("before the first pass").hash(), cell.blueprint_hash);
    let view = world.cx.directory.local_view();
    let cells = vec![(c2(), Cell { state: CellState::Active, ..cell.clone() })];
    let in_use = local.blueprints.in_use("dev", &view, &cells).expect("out of the directory").expect("used");
    assert_eq!(in_use.hash(), cell.blueprint_hash);
    one_life(&world, &local).await;
    let copy = local.blueprints.of(&c2(), "dev", &cell.blueprint_hash).expect("written by the pass");
    assert_eq!(copy.hash(), cell.blueprint_hash);
    end_all(&Processes::new(dir.path().join("run")), &world).await;
}

#[tokio::test]
async fn a_cell_that_failed_is_torn_down_and_leaves_nothing_behind() {
    let world = World::start().await;
    let dir = tempfile::tempdir().expect("a temporary directory");
    let local = local(dir.path(), &world);
    let (nodes, _) = three(&world).await;
    request(&world, nodes).await;
    live_until(&world, &local, |state| matches!(state, CellState::Failed { .. })).await;
    let why = match record(&world).state {
        CellState::Failed { why } => why,
        other => panic!("{other:?}"),
    };
    assert!(
        why.contains("certification failed") && why.contains("signed.json"),
        "it says what the load test said: {why}"
    );
    world.propose(Command::DismantleCell { cell: c2(), forget: true }).await;
    one_life(&world, &local).await;
    assert_eq!(world.cx.directory.local_cell(&c2()).expect("readable"), None);
    let processes = Processes::new(dir.path().join("run"));
    let left: Vec<_> = processes.list().expect("readable").into_iter().filter(|run| run.cell == Some(c2())).collect();
    assert!(left.is_empty(), "{left:?}");
    assert!(!world.cells_dir().join("c2").exists());
    end_all(&processes, &world).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_cell_with_accounts_that_the_directory_has_forgotten_is_not_removed() {
    let world = World::start().await;
    let text = r#"{
        "account": "100000000001", "display_name": "n", "email": "n@e", "epoch": 1, "keys": [], "limits": {}, "limits_version": 0,
        "quota": {}, "suspended": false, "disabled_keys": [], "settings_version": 0
    }"#;
    let held: HeldAccount = serde_json::from_str(text).expect("an account");
    world.cell.lock().held = Some(Held { accounts: vec![held], buckets: Vec::new() });
    world.advance("c1", CellState::Draining).await;
    world.propose(Command::DismantleCell { cell: "c1".parse().expect("a label"), forget: false }).await;
    one_life(&world, &world.cx.provisioner).await;
    assert!(matches!(world.record("c1").state, CellState::Dismantling { .. }), "it is still there");
    assert!(world.cells_dir().join("c1").is_dir());
    let operation = world.record("c1").operation.expect("an operation");
    let known = read::operation(&world.cx.directory.local_view(), operation).expect("readable").expect("kept");
    let last = known.steps.last().map(|step| step.what.clone()).unwrap_or_default();
    assert!(last.contains("holds accounts that are missing from the directory"), "{last}");
    // They are deleted after all.
    world.cell.lock().held = Some(Held::default());
    one_life(&world, &world.cx.provisioner).await;
    assert_eq!(world.record("c1").state, CellState::Retired);
}

#[tokio::test]
async fn steady_cells_of_a_large_fleet_take_turns_and_a_changing_cell_never_waits() {
    let steady = World::start().await.record("c1");
    let forming = super::Cell { state: super::CellState::Forming, ..steady.clone() };
    let cell = |n| (format!("c{n}").parse().expect("a label"), if n == 7 { forming.clone() } else { steady.clone() });
    let cells = (0..3 * super::STEADY_CELLS_PER_ROUND).map(cell).collect();
    let steps: Vec<_> = (5..8).flat_map(|round| super::in_round(&cells, round)).collect();
    for (id, cell) in &cells {
        assert_eq!(steps.iter().filter(|(of, _)| *of == id).count(), if *cell == forming { 3 } else { 1 }, "{id}");
    }
}
