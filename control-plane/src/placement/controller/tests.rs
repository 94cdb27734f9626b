//! Tests that the headroom controller closes and reopens cells, and stamps (creates) another cell in time.

#![expect(clippy::disallowed_methods, reason = "the `json!` macro calls `unwrap`")]

use super::HeadroomController;
use crate::{
    certification::verification::tests::{passing_statement, signed_document},
    context::config::HeadroomConfig,
    directory::read,
    limits::STAMP_ATTEMPTS_MAX,
    placement::{plan::headroom::blueprint_to_stamp, rules::headroom::retry_backoff},
    testing::{ControlPlaneFixture, assert_message_contains},
};
use bulkhead_api::{CellState, ClosedBy};
use bulkhead_model::api::cell::{CellUsage, StorageAmount};
use http::{Method, StatusCode};
use serde_json::{Value, json};
use std::{collections::BTreeSet, time::Duration};

const GIB: u64 = 1 << 30;

async fn start_with_controller(floor_percent: u64, cells_max: u64) -> (ControlPlaneFixture, HeadroomController) {
    let fixture = ControlPlaneFixture::start().await;
    let mut controller = HeadroomController::new(&fixture.cx);
    controller.config = HeadroomConfig { floor_percent, cells_max, blueprint: Some("dev".into()) };
    (fixture, controller)
}

#[tokio::test]
async fn dev_blueprint_is_stamped_only_if_it_is_configured() {
    let (fixture, mut controller) = start_with_controller(50, 2).await;
    let cells = || read::cells(&fixture.cx.directory.local_view()).expect("readable");
    observe_cell_with_used_bytes(&fixture, 8 * GIB).await;

    let configured_blueprint = controller.config.blueprint.take();
    controller.check_cells().await.expect("readable");
    assert_eq!(cells().len(), 1);

    let mut production_cells = cells();
    production_cells[0].1.blueprint = "small".into();
    assert_eq!(blueprint_to_stamp(&controller.provisioner, &controller.config, &production_cells), Some("small"));

    controller.config.blueprint = configured_blueprint;
    controller.check_cells().await.expect("readable");
    assert_eq!(cells().len(), 2);
}

/// Sets the usage that the fake cell reports, and makes the cell monitor observe the cell.
async fn observe_cell_with_used_bytes(fixture: &ControlPlaneFixture, bytes: u64) {
    fixture.fake_cell.lock().reported_usage = CellUsage { bytes, ..CellUsage::default() };
    fixture.observe_cell("c1").await;
}

/// Observes the cell with this usage, and then lets the controller check it.
async fn observe_and_check(fixture: &ControlPlaneFixture, controller: &HeadroomController, used_bytes: u64) {
    observe_cell_with_used_bytes(fixture, used_bytes).await;
    controller.check_cells().await.expect("readable");
}

async fn create_account(fixture: &ControlPlaneFixture, n: usize) -> (StatusCode, Value) {
    let body = json!({ "name": "a", "email": format!("a{n}@example.com") });
    fixture.call_api(Method::POST, "/v1/accounts", Some(body)).await
}

#[tokio::test]
async fn full_cell_closes_and_reopens_well_below_soft_limit() {
    let (fixture, controller) = start_with_controller(0, 8).await;
    observe_cell_with_used_bytes(&fixture, 14 * GIB).await;

    let (status, response) = create_account(&fixture, 1).await;
    assert_eq!(
        status,
        StatusCode::SERVICE_UNAVAILABLE,
        "a full cell rejects accounts even before it is closed: {response}"
    );

    controller.check_cells().await.expect("readable");
    let closed_state = fixture.cell_record("c1").state;
    assert!(
        matches!(&closed_state, CellState::Closed { by: ClosedBy::SoftLimit { reason  } } if reason.contains("GiB used")),
        "{closed_state:?}"
    );

    let (_, fleet) = fixture.call_api(Method::GET, "/v1/fleet", None).await;
    assert!(
        fleet["cells"][0]["next"].as_str().is_some_and(|next| next.starts_with("reopen when it has room")),
        "{fleet}"
    );

    observe_and_check(&fixture, &controller, 13 * GIB).await;
    assert_eq!(fixture.cell_record("c1").state, closed_state, "the cell stays closed just below the soft limit");

    let (_, fleet) = fixture.call_api(Method::GET, "/v1/fleet", None).await;
    let next_action = fleet["cells"][0]["next"].as_str().unwrap_or_default();
    assert!(next_action.contains("it uses 13.0 GiB"), "the message gives the current usage: {next_action}");
    observe_and_check(&fixture, &controller, 12 * GIB).await;
    assert_eq!(fixture.cell_record("c1").state, CellState::Active);
    assert_eq!(create_account(&fixture, 2).await.0, StatusCode::CREATED);
}

