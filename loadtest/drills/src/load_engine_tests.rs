//! Tests of the load generator with fake servers.

use crate::fake_store::{Defect, FakeStore};
use bulkhead_loadtest::{
    client::{Credentials, S3Target},
    clock,
    load::{LoadAccount, LoadEngine, LoadPhase, LoadReport, Workload},
    null_server::{self, Stall},
};
use std::{sync::Arc, time::Duration};
use tokio::task::JoinSet;

fn workload(rate: u32, operations_toml: &str) -> Workload {
    let text = format!(
        "name = \"test\"\n[[group]]\nname = \"all\"\nrate = {rate}\nconnections = 32\nkeys = 50\n\
         sizes = {{ log_uniform = [\"1B\", \"8KiB\"] }}\noperation = [{operations_toml}]"
    );
    Workload::parse(&text).expect("the workload is valid")
}

const READS_AND_WRITES: &str =
    "{ kind = \"get\", weight = 6 }, { kind = \"put\", weight = 3 }, { kind = \"delete\", weight = 1 }";

async fn run_workload(target: Arc<S3Target>, workload: Workload, duration_ms: u64) -> LoadReport {
    let accounts = vec![LoadAccount { target, bucket: "b".into() }];
    let engine = LoadEngine::prepare(workload, accounts, 7).await.expect("the initial objects are written");
    let phases = [
        LoadPhase::new("first", Duration::from_millis(duration_ms / 2), 1.0),
        LoadPhase::new("second", Duration::from_millis(duration_ms / 2), 0.5),
    ];
    engine.run(&phases, |_| ()).await.expect("the workload runs")
}

#[tokio::test(flavor = "multi_thread")]
async fn correct_store_has_no_violations_and_all_requests_are_counted() {
    let store = FakeStore::start(Defect::None).await;
    let report = run_workload(store.target.clone(), workload(400, READS_AND_WRITES), 2_000).await;
    assert_eq!(report.wrong_responses, Vec::<String>::new());
    for phase in &report.phases {
        let group = &phase.groups["all"];
        assert_eq!(group.total.succeeded + group.total.shed + group.total.failed(), group.offered, "{group:?}");
        assert!(group.total.succeeded > 0);
    }

    let offered = |phase: usize| report.phases[phase].groups["all"].offered as f64;
    assert!(
        (0.3..0.75).contains(&(offered(1) / offered(0))),
        "the second phase should run at half the rate: {} requests after {}",
        offered(1),
        offered(0)
    );

    // Compare only some fields, because floating-point numbers may not survive a JSON round trip exactly.
    let json = serde_json::to_string(&report).expect("encodes");
    let decoded: LoadReport = serde_json::from_str(&json).expect("decodes");
    assert_eq!(
        (decoded.ticks.len(), decoded.seed, decoded.wrong_responses),
        (report.ticks.len(), report.seed, Vec::new())
    );

    assert_eq!(decoded.phases[1].groups["all"].total.succeeded, report.phases[1].groups["all"].total.succeeded);
    assert!(report.to_text_table().contains("second"));
}

#[tokio::test(flavor = "multi_thread")]
async fn lost_writes_stale_reads_and_corruption_are_detected() {
    for defect in [Defect::LoseWrite, Defect::StaleRead, Defect::CorruptRead] {
        let store = FakeStore::start(defect).await;
        let report = run_workload(store.target.clone(), workload(600, READS_AND_WRITES), 2_000).await;
        assert!(!report.wrong_responses.is_empty(), "{defect:?} was not noticed");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn server_stall_affects_the_latency_of_all_requests_due_during_it() {
    let (listener, address) = null_server::listen(0).await.expect("a loopback port is free");
    let stall = Stall { starts_at: clock::now() + Duration::from_millis(1_500), duration: Duration::from_secs(1) };
    let mut server = JoinSet::new();
    server.spawn(null_server::serve(listener, Some(stall)));

    let credentials = Credentials { access_key_id: "A".into(), secret_access_key: "s".into(), region: "r".into() };
    let target = Arc::new(S3Target::new(&format!("http://{address}"), credentials).expect("the endpoint is valid"));
    let report = run_workload(target, workload(200, "{ kind = \"get\", weight = 1 }"), 8_000).await;
    let latency = report.phases[0].groups["all"].total.latency;

    // The one-second stall delays a quarter of the requests in the four-second first phase. A closed-loop load would
    // have shown only 32 slow requests, one per connection.
    assert!(latency.p50_ms < 500.0, "{latency:?}");
    assert!(latency.p90_ms > 300.0, "{latency:?}");
    assert!(latency.max_ms > 900.0 && latency.p999_ms > 900.0, "{latency:?}");
}
