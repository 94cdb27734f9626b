//! Tests of setting validation and of the effective value for a cell and an account.

use super::*;

fn account(n: u64) -> AccountId {
    AccountId::new(AccountId::FIRST + n).expect("in range")
}

fn cell(name: &str) -> CellId {
    name.parse().expect("a valid name")
}

fn value_off_with_percent_overrides(overrides: &[(u64, &str)]) -> SettingValue {
    let to_override = |(percent, value): &(u64, &str)| PercentOverride { percent: *percent, value: (*value).into() };
    SettingValue { value: "off".into(), percent_overrides: overrides.iter().map(to_override).collect() }
}

#[test]
fn every_setting_has_valid_default_and_unique_name() {
    for setting in ALL_SETTINGS {
        assert!(setting.kind.allows(&setting.kind.default_value()), "{}", setting.name);
        assert_eq!(find_setting(setting.name), Some(setting), "the name is unique");
        assert!(setting.description.ends_with('.') && !setting.kind.to_string().is_empty(), "{}", setting.name);
        assert_eq!(
            setting.kind.default_value().to_string().parse(),
            Ok(setting.kind.default_value()),
            "the default round-trips through text"
        );

        assert!(
            setting.read_by == SettingReader::Routers || !setting.allows_percent_overrides,
            "only router settings can differ by account"
        );
    }
}

#[test]
fn invalid_value_error_describes_allowed_values() {
    let error_for = |setting: &Setting, configured: SettingValue| {
        setting.check(&configured).expect_err("the value is invalid").to_string()
    };
    let cases = [
        (
            error_for(&ROUTER_RETRY_PERCENT, SettingValue::for_all_accounts(Value::Number(11))),
            "is 11, but must be 0 to 10 (retries",
        ),
        (error_for(&ROUTER_RETRY_PERCENT, SettingValue::for_all_accounts("off".into())), "is off, but must be 0 to 10"),
        (
            error_for(&ACCOUNT_THROTTLING, SettingValue::for_all_accounts(Value::Number(1))),
            "is 1, but must be true or false",
        ),
        (
            error_for(&HEDGED_REQUESTS, value_off_with_percent_overrides(&[(10, "some")])),
            "is some, but must be one of off, reads, all",
        ),
        (
            error_for(&HEDGED_REQUESTS, value_off_with_percent_overrides(&[(60, "all"), (41, "reads")])),
            "is 41%, but each share must be 1% to 100%",
        ),
        (error_for(&HEDGED_REQUESTS, value_off_with_percent_overrides(&[(0, "all")])), "is 0%"),
        (
            error_for(&HEDGED_REQUESTS, value_off_with_percent_overrides(&[(1, "all"); 9])),
            "has 9 shares, but at most 8",
        ),
        (
            error_for(
                &COMPACTION_PACE,
                SettingValue { value: "eager".into(), ..value_off_with_percent_overrides(&[]) }
                    .with_percent_override(10, "gentle"),
            ),
            "applies to a whole cell",
        ),
    ];

    for (error, expected_text) in cases {
        assert!(error.contains(expected_text), "{error}");
    }
    assert_eq!(HEDGED_REQUESTS.check(&value_off_with_percent_overrides(&[(60, "all"), (40, "reads")])), Ok(()));
}

impl SettingValue {
    fn with_percent_override(mut self, percent: u64, value: &str) -> Self {
        self.percent_overrides.push(PercentOverride { percent, value: value.into() });
        self
    }
}

#[test]
fn account_percentiles_match_golden_vectors() {
    let percentiles = |setting: &str| [0, 1, 2, 4_242].map(|n| account_percentile(setting, account(n)));
    assert_eq!(percentiles("router.second-tries"), [97, 25, 4, 26]);
    assert_eq!(percentiles("router.throttle"), [52, 9, 39, 36]);
}

