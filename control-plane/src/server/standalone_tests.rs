//! Tests of how the API and the controllers treat a standalone cell.

#![expect(clippy::disallowed_methods, reason = "the `json!` macro calls `unwrap`")]

use crate::{
    context::config::HeadroomConfig,
    directory::{
        command::{Command, RecoveryStep, recovery::ImportedCell},
        read,
        rules::standalone::NOT_REQUESTED_REASON,
    },
    machine::tests::cell_id,
    placement::{controller::HeadroomController, plan::headroom::declared_capacity},
    testing::{ADMIN_TOKEN, ControlPlaneFixture, cell::empty_account_status},
    transfers::moves::plan::plan_move,
};
use bulkhead_api::{CellState, ClosedBy};
use bulkhead_hosting::files::to_toml;
use bulkhead_model::{AccountId, Blueprint, Epoch, NodeId, api::cell::CellUsage};
use bulkhead_transfer::{
    AccountPresence,
    call::{self, Call, TransferFailure},
};
use bytes::Bytes;
use http::{Method, StatusCode};
use serde_json::{Value, json};

/// Starts a fleet with the ordinary cell `c1`, and adds a standalone cell as a recovery of the directory would.
async fn start_with_both_cells() -> ControlPlaneFixture {
    let fixture = ControlPlaneFixture::start().await;
    let cell_dir = fixture.cells_dir().join("standalone");
    std::fs::create_dir_all(&cell_dir).expect("writable");
    std::fs::write(cell_dir.join("admin.token"), ADMIN_TOKEN).expect("writable");

    let cell = cell_id("standalone");
    let blueprint = fixture.cx.provisioner.find_blueprint(&cell, &Blueprint::standalone().hash()).expect("built in");
    let imported = ImportedCell {
        cell,
        blueprint_hash: blueprint.hash(),
        capacity: declared_capacity(&blueprint.capacity),
        blueprint: blueprint.name,
        region: "us-east-1".into(),
        nodes: fixture.cell_record("c1").nodes,
        last_node_id: NodeId(1),
        created: fixture.cx.env.clock.wall_time(),
        is_certificate_waived: false,
    };

    fixture.propose(Command::Recover(RecoveryStep::ImportCell(imported))).await;
    fixture
}

async fn start_with_only_standalone_cell() -> ControlPlaneFixture {
    let fixture = start_with_both_cells().await;
    fixture.set_cell_state("c1", CellState::Draining).await;
    fixture.propose(Command::DismantleCell { cell: cell_id("c1"), delete_record: false }).await;
    fixture
}

#[tokio::test]
async fn recovered_cell_is_standalone_and_can_be_neither_certified_nor_replaced_by_node() {
    let fixture = start_with_both_cells().await;
    let (_, cell) = fixture.call_api(Method::GET, "/v1/cells/standalone", None).await;
    assert_eq!((&cell["state"], &cell["certificate"]), (&json!("active"), &json!("standalone")), "{cell}");

    let record = fixture.cell_record("standalone");
    assert!(fixture.cx.provisioner.blueprint(&cell_id("standalone"), &record).expect("built in").is_standalone());

    let (status, response) = fixture.call_api(Method::PUT, "/v1/cells/standalone/certificate", Some(json!({}))).await;
    assert_eq!(status, StatusCode::CONFLICT, "{response}");
    let replacement = Command::ReplaceNode { cell: cell_id("standalone"), node: NodeId(1) };
    assert!(fixture.cx.directory.propose(replacement).await.is_err());
    assert_eq!(fixture.cell_record("standalone"), record);
}

