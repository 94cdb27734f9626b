//! Tests of dynamic settings on a directory in memory: versions, stages and rollbacks.

use crate::{
    directory::command::{Command, CommandOutcome, CommandResult, Rejection, SetSetting},
    limits::{SETTING_HISTORY_KEPT, SETTING_OVERRIDES_MAX},
    machine::tests::{DirectoryFixture, cell_id},
    settings::{read, record::SettingRecord},
};
use bulkhead_api::SettingTarget;
use bulkhead_model::{
    CellId,
    settings::{SettingValue, Value},
};

const NAME: &str = "router.retry-percent";

fn fleet(cells: &[&str]) -> DirectoryFixture {
    DirectoryFixture { caller: Some("ci".into()), ..DirectoryFixture::with_cells(cells, 10) }
}

fn set_command(number: u64, target: SettingTarget, expected_version: Option<u64>, bake_seconds: u64) -> Command {
    let to = Some(SettingValue::for_all_accounts(Value::Number(number)));
    Command::SetSetting(SetSetting { setting: NAME.into(), target, to, expected_version, bake_seconds })
}

fn roll_back(expected_version: Option<u64>) -> Command {
    Command::RollBackSetting { setting: NAME.into(), expected_version, reason: None }
}

fn step(expected_version: u64) -> Command {
    Command::StepSetting { setting: NAME.into(), expected_version, ready_nodes: Some(3) }
}

fn record(fleet: &DirectoryFixture) -> SettingRecord {
    read::setting(&fleet.store, NAME).expect("readable").unwrap_or_default()
}

fn value(fleet: &DirectoryFixture) -> Option<Value> {
    record(fleet).configured.fleet.map(|setting_value| setting_value.value)
}

fn remaining_cells(fleet: &DirectoryFixture) -> Vec<CellId> {
    record(fleet).rollout.map(|rollout| rollout.remaining).unwrap_or_default()
}

fn stale_rejection(expected: u64, version: u64) -> CommandOutcome {
    Err(Rejection::SettingVersionMismatch { setting: NAME.into(), expected, version })
}

#[test]
fn stale_change_is_rejected_with_current_version() {
    let mut fleet = fleet(&["c1"]);
    assert_eq!(
        fleet.apply(set_command(1, SettingTarget::Fleet, Some(0), 0)),
        Ok(CommandResult::SettingChanged { version: 1 })
    );

    assert_eq!(fleet.apply(set_command(2, SettingTarget::Fleet, Some(0), 0)), stale_rejection(0, 1));
    let other_setting = SetSetting {
        setting: "other".into(),
        target: SettingTarget::Fleet,
        to: None,
        expected_version: Some(0),
        bake_seconds: 0,
    };

    assert_eq!(fleet.apply(Command::SetSetting(other_setting)), Ok(CommandResult::SettingChanged { version: 2 }));
    let result = fleet.apply(set_command(3, SettingTarget::Fleet, Some(1), 0));
    assert_eq!(
        result,
        Ok(CommandResult::SettingChanged { version: 3 }),
        "a change to another setting does not make the version stale"
    );

    assert_eq!(fleet.apply(roll_back(Some(1))), stale_rejection(1, 3));
    assert_eq!(value(&fleet), Some(Value::Number(3)));
}