#[tokio::test]
async fn down_cell_gets_no_accounts_and_adds_no_headroom_until_it_returns() {
    for is_observed_before_outage in [true, false] {
        let (fixture, controller) = start_with_controller(50, 8).await;
        let cell_count = || read::cells(&fixture.cx.directory.local_view()).expect("readable").len();
        let get_fleet = async || fixture.call_api(Method::GET, "/v1/fleet", None).await.1;
        if is_observed_before_outage {
            observe_cell_with_used_bytes(&fixture, 0).await;
            let fleet = get_fleet().await;
            assert_eq!((&fleet["headroom_percent"], &fleet["cells"][0]["down"]), (&json!(100), &Value::Null));
        }

        fixture.fake_cell.lock().is_unready = true;
        if is_observed_before_outage {
            observe_cell_with_used_bytes(&fixture, 0).await;
        }

        let (status, response) = create_account(&fixture, 1).await;
        assert_eq!((status, &response["code"]), (StatusCode::SERVICE_UNAVAILABLE, &json!("no_room")), "{response}");
        let reason = "c1: it is down: node c1-1 is waiting for a majority";
        assert_message_contains(&response, reason);

        let fleet = get_fleet().await;
        assert_eq!((&fleet["headroom_percent"], &fleet["cells"][0]["ready"]), (&json!(0), &json!(0)), "{fleet}");
        assert_eq!(fleet["cells"][0]["down"], "node c1-1 is waiting for a majority");
        controller.check_cells().await.expect("readable");
        assert_eq!(
            (cell_count(), fixture.cell_record("c1").state),
            (1, CellState::Active),
            "a short outage neither adds a cell nor closes one"
        );

        fixture.fake_cell.lock().is_unready = false;
        observe_cell_with_used_bytes(&fixture, 0).await;
        assert_eq!(get_fleet().await["headroom_percent"], 100);
        assert_eq!(
            create_account(&fixture, 1).await.0,
            StatusCode::CREATED,
            "the failed attempt did not reserve the email address"
        );
    }
}

#[tokio::test]
async fn commands_recheck_cell_that_was_down_at_last_observation() {
    let fixture = ControlPlaneFixture::start().await;
    let cell = "c1".parse().expect("a valid name");
    let simulate_brief_outage = async || {
        fixture.fake_cell.lock().is_unready = true;
        observe_cell_with_used_bytes(&fixture, 0).await;
        fixture.fake_cell.lock().is_unready = false;
        assert!(fixture.cx.cell_monitor.outage(&cell).is_some());
    };

    simulate_brief_outage().await;
    let (status, account) = create_account(&fixture, 1).await;
    assert_eq!(status, StatusCode::CREATED, "{account}");

    // The fake cell cannot transfer accounts, so these commands fail, but only after they have checked the cell again.
    for command in ["move", "failover"] {
        simulate_brief_outage().await;
        let path = format!("/v1/accounts/{}/{command}", account["account_id"].as_str().expect("an id"));
        let (_, response) = fixture.call_api(Method::POST, &path, Some(json!({}))).await;
        assert_eq!(fixture.cx.cell_monitor.outage(&cell), None, "{command}: {response}");
    }
}

#[tokio::test]
async fn cell_without_majority_gets_no_account_and_email_stays_free() {
    let fixture = ControlPlaneFixture::start().await;
    observe_cell_with_used_bytes(&fixture, 0).await;
    fixture.fake_cell.lock().has_lost_quorum = true;

    let (status, response) = create_account(&fixture, 1).await;
    assert_eq!((status, &response["code"]), (StatusCode::SERVICE_UNAVAILABLE, &json!("no_room")), "{response}");
    assert_message_contains(&response, "c1: it is not serving requests");

    fixture.fake_cell.lock().has_lost_quorum = false;
    assert_eq!(create_account(&fixture, 1).await.0, StatusCode::CREATED);
}

