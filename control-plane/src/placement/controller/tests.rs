//! Tests of headroom: cells close and open by themselves, and the next cell is stamped in time.

#![expect(clippy::disallowed_methods, reason = "json! unwraps inside")]

use super::Headroom;
use crate::{
    certification::gate::tests::{signed, statement},
    context::config::HeadroomConfig,
    directory::{format, read},
    limits::STAMP_ATTEMPTS,
    placement::rules::{headroom::retry_pause, regions::Region},
    testing::World,
};
use bulkhead_api::{CellState, ClosedBy};
use bulkhead_model::api::cell::{CellUsage, StorageAmount};
use http::{Method, StatusCode};
use serde_json::{Value, json};
use std::{collections::BTreeSet, time::Duration};

const GIB: u64 = 1 << 30;

fn headroom(world: &World, floor_percent: u64, cells_max: u64) -> Headroom {
    let cx = &world.cx;
    Headroom {
        directory: cx.directory.clone(),
        provisioner: cx.provisioner.clone(),
        certifier: cx.certifier.clone(),
        watch: cx.watch.clone(),
        verified: Default::default(),
        config: HeadroomConfig { floor_percent, cells_max, blueprint: "dev".into() },
        clock: cx.env.clock.clone(),
    }
}

/// Sets the usage that the simulated cell reports, and observes it.
async fn holds(world: &World, bytes: u64) {
    world.cell.lock().usage = CellUsage { bytes, ..CellUsage::default() };
    let cell = "c1".parse().expect("a label");
    world.cx.watch.look(&world.cx.cells, &cell, &world.record("c1")).await;
}

async fn create(world: &World, n: usize) -> (StatusCode, Value) {
    let body = json!({ "name": "a", "email": format!("a{n}@example.com") });
    world.call(Method::POST, "/v1/accounts", Some(body)).await
}

#[tokio::test]
async fn a_cell_that_is_seen_to_be_full_takes_nobody_and_opens_when_it_is_seen_to_be_well_below() {
    let world = World::start().await;
    let follow = headroom(&world, 0, 8);
    holds(&world, 14 * GIB).await;
    let (status, refused) = create(&world, 1).await;
    assert_eq!(status, StatusCode::SERVICE_UNAVAILABLE, "before anybody has closed it: {refused}");
    follow.pass().await.expect("readable");
    let closed = world.record("c1").state;
    assert!(
        matches!(&closed, CellState::Closed { by: ClosedBy::SoftLimit { why } } if why.contains("GiB used")),
        "{closed:?}"
    );
    let (_, fleet) = world.call(Method::GET, "/v1/fleet", None).await;
    assert!(
        fleet["cells"][0]["next"].as_str().is_some_and(|next| next.starts_with("reopen when it has room")),
        "{fleet}"
    );
    holds(&world, 13 * GIB).await;
    follow.pass().await.expect("readable");
    assert_eq!(world.record("c1").state, closed, "it would open and close with every object");
    let (_, fleet) = world.call(Method::GET, "/v1/fleet", None).await;
    let next = fleet["cells"][0]["next"].as_str().unwrap_or_default();
    assert!(next.contains("it uses 13.0 GiB"), "what it uses now: {next}");
    holds(&world, 12 * GIB).await;
    follow.pass().await.expect("readable");
    assert_eq!(world.record("c1").state, CellState::Active);
    assert_eq!(create(&world, 2).await.0, StatusCode::CREATED);
}

