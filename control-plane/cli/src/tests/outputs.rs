//! Runs commands against a mock control plane that serves the fixed responses in `responses.json`.

use super::{assert_snapshot, serve};
use crate::{Arguments, GlobalOptions, format_error_message, run};
use axum::{Json, Router, extract::Query, routing::get};
use bulkhead_api::AuditEntry;
use bulkhead_model::{AccountId, Timestamp};
use bulkhead_service::Env;
use clap::Parser as _;
use http::{StatusCode, Uri};
use serde_json::Value;
use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
};
use tempfile::TempDir;

struct Fixture {
    global_options: GlobalOptions,
    _env: Env,
    _data: TempDir,
}

impl Fixture {
    async fn with_routes(routes: Router) -> Self {
        let env = Env::for_tests(1);
        let data = tempfile::tempdir().expect("a temporary directory");
        std::fs::write(data.path().join("admin.token"), "t".repeat(64)).expect("writable");

        let address = serve(&env, routes).await;
        let endpoint = Some(format!("http://{address}"));
        let global_options = GlobalOptions { endpoint, ..GlobalOptions::for_data_dir(data.path().to_owned()) };
        Self { global_options, _env: env, _data: data }
    }

    /// Runs a command and returns its exit status and output. Ignores `BULKHEAD_*` environment variables.
    async fn run(&self, line: &str) -> (u8, String) {
        let mut arguments = Arguments::try_parse_from(["bulkhead"].into_iter().chain(line.split(' '))).expect(line);
        arguments.settings = self.global_options.clone();
        let json = arguments.json;
        let failure_status = arguments.failure_exit_status();
        match run(arguments).await {
            Ok(output) => (output.exit_status, output.render(json)),
            Err(error) => {
                (failure_status, format_error_message(&error, Some(self.global_options.clone()), json).await + "\n")
            }
        }
    }
}

async fn serve_fixed_response(uri: Uri, Query(query): Query<BTreeMap<String, String>>) -> (StatusCode, Json<Value>) {
    let responses: Value = serde_json::from_str(include_str!("responses.json")).expect("valid JSON");
    let path = uri.path().trim_start_matches("/v1/").replace("team-a", "123456789012");
    let body = match path.as_str() {
        _ if query.get("after").is_some_and(|after| after != "0") => &responses["last page"][path.as_str()],
        "accounts/123456789012" | "accounts/123456789012/quota" => &responses["accounts"][0],
        "accounts/210987654321" => &responses["accounts"][1],
        "accounts/123456789012/usage" => &responses["cells/c1/usage"],
        "cells/c1" => &responses["cells"][0],
        path => &responses[path],
    };

    let is_error = body.is_null() || body.get("code").is_some();
    (if is_error { StatusCode::BAD_REQUEST } else { StatusCode::OK }, Json(body.clone()))
}

#[tokio::test]
async fn outputs_match_their_snapshot() {
    let fixture = Fixture::with_routes(Router::new().fallback(serve_fixed_response)).await;
    let mut text = String::new();
    let mut status_mismatches = Vec::new();
    for (line, expected_status) in [
        ("fleet", 0),
        ("status", 0),
        ("health", 1),
        ("account list", 0),
        ("account show team-a", 0),
        ("account show 210987654321", 0),
        ("account quota team-a --bytes 1TiB", 0),
        ("account moves", 0),
        ("account standby", 0),
        ("cell list", 0),
        ("cell show c1", 0),
        ("backup list", 0),
        ("audit", 0),
        ("audit --all", 0),
        ("usage", 0),
        ("usage --csv", 0),
        ("account reserve team-a --bytes 2TiB", 1),
        ("account suspend team-a", 1),
        ("account suspend team-a --json", 1),
    ] {
        let (status, output) = fixture.run(line).await;
        text.push_str(&format!("$ bulkhead {line}\n{output}\n"));
        if status != expected_status {
            status_mismatches.push((line, status, output));
        }
    }

    assert!(status_mismatches.is_empty(), "{status_mismatches:#?}");
    assert_snapshot("outputs.txt", &text);
}

/// Serves an audit log of 1,200 entries. The first 600 were made by the control plane itself, and `audit` hides them by
/// default.
async fn long_audit_log(Query(query): Query<BTreeMap<String, String>>) -> Json<Vec<AuditEntry>> {
    let after: u64 = query["after"].parse().expect("a number");
    let entry = |sequence: u64| AuditEntry {
        sequence,
        at: Timestamp(0),
        author: if sequence <= 600 { "control-plane" } else { "admin" }.into(),
        action: "AdvanceCell".into(),
        command: String::new(),
        target: "cell c1".into(),
        before: None,
        after: None,
    };

    Json((after + 1..=1_200).take(500).map(entry).collect())
}

#[tokio::test]
async fn hidden_audit_entries_do_not_shorten_a_page() {
    let fixture = Fixture::with_routes(Router::new().route("/v1/audit", get(long_audit_log))).await;
    let (_, first_page) = fixture.run("audit").await;
    assert_eq!(first_page.matches("admin").count(), 500);
    assert!(first_page.contains("600 internal steps hidden") && first_page.ends_with("--after 1100\n"), "{first_page}");
    assert_eq!(fixture.run("audit --after 1100").await.1.matches("admin").count(), 100);
    for line in ["audit --json", "audit --all", "audit --who control-plane"] {
        assert_eq!(fixture.run(line).await.1.matches("control-plane").count(), 500, "{line}");
    }
}

#[tokio::test]
async fn name_lookups_are_bounded_and_fall_back_to_the_id() {
    let request_count = Arc::new(AtomicUsize::new(0));
    let counter = Arc::clone(&request_count);
    let counting_handler = move |uri: Uri, query: Query<BTreeMap<String, String>>| {
        counter.fetch_add(1, Ordering::Relaxed);
        serve_fixed_response(uri, query)
    };

    let fixture = Fixture::with_routes(Router::new().fallback(counting_handler)).await;
    let api = fixture.global_options.connect().expect("a token");
    assert_eq!(api.add_account_names("cell c1 is down").await, "cell c1 is down");
    assert_eq!(request_count.load(Ordering::Relaxed), 0);

    let id = |offset: u64| AccountId::new(123_456_789_012 + offset).expect("twelve digits");
    let names = api.account_names((0..10_000).map(id)).await;
    assert_eq!([names.label_for(id(0)), names.label_for(id(1))], ["team-a (123456789012)", "123456789013"]);
    assert_eq!(request_count.load(Ordering::Relaxed), 2);
}