#[tokio::test]
async fn used_capacity_includes_stored_bytes_and_unused_reservations() {
    let fixture = ControlPlaneFixture::start().await;
    let body = json!({ "name": "a", "email": "a@example.com", "quota": { "bytes": 6 * GIB } });
    assert_eq!(fixture.call_api(Method::POST, "/v1/accounts", Some(body)).await.0, StatusCode::CREATED);
    for (stored_gib, reserved_unused, used_gib) in [(9, Some(5), 14), (9, Some(0), 9), (9, None, 9), (2, Some(4), 6)] {
        let reserved_unused = reserved_unused.map(|gib| StorageAmount { bytes: gib * GIB, objects: 0 });
        fixture.fake_cell.lock().reported_usage =
            CellUsage { bytes: stored_gib * GIB, reserved_unused, ..CellUsage::default() };
        fixture.observe_cell("c1").await;
        let (_, fleet) = fixture.call_api(Method::GET, "/v1/fleet", None).await;
        assert_eq!(fleet["cells"][0]["dimensions"][1]["used"], used_gib * GIB, "{stored_gib} {reserved_unused:?}");
        let (status, response) = create_account(&fixture, usize::from(used_gib == 9)).await;
        assert_eq!(status == StatusCode::SERVICE_UNAVAILABLE, used_gib == 14, "{response}");
    }
}

#[tokio::test]
async fn cell_running_uncertified_build_is_closed_until_build_is_certified() {
    let (fixture, controller) = start_with_controller(0, 8).await;
    controller.check_cells().await.expect("readable");
    fixture.fake_cell.lock().build = Some("0.2.0".into());
    observe_and_check(&fixture, &controller, 0).await;

    let closed_state = fixture.cell_record("c1").state;
    let is_expected_reason = |reason: &str| {
        reason.contains("is for another build, 0.1.0;") && reason.contains("0.2.0, which is not yet certified")
    };
    assert!(
        matches!(&closed_state, CellState::Closed { by: ClosedBy::Certificate { reason  } } if is_expected_reason(reason)),
        "{closed_state:?}"
    );

    let (status, response) = create_account(&fixture, 1).await;
    assert_eq!(status, StatusCode::SERVICE_UNAVAILABLE);
    assert_message_contains(&response, "`bulkhead cell stamp`");
    fixture.fake_cell.lock().build = None;
    observe_and_check(&fixture, &controller, 0).await;
    assert_eq!(fixture.cell_record("c1").state, CellState::Active, "the cell runs its certified build again");

    // Both cells run the new build, and the second was certified with it.
    fixture.fake_cell.lock().build = Some("0.2.0".into());
    fixture.add_cell("c2", "us-east-1", 100).await;
    let c2 = "c2".parse().expect("a valid name");
    let hash = fixture.cell_record("c2").blueprint_hash;
    fixture
        .store_certificate(
            "c2",
            &signed_document(passing_statement(&c2, &hash, "0.2.0", fixture.cx.env.clock.wall_time())),
        )
        .await;
    observe_and_check(&fixture, &controller, 0).await;
    assert_eq!(fixture.cell_record("c1").state, CellState::Active);
}

#[tokio::test]
async fn unobserved_cell_is_observed_before_placement() {
    let fixture = ControlPlaneFixture::start().await;
    fixture.fake_cell.lock().build = Some("0.2.0".into());
    let (status, response) = create_account(&fixture, 1).await;
    assert_eq!(status, StatusCode::SERVICE_UNAVAILABLE);
    assert_message_contains(&response, "is for another build, 0.1.0;");
}

#[tokio::test]
async fn certificate_expires_for_empty_cell_but_not_for_cell_with_tenants() {
    let (fixture, controller) = start_with_controller(0, 8).await;
    fixture.add_cell("c2", "us-east-1", 100).await;

    let (status, account) = create_account(&fixture, 1).await;
    assert_eq!(status, StatusCode::CREATED);
    let (tenant_cell, empty_cell) = if account["cell"] == "c1" { ("c1", "c2") } else { ("c2", "c1") };
    for days in [29, 1, 89, 40, 60] {
        fixture.advance_clock(Duration::from_hours(24 * days));
        controller.check_cells().await.expect("readable");
        assert_eq!(fixture.cell_record(tenant_cell).state, CellState::Active, "{days} days later");
    }

    let closed_state = fixture.cell_record(empty_cell).state;
    assert!(
        matches!(&closed_state, CellState::Closed { by: ClosedBy::Certificate { reason  } } if reason.contains("expired")),
        "an empty cell can be certified again, so its certificate expires: {closed_state:?}"
    );

    let (status, account) = create_account(&fixture, 2).await;
    assert_eq!((status, &account["cell"]), (StatusCode::CREATED, &json!(tenant_cell)));
}