#[tokio::test]
async fn a_cell_that_serves_nobody_is_down_gets_no_account_and_counts_for_nothing_until_it_is_back() {
    for seen_before in [true, false] {
        let world = World::start().await;
        let follow = headroom(&world, 50, 8);
        let cells = || read::cells(&world.cx.directory.local_view()).expect("readable").len();
        let shown = async || world.call(Method::GET, "/v1/fleet", None).await.1;
        if seen_before {
            holds(&world, 0).await;
            let fleet = shown().await;
            assert_eq!((&fleet["headroom_percent"], &fleet["cells"][0]["down"]), (&json!(100), &Value::Null));
        }
        world.cell.lock().unready = true;
        if seen_before {
            holds(&world, 0).await;
        }
        let (status, refused) = create(&world, 1).await;
        assert_eq!((status, &refused["code"]), (StatusCode::SERVICE_UNAVAILABLE, &json!("no_room")), "{refused}");
        let why = "c1: it is down: node c1-1 is waiting for a majority";
        assert!(refused["message"].as_str().is_some_and(|message| message.contains(why)), "{refused}");
        let fleet = shown().await;
        assert_eq!((&fleet["headroom_percent"], &fleet["cells"][0]["ready"]), (&json!(0), &json!(0)), "{fleet}");
        assert_eq!(fleet["cells"][0]["down"], "node c1-1 is waiting for a majority");
        follow.pass().await.expect("readable");
        assert_eq!((cells(), world.record("c1").state), (1, CellState::Active), "it may be back in a moment");
        world.cell.lock().unready = false;
        holds(&world, 0).await;
        assert_eq!(shown().await["headroom_percent"], 100);
        assert_eq!(create(&world, 1).await.0, StatusCode::CREATED, "nothing was left behind under the address");
    }
}

#[tokio::test]
async fn commands_notice_that_a_cell_has_returned_since_the_last_observation() {
    let world = World::start().await;
    let cell = "c1".parse().expect("a label");
    let restart = async || {
        world.cell.lock().unready = true;
        holds(&world, 0).await;
        world.cell.lock().unready = false;
        assert!(world.cx.watch.outage(&cell).is_some());
    };
    restart().await;
    let (status, created) = create(&world, 1).await;
    assert_eq!(status, StatusCode::CREATED, "{created}");
    // The simulated cell cannot transfer accounts, so these commands fail at a later step.
    for command in ["move", "failover"] {
        restart().await;
        let path = format!("/v1/accounts/{}/{command}", created["account_id"].as_str().expect("an id"));
        let (_, answer) = world.call(Method::POST, &path, Some(json!({}))).await;
        assert_eq!(world.cx.watch.outage(&cell), None, "{command}: {answer}");
    }
}

#[tokio::test]
async fn a_cell_that_has_just_lost_its_majority_gets_no_account_and_keeps_no_address() {
    let world = World::start().await;
    holds(&world, 0).await;
    world.cell.lock().cut_off = true;
    let (status, refused) = create(&world, 1).await;
    assert_eq!((status, &refused["code"]), (StatusCode::SERVICE_UNAVAILABLE, &json!("no_room")), "{refused}");
    assert!(
        refused["message"].as_str().is_some_and(|message| message.contains("c1: it is not serving requests")),
        "{refused}"
    );
    world.cell.lock().cut_off = false;
    assert_eq!(create(&world, 1).await.0, StatusCode::CREATED);
}

#[tokio::test]
async fn what_accounts_have_reserved_and_what_others_hold_is_added_up() {
    let world = World::start().await;
    let body = json!({ "name": "a", "email": "a@example.com", "quota": { "bytes": 6 * GIB } });
    assert_eq!(world.call(Method::POST, "/v1/accounts", Some(body)).await.0, StatusCode::CREATED);
    for (held, reserved_unused, used) in [(9, Some(5), 14), (9, Some(0), 9), (9, None, 9), (2, Some(4), 6)] {
        let reserved_unused = reserved_unused.map(|gib| StorageAmount { bytes: gib * GIB, objects: 0 });
        world.cell.lock().usage = CellUsage { bytes: held * GIB, reserved_unused, ..CellUsage::default() };
        let cell = "c1".parse().expect("a label");
        world.cx.watch.look(&world.cx.cells, &cell, &world.record("c1")).await;
        let (_, fleet) = world.call(Method::GET, "/v1/fleet", None).await;
        assert_eq!(fleet["cells"][0]["dimensions"][1]["used"], used * GIB, "{held} {reserved_unused:?}");
        let (status, answer) = create(&world, usize::from(used == 9)).await;
        assert_eq!(status == StatusCode::SERVICE_UNAVAILABLE, used == 14, "{answer}");
    }
}

