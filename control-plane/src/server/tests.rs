//! Tests of the API over HTTP, with a real directory and a simulated cell.

use crate::{
    directory::{keys::FAMILIES, read},
    testing::{ControlPlaneFixture, MACHINE_TOKEN, test_tokens},
};
use bulkhead_model::{
    api::control_plane::{FleetProcess, TlsCertificateInfo, TlsPurpose},
    routing::binary,
};
use bulkhead_raft_store::StateReader as _;
use bulkhead_service::{
    auth::Token,
    client::{Client, FailoverClient},
    http::{ListenerOptions, serve},
    tls,
};
use http::{Method, StatusCode};
use serde_json::Value;
use std::time::Duration;

fn json(text: &str) -> Value {
    serde_json::from_str(text).expect("JSON")
}

fn account_body() -> Option<Value> {
    Some(json(r#"{ "name": "Ada", "email": "ada@example.com" }"#))
}

fn error_code(body: &Value) -> &str {
    body["code"].as_str().unwrap_or_default()
}

async fn create_account(fixture: &ControlPlaneFixture) -> String {
    let (status, created) = fixture.call_api(Method::POST, "/v1/accounts", account_body()).await;
    assert_eq!(status, StatusCode::CREATED, "{created}");
    created["account_id"].as_str().expect("an id").to_owned()
}

#[tokio::test]
async fn account_secret_is_stored_only_in_its_cell() {
    let fixture = ControlPlaneFixture::start().await;
    let (status, created) = fixture.call_api(Method::POST, "/v1/accounts", account_body()).await;
    assert_eq!(status, StatusCode::CREATED, "{created}");

    let mut fields: Vec<_> = created.as_object().expect("an object").keys().map(String::as_str).collect();
    fields.sort_unstable();
    let expected =
        ["access_key_id", "account_id", "canonical_id", "cell", "display_name", "email", "quota", "secret_access_key"];
    assert_eq!(fields, expected);

    let secret = created["secret_access_key"].as_str().expect("a secret");
    assert_eq!(fixture.fake_cell.lock().keys.values().collect::<Vec<_>>(), [secret]);
    let view = fixture.cx.directory.local_view();
    for &family in FAMILIES {
        let mut cursor = view.cursor(family);
        cursor.seek(&[]).expect("readable");
        while let Some((key, value)) = cursor.entry() {
            let contains_secret = |bytes: &[u8]| bytes.windows(secret.len()).any(|window| window == secret.as_bytes());
            assert!(!contains_secret(key) && !contains_secret(value), "the secret is in family {}", family.name);
            cursor.advance().expect("readable");
        }
    }

    let (_, list_response) = fixture.call_api(Method::GET, "/v1/accounts", None).await;
    assert_eq!(
        (&list_response[0]["account_id"], &list_response[0]["state"]),
        (&created["account_id"], &Value::from("active"))
    );
}

#[tokio::test]
async fn routing_feed_delivers_account_key_and_bucket() {
    let fixture = ControlPlaneFixture::start().await;
    let account = create_account(&fixture).await;
    let claim_body = Some(json(&format!(r#"{{ "bucket": "photos", "account": "{account}" }}"#)));
    let (status, claim_response) =
        fixture.call_api_as(Some(MACHINE_TOKEN), Method::POST, "/v1/buckets", claim_body).await;
    assert_eq!((status, &claim_response), (StatusCode::OK, &json(r#"{ "claim": 1 }"#)));

    let mut table = bulkhead_model::RoutingTable::default();
    while table.buckets.is_empty() {
        let path = format!("/v1/routing/changes?after={}", table.version);
        let (status, body) = fixture.call_api_as(Some(MACHINE_TOKEN), Method::GET, &path, None).await;
        assert_eq!((status, &body["reset"]), (StatusCode::OK, &Value::from(false)));
        let changes: bulkhead_model::api::control_plane::RoutingChanges =
            serde_json::from_value(body).expect("changes");
        changes.changes.into_iter().for_each(|change| table.apply(change));
    }

    let (_, full_table) = fixture.call_api_as(Some(MACHINE_TOKEN), Method::GET, "/v1/routing", None).await;
    assert_eq!(serde_json::from_value::<bulkhead_model::RoutingTable>(full_table).expect("a table"), table);
    assert_eq!((table.accounts.len(), table.keys.len(), table.cells.len()), (1, 1, 1));

    let bytes = fixture.get_with_accept_header(binary::CONTENT_TYPE, "/v1/routing").await;
    let mut decoder = binary::Decoder::new(&bulkhead_model::RoutingTable::default());
    decoder.push(&bytes).expect("a table");
    assert_eq!(decoder.finish().expect("complete"), table);
}

#[tokio::test]
async fn routing_feed_reports_changes_and_resets_client_with_unknown_version() {
    let fixture = ControlPlaneFixture::start().await;
    let version = read::meta(&fixture.cx.directory.local_view()).expect("readable").routing_version;
    let path = format!("/v1/routing/changes?after={version}");
    let long_poll = fixture.call_api(Method::GET, &path, None);
    let (response, _account) = tokio::join!(long_poll, create_account(&fixture));
    assert!(!response.1["changes"].as_array().expect("changes").is_empty());
    let (_, unknown_version_response) = fixture.call_api(Method::GET, "/v1/routing/changes?after=999999", None).await;
    assert_eq!(unknown_version_response, json(r#"{ "reset": true, "changes": [] }"#));
}

#[tokio::test]
async fn each_token_grants_only_its_endpoints() {
    let fixture = ControlPlaneFixture::start().await;
    let cases = [
        (None, "/v1/accounts", StatusCode::UNAUTHORIZED),
        (None, "/v1/routing", StatusCode::UNAUTHORIZED),
        (Some(MACHINE_TOKEN), "/v1/accounts", StatusCode::UNAUTHORIZED),
        (Some(MACHINE_TOKEN), "/v1/cells", StatusCode::UNAUTHORIZED),
        (Some(MACHINE_TOKEN), "/v1/routing", StatusCode::OK),
        (Some(MACHINE_TOKEN), "/v1/status", StatusCode::OK),
    ];

    for (token, path, expected) in cases {
        let (status, _) = fixture.call_api_as(token, Method::GET, path, None).await;
        assert_eq!(status, expected, "{path} with {token:?}");
    }
}

#[tokio::test]
async fn status_lists_expiring_tls_certificates_that_processes_report() {
    let fixture = ControlPlaneFixture::start().await;
    let env = &fixture.cx.env;
    let token = |text| Token::new(text).expect("long enough");
    let routes = super::build_api_router(fixture.cx.clone(), Default::default(), test_tokens(env));
    let address = "127.0.0.1:0".parse().expect("an address");
    let server = serve(env, address, ListenerOptions::new("api"), routes).await.expect("a free port");
    let (_, initial_status) = fixture.call_api(Method::GET, "/v1/status", None).await;
    assert!(initial_status["tls"].is_null(), "no process has reported certificates: {initial_status}");

    let expires_at = env.clock.machine_time().plus(Duration::from_hours(24));
    let certificates =
        || vec![TlsCertificateInfo { purpose: TlsPurpose::S3Clients, file: "/tls/s3.crt".into(), expires_at }];
    let router_process = FleetProcess::Router { admin_address: "0.0.0.0:9001".parse().expect("an address") };
    let control_plane_client = FailoverClient::new(Client::new(Some(&token(MACHINE_TOKEN)), None), &[server.address]);
    let wait_for_report = async {
        loop {
            let (_, status) = fixture.call_api(Method::GET, "/v1/status", None).await;
            if !status["tls"].is_null() {
                return status["tls"].clone();
            }
            tokio::task::yield_now().await;
        }
    };

    let status = tokio::select! {
        () = tls::report_certificates_until_stopped(router_process, None, certificates, control_plane_client, env.clone()) => panic!("reporting continues until the process stops"),
        status = tokio::time::timeout(Duration::from_secs(30), wait_for_report) => status.expect("a report"),
    };

    assert_eq!((&status["processes"], &status["unknown"]), (&json("1"), &json("[]")), "{status}");
    let [certificate] = &status["expiring"].as_array().expect("a list")[..] else { panic!("{status}") };
    assert_eq!(
        (&certificate["process"], &certificate["file"]),
        (&json(r#""router 127.0.0.1:9001""#), &json(r#""/tls/s3.crt""#))
    );

    let (_, scrape_targets) = fixture.call_api(Method::GET, "/v1/targets", None).await;
    let scrape_targets = scrape_targets.as_array().expect("a list");
    assert!(scrape_targets.contains(&json(r#"{ "targets": ["127.0.0.1:9001"], "labels": { "role": "router" } }"#)));
    let cell_targets: Vec<_> = scrape_targets.iter().filter(|target| target["labels"]["cell"] == "c1").collect();
    assert_eq!(cell_targets.len(), fixture.cell_record("c1").nodes.len(), "{scrape_targets:?}");
}

#[tokio::test]
async fn rejections_explain_what_input_is_valid() {
    let fixture = ControlPlaneFixture::start().await;
    create_account(&fixture).await;
    let body_with_email = |email: &str| Some(json(&format!(r#"{{ "name": "x", "email": "{email}" }}"#)));
    let cases = [
        (Method::POST, "/v1/accounts", body_with_email("nobody"), StatusCode::BAD_REQUEST, "exactly one '@'"),
        (
            Method::POST,
            "/v1/accounts",
            body_with_email("ADA@example.com"),
            StatusCode::CONFLICT,
            "use that account or another address",
        ),
        (
            Method::POST,
            "/v1/accounts",
            Some(json(r#"{ "nom": "x" }"#)),
            StatusCode::BAD_REQUEST,
            "expected one of `name`, `email`",
        ),
        (Method::GET, "/v1/accounts/12", None, StatusCode::BAD_REQUEST, "exactly 12 decimal digits"),
        (Method::GET, "/v1/accounts/999999999999", None, StatusCode::NOT_FOUND, "account 999999999999 not found"),
        (Method::GET, "/v1/accounts/Bob%20M", None, StatusCode::NOT_FOUND, "account \"Bob M\" not found"),
        (
            Method::POST,
            "/v1/cells",
            Some(json(r#"{ "name": "c2", "blueprint": "../x" }"#)),
            StatusCode::BAD_REQUEST,
            "invalid blueprint name",
        ),
        (
            Method::POST,
            "/v1/cells",
            Some(json(r#"{ "name": "c2", "blueprint": "big" }"#)),
            StatusCode::NOT_FOUND,
            "blueprint big",
        ),
        (Method::DELETE, "/v1/buckets/photos", None, StatusCode::BAD_REQUEST, "claim"),
        (Method::GET, "/v2", None, StatusCode::NOT_FOUND, "openapi.json"),
        (Method::PATCH, "/v1/accounts", None, StatusCode::METHOD_NOT_ALLOWED, "method not allowed"),
    ];

    for (method, path, body, expected, expected_text) in cases {
        let (status, response) = fixture.call_api(method.clone(), path, body).await;
        assert_eq!(status, expected, "{method} {path}: {response}");
        assert!(
            response["message"].as_str().is_some_and(|message| message.contains(expected_text)),
            "{method} {path}: {response}"
        );
    }
}

#[tokio::test]
async fn bucket_name_belongs_to_first_claimant_until_released() {
    let fixture = ControlPlaneFixture::start().await;
    let first_account = create_account(&fixture).await;
    let (_, second_account) = fixture
        .call_api(Method::POST, "/v1/accounts", Some(json(r#"{ "name": "B", "email": "b@example.com" }"#)))
        .await;
    let claim_body = |account: &Value| Some(json(&format!(r#"{{ "bucket": "photos", "account": {account} }}"#)));
    let (_, claim_response) =
        fixture.call_api(Method::POST, "/v1/buckets", claim_body(&Value::from(first_account.clone()))).await;
    assert_eq!(claim_response, json(r#"{ "claim": 1 }"#));

    let (status, response) =
        fixture.call_api(Method::POST, "/v1/buckets", claim_body(&second_account["account_id"])).await;
    assert_eq!((status, error_code(&response)), (StatusCode::CONFLICT, "conflict"));
    let account_path = format!("/v1/accounts/{first_account}");
    assert_eq!(fixture.call_api(Method::DELETE, &account_path, None).await.0, StatusCode::CONFLICT);

    let release_path = "/v1/buckets/photos?claim=1";
    assert_eq!(fixture.call_api(Method::DELETE, release_path, None).await.0, StatusCode::NO_CONTENT);
    assert_eq!(
        fixture.call_api(Method::POST, "/v1/buckets", claim_body(&second_account["account_id"])).await.1,
        json(r#"{ "claim": 2 }"#)
    );

    assert_eq!(fixture.call_api(Method::DELETE, &account_path, None).await.0, StatusCode::NO_CONTENT);
    assert_eq!(fixture.fake_cell.lock().accounts.len(), 1);
}

#[tokio::test]
async fn keys_are_created_and_deleted_with_secrets_only_in_cell() {
    let fixture = ControlPlaneFixture::start().await;
    let path = format!("/v1/accounts/{}/keys", create_account(&fixture).await);
    let (status, created) = fixture.call_api(Method::POST, &path, None).await;
    assert_eq!(status, StatusCode::CREATED, "{created}");

    let (_, list_response) = fixture.call_api(Method::GET, &path, None).await;
    assert_eq!(list_response.as_array().expect("keys").len(), 2);
    assert!(!list_response.to_string().contains("secret"));

    let key_path = format!("{path}/{}", created["access_key_id"].as_str().expect("an id"));
    assert_eq!(fixture.call_api(Method::DELETE, &key_path, None).await.0, StatusCode::NO_CONTENT);
    assert_eq!(fixture.fake_cell.lock().keys.len(), 1);
    assert_eq!(fixture.call_api(Method::DELETE, &key_path, None).await.0, StatusCode::NOT_FOUND);
}

#[tokio::test]
async fn account_creation_that_fails_in_cell_is_undone() {
    let fixture = ControlPlaneFixture::start().await;
    fixture.fake_cell.lock().forced_status = Some(StatusCode::BAD_REQUEST);
    let (status, response) = fixture.call_api(Method::POST, "/v1/accounts", account_body()).await;
    assert_eq!((status, error_code(&response)), (StatusCode::INTERNAL_SERVER_ERROR, "failed"));

    let (_, list_response) = fixture.call_api(Method::GET, "/v1/accounts", None).await;
    assert_eq!(list_response[0]["state"], Value::from("deleting"));
    let mut reconciler = crate::accounts::controller::AccountReconciler(fixture.cx.clone());
    let reconciliation = crate::context::per_cell_controller::run_once(&mut reconciler);
    fixture.fake_cell.lock().forced_status = None;
    reconciliation.await.expect("readable");
    assert_eq!(fixture.call_api(Method::GET, "/v1/accounts", None).await.1, Value::Array(Vec::new()));
    fixture.advance_clock(Duration::from_secs(1));
    create_account(&fixture).await;
}

#[tokio::test]
async fn limits_are_set_at_creation_and_later_and_reach_the_cell() {
    let fixture = ControlPlaneFixture::start().await;
    let body = json(r#"{ "name": "Ada", "email": "ada@example.com", "limits": { "write_requests": 50 } }"#);
    let (status, created) = fixture.call_api(Method::POST, "/v1/accounts", Some(body)).await;
    assert_eq!(status, StatusCode::CREATED, "{created}");

    let path = format!("/v1/accounts/{}", created["account_id"].as_str().expect("an id"));
    let (_, account) = fixture.call_api(Method::GET, &path, None).await;
    assert_eq!((&account["limits"]["write_requests"], &account["limits_in_force"]), (&50.into(), &true.into()));

    let cell_limits = |fixture: &ControlPlaneFixture| {
        fixture.fake_cell.lock().limits.values().next().copied().expect("the cell received the limits")
    };
    assert_eq!((cell_limits(&fixture).version, cell_limits(&fixture).limits.write_requests), (1, Some(50)));

    let limits_path = format!("{path}/limits");
    let (status, account) = fixture.call_api(Method::PUT, &limits_path, Some(json(r#"{ "list_requests": 7 }"#))).await;
    assert_eq!((status, &account["limits"]["list_requests"]), (StatusCode::OK, &7.into()), "{account}");
    assert_eq!(
        (cell_limits(&fixture).version, cell_limits(&fixture).limits.write_requests),
        (2, None),
        "an update replaces all limits"
    );

    let (status, response) = fixture.call_api(Method::PUT, &limits_path, Some(json(r#"{ "bytes_in": 1 }"#))).await;
    assert_eq!((status, error_code(&response)), (StatusCode::BAD_REQUEST, "invalid"));
    fixture.fake_cell.lock().forced_status = Some(StatusCode::FORBIDDEN);
    let (status, response) = fixture.call_api(Method::PUT, &limits_path, Some(json(r#"{ "weight": 20 }"#))).await;
    assert_eq!((status, error_code(&response)), (StatusCode::SERVICE_UNAVAILABLE, "outcome_unknown"));
    let (_, account) = fixture.call_api(Method::GET, &path, None).await;
    assert_eq!((&account["limits"]["weight"], &account["limits_in_force"]), (&20.into(), &false.into()));
}

#[tokio::test]
async fn cell_jobs_are_listed_by_node() {
    let fixture = ControlPlaneFixture::start().await;
    let (status, body) = fixture.call_api(Method::GET, "/v1/cells/c1/jobs", None).await;
    assert_eq!(status, StatusCode::OK, "{body}");
    assert_eq!(body[0]["jobs"]["now"], json("5"), "{body}");
    assert_eq!(fixture.call_api(Method::GET, "/v1/cells/c9/jobs", None).await.0, StatusCode::NOT_FOUND);
}
