//! Golden bytes of the formats that version 3 added.

use super::{Lines, cell};
use crate::{
    directory::{
        command::{Command, Done, Outcome, Refusal, SetSetting},
        record::setting::SettingsVersion,
    },
    settings::record::SettingRecord,
};
use bulkhead_api::{ConfiguredValues, PastValues, Rollout, Target, UpdatedCell};
use bulkhead_model::{
    Timestamp,
    settings::{SettingValue, Share, Value},
};
use std::collections::BTreeMap;

fn held() -> SettingValue {
    SettingValue { value: Value::Number(300), shares: vec![Share { percent: 10, value: Value::Switch(true) }] }
}

fn record() -> SettingRecord {
    let word = SettingValue::everyone(Value::Choice("off".into()));
    let cells = BTreeMap::from([(cell(), word)]);
    let said = ConfiguredValues { fleet: Some(held()), waves: cells.clone(), cells };
    let rollout = Rollout {
        target: Target::Wave(vec![cell()]),
        to: None,
        reached: vec![UpdatedCell { cell: cell(), ready: 3 }],
        left: vec![cell()],
        bake_seconds: 60,
        since: Timestamp(300),
        by: "ci".into(),
    };
    let history = vec![PastValues { said: said.clone(), until: Timestamp(301), by: "ci".into() }];
    SettingRecord { version: 7, said, rollout: Some(rollout), history, note: "n".into() }
}

fn commands() -> Vec<(&'static str, Command)> {
    let setting = || "s".to_owned();
    let set = |target, to| {
        Command::SetSetting(SetSetting { setting: setting(), target, to, expected: Some(7), bake_seconds: 60 })
    };
    vec![
        ("SetSetting.Fleet", set(Target::Fleet, Some(held()))),
        ("SetSetting.Wave", set(Target::Wave(vec![cell()]), None)),
        ("SetSetting.Cell", set(Target::Cell(cell()), None)),
        ("StepSetting", Command::StepSetting { setting: setting(), seen: 7, ready: Some(3) }),
        ("FinishSetting", Command::FinishSetting { setting: setting(), seen: 7 }),
        ("RollBackSetting", Command::RollBackSetting { setting: setting(), expected: None, why: Some("w".into()) }),
    ]
}

#[test]
fn everything_that_version_3_brought_has_the_bytes_it_was_released_with() {
    let mut lines = Lines::default();
    lines.add("Setting", &record());
    lines.add("SettingsVersion", &SettingsVersion(7));
    for (name, command) in commands() {
        lines.command(name, command);
    }
    lines.add("Outcome.Setting", &Outcome::Ok(Done::Setting { version: 7 }));
    let setting = || "s".to_owned();
    for (name, refusal) in [
        ("SettingStale", Refusal::SettingStale { setting: setting(), expected: 6, version: 7 }),
        ("SettingUnderWay", Refusal::SettingUnderWay { setting: setting(), reached: 1, cells: 2 }),
        ("NoRollout", Refusal::NoRollout(setting())),
        ("NothingToRollBack", Refusal::NothingToRollBack(setting())),
        ("TooManyTargets", Refusal::TooManyTargets { targets: 2, max: 2 }),
    ] {
        lines.add(&format!("Outcome.{name}"), &Outcome::Err(refusal));
    }
    lines.assert_version(3);
    lines.assert_pinned(include_str!("v3.txt"));
}