#[tokio::test]
async fn cell_closed_past_certificate_expiry_reopens_only_with_proven_build() {
    let (fixture, controller) = start_with_controller(0, 8).await;
    assert_eq!(create_account(&fixture, 1).await.0, StatusCode::CREATED);
    fixture.fake_cell.lock().build = Some("0.2.0".into());
    observe_and_check(&fixture, &controller, 0).await;

    let closed_state = fixture.cell_record("c1").state;
    assert!(matches!(closed_state, CellState::Closed { by: ClosedBy::Certificate { .. } }), "{closed_state:?}");
    for hours in [29 * 24 + 12, 24] {
        fixture.advance_clock(Duration::from_hours(hours));
        controller.check_cells().await.expect("readable");
        assert_eq!(fixture.cell_record("c1").state, closed_state, "the cell stays closed while its build is unknown");
    }

    fixture.fake_cell.lock().build = None;
    observe_cell_with_used_bytes(&fixture, 0).await;
    observe_and_check(&fixture, &controller, 0).await;
    assert_eq!(fixture.cell_record("c1").state, CellState::Active);
    assert_eq!(create_account(&fixture, 2).await.0, StatusCode::CREATED);
}

#[tokio::test]
async fn cell_closed_by_operator_stays_closed_at_any_usage() {
    let (fixture, controller) = start_with_controller(0, 8).await;
    let closed_by_operator = || CellState::Closed { by: ClosedBy::Operator };
    fixture.set_cell_state("c1", closed_by_operator()).await;
    for bytes in [0, 20 * GIB, 0] {
        observe_and_check(&fixture, &controller, bytes).await;
        assert_eq!(fixture.cell_record("c1").state, closed_by_operator());
    }
}

#[tokio::test]
async fn low_headroom_requests_one_cell_up_to_the_maximum() {
    let (fixture, controller) = start_with_controller(50, 2).await;
    observe_and_check(&fixture, &controller, 7 * GIB).await;

    let list_cells = async |fixture: &ControlPlaneFixture| {
        let (_, response) = fixture.call_api(Method::GET, "/v1/cells", None).await;
        response
            .as_array()
            .expect("cells")
            .iter()
            .map(|cell| cell["cell"].as_str().expect("a name").to_owned())
            .collect::<Vec<_>>()
    };

    assert_eq!(list_cells(&fixture).await, ["c1"], "headroom is still 50%");
    observe_cell_with_used_bytes(&fixture, 8 * GIB).await;
    for _ in 0..3 {
        controller.check_cells().await.expect("readable");
    }

    assert_eq!(list_cells(&fixture).await, ["c1", "c2"]);
    assert_eq!(fixture.cell_record("c2").state, CellState::Requested);
    fixture.set_cell_state("c2", CellState::Failed { reason: "w".into() }).await;
    controller.check_cells().await.expect("readable");
    assert_eq!(list_cells(&fixture).await, ["c1", "c2"], "the failed cell is retried before another is created");
    assert_eq!(create_account(&fixture, 1).await.0, StatusCode::CREATED, "the existing cell still accepts accounts");
}

