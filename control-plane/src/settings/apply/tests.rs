//! Tests of dynamic settings on an in-memory directory: versions, rollouts and rollbacks.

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

const SETTING_NAME: &str = "router.retry-percent";

fn fixture(cells: &[&str]) -> DirectoryFixture {
    DirectoryFixture { caller: Some("ci".into()), ..DirectoryFixture::with_cells(cells, 10) }
}

fn set_command(number: u64, target: SettingTarget, expected_version: Option<u64>, bake_seconds: u64) -> Command {
    let new_value = Some(SettingValue::for_all_accounts(Value::Number(number)));
    Command::SetSetting(SetSetting {
        setting: SETTING_NAME.into(),
        target,
        to: new_value,
        expected_version,
        bake_seconds,
    })
}

fn unset_command(setting: &str, target: SettingTarget, expected_version: Option<u64>) -> Command {
    Command::SetSetting(SetSetting { setting: setting.into(), target, to: None, expected_version, bake_seconds: 0 })
}

fn roll_back_command(expected_version: Option<u64>) -> Command {
    Command::RollBackSetting { setting: SETTING_NAME.into(), expected_version, reason: None }
}

fn advance_command(expected_version: u64) -> Command {
    Command::AdvanceSettingRollout { setting: SETTING_NAME.into(), expected_version, ready_nodes: Some(3) }
}

fn setting_record(fixture: &DirectoryFixture) -> SettingRecord {
    read::setting(&fixture.store, SETTING_NAME).expect("readable").unwrap_or_default()
}

fn fleet_value(fixture: &DirectoryFixture) -> Option<Value> {
    setting_record(fixture).configured.fleet.map(|setting_value| setting_value.value)
}

fn remaining_cells(fixture: &DirectoryFixture) -> Vec<CellId> {
    setting_record(fixture).rollout.map(|rollout| rollout.remaining_cells).unwrap_or_default()
}

fn version_mismatch(expected: u64, version: u64) -> CommandOutcome {
    Err(Rejection::SettingVersionMismatch { setting: SETTING_NAME.into(), expected, version })
}

#[test]
fn stale_change_is_rejected_with_current_version() {
    let mut fixture = fixture(&["c1"]);
    assert_eq!(
        fixture.apply(set_command(1, SettingTarget::Fleet, Some(0), 0)),
        Ok(CommandResult::SettingChanged { version: 1 })
    );

    assert_eq!(fixture.apply(set_command(2, SettingTarget::Fleet, Some(0), 0)), version_mismatch(0, 1));
    let other_setting = unset_command("other", SettingTarget::Fleet, Some(0));
    assert_eq!(fixture.apply(other_setting), Ok(CommandResult::SettingChanged { version: 2 }));
    let result = fixture.apply(set_command(3, SettingTarget::Fleet, Some(1), 0));
    assert_eq!(
        result,
        Ok(CommandResult::SettingChanged { version: 3 }),
        "a change to another setting does not make the version stale"
    );

    assert_eq!(fixture.apply(roll_back_command(Some(1))), version_mismatch(1, 3));
    assert_eq!(fleet_value(&fixture), Some(Value::Number(3)));
}