#[tokio::test]
async fn a_cell_that_runs_another_build_is_closed_until_a_cell_is_certified_with_it() {
    let world = World::start().await;
    let follow = headroom(&world, 0, 8);
    follow.pass().await.expect("readable");
    world.cell.lock().build = Some("0.2.0".into());
    holds(&world, 0).await;
    follow.pass().await.expect("readable");
    let closed = world.record("c1").state;
    let is_why =
        |why: &str| why.contains("is for another build, 0.1.0;") && why.contains("0.2.0, which is not yet certified");
    assert!(matches!(&closed, CellState::Closed { by: ClosedBy::Certificate { why } } if is_why(why)), "{closed:?}");
    let (status, refused) = create(&world, 1).await;
    assert_eq!(status, StatusCode::SERVICE_UNAVAILABLE);
    assert!(refused["message"].as_str().is_some_and(|why| why.contains("`bulkhead cell stamp`")), "{refused}");
    world.cell.lock().build = None;
    holds(&world, 0).await;
    follow.pass().await.expect("readable");
    assert_eq!(world.record("c1").state, CellState::Active, "its own build is back");

    // Both cells run the new build, and the second was certified with it.
    world.cell.lock().build = Some("0.2.0".into());
    world.add_cell("c2", "us-east-1", 100).await;
    let (c2, hash) = ("c2".parse().expect("a label"), world.record("c2").blueprint_hash);
    world.certify("c2", &signed(statement(&c2, &hash, "0.2.0", world.cx.env.clock.wall()))).await;
    holds(&world, 0).await;
    follow.pass().await.expect("readable");
    assert_eq!(world.record("c1").state, CellState::Active);
}

#[tokio::test]
async fn a_cell_that_was_not_looked_at_yet_is_before_an_account_goes_there() {
    let world = World::start().await;
    world.cell.lock().build = Some("0.2.0".into());
    let (status, refused) = create(&world, 1).await;
    assert_eq!(status, StatusCode::SERVICE_UNAVAILABLE);
    assert!(refused["message"].as_str().is_some_and(|why| why.contains("is for another build, 0.1.0;")), "{refused}");
}

#[tokio::test]
async fn time_ends_the_certificate_of_an_empty_cell_and_not_of_one_with_tenants() {
    let world = World::start().await;
    let follow = headroom(&world, 0, 8);
    world.add_cell("c2", "us-east-1", 100).await;
    let (status, created) = create(&world, 1).await;
    assert_eq!(status, StatusCode::CREATED);
    let (home, empty) = if created["cell"] == "c1" { ("c1", "c2") } else { ("c2", "c1") };
    for days in [29, 1, 89, 40, 60] {
        world.pass(Duration::from_hours(24 * days));
        follow.pass().await.expect("readable");
        assert_eq!(world.record(home).state, CellState::Active, "{days} days later");
    }
    let closed = world.record(empty).state;
    assert!(
        matches!(&closed, CellState::Closed { by: ClosedBy::Certificate { why } } if why.contains("expired")),
        "it could be tried again: {closed:?}"
    );
    let (status, created) = create(&world, 2).await;
    assert_eq!((status, &created["cell"]), (StatusCode::CREATED, &json!(home)));
}