#[tokio::test]
async fn standalone_blueprint_cannot_be_stamped() {
    let fixture = start_with_both_cells().await;
    let blueprint = Blueprint::standalone();
    let by_name = json!({ "name": "c2", "blueprint": blueprint.name });
    let with_text = json!({ "name": "c2", "blueprint": blueprint.name, "blueprint_text": to_toml(&blueprint) });
    for has_file in [false, true] {
        if has_file {
            let file = fixture.temp_dir.path().join(format!("{}.toml", blueprint.name));
            std::fs::write(file, to_toml(&blueprint)).expect("writable");
        }

        for path in ["/v1/cells", "/v1/cells/c1/successor"] {
            for request in [&by_name, &with_text] {
                let (status, response) = fixture.call_api(Method::POST, path, Some(request.clone())).await;
                assert!(status.is_client_error(), "{path}: {response}");
            }
        }
        assert!(fixture.cx.provisioner.blueprints.load_feasible(&blueprint.name).is_err());
    }

    let request = Command::RequestCell {
        cell: cell_id("c2"),
        blueprint_hash: blueprint.hash(),
        capacity: declared_capacity(&blueprint.capacity),
        blueprint: blueprint.name,
        region: "us-east-1".into(),
    };
    assert!(fixture.cx.directory.propose(request).await.is_err());
}

#[tokio::test]
async fn full_standalone_cell_accepts_accounts_and_causes_no_stamping() {
    let fixture = start_with_only_standalone_cell().await;
    let cx = &fixture.cx;
    let objects = fixture.cell_record("standalone").capacity().objects;
    fixture.fake_cell.lock().reported_usage = CellUsage { objects, ..CellUsage::default() };
    cx.cell_monitor.observe(&cx.cell_admin, &cell_id("standalone"), &fixture.cell_record("standalone")).await;

    let mut controller = HeadroomController::new(cx);
    controller.config =
        HeadroomConfig { floor_percent: 50, blueprint: Some("dev".into()), ..HeadroomConfig::default() };
    controller.check_cells().await.expect("readable");
    assert_eq!(fixture.cell_record("standalone").state, CellState::Active);
    assert_eq!(read::cells(&cx.directory.local_view()).expect("readable").len(), 2);

    for (name, quota_objects) in [("unlimited", Value::Null), ("large", json!(objects))] {
        let (status, account) = fixture.request_account(name, json!({ "quota": { "objects": quota_objects } })).await;
        assert_eq!((status, &account["cell"]), (StatusCode::CREATED, &json!("standalone")), "{account}");
        assert_eq!((&account["quota"]["bytes"], &account["quota"]["objects"]), (&Value::Null, &quota_objects));
    }

    let (_, health) = fixture.call_api(Method::GET, "/v1/health", None).await;
    assert!(health["notices"][0].as_str().is_some_and(|notice| notice.contains("loss of its disk")), "{health}");
    assert!(health["problems"].as_array().expect("a list").iter().all(|problem| problem["kind"] != "headroom-low"));
}

fn respond_with_empty_account(_: &Call) -> Bytes {
    call::encode(&Ok::<_, TransferFailure>(empty_account_status(AccountPresence::Absent { last_epoch: Epoch(0) })))
}

#[tokio::test]
async fn standalone_cell_is_used_only_on_request_once_an_ordinary_cell_exists() {
    let fixture = start_with_both_cells().await;
    let (_, account) = fixture.request_account("ada", json!({ "quota": {} })).await;
    assert_eq!(account["cell"], "c1", "{account}");

    fixture.set_cell_state("c1", CellState::Closed { by: ClosedBy::Operator }).await;
    let (status, response) = fixture.request_account("bob", json!({ "quota": {} })).await;
    assert_eq!(status, StatusCode::SERVICE_UNAVAILABLE, "{response}");

    fixture.fake_cell.lock().transfer_handler = Some(respond_with_empty_account);
    let id: AccountId = account["account_id"].as_str().and_then(|id| id.parse().ok()).expect("an id");
    let mut targets = Vec::new();
    for to in [None, Some(cell_id("standalone"))] {
        let plan = plan_move(&fixture.cx, id, to).await;
        targets.push(plan.map(|plan| plan.target_cell).map_err(|error| error.message().contains(NOT_REQUESTED_REASON)));
    }
    assert_eq!(targets, [Err(true), Ok(cell_id("standalone"))]);
}