#[test]
fn override_covers_its_percentage_and_keeps_accounts_when_it_grows() {
    let small = value_off_with_percent_overrides(&[(10, "all")]);
    let large = value_off_with_percent_overrides(&[(25, "all"), (25, "reads")]);
    let count = |configured: &SettingValue, value: &str| {
        let value_for = |n| configured.for_account(HEDGED_REQUESTS.name, Some(account(n))).to_string();
        (0..10_000).filter(|n| value_for(*n) == value).count()
    };

    assert!((900..1_100).contains(&count(&small, "all")), "{}", count(&small, "all"));
    for value in ["all", "reads"] {
        assert!((2_350..2_650).contains(&count(&large, value)), "{value}: {}", count(&large, value));
    }

    let override_value = Value::from("all");
    for n in 0..1_000 {
        let is_overridden = |configured: &SettingValue| {
            configured.for_account(HEDGED_REQUESTS.name, Some(account(n))) == &override_value
        };
        assert!(
            !is_overridden(&small) || is_overridden(&large),
            "an account is no longer covered by an override that grew"
        );
    }

    assert_eq!(
        small.for_account(HEDGED_REQUESTS.name, None),
        &Value::from("off"),
        "the base value applies if no account is given"
    );
}

#[test]
fn cell_value_overrides_fleet_value_and_unset_means_default() {
    let cells =
        BTreeMap::from([(cell("c1"), Some(SettingValue::for_all_accounts(Value::Number(3)))), (cell("c2"), None)]);
    let scoped_values = ScopedSettingValues { fleet: Some(SettingValue::for_all_accounts(Value::Number(5))), cells };
    let mut settings =
        Settings { version: 1, scoped_values: BTreeMap::from([(ROUTER_RETRY_PERCENT.name.to_owned(), scoped_values)]) };
    let value_in_cell = |settings: &Settings, name: &str| {
        settings.effective_value(&ROUTER_RETRY_PERCENT, Some(&cell(name)), None).to_string()
    };
    assert_eq!(["c1", "c2", "c3"].map(|name| value_in_cell(&settings, name)), ["3", "10", "5"]);
    assert_eq!(settings.effective_value(&ROUTER_RETRY_PERCENT, None, None), Value::Number(5));
    assert_eq!(settings.effective_value(&COMPACTION_PACE, None, None), "normal".into());
    assert_eq!(settings.check(), Ok(()));
    settings.scoped_values.insert("router.of-tomorrow".into(), ScopedSettingValues::default());
    assert_eq!(settings.check(), Ok(()), "an unknown setting is ignored");

    let invalid_values = ScopedSettingValues {
        fleet: None,
        cells: BTreeMap::from([(cell("c9"), Some(SettingValue::for_all_accounts("x".into())))]),
    };
    settings.scoped_values.insert(ROUTER_RETRY_PERCENT.name.into(), invalid_values);
    assert!(settings.check().is_err());
    assert_eq!(value_in_cell(&settings, "c9"), "10", "an invalid value counts as the default");
}

#[test]
fn values_use_native_json_types() {
    let scoped_values =
        ScopedSettingValues { fleet: Some(value_off_with_percent_overrides(&[(10, "all")])), cells: BTreeMap::new() };
    let text = serde_json::to_string(&scoped_values).expect("plain values");
    assert_eq!(text, r#"{"fleet":{"value":"off","shares":[{"percent":10,"value":"all"}]},"cells":{}}"#);
    assert_eq!(serde_json::from_str::<ScopedSettingValues>(&text).ok(), Some(scoped_values));
    let values: Vec<Value> = serde_json::from_str(r#"[true, 10, "10", "off"]"#).expect("values");
    assert_eq!(values, [Value::Switch(true), Value::Number(10), Value::Number(10), Value::Choice("off".into())]);
    assert_eq!(serde_json::to_string(&values).expect("plain values"), r#"[true,10,10,"off"]"#);
    assert!(serde_json::from_str::<Value>("-1").is_err() && serde_json::from_str::<Value>("null").is_err());
}