#[tokio::test]
async fn a_cell_with_tenants_that_was_closed_while_its_certificate_ended_opens_again_and_only_for_a_build_that_was_tried()
 {
    let world = World::start().await;
    let follow = headroom(&world, 0, 8);
    assert_eq!(create(&world, 1).await.0, StatusCode::CREATED);
    world.cell.lock().build = Some("0.2.0".into());
    holds(&world, 0).await;
    follow.pass().await.expect("readable");
    let closed = world.record("c1").state;
    assert!(matches!(closed, CellState::Closed { by: ClosedBy::Certificate { .. } }), "{closed:?}");
    for hours in [29 * 24 + 12, 24] {
        world.pass(Duration::from_hours(hours));
        follow.pass().await.expect("readable");
        assert_eq!(world.record("c1").state, closed, "what its nodes run is not known now");
    }
    world.cell.lock().build = None;
    holds(&world, 0).await;
    holds(&world, 0).await;
    follow.pass().await.expect("readable");
    assert_eq!(world.record("c1").state, CellState::Active);
    assert_eq!(create(&world, 2).await.0, StatusCode::CREATED);
}

#[tokio::test]
async fn what_an_operator_closed_stays_closed_whatever_is_seen() {
    let world = World::start().await;
    let follow = headroom(&world, 0, 8);
    let by = || CellState::Closed { by: ClosedBy::Operator };
    world.advance("c1", by()).await;
    for bytes in [0, 20 * GIB, 0] {
        holds(&world, bytes).await;
        follow.pass().await.expect("readable");
        assert_eq!(world.record("c1").state, by());
    }
}

#[tokio::test]
async fn the_next_cell_is_requested_when_headroom_is_short_once_and_not_beyond_the_most() {
    let world = World::start().await;
    let follow = headroom(&world, 50, 2);
    holds(&world, 7 * GIB).await;
    follow.pass().await.expect("readable");
    let cells = async |world: &World| {
        let (_, listed) = world.call(Method::GET, "/v1/cells", None).await;
        listed
            .as_array()
            .expect("cells")
            .iter()
            .map(|cell| cell["cell"].as_str().expect("a name").to_owned())
            .collect::<Vec<_>>()
    };
    assert_eq!(cells(&world).await, ["c1"], "half of what it gives away is left");
    holds(&world, 8 * GIB).await;
    for _ in 0..3 {
        follow.pass().await.expect("readable");
    }
    assert_eq!(cells(&world).await, ["c1", "c2"]);
    assert_eq!(world.record("c2").state, CellState::Requested);
    world.advance("c2", CellState::Failed { why: "w".into() }).await;
    follow.pass().await.expect("readable");
    assert_eq!(cells(&world).await, ["c1", "c2"], "that one is tried again first");
    assert_eq!(create(&world, 1).await.0, StatusCode::CREATED, "nobody was refused meanwhile");
}

#[tokio::test]
async fn a_cell_that_fails_is_tried_again_after_a_pause_and_then_another_and_no_third() {
    let world = World::start().await;
    let follow = headroom(&world, 200, 8);
    let fail = async |cell: &str| world.advance(cell, CellState::Failed { why: "w".into() }).await;
    let look = async || {
        follow.pass().await.expect("readable");
        read::cells(&world.cx.directory.local_view()).expect("readable").len()
    };
    holds(&world, 0).await;
    for (cell, cells) in [("c2", 2), ("c3", 3)] {
        assert_eq!(look().await, cells);
        for attempt in 1..STAMP_ATTEMPTS {
            fail(cell).await;
            world.pass(retry_pause(attempt) - Duration::from_secs(1));
            look().await;
            assert!(matches!(world.record(cell).state, CellState::Failed { .. }), "{cell}, {attempt}: too early");
            world.pass(Duration::from_secs(1));
            look().await;
            assert_eq!(world.record(cell).state, CellState::Provisioning, "{cell}, {attempt}");
        }
        fail(cell).await;
        world.pass(Duration::from_secs(24 * 60 * 60));
    }
    assert_eq!(look().await, 3, "it is not the machines");
}

