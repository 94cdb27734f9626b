//! Tests of behaviour common to all API endpoints (roles, audit log, idempotency keys, OpenAPI), of the checks of cell
//! certificates, and of the placement, quotas and settings of accounts.

#![expect(clippy::disallowed_methods, reason = "the `json!` macro calls `unwrap`")]

use crate::{
    certification::verification::tests::{passing_statement, signed_document},
    context::dns::{DnsConfig, PublishedRouter},
    testing::{ADMIN_TOKEN, BLUEPRINT, BUILD, ControlPlaneFixture, MACHINE_TOKEN, account_request, error_message},
};
use bulkhead_api::{CellState, ClosedBy, DnsName, DnsPage, certificate::CertificateStatement};
use bulkhead_model::Blueprint;
use http::{Method, StatusCode};
use serde_json::{Value, json};
use std::time::Duration;

#[tokio::test]
async fn roles_limit_access_and_revoked_token_has_none() {
    let fixture = ControlPlaneFixture::start().await;
    let mut tokens = Vec::new();
    for role in ["read-only", "operator"] {
        let body = json!({ "name": role, "role": role });
        let (status, created) = fixture.call_api(Method::POST, "/v1/tokens", Some(body)).await;
        assert_eq!(status, StatusCode::CREATED, "{created}");
        tokens.push(created["token"].as_str().expect("the response includes the token").to_owned());
    }

    let [read_only_token, operator_token] = &tokens[..] else { panic!("expected two tokens") };
    let cases = [
        (read_only_token, Method::GET, "/v1/accounts", StatusCode::OK),
        (read_only_token, Method::POST, "/v1/accounts", StatusCode::FORBIDDEN),
        (read_only_token, Method::GET, "/v1/tokens", StatusCode::FORBIDDEN),
        (operator_token, Method::POST, "/v1/accounts", StatusCode::CREATED),
        (operator_token, Method::POST, "/v1/cells/c1/close", StatusCode::OK),
        (operator_token, Method::POST, "/v1/cells/c1/retire", StatusCode::FORBIDDEN),
        (operator_token, Method::DELETE, "/v1/tokens/read-only", StatusCode::FORBIDDEN),
    ];

    for (token, method, path, expected) in cases {
        let body = (path == "/v1/accounts" && method == Method::POST).then(|| account_request("ada", Value::Null));
        let (status, response) = fixture.call_api_as(Some(token.as_str()), method.clone(), path, body).await;
        assert_eq!(status, expected, "{method} {path}: {response}");
        if status == StatusCode::FORBIDDEN {
            assert!(error_message(&response).starts_with("this request requires role "), "{response}");
        }
    }

    assert_eq!(fixture.call_api(Method::DELETE, "/v1/tokens/operator", None).await.0, StatusCode::NO_CONTENT);
    assert_eq!(
        fixture.call_api_as(Some(operator_token.as_str()), Method::GET, "/v1/accounts", None).await.0,
        StatusCode::UNAUTHORIZED
    );

    let (_, token_list) = fixture.call_api(Method::GET, "/v1/tokens", None).await;
    assert!(
        !token_list.to_string().contains(read_only_token.as_str()) && token_list[0]["role"] == "read-only",
        "{token_list}"
    );
}

