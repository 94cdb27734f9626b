//! Tests of how runtime settings are polled, applied, saved and loaded at startup.

use super::*;
use crate::{
    client::{Client, FailoverClient},
    http::{ListenerOptions, ServerHandle, serve},
};
use axum::{
    Json, Router,
    routing::{MethodRouter, get},
};
use bulkhead_model::settings::{
    HEDGED_REQUESTS, PercentOverride, ROUTER_RETRY_PERCENT, ScopedSettingValues, SettingValue,
};
use http::Uri;

fn settings(version: u64, setting: &Setting, value: SettingValue) -> Settings {
    let scoped_values = ScopedSettingValues { fleet: Some(value), cells: BTreeMap::new() };
    Settings { version, scoped_values: BTreeMap::from([(setting.name.to_owned(), scoped_values)]) }
}

fn retry_settings(version: u64, percent: u64) -> Settings {
    settings(version, &ROUTER_RETRY_PERCENT, SettingValue::for_all_accounts(Value::Number(percent)))
}

fn version_and_retry_percent(settings: &LiveSettings) -> (u64, u64) {
    (settings.version(), settings.number(&ROUTER_RETRY_PERCENT, None))
}

#[test]
fn invalid_or_older_settings_are_rejected_and_current_ones_kept() {
    let live_settings = LiveSettings::default();
    assert_eq!(live_settings.number(&ROUTER_RETRY_PERCENT, None), 10, "the default");
    assert_eq!(live_settings.apply(retry_settings(4, 5)), Ok(true));
    assert_eq!(live_settings.apply(retry_settings(4, 5)), Ok(false), "identical settings change nothing");
    assert!(matches!(live_settings.apply(retry_settings(5, 11)), Err(SettingsRejection::Invalid { version: 5, .. })));
    assert_eq!(
        live_settings.apply(retry_settings(3, 7)),
        Err(SettingsRejection::Older { current_version: 4, offered: 3 })
    );
    assert_eq!(version_and_retry_percent(&live_settings), (4, 5));
}

#[test]
fn choice_setting_is_split_among_accounts_by_percentage() {
    let live_settings = LiveSettings::default();
    let value = SettingValue {
        value: "off".into(),
        percent_overrides: vec![PercentOverride { percent: 50, value: "reads".into() }],
    };
    assert_eq!(live_settings.apply(settings(1, &HEDGED_REQUESTS, value)), Ok(true));

    let choice_for_account =
        |n| live_settings.selected_option(&HEDGED_REQUESTS, None, AccountId::new(AccountId::FIRST + n).ok());
    let reads_count = (0..1_000).filter(|n| choice_for_account(*n) == "reads").count();
    assert!(
        (400..600).contains(&reads_count) && (0..1_000).all(|n| ["reads", "off"].contains(&choice_for_account(n))),
        "{reads_count}"
    );
}

#[test]
fn gauges_report_the_percentage_of_accounts_per_setting_value() {
    let percent_override = |percent, value: &str| PercentOverride { percent, value: value.into() };
    let value = SettingValue {
        value: "off".into(),
        percent_overrides: vec![percent_override(10, "reads"), percent_override(20, "all"), percent_override(5, "off")],
    };
    let percentages = account_percentages_by_value(&settings(1, &HEDGED_REQUESTS, value), SettingReader::Routers, None);
    let percent_for = |setting: &Setting, value: &str| percentages.get(&(setting.name, value.to_owned())).copied();
    assert_eq!(
        ["reads", "all", "off"].map(|value| percent_for(&HEDGED_REQUESTS, value)),
        [Some(10), Some(20), Some(70)]
    );

    assert_eq!(percent_for(&ROUTER_RETRY_PERCENT, "10"), Some(100), "a default value is reported too");
    assert!(percentages.keys().all(|(setting, _)| setting.starts_with("router.")), "{percentages:?}");
}

async fn start_control_plane(env: &Env, settings_route: MethodRouter) -> (ServerHandle, FailoverClient) {
    let routes = Router::new().route("/v1/settings/for", settings_route);
    let server =
        serve(env, ([127, 0, 0, 1], 0).into(), ListenerOptions::new("test"), routes).await.expect("a free port");
    let client = FailoverClient::new(Client::new(None, None), &[server.address]);
    (server, client)
}

