//! Tests of setting validation and of the effective value for a cell and an account.

use super::*;

fn account(n: u64) -> AccountId {
    AccountId::new(AccountId::FIRST + n).expect("in range")
}

fn cell(name: &str) -> CellId {
    name.parse().expect("a label")
}

fn shares(shares: &[(u64, &str)]) -> SettingValue {
    let share = |(percent, value): &(u64, &str)| PercentOverride { percent: *percent, value: (*value).into() };
    SettingValue { value: "off".into(), percent_overrides: shares.iter().map(share).collect() }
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
            error_for(&RETRY_PERCENT, SettingValue::for_all_accounts(Value::Number(11))),
            "is 11, but must be 0 to 10 (retries",
        ),
        (error_for(&RETRY_PERCENT, SettingValue::for_all_accounts("off".into())), "is off, but must be 0 to 10"),
        (error_for(&THROTTLE, SettingValue::for_all_accounts(Value::Number(1))), "is 1, but must be true or false"),
        (error_for(&HEDGED_REQUESTS, shares(&[(10, "some")])), "is some, but must be one of off, reads, all"),
        (
            error_for(&HEDGED_REQUESTS, shares(&[(60, "all"), (41, "reads")])),
            "is 41%, but each share must be 1% to 100%",
        ),
        (error_for(&HEDGED_REQUESTS, shares(&[(0, "all")])), "is 0%"),
        (error_for(&HEDGED_REQUESTS, shares(&[(1, "all"); 9])), "has 9 shares, but at most 8"),
        (
            error_for(&COMPACTION, SettingValue { value: "eager".into(), ..shares(&[]) }.with_share(10, "gentle")),
            "applies to a whole cell",
        ),
    ];

    for (error, expected_text) in cases {
        assert!(error.contains(expected_text), "{error}");
    }
    assert_eq!(HEDGED_REQUESTS.check(&shares(&[(60, "all"), (40, "reads")])), Ok(()));
}

impl SettingValue {
    fn with_share(mut self, percent: u64, value: &str) -> Self {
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
fn share_covers_its_percentage_and_keeps_accounts_when_it_grows() {
    let small = shares(&[(10, "all")]);
    let large = shares(&[(25, "all"), (25, "reads")]);
    let count = |configured: &SettingValue, value: &str| {
        let value_for = |n| configured.for_account(HEDGED_REQUESTS.name, Some(account(n))).to_string();
        (0..10_000).filter(|n| value_for(*n) == value).count()
    };

    assert!((900..1_100).contains(&count(&small, "all")), "{}", count(&small, "all"));
    for value in ["all", "reads"] {
        assert!((2_350..2_650).contains(&count(&large, value)), "{value}: {}", count(&large, value));
    }

    let share_value = Value::from("all");
    for n in 0..1_000 {
        let is_in_share =
            |configured: &SettingValue| configured.for_account(HEDGED_REQUESTS.name, Some(account(n))) == &share_value;
        assert!(!is_in_share(&small) || is_in_share(&large), "an account left a share that grew");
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
    let rule = SettingRule { fleet: Some(SettingValue::for_all_accounts(Value::Number(5))), cells };
    let mut settings = Settings { version: 1, rules: BTreeMap::from([(RETRY_PERCENT.name.to_owned(), rule)]) };
    let value_in_cell =
        |settings: &Settings, name: &str| settings.effective_value(&RETRY_PERCENT, Some(&cell(name)), None).to_string();
    assert_eq!(["c1", "c2", "c3"].map(|name| value_in_cell(&settings, name)), ["3", "10", "5"]);
    assert_eq!(settings.effective_value(&RETRY_PERCENT, None, None), Value::Number(5));
    assert_eq!(settings.effective_value(&COMPACTION, None, None), "normal".into());
    assert_eq!(settings.check(), Ok(()));
    settings.rules.insert("router.of-tomorrow".into(), SettingRule::default());
    assert_eq!(settings.check(), Ok(()), "an unknown setting is ignored");

    let invalid_rule = SettingRule {
        fleet: None,
        cells: BTreeMap::from([(cell("c9"), Some(SettingValue::for_all_accounts("x".into())))]),
    };
    settings.rules.insert(RETRY_PERCENT.name.into(), invalid_rule);
    assert!(settings.check().is_err());
    assert_eq!(value_in_cell(&settings, "c9"), "10", "an invalid value counts as the default");
}

#[test]
fn values_use_native_json_types() {
    let rule = SettingRule { fleet: Some(shares(&[(10, "all")])), cells: BTreeMap::new() };
    let text = serde_json::to_string(&rule).expect("plain values");
    assert_eq!(text, r#"{"fleet":{"value":"off","shares":[{"percent":10,"value":"all"}]},"cells":{}}"#);
    assert_eq!(serde_json::from_str::<SettingRule>(&text).ok(), Some(rule));
    let values: Vec<Value> = serde_json::from_str(r#"[true, 10, "10", "off"]"#).expect("values");
    assert_eq!(values, [Value::Switch(true), Value::Number(10), Value::Number(10), Value::Choice("off".into())]);
    assert_eq!(serde_json::to_string(&values).expect("plain values"), r#"[true,10,10,"off"]"#);
    assert!(serde_json::from_str::<Value>("-1").is_err() && serde_json::from_str::<Value>("null").is_err());
}
