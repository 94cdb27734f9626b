//! Golden bytes of the records and commands that directory format 3 added. The labels in the golden file never change,
//! so some are former names of types and variants.

use super::{GoldenLines, sample_cell_id};
use crate::{
    directory::{
        command::{Command, CommandOutcome, CommandResult, Rejection, SetSetting},
        record::setting::SettingsVersion,
    },
    settings::record::SettingRecord,
};
use bulkhead_api::{ConfiguredValues, PastValues, SettingRollout, SettingTarget, UpdatedCell};
use bulkhead_model::{
    Timestamp,
    settings::{PercentOverride, SettingValue, Value},
};
use std::collections::BTreeMap;

fn setting_value() -> SettingValue {
    SettingValue {
        value: Value::Number(300),
        percent_overrides: vec![PercentOverride { percent: 10, value: Value::Switch(true) }],
    }
}

fn setting_record() -> SettingRecord {
    let choice = SettingValue::for_all_accounts(Value::Choice("off".into()));
    let cells = BTreeMap::from([(sample_cell_id(), choice)]);
    let configured =
        ConfiguredValues { fleet: Some(setting_value()), wave_overrides: cells.clone(), cell_overrides: cells };
    let rollout = SettingRollout {
        target: SettingTarget::OrderedCells(vec![sample_cell_id()]),
        new_value: None,
        updated_cells: vec![UpdatedCell { cell: sample_cell_id(), ready_nodes: 3 }],
        remaining_cells: vec![sample_cell_id()],
        bake_seconds: 60,
        last_step_at: Timestamp(300),
        author: "ci".into(),
    };

    let history = vec![PastValues { values: configured.clone(), replaced_at: Timestamp(301), author: "ci".into() }];
    SettingRecord { version: 7, configured, rollout: Some(rollout), history, last_change_description: "n".into() }
}

fn commands() -> Vec<(&'static str, Command)> {
    let setting = || "s".to_owned();
    let set = |target, to| {
        Command::SetSetting(SetSetting { setting: setting(), target, to, expected_version: Some(7), bake_seconds: 60 })
    };
    vec![
        ("SetSetting.Fleet", set(SettingTarget::Fleet, Some(setting_value()))),
        ("SetSetting.Wave", set(SettingTarget::OrderedCells(vec![sample_cell_id()]), None)),
        ("SetSetting.Cell", set(SettingTarget::Cell(sample_cell_id()), None)),
        (
            "StepSetting",
            Command::AdvanceSettingRollout { setting: setting(), expected_version: 7, ready_nodes: Some(3) },
        ),
        ("FinishSetting", Command::FinishSettingRollout { setting: setting(), expected_version: 7 }),
        (
            "RollBackSetting",
            Command::RollBackSetting { setting: setting(), expected_version: None, reason: Some("w".into()) },
        ),
    ]
}

#[test]
fn directory_format_3_encodings_match_release() {
    let mut lines = GoldenLines::default();
    lines.add("Setting", &setting_record());
    lines.add("SettingsVersion", &SettingsVersion(7));
    for (name, command) in commands() {
        lines.add_command(name, command);
    }

    lines.add("Outcome.Setting", &CommandOutcome::Ok(CommandResult::SettingChanged { version: 7 }));
    let setting = || "s".to_owned();
    for (name, rejection) in [
        ("SettingStale", Rejection::SettingVersionMismatch { setting: setting(), expected: 6, version: 7 }),
        (
            "SettingUnderWay",
            Rejection::SettingRolloutInProgress { setting: setting(), updated_cells: 1, total_cells: 2 },
        ),
        ("NoRollout", Rejection::NoRollout(setting())),
        ("NothingToRollBack", Rejection::NothingToRollBack(setting())),
        ("TooManyTargets", Rejection::TooManySettingOverrides { overrides: 2, max: 2 }),
    ] {
        lines.add(&format!("Outcome.{name}"), &CommandOutcome::Err(rejection));
    }

    lines.assert_matches(include_str!("v3.txt"));
}