#[test]
fn rollout_steps_through_cells_and_sets_value_only_when_finished() {
    let mut fixture = fixture(&["c2", "c1"]);
    fixture.apply_ok(set_command(1, SettingTarget::Fleet, None, 60));
    assert_eq!(remaining_cells(&fixture), [cell_id("c1"), cell_id("c2")]);

    let in_progress =
        Rejection::SettingRolloutInProgress { setting: SETTING_NAME.into(), updated_cells: 0, total_cells: 2 };
    assert_eq!(fixture.apply(set_command(2, SettingTarget::Fleet, None, 60)), Err(in_progress));
    assert_eq!(fixture.apply(advance_command(1)), Ok(CommandResult::SettingChanged { version: 2 }));
    assert_eq!(fixture.apply(advance_command(1)), version_mismatch(1, 2), "a step cannot be applied twice");

    let finish = |expected_version| Command::FinishSettingRollout { setting: SETTING_NAME.into(), expected_version };
    assert_eq!(fixture.apply(finish(2)), Err(Rejection::NoRollout(SETTING_NAME.into())), "c2 has not been updated yet");
    fixture.apply_ok(advance_command(2));
    assert_eq!(fleet_value(&fixture), None);
    fixture.apply_ok(finish(3));
    assert_eq!(
        (fleet_value(&fixture), setting_record(&fixture).rollout, setting_record(&fixture).version),
        (Some(Value::Number(1)), None, 4)
    );

    let entries = crate::directory::read::audit_entries(&fixture.store, 0, 100).expect("readable");
    let setting_entries: Vec<_> =
        entries.iter().filter(|(_, entry)| entry.target == format!("setting {SETTING_NAME}")).collect();
    assert_eq!(
        setting_entries.iter().map(|(_, entry)| entry.action.as_str()).collect::<Vec<_>>(),
        ["SetSetting", "StepSetting", "StepSetting", "FinishSetting"]
    );
}

#[test]
fn rollback_reverts_running_rollout_then_earlier_changes() {
    let mut fixture = fixture(&["c1"]);
    for number in 1..=SETTING_HISTORY_KEPT as u64 + 2 {
        fixture.apply_ok(set_command(number, SettingTarget::Fleet, None, 0));
    }

    fixture.apply_ok(set_command(99, SettingTarget::Fleet, None, 60));
    let start_version = setting_record(&fixture).version;
    fixture.apply_ok(advance_command(start_version));
    fixture.apply_ok(roll_back_command(None));

    let last_value = SETTING_HISTORY_KEPT as u64 + 2;
    assert_eq!((fleet_value(&fixture), setting_record(&fixture).rollout), (Some(Value::Number(last_value)), None));
    assert_eq!(setting_record(&fixture).last_change_description, "rolled back by ci");
    for number in (2..last_value).rev() {
        fixture.apply_ok(roll_back_command(None));
        assert_eq!(fleet_value(&fixture), Some(Value::Number(number)));
    }
    assert_eq!(
        fixture.apply(roll_back_command(None)),
        Err(Rejection::NothingToRollBack(SETTING_NAME.into())),
        "the history keeps a limited number of values"
    );
}

#[test]
fn wave_keeps_its_order_and_rejects_unknown_cells() {
    let mut fixture = fixture(&["c1", "c2", "c3"]);
    let wave = |names: &[&str]| SettingTarget::OrderedCells(names.iter().map(|name| cell_id(name)).collect());
    assert_eq!(fixture.apply(set_command(1, wave(&["c2", "c9"]), None, 60)), Err(Rejection::NoSuchCell(cell_id("c9"))));
    fixture.apply_ok(set_command(1, wave(&["c3", "c1", "c3"]), None, 60));
    assert_eq!(remaining_cells(&fixture), [cell_id("c3"), cell_id("c1")]);
    fixture.apply_ok(roll_back_command(None));
    fixture.apply_ok(set_command(1, SettingTarget::Cell(cell_id("c2")), None, 60));
    assert_eq!(remaining_cells(&fixture), [cell_id("c2")]);
    fixture.apply_ok(roll_back_command(None));

    let cell_names: Vec<String> = (0..=SETTING_OVERRIDES_MAX).map(|n| format!("x{n}")).collect();
    let cell_names: Vec<&str> = cell_names.iter().map(String::as_str).collect();
    let result = fixture.apply(set_command(1, wave(&cell_names), None, 60));
    assert!(matches!(result, Err(Rejection::TooManySettingOverrides { max: SETTING_OVERRIDES_MAX, .. })), "{result:?}");

    fixture.apply_ok(unset_command(SETTING_NAME, SettingTarget::Cell(cell_id("c9")), None));
}