#[tokio::test]
async fn failed_stamps_are_retried_until_two_cells_are_abandoned() {
    let (fixture, controller) = start_with_controller(200, 8).await;
    let fail_cell = async |cell: &str| fixture.set_cell_state(cell, CellState::Failed { reason: "w".into() }).await;
    let run_and_count_cells = async || {
        controller.check_cells().await.expect("readable");
        read::cells(&fixture.cx.directory.local_view()).expect("readable").len()
    };

    observe_cell_with_used_bytes(&fixture, 0).await;
    for (cell, expected_count) in [("c2", 2), ("c3", 3)] {
        assert_eq!(run_and_count_cells().await, expected_count);
        for attempt in 1..STAMP_ATTEMPTS_MAX {
            fail_cell(cell).await;
            fixture.advance_clock(retry_backoff(attempt) - Duration::from_secs(1));
            run_and_count_cells().await;
            assert!(
                matches!(fixture.cell_record(cell).state, CellState::Failed { .. }),
                "{cell}, {attempt}: too early"
            );
            fixture.advance_clock(Duration::from_secs(1));
            run_and_count_cells().await;
            assert_eq!(fixture.cell_record(cell).state, CellState::Provisioning, "{cell}, {attempt}");
        }

        fail_cell(cell).await;
        fixture.advance_clock(Duration::from_secs(24 * 60 * 60));
    }

    assert_eq!(run_and_count_cells().await, 3, "no more cells are created after two were abandoned");
}

#[tokio::test]
async fn closed_cell_stays_closed_until_observed_twice() {
    let (fixture, controller) = start_with_controller(0, 8).await;
    let closed_state = || CellState::Closed { by: ClosedBy::Certificate { reason: "it ran another build".into() } };
    fixture.set_cell_state("c1", closed_state()).await;
    controller.check_cells().await.expect("readable");
    assert_eq!(fixture.cell_record("c1").state, closed_state(), "the cell has not been observed yet");
    observe_and_check(&fixture, &controller, 0).await;
    assert_eq!(fixture.cell_record("c1").state, closed_state(), "one observation gives no request rate");
    observe_and_check(&fixture, &controller, 0).await;
    assert_eq!(fixture.cell_record("c1").state, CellState::Active);
}

#[tokio::test]
async fn full_region_gets_next_cell_regardless_of_other_regions() {
    let (fixture, mut controller) = start_with_controller(50, 8).await;
    fixture.add_cell("c2", "eu-west", 100).await;
    fixture.set_cell_state("c1", CellState::Closed { by: ClosedBy::Operator }).await;

    let (_, fleet) = fixture.call_api(Method::GET, "/v1/fleet", None).await;
    let rows = json!([
        { "region": "eu-west", "blueprint": "dev", "percent": 100, "next": "nothing: automatic stamping is off" },
        { "region": "us-east-1", "blueprint": "dev", "percent": 0, "next": "nothing: automatic stamping is off" },
    ]);
    assert_eq!((&fleet["headroom_percent"], &fleet["headroom"]), (&json!(0), &rows));

    let recorder = metrics_exporter_prometheus::PrometheusBuilder::new().build_recorder();
    let metrics_handle = recorder.handle();
    let mut previous_labels = BTreeSet::new();
    let mut read_gauges = |controller: &HeadroomController| {
        metrics::with_local_recorder(&recorder, || controller.update_gauges(&mut previous_labels)).expect("readable");
        let text = metrics_handle.render();
        let gauge_for = |region| {
            let name = format!("bulkhead_control_plane_headroom_percent{{region=\"{region}\",blueprint=\"dev\"}} ");
            text.lines().find_map(|line| line.strip_prefix(&name).map(str::to_owned))
        };
        (gauge_for("eu-west"), gauge_for("us-east-1"))
    };

    assert_eq!(read_gauges(&controller), (Some("100".into()), Some("0".into())));

    for _ in 0..2 {
        controller.check_cells().await.expect("readable");
    }

    assert_eq!(
        (fixture.cell_record("c3").region.as_str(), fixture.cell_record("c3").state),
        ("us-east-1", CellState::Requested)
    );
    assert_eq!(read::cells(&fixture.cx.directory.local_view()).expect("readable").len(), 3, "one is enough");
    fixture.set_cell_state("c2", CellState::Draining).await;
    controller.config.floor_percent = 0;
    assert_eq!(
        read_gauges(&controller),
        (Some("NaN".into()), Some("100".into())),
        "a region without cells reports NaN instead of 0"
    );
}

#[tokio::test]
async fn erasure_coded_cell_full_of_small_objects_gets_no_accounts() {
    let fixture = ControlPlaneFixture::start().await;
    fixture.fake_cell.lock().reported_usage =
        CellUsage { bytes: 9 * GIB, replication_overhead: Some(6 * GIB), ..CellUsage::default() };
    fixture.observe_cell("c1").await;
    assert_eq!(create_account(&fixture, 0).await.0, StatusCode::SERVICE_UNAVAILABLE);
}