/// Sends one poll to a mock control plane that returns `response`. Returns the settings, the URI of the request, and
/// whether the poll succeeded.
async fn poll_once(dir: &Path, response: ProcessSettings) -> (LiveSettings, String, bool) {
    let env = Env::for_tests(1);
    let recorded_uri = Arc::new(Mutex::new(String::new()));
    let handler_uri = Arc::clone(&recorded_uri);
    let handler = async move |uri: Uri| {
        *handler_uri.lock() = uri.to_string();
        Json(response)
    };

    let (_server, control_plane) = start_control_plane(&env, get(handler)).await;
    let live_settings = LiveSettings::open(dir, Some("c1".parse().expect("a valid cell id")));
    let is_ok = live_settings.poll_and_save(&control_plane, &env).await.is_ok();
    let request_uri = recorded_uri.lock().clone();
    (live_settings, request_uri, is_ok)
}

#[tokio::test]
async fn last_valid_settings_are_saved_and_loaded_at_startup() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let settings_dir = dir.path().join("not/there/yet");
    assert_eq!(LiveSettings::open(&settings_dir, None).version(), 0, "nothing was saved");

    let response = |settings: Settings| ProcessSettings {
        version: settings.version,
        scoped_values: Some(settings.scoped_values),
        ..ProcessSettings::default()
    };

    let (live_settings, request_uri, is_ok) = poll_once(&settings_dir, response(retry_settings(7, 3))).await;
    assert_eq!((request_uri.as_str(), is_ok), ("/v1/settings/for?known=0&cell=c1", true));
    assert_eq!(version_and_retry_percent(&live_settings), (7, 3));

    let reopened = LiveSettings::open(&settings_dir, None);
    assert_eq!(version_and_retry_percent(&reopened), (7, 3), "the saved settings are loaded without a control plane");

    let (live_settings, request_uri, is_ok) = poll_once(&settings_dir, response(retry_settings(9, 99))).await;
    assert_eq!((request_uri.as_str(), is_ok), ("/v1/settings/for?known=7&cell=c1", false));
    assert_eq!(version_and_retry_percent(&live_settings), (7, 3), "invalid settings are rejected");

    assert_eq!(
        LiveSettings::open(&settings_dir, None).number(&ROUTER_RETRY_PERCENT, None),
        3,
        "invalid settings are not saved"
    );
}

#[tokio::test]
async fn full_poll_fetches_settings_added_under_the_same_version() {
    let env = Env::for_tests(1);
    let live_settings = LiveSettings::default();
    live_settings.apply(Settings { version: 7, ..Settings::default() }).expect("valid");

    let handler = async |uri: Uri| {
        Json(ProcessSettings {
            version: 7,
            scoped_values: (uri.query() != Some("known=7")).then(|| retry_settings(7, 3).scoped_values),
            ..ProcessSettings::default()
        })
    };

    let (_server, control_plane) = start_control_plane(&env, get(handler)).await;
    for _ in 0..crate::limits::SETTINGS_POLLS_PER_FULL_FETCH {
        live_settings.poll_and_save(&control_plane, &env).await.expect("a response");
    }
    assert_eq!(live_settings.number(&ROUTER_RETRY_PERCENT, None), 3);
}

#[test]
fn file_format_is_stable_and_invalid_file_falls_back_to_defaults() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    saved::save(dir.path(), &retry_settings(7, 3)).expect("writable");
    std::fs::write(dir.path().join("settings.json.tmp"), "{").expect("writable");
    assert_eq!(saved::load(dir.path()).expect("readable"), Some(retry_settings(7, 3)));

    let golden = r#"{"format":1,"settings":{"version":7,"rules":{"router.retry-percent":{"fleet":{"value":3,"shares":[]},"cells":{}}}}}"#;
    assert_eq!(std::fs::read_to_string(dir.path().join("settings.json")).expect("readable"), golden);
    for invalid_content in ["", "{", &golden.replace("\"format\":1", "\"format\":2"), &golden.replace(":3,", ":30,")] {
        std::fs::write(dir.path().join("settings.json"), invalid_content).expect("writable");
        let live_settings = LiveSettings::open(dir.path(), None);
        assert_eq!(
            version_and_retry_percent(&live_settings),
            (0, 10),
            "the defaults apply if the file contains {invalid_content}"
        );
    }
}

#[tokio::test]
async fn long_poll_is_sent_only_if_enabled_and_not_after_a_rejection() {
    let env = Env::for_tests(1);
    let live_settings = LiveSettings::default();
    let handler = async |uri: Uri| match uri.query() {
        Some("known=0&wait=true") => Err(http::StatusCode::BAD_REQUEST),
        Some(_) | None => Ok(Json(ProcessSettings { long_poll: true, ..ProcessSettings::default() })),
    };

    let (_server, control_plane) = start_control_plane(&env, get(handler)).await;
    for is_long_poll in [false, true, false] {
        assert_eq!(live_settings.poll_and_save(&control_plane, &env).await.is_err(), is_long_poll);
    }
}