#[tokio::test]
async fn a_closed_cell_of_which_nothing_is_known_stays_closed() {
    let world = World::start().await;
    let follow = headroom(&world, 0, 8);
    let closed = || CellState::Closed { by: ClosedBy::Certificate { why: "it ran another build".into() } };
    world.advance("c1", closed()).await;
    follow.pass().await.expect("readable");
    assert_eq!(world.record("c1").state, closed(), "nobody has looked at it");
    holds(&world, 0).await;
    follow.pass().await.expect("readable");
    assert_eq!(world.record("c1").state, closed(), "one look shows no rate");
    holds(&world, 0).await;
    follow.pass().await.expect("readable");
    assert_eq!(world.record("c1").state, CellState::Active);
}

#[tokio::test]
async fn a_region_without_room_gets_its_next_cell_whatever_other_regions_have() {
    let world = World::start().await;
    let mut follow = headroom(&world, 50, 8);
    world.add_cell("c2", "eu-west", 100).await;
    world.advance("c1", CellState::Closed { by: ClosedBy::Operator }).await;
    let (_, fleet) = world.call(Method::GET, "/v1/fleet", None).await;
    let rows = json!([
        { "region": "eu-west", "blueprint": "dev", "percent": 100, "next": "nothing: automatic stamping is off" },
        { "region": "us-east-1", "blueprint": "dev", "percent": 0, "next": "nothing: automatic stamping is off" },
    ]);
    assert_eq!((&fleet["headroom_percent"], &fleet["headroom"]), (&json!(0), &rows));

    let recorder = metrics_exporter_prometheus::PrometheusBuilder::new().build_recorder();
    let shown = recorder.handle();
    let mut known = BTreeSet::new();
    let mut measure = |follow: &Headroom| {
        metrics::with_local_recorder(&recorder, || follow.measure(&mut known)).expect("readable");
        let text = shown.render();
        let one = |region| {
            let name = format!("bulkhead_control_plane_headroom_percent{{region=\"{region}\",blueprint=\"dev\"}} ");
            text.lines().find_map(|line| line.strip_prefix(&name).map(str::to_owned))
        };
        (one("eu-west"), one("us-east-1"))
    };
    assert_eq!(measure(&follow), (Some("100".into()), Some("0".into())));

    for _ in 0..2 {
        follow.pass().await.expect("readable");
    }
    assert_eq!((world.record("c3").region.as_str(), world.record("c3").state), ("us-east-1", CellState::Requested));
    assert_eq!(read::cells(&world.cx.directory.local_view()).expect("readable").len(), 3, "one is enough");
    world.advance("c2", CellState::Draining).await;
    follow.config.floor_percent = 0;
    assert_eq!(measure(&follow), (Some("NaN".into()), Some("100".into())), "a region that is given up is not short");
}

#[tokio::test]
async fn a_coded_cell_that_is_filled_by_small_objects_gets_no_accounts() {
    let world = World::start().await;
    world.cell.lock().usage = CellUsage { bytes: 9 * GIB, replication_overhead: Some(6 * GIB), ..CellUsage::default() };
    world.cx.watch.look(&world.cx.cells, &"c1".parse().expect("a label"), &world.record("c1")).await;
    assert_eq!(create(&world, 0).await.0, StatusCode::SERVICE_UNAVAILABLE);
}

#[tokio::test]
async fn a_blueprint_with_newer_keys_is_stamped_only_after_the_control_plane_is_upgraded() {
    for (version, is_stamped) in [(format::V11, false), (format::V12, true)] {
        let world = World::start_at_format(version).await;
        let coded = include_str!("../../../../blueprints/dev-coded.toml");
        std::fs::write(world.dir.path().join("dev-coded.toml"), coded).expect("writable");
        let mut follow = headroom(&world, 50, 8);
        let view = world.cx.directory.local_view();
        assert!(follow.next_cell(&view, &[], &Region::default()).is_some(), "dev has no newer keys");
        follow.config.blueprint = "dev-coded".into();
        assert_eq!(follow.next_cell(&view, &[], &Region::default()).is_some(), is_stamped, "format {version}");
    }
}