#[test]
fn rollout_steps_through_cells_and_sets_value_only_when_finished() {
    let mut fleet = fleet(&["c2", "c1"]);
    fleet.apply_ok(set_command(1, SettingTarget::Fleet, None, 60));
    assert_eq!(remaining_cells(&fleet), [cell_id("c1"), cell_id("c2")]);

    let in_progress = Rejection::SettingRolloutInProgress { setting: NAME.into(), reached: 0, cells: 2 };
    assert_eq!(fleet.apply(set_command(2, SettingTarget::Fleet, None, 60)), Err(in_progress));
    assert_eq!(fleet.apply(step(1)), Ok(CommandResult::SettingChanged { version: 2 }));
    assert_eq!(fleet.apply(step(1)), stale_rejection(1, 2), "a step cannot be applied twice");

    let finish = |expected_version| Command::FinishSetting { setting: NAME.into(), expected_version };
    assert_eq!(fleet.apply(finish(2)), Err(Rejection::NoRollout(NAME.into())), "c2 has not been updated yet");
    fleet.apply_ok(step(2));
    assert_eq!(value(&fleet), None);
    fleet.apply_ok(finish(3));
    assert_eq!((value(&fleet), record(&fleet).rollout, record(&fleet).version), (Some(Value::Number(1)), None, 4));

    let entries = crate::directory::read::audit_entries(&fleet.store, 0, 100).expect("readable");
    let setting_entries: Vec<_> =
        entries.iter().filter(|(_, entry)| entry.target == format!("setting {NAME}")).collect();
    assert_eq!(
        setting_entries.iter().map(|(_, entry)| entry.action.as_str()).collect::<Vec<_>>(),
        ["SetSetting", "StepSetting", "StepSetting", "FinishSetting"]
    );
}

#[test]
fn rollback_reverts_running_rollout_then_earlier_changes() {
    let mut fleet = fleet(&["c1"]);
    for number in 1..=SETTING_HISTORY_KEPT as u64 + 2 {
        fleet.apply_ok(set_command(number, SettingTarget::Fleet, None, 0));
    }

    fleet.apply_ok(set_command(99, SettingTarget::Fleet, None, 60));
    let start_version = record(&fleet).version;
    fleet.apply_ok(step(start_version));
    fleet.apply_ok(roll_back(None));

    let last = SETTING_HISTORY_KEPT as u64 + 2;
    assert_eq!((value(&fleet), record(&fleet).rollout), (Some(Value::Number(last)), None));
    assert_eq!(record(&fleet).note, "rolled back by ci");
    for number in (2..last).rev() {
        fleet.apply_ok(roll_back(None));
        assert_eq!(value(&fleet), Some(Value::Number(number)));
    }
    assert_eq!(fleet.apply(roll_back(None)), Err(Rejection::NothingToRollBack(NAME.into())), "only so many are kept");
}

#[test]
fn wave_keeps_its_order_and_rejects_unknown_cells() {
    let mut fleet = fleet(&["c1", "c2", "c3"]);
    let wave = |names: &[&str]| SettingTarget::Wave(names.iter().map(|name| cell_id(name)).collect());
    assert_eq!(fleet.apply(set_command(1, wave(&["c2", "c9"]), None, 60)), Err(Rejection::NoSuchCell(cell_id("c9"))));
    fleet.apply_ok(set_command(1, wave(&["c3", "c1", "c3"]), None, 60));
    assert_eq!(remaining_cells(&fleet), [cell_id("c3"), cell_id("c1")]);
    fleet.apply_ok(roll_back(None));
    fleet.apply_ok(set_command(1, SettingTarget::Cell(cell_id("c2")), None, 60));
    assert_eq!(remaining_cells(&fleet), [cell_id("c2")]);
    fleet.apply_ok(roll_back(None));

    let cell_names: Vec<String> = (0..=SETTING_OVERRIDES_MAX).map(|n| format!("x{n}")).collect();
    let cell_names: Vec<&str> = cell_names.iter().map(String::as_str).collect();
    let result = fleet.apply(set_command(1, wave(&cell_names), None, 60));
    assert!(matches!(result, Err(Rejection::TooManySettingOverrides { max: SETTING_OVERRIDES_MAX, .. })), "{result:?}");

    let remove_value = SetSetting {
        setting: NAME.into(),
        target: SettingTarget::Cell(cell_id("c9")),
        to: None,
        expected_version: None,
        bake_seconds: 0,
    };

    fleet.apply_ok(Command::SetSetting(remove_value));
}