#[tokio::test]
async fn audit_log_records_every_change_with_actor_and_no_secrets() {
    let fixture = ControlPlaneFixture::start().await;
    let (_, token) =
        fixture.call_api(Method::POST, "/v1/tokens", Some(json!({ "name": "ci", "role": "operator" }))).await;
    let token = token["token"].as_str().expect("the response includes the token");
    let (_, created) =
        fixture.call_api_as(Some(token), Method::POST, "/v1/accounts", Some(account_request("ada", Value::Null))).await;
    let id = created["account_id"].as_str().expect("an id");
    let limits = Some(json!({ "write_requests": 7 }));
    fixture.call_api_as(Some(token), Method::PUT, &format!("/v1/accounts/{id}/limits"), limits).await;

    let (_, log) = fixture.call_api(Method::GET, "/v1/audit", None).await;
    let entries = log.as_array().expect("entries");
    let entry_for = |target: &str, action: &str| {
        let entry = entries.iter().find(|entry| entry["target"] == target && entry["what"] == action);
        entry.unwrap_or_else(|| panic!("{action} of {target} is not in {log}")).clone()
    };

    let placement_entry = entry_for(&format!("account {id}"), "PlaceAccount");
    assert_eq!((&placement_entry["who"], &placement_entry["before"]), (&json!("ci"), &Value::Null));
    let limits_entry = entry_for(&format!("account {id}"), "SetLimits");
    assert!(limits_entry["before"].as_str().is_some_and(|before| before.contains("\"write_requests\":null")));
    assert!(limits_entry["after"].as_str().is_some_and(|after| after.contains("\"write_requests\":7")));
    assert_eq!(entry_for("token ci", "CreateToken")["who"], "admin");
    assert_eq!(entry_for("cell c1", "RequestCell")["who"], "control-plane");

    let log_text = log.to_string();
    for secret in [token, created["secret_access_key"].as_str().expect("shown"), ADMIN_TOKEN] {
        assert!(!log_text.contains(secret), "a secret is in the audit log");
    }

    let matching_actions = async |filter: &str| {
        let (status, response) = fixture.call_api(Method::GET, &format!("/v1/audit?{filter}"), None).await;
        assert_eq!(status, StatusCode::OK, "{response}");
        response.as_array().expect("entries").iter().map(|entry| entry["what"].to_string()).collect::<Vec<_>>()
    };

    assert_eq!(matching_actions("who=ci&what=setlimits").await, [r#""SetLimits""#]);
    assert_eq!(matching_actions("what=setlimits&account=ada").await, [r#""SetLimits""#]);
    for filter in ["what=limits&account=999999999999", "what=limits&who=admin", "to=2001-01-01", "from=2999-01-01"] {
        assert_eq!(matching_actions(filter).await, [""; 0], "{filter}");
    }

    let last_sequence = entries.last().expect("entries")["sequence"].as_u64().expect("a number");
    let (_, empty_page) = fixture.call_api(Method::GET, &format!("/v1/audit?after={last_sequence}"), None).await;
    assert_eq!(empty_page, json!([]));
}

#[tokio::test]
async fn idempotent_write_runs_once_and_replays_response_without_secret() {
    let fixture = ControlPlaneFixture::start().await;
    let send = async |key: &str, name: &str| {
        let body = Some(account_request(name, Value::Null));
        fixture
            .call_api_with_headers(ADMIN_TOKEN, &[("idempotency-key", key)], Method::POST, "/v1/accounts", body)
            .await
    };

    let (status, first) = send("k1", "ada").await;
    assert_eq!(status, StatusCode::CREATED);
    let (status, replayed) = send("k1", "ada").await;
    assert_eq!((status, &replayed["account_id"]), (StatusCode::CREATED, &first["account_id"]));
    assert_eq!(replayed["secret_access_key"], "", "only the first response includes the secret");

    let (status, mismatch) = send("k1", "bob").await;
    assert_eq!((status, &mismatch["code"]), (StatusCode::UNPROCESSABLE_ENTITY, &json!("idempotency_mismatch")));
    let (status, response) = send("k2", "ada").await;
    assert_eq!(status, StatusCode::CONFLICT);
    assert_eq!(send("k2", "ada").await, (status, response), "a rejection is replayed too");

    let (status, _) = send("", "carl").await;
    assert_eq!(status, StatusCode::BAD_REQUEST);
    let (_, accounts) = fixture.call_api(Method::GET, "/v1/accounts", None).await;
    assert_eq!(accounts.as_array().map(Vec::len), Some(1));
}

#[tokio::test]
async fn unexecuted_request_can_be_retried_with_same_idempotency_key() {
    let fixture = ControlPlaneFixture::start().await;
    let send = async || {
        let body = Some(account_request("ada", Value::Null));
        fixture
            .call_api_with_headers(ADMIN_TOKEN, &[("idempotency-key", "k1")], Method::POST, "/v1/accounts", body)
            .await
    };

    fixture.set_cell_state("c1", CellState::Closed { by: ClosedBy::Operator }).await;
    assert_eq!(send().await.0, StatusCode::SERVICE_UNAVAILABLE);
    fixture.set_cell_state("c1", CellState::Active).await;
    assert_eq!(send().await.0, StatusCode::CREATED);
}

#[tokio::test]
async fn openapi_document_describes_every_route_with_role_and_types() {
    let fixture = ControlPlaneFixture::start().await;
    let (status, document) = fixture.call_api_as(None, Method::GET, "/v1/openapi.json", None).await;
    assert_eq!(status, StatusCode::OK);

    let paths = document["paths"].as_object().expect("paths");
    let mut operation_count = 0;
    for (path, operations) in paths {
        for (method, operation) in operations.as_object().expect("operations") {
            operation_count += 1;
            // Every documented path exists: a caller without a token gets 401, not 404.
            let concrete_path = path.replace(['{', '}'], "");
            let method = method.to_uppercase().parse::<Method>().expect("a method");
            let (status, _) = fixture.call_api_as(None, method.clone(), &concrete_path, None).await;
            assert_eq!(status, StatusCode::UNAUTHORIZED, "{method} {path}");
            assert!(operation["summary"].as_str().is_some_and(|summary| summary.ends_with('.')), "{path}");
            assert!(operation["x-role"].is_string() && operation["responses"]["default"].is_object(), "{path}");
        }
    }

    assert!(operation_count >= 45, "only {operation_count} calls are described");
    for (path, method) in [("/v1/cells", "post"), ("/v1/settings/{setting}", "put")] {
        let description = &paths[path][method]["responses"]["202"]["description"];
        assert!(description.as_str().is_some_and(|description| description.starts_with("In progress")), "{path}");
    }

    let schemas = document["components"]["schemas"].as_object().expect("schemas");
    let text = document.to_string();
    for part in text.split("\"#/components/schemas/").skip(1) {
        let name = part.split('"').next().unwrap_or_default();
        assert!(schemas.contains_key(name), "{name} is referenced but not defined");
    }
}

#[tokio::test]
async fn cell_with_invalid_certificate_rejects_accounts_with_reason() {
    let fixture = ControlPlaneFixture::start().await;
    let blueprint_hash = Blueprint::parse(BLUEPRINT).expect("valid").hash();
    let cell = "c1".parse().expect("a valid name");
    let now = fixture.cx.env.clock.wall_time();
    let valid_statement = || passing_statement(&cell, &blueprint_hash, BUILD, now);
    let tampered =
        signed_document(CertificateStatement { build: "0.0.9".into(), ..valid_statement() }).replace("0.0.9", BUILD);
    let expires_at = now.plus(Duration::from_secs(1));

    let cases = [
        (signed_document(CertificateStatement { expires_at, ..valid_statement() }), "expired"),
        (tampered, "tampered with"),
        (signed_document(CertificateStatement { build: "0.0.9".into(), ..valid_statement() }), "another build, 0.0.9"),
        (
            signed_document(CertificateStatement { cell: "c9".parse().expect("a valid name"), ..valid_statement() }),
            "another cell, c9",
        ),
    ];

    for (document, reason) in cases {
        // Store the certificate without validation, to test that it is checked again when an account is placed.
        fixture.store_certificate("c1", &document).await;
        fixture.advance_clock(Duration::from_secs(2));
        fixture.observe_cell("c1").await;

        let (status, response) = fixture.request_account("ada", Value::Null).await;
        assert_eq!((status, &response["code"]), (StatusCode::SERVICE_UNAVAILABLE, &json!("no_room")), "{response}");
        assert!(error_message(&response).contains(reason), "{response}");

        // The API rejects the certificate too.
        let document: Value = serde_json::from_str(&document).expect("JSON");
        let (status, response) = fixture.call_api(Method::PUT, "/v1/cells/c1/certificate", Some(document)).await;
        assert_eq!((status, &response["code"]), (StatusCode::UNPROCESSABLE_ENTITY, &json!("refused")), "{response}");
        assert!(error_message(&response).contains(reason), "{response}");
    }

    let valid_document: Value = serde_json::from_str(&signed_document(valid_statement())).expect("JSON");
    let (status, response) = fixture.call_api(Method::PUT, "/v1/cells/c1/certificate", Some(valid_document)).await;
    assert_eq!((status, &response["refuses"]), (StatusCode::OK, &Value::Null), "{response}");
    assert_eq!(fixture.request_account("ada", Value::Null).await.0, StatusCode::CREATED);
}

#[tokio::test]
async fn stamp_retry_may_omit_region_but_not_change_it() {
    let fixture = ControlPlaneFixture::start().await;
    let stamp = async |extra_fields: Value| {
        let mut body = json!({ "name": "c3", "blueprint": "dev" });
        body.as_object_mut().expect("fields").extend(extra_fields.as_object().cloned().unwrap_or_default());
        fixture.call_api(Method::POST, "/v1/cells", Some(body)).await
    };

    let (status, operation) = stamp(json!({ "region": "eu-west" })).await;
    assert_eq!(status, StatusCode::ACCEPTED, "{operation}");
    assert_eq!(stamp(Value::Null).await, (StatusCode::ACCEPTED, operation));

    let (status, response) = stamp(json!({ "region": "us-east-1" })).await;
    assert_eq!(status, StatusCode::CONFLICT);
    assert!(error_message(&response).contains("cell c3 is in eu-west"), "{response}");
}

#[tokio::test]
async fn next_cell_uses_blueprint_of_existing_cells_even_if_file_changed() {
    let fixture = ControlPlaneFixture::start().await;
    let stamp = async || {
        let body = json!({ "name": "c3", "blueprint": "dev" });
        fixture.call_api(Method::POST, "/v1/cells", Some(body)).await
    };

    let file = fixture.temp_dir.path().join("dev.toml");
    std::fs::write(file, BLUEPRINT.replace("accounts = 1000", "accounts = 999")).expect("writable");
    let (status, response) = stamp().await;
    assert_eq!(status, StatusCode::CONFLICT, "this node has no copy of the old blueprint: {response}");

    let blueprint = Blueprint::parse(BLUEPRINT).expect("valid");
    fixture.cx.provisioner.blueprints.save_copy(&"c1".parse().expect("a valid name"), &blueprint).expect("writable");
    assert_eq!(stamp().await.0, StatusCode::ACCEPTED);
    assert_eq!(fixture.cell_record("c3").blueprint_hash, blueprint.hash());
}

#[tokio::test]
async fn placement_respects_constraints_and_records_reasons() {
    let fixture = ControlPlaneFixture::start().await;
    fixture.add_cell("c2", "eu-west", 100).await;
    let (status, eu_account) = fixture.request_account("eu", json!({ "regions": ["eu-west"], "apart": "bank" })).await;
    assert_eq!((status, &eu_account["cell"]), (StatusCode::CREATED, &json!("c2")));

    let path = format!("/v1/accounts/{}/explain", eu_account["account_id"].as_str().expect("an id"));
    let (_, explanation) = fixture.call_api(Method::GET, &path, None).await;
    assert_eq!(explanation["placed"]["considered"][0]["cell"], "c2", "{explanation}");
    assert_eq!(explanation["placed"]["left_out"], json!([["c1", "it is in us-east-1"]]));

    let (status, response) = fixture.request_account("eu2", json!({ "regions": ["eu-west"], "apart": "bank" })).await;
    assert_eq!(status, StatusCode::SERVICE_UNAVAILABLE);
    assert!(
        error_message(&response).contains("c2: it already has an account in anti-affinity group bank"),
        "{response}"
    );

    let (_, us_account) = fixture.request_account("us", json!({ "apart": "bank" })).await;
    assert_eq!(us_account["cell"], "c1", "{us_account}");
    let (status, response) = fixture.request_account("big", json!({ "quota": { "bytes": 1_u64 << 40 } })).await;
    assert_eq!(status, StatusCode::SERVICE_UNAVAILABLE);
    assert!(error_message(&response).contains("1.0 TiB requested"), "{response}");

    // Deleting an account lets another account of the same anti-affinity group use its cell.
    let path = format!("/v1/accounts/{}", eu_account["account_id"].as_str().expect("an id"));
    assert_eq!(fixture.call_api(Method::DELETE, &path, None).await.0, StatusCode::NO_CONTENT);
    assert_eq!(
        fixture.request_account("eu2", json!({ "regions": ["eu-west"], "apart": "bank" })).await.0,
        StatusCode::CREATED
    );
}

#[tokio::test]
async fn new_account_gets_default_quota_without_reservation() {
    let fixture = ControlPlaneFixture::start().await;
    let gib = 1_u64 << 30;
    let default_quota = (Some(5_u64 << 30), Some(500_000_u64));
    let cases = [
        (json!({}), default_quota, 0),
        // Older clients send null for a quota that they do not set.
        (json!({ "quota": { "bytes": null, "objects": null, "buckets": null } }), default_quota, 0),
        (json!({ "quota": { "bytes": gib } }), (Some(gib), default_quota.1), gib),
        (json!({ "unlimited": ["bytes"] }), (None, default_quota.1), 0),
        (json!({ "unlimited": ["bytes", "objects"] }), (None, None), 0),
    ];

    for (index, (extra_fields, (bytes, objects), reserved_bytes)) in cases.into_iter().enumerate() {
        let reserved_before = fixture.cell_record("c1").reserved.bytes;
        let (status, created) = fixture.request_account(&format!("a{index}"), extra_fields).await;
        assert_eq!(status, StatusCode::CREATED, "{created}");

        let quota = json!({ "bytes": bytes, "objects": objects, "buckets": null });
        assert_eq!(created["quota"], quota, "{index}");
        let id = created["account_id"].as_str().expect("an id");
        let (_, response) = fixture.call_api(Method::GET, &format!("/v1/accounts/{id}"), None).await;
        assert_eq!((&response["quota"], &response["limits_in_force"]), (&quota, &json!(true)));

        let quota_in_cell =
            fixture.fake_cell.lock().settings.get(&id.parse().expect("an id")).map(|cell_settings| cell_settings.quota);
        assert_eq!(
            quota_in_cell.map(|cell_quota| (cell_quota.bytes, cell_quota.objects)),
            (bytes.or(objects).is_some()).then_some((bytes, objects))
        );
        assert_eq!(fixture.cell_record("c1").reserved.bytes - reserved_before, reserved_bytes, "{index}");
    }

    let (status, response) =
        fixture.request_account("b", json!({ "quota": { "bytes": 7 }, "unlimited": ["bytes"] })).await;
    assert_eq!(status, StatusCode::BAD_REQUEST, "{response}");
}

#[tokio::test]
async fn limit_changes_reserve_nothing_and_lower_quota_shrinks_reservation() {
    let fixture = ControlPlaneFixture::start().await;
    let (_, created) = fixture.request_account("ada", json!({ "quota": { "bytes": 1_000 } })).await;
    let path = format!("/v1/accounts/{}", created["account_id"].as_str().expect("an id"));
    for (setting, value, expected_reserved_bytes) in [
        ("limits", json!({ "write_requests": 7 }), 1_000),
        ("quota", json!({ "bytes": 5_000 }), 1_000),
        ("quota", json!({ "bytes": 400, "objects": 9 }), 400),
        ("quota", json!({}), 400),
    ] {
        let (status, response) = fixture.call_api(Method::PUT, &format!("{path}/{setting}"), Some(value)).await;
        assert_eq!(status, StatusCode::OK, "{response}");
        let reserved = json!({ "requests": 0, "bytes": expected_reserved_bytes, "objects": 0 });
        assert_eq!(
            (&response["reserved"], fixture.cell_record("c1").reserved.bytes),
            (&reserved, expected_reserved_bytes),
            "{setting}"
        );
    }
}

#[tokio::test]
async fn account_settings_reach_cell_and_missed_ones_are_redelivered() {
    let fixture = ControlPlaneFixture::start().await;
    let (_, created) = fixture.request_account("ada", json!({ "quota": { "bytes": 1000 } })).await;
    let id = created["account_id"].as_str().expect("an id");
    let key = created["access_key_id"].as_str().expect("a key");
    let account = id.parse().expect("an id");
    let cell_settings =
        || fixture.fake_cell.lock().settings.get(&account).cloned().expect("the cell received the settings");
    assert_eq!((cell_settings().version, cell_settings().quota.bytes), (1, Some(1000)));

    let call_account_api = async |method: Method, path: &str, body: Option<Value>| {
        let (status, response) = fixture.call_api(method, &format!("/v1/accounts/{id}{path}"), body).await;
        (status, response)
    };

    assert_eq!(call_account_api(Method::POST, "/suspend", None).await.1["state"], "suspended");
    assert!(cell_settings().suspended);
    assert_eq!(call_account_api(Method::POST, "/resume", None).await.1["state"], "active");

    let (_, keys) = call_account_api(Method::POST, &format!("/keys/{key}/disable"), None).await;
    assert_eq!((&keys[0]["disabled"], cell_settings().disabled_keys.len()), (&json!(true), 1));
    let (status, rotated) = call_account_api(Method::POST, &format!("/keys/{key}/rotate"), None).await;
    assert_eq!(status, StatusCode::CREATED, "{rotated}");
    fixture.fake_cell.lock().forced_status = Some(StatusCode::FORBIDDEN);

    let (status, response) = call_account_api(Method::PUT, "/quota", Some(json!({ "objects": 5 }))).await;
    assert_eq!((status, &response["code"]), (StatusCode::SERVICE_UNAVAILABLE, &json!("outcome_unknown")));
    fixture.fake_cell.lock().forced_status = None;

    let mut reconciler = crate::accounts::controller::AccountReconciler(fixture.cx.clone());
    crate::context::per_cell_controller::run_once(&mut reconciler).await.expect("readable");
    assert_eq!(
        (cell_settings().quota.objects, cell_settings().quota.bytes, cell_settings().suspended),
        (Some(5), None, false)
    );

    assert_eq!(call_account_api(Method::GET, "", None).await.1["limits_in_force"], true);
    assert_eq!(call_account_api(Method::POST, "/purge", None).await.0, StatusCode::ACCEPTED);
    let (_, log) = fixture.call_api(Method::GET, "/v1/audit", None).await;
    let account_entries =
        log.as_array().expect("entries").iter().filter(|entry| entry["target"] == format!("account {id}"));
    let actions =
        account_entries.filter_map(|entry| entry["what"].as_str()).filter(|action| action.ends_with("Account"));

    assert_eq!(
        actions.collect::<Vec<_>>(),
        ["PlaceAccount", "ActivateAccount", "SuspendAccount", "ResumeAccount", "PurgeAccount"],
        "{log}"
    );
}

#[tokio::test]
async fn only_cell_without_accounts_can_be_retired() {
    let fixture = ControlPlaneFixture::start().await;
    let (_, created) = fixture.request_account("ada", Value::Null).await;
    let post_cell_action =
        async |path: &str| fixture.call_api(Method::POST, &format!("/v1/cells/c1/{path}"), None).await;
    assert_eq!(
        post_cell_action("drain").await.1["state"],
        json!({ "closed": { "by": "operator" } }),
        "the cell is only closed while it has accounts"
    );

    for path in ["retire", "teardown"] {
        let (status, response) = post_cell_action(path).await;
        assert_eq!(status, StatusCode::CONFLICT, "{path}: {response}");
        assert!(error_message(&response).contains("has 1 account;"), "{path}: {response}");
    }

    assert_eq!(post_cell_action("open").await.1["state"], "active");
    let path = format!("/v1/accounts/{}", created["account_id"].as_str().expect("an id"));
    assert_eq!(fixture.call_api(Method::DELETE, &path, None).await.0, StatusCode::NO_CONTENT);

    let (status, response) = post_cell_action("retire").await;
    assert_eq!(status, StatusCode::CONFLICT);
    assert!(
        error_message(&response).contains("it is active") || error_message(&response).contains("is active"),
        "{response}"
    );
    assert_eq!(post_cell_action("drain").await.1["state"], "draining");

    let (_, routing_table) = fixture.call_api(Method::GET, "/v1/routing", None).await;
    assert_eq!(fixture.request_account("bob", Value::Null).await.0, StatusCode::SERVICE_UNAVAILABLE);
    let (status, operation) = post_cell_action("retire").await;
    assert_eq!((status, &operation["kind"]), (StatusCode::ACCEPTED, &json!("dismantle_cell")), "{routing_table}");
}

#[tokio::test]
async fn each_account_has_dns_name_for_its_subset_of_routers() {
    let mut fixture = ControlPlaneFixture::start().await;
    let (status, response) = fixture.call_api(Method::GET, "/v1/dns", None).await;
    assert_eq!(status, StatusCode::NOT_FOUND);
    assert!(error_message(&response).contains("no [dns]"), "{response}");

    let routers = (1..=3_u8).map(|n| PublishedRouter { name: format!("router-{n}"), address: [192, 0, 2, n].into() });
    let zone = "a.example.org".to_owned();
    let dns = DnsConfig {
        zone,
        name_servers: Vec::new(),
        allow_acme_challenges: false,
        acme_challenge_cname: None,
        routers_per_account: 2,
        ttl_seconds: 60,
        routers: routers.collect(),
    };

    fixture.enable_dns(dns.clone());
    let mut accounts = Vec::new();
    for name in ["ada", "bob"] {
        let (_, created) = fixture.request_account(name, Value::Null).await;
        accounts.push(created["account_id"].as_str().expect("an id").parse().expect("an id"));
    }

    accounts.sort_unstable();
    let (status, page) = fixture.call_api(Method::GET, "/v1/dns", None).await;
    assert_eq!(status, StatusCode::OK, "{page}");

    let page: DnsPage = serde_json::from_value(page).expect("a page");
    let expected = accounts.iter().map(|account| DnsName {
        account: *account,
        name: format!("{account}.a.example.org"),
        addresses: dns.router_addresses(*account),
    });

    assert_eq!(page.names, expected.collect::<Vec<_>>());
    assert_eq!(page.next, None, "there is no further page");
    let (_, next_page) = fixture.call_api(Method::GET, &format!("/v1/dns?after={}", accounts[0]), None).await;
    assert_eq!(next_page["names"].as_array().map(Vec::len), Some(1));
    for (after, expected_ids) in [(accounts[0], json!([accounts[1]])), (accounts[1], json!([]))] {
        let (_, next_page) = fixture.call_api(Method::GET, &format!("/v1/accounts?after={after}"), None).await;
        let ids: Vec<&Value> = next_page.as_array().expect("a page").iter().map(|entry| &entry["account_id"]).collect();
        assert_eq!(json!(ids), expected_ids, "the account list is paginated too");
    }
}

#[tokio::test]
async fn releasing_bucket_name_requires_admin_or_machine_token() {
    let fixture = ControlPlaneFixture::start().await;
    let token_request = json!({ "name": "ci", "role": "operator" });
    let (_, token_json) = fixture.call_api(Method::POST, "/v1/tokens", Some(token_request)).await;
    let operator_token = token_json["token"].as_str().expect("a token");
    let release_path = "/v1/buckets/photos?claim=1";
    let (status, response) = fixture.call_api_as(Some(operator_token), Method::DELETE, release_path, None).await;
    assert_eq!(status, StatusCode::FORBIDDEN, "{response}");

    let (status, _) = fixture.call_api_as(Some(MACHINE_TOKEN), Method::DELETE, release_path, None).await;
    assert_ne!(status, StatusCode::FORBIDDEN);
}

#[tokio::test]
async fn excessive_reservation_is_rejected_with_allowed_maximum() {
    const GIB: u64 = 1 << 30;
    let fixture = ControlPlaneFixture::start().await;
    let (status, response) = fixture.request_account("eve", json!({ "quota": { "bytes": 11 * GIB } })).await;
    assert_eq!(status, StatusCode::SERVICE_UNAVAILABLE, "{response}");
    assert!(error_message(&response).contains("one account can reserve at most 10.0 GiB"), "{response}");

    let (_, ada) = fixture.request_account("ada", json!({ "quota": { "bytes": 10 * GIB } })).await;
    let (_, bob) = fixture.request_account("bob", json!({ "unlimited": ["bytes"] })).await;
    let put_setting = async |account: &Value, setting: &str, value: Value| {
        let path = format!("/v1/accounts/{}/{setting}", account["account_id"].as_str().expect("an id"));
        fixture.call_api(Method::PUT, &path, Some(value)).await
    };

    let reserve =
        async |account: &Value, bytes: u64| put_setting(account, "reservation", json!({ "bytes": bytes })).await;
    let (status, response) = reserve(&ada, 11 * GIB).await;
    assert_eq!(status, StatusCode::BAD_REQUEST, "{response}");
    assert!(error_message(&response).contains("the account's quota is 10.0 GiB; raise the quota first"), "{response}");

    assert_eq!(
        put_setting(&ada, "quota", json!({ "bytes": 100 * GIB })).await.0,
        StatusCode::OK,
        "raising a quota reserves nothing"
    );

    let (status, response) = reserve(&ada, 11 * GIB).await;
    assert_eq!(status, StatusCode::UNPROCESSABLE_ENTITY, "{response}");
    assert!(error_message(&response).contains("one account can reserve at most 10.0 GiB"), "{response}");
    assert_eq!(reserve(&bob, 10 * GIB).await.0, StatusCode::OK);
    assert_eq!(reserve(&ada, 9 * GIB).await.0, StatusCode::OK, "lowering a reservation always succeeds");
    assert_eq!(fixture.cell_record("c1").reserved.bytes, 19 * GIB);
}

#[tokio::test]
async fn oversized_quota_is_rejected_and_reserves_nothing() {
    let fixture = ControlPlaneFixture::start().await;
    let (_, created) = fixture.request_account("ada", Value::Null).await;
    let path = format!("/v1/accounts/{}/quota", created["account_id"].as_str().expect("an id"));
    let reserved_before = fixture.cell_record("c1").reserved;
    let (status, response) = fixture.call_api(Method::PUT, &path, Some(json!({ "bytes": u64::MAX }))).await;
    assert_eq!(status, StatusCode::BAD_REQUEST);
    assert!(error_message(&response).contains("quota.bytes is 16.0 EiB, but must be at most"), "{response}");
    assert_eq!(fixture.cell_record("c1").reserved, reserved_before);
}

#[tokio::test]
async fn initial_admin_token_is_listed_until_another_admin_revokes_it() {
    let fixture = ControlPlaneFixture::start().await;
    assert_eq!(fixture.call_api(Method::GET, "/v1/tokens", None).await.1[0]["name"], "admin");
    assert_eq!(fixture.call_api(Method::DELETE, "/v1/tokens/admin", None).await.0, StatusCode::CONFLICT);

    let (_, created_token) =
        fixture.call_api(Method::POST, "/v1/tokens", Some(json!({ "name": "ada", "role": "admin" }))).await;
    let ada_token = created_token["token"].as_str();
    assert_eq!(
        fixture.call_api_as(ada_token, Method::DELETE, "/v1/tokens/admin", None).await.0,
        StatusCode::NO_CONTENT
    );
    assert_eq!(fixture.call_api(Method::GET, "/v1/accounts", None).await.0, StatusCode::FORBIDDEN);
    assert_eq!(
        fixture.call_api_as(ada_token, Method::GET, "/v1/tokens", None).await.1.as_array().map(Vec::len),
        Some(1)
    );

    let (_, log) = fixture.call_api_as(ada_token, Method::GET, "/v1/audit?what=token%20revoke", None).await;
    assert_eq!((&log[0]["who"], &log[0]["target"]), (&json!("ada"), &json!("token admin")));
}

#[tokio::test]
async fn cell_receives_limits_quota_and_keys_of_account() {
    let fixture = ControlPlaneFixture::start().await;
    let body =
        json!({ "name": "Ada", "email": "a@example.com", "limits": { "write_requests": 5 }, "quota": { "bytes": 9 } });
    let (_, created) = fixture.call_api(Method::POST, "/v1/accounts", Some(body)).await;
    let keys_path = format!("/v1/accounts/{}/keys", created["account_id"].as_str().expect("an id"));
    let (_, second_key) = fixture.call_api(Method::POST, &keys_path, None).await;
    fixture
        .call_api(Method::DELETE, &format!("{keys_path}/{}", created["access_key_id"].as_str().expect("an id")), None)
        .await;

    let cell = fixture.fake_cell.lock();
    let account = cell.accounts.first().expect("it was created");
    assert_eq!((cell.limits[account].limits.write_requests, cell.settings[account].quota.bytes), (Some(5), Some(9)));
    assert_eq!(json!(cell.keys.values().collect::<Vec<_>>()), json!([second_key["secret_access_key"]]));
}
