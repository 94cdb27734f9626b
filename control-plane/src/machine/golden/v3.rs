//! Golden bytes of the formats that version 3 added.

use super::{GoldenLines, cell};
use crate::{
    directory::{
        command::{Command, CommandResult, Outcome, Rejection, SetSetting},
        record::setting::SettingsVersion,
    },
    settings::record::SettingRecord,
};
use bulkhead_api::{ConfiguredValues, PastValues, Rollout, SettingTarget, UpdatedCell};
use bulkhead_model::{
    Timestamp,
    settings::{SettingValue, Share, Value},
};
use std::collections::BTreeMap;

fn setting_value() -> SettingValue {
    SettingValue { value: Value::Number(300), shares: vec![Share { percent: 10, value: Value::Switch(true) }] }
}

fn record() -> SettingRecord {
    let choice = SettingValue::for_all_accounts(Value::Choice("off".into()));
    let cells = BTreeMap::from([(cell(), choice)]);
    let configured = ConfiguredValues { fleet: Some(setting_value()), waves: cells.clone(), cells };
    let rollout = Rollout {
        target: SettingTarget::Wave(vec![cell()]),
        to: None,
        updated_cells: vec![UpdatedCell { cell: cell(), ready: 3 }],
        remaining: vec![cell()],
        bake_seconds: 60,
        since: Timestamp(300),
        author: "ci".into(),
    };

    let history = vec![PastValues { values: configured.clone(), until: Timestamp(301), author: "ci".into() }];
    SettingRecord { version: 7, configured, rollout: Some(rollout), history, note: "n".into() }
}

fn commands() -> Vec<(&'static str, Command)> {
    let setting = || "s".to_owned();
    let set = |target, to| {
        Command::SetSetting(SetSetting { setting: setting(), target, to, expected_version: Some(7), bake_seconds: 60 })
    };
    vec![
        ("SetSetting.Fleet", set(SettingTarget::Fleet, Some(setting_value()))),
        ("SetSetting.Wave", set(SettingTarget::Wave(vec![cell()]), None)),
        ("SetSetting.Cell", set(SettingTarget::Cell(cell()), None)),
        ("StepSetting", Command::StepSetting { setting: setting(), expected_version: 7, ready_nodes: Some(3) }),
        ("FinishSetting", Command::FinishSetting { setting: setting(), expected_version: 7 }),
        (
            "RollBackSetting",
            Command::RollBackSetting { setting: setting(), expected_version: None, reason: Some("w".into()) },
        ),
    ]
}

#[test]
fn version_3_encodings_match_release() {
    let mut lines = GoldenLines::default();
    lines.add("Setting", &record());
    lines.add("SettingsVersion", &SettingsVersion(7));
    for (name, command) in commands() {
        lines.add_command(name, command);
    }

    lines.add("Outcome.Setting", &Outcome::Ok(CommandResult::Setting { version: 7 }));
    let setting = || "s".to_owned();
    for (name, rejection) in [
        ("SettingStale", Rejection::SettingStale { setting: setting(), expected: 6, version: 7 }),
        ("SettingUnderWay", Rejection::SettingUnderWay { setting: setting(), reached: 1, cells: 2 }),
        ("NoRollout", Rejection::NoRollout(setting())),
        ("NothingToRollBack", Rejection::NothingToRollBack(setting())),
        ("TooManyTargets", Rejection::TooManyTargets { targets: 2, max: 2 }),
    ] {
        lines.add(&format!("Outcome.{name}"), &Outcome::Err(rejection));
    }

    lines.assert_version(3);
    lines.assert_matches(include_str!("v3.txt"));
}
