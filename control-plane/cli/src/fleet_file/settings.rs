//! Plans the fleet-wide values of settings. Values for single cells and for shares of accounts are kept.

use super::{
    plan::{Action, Plan},
    source::Source,
};
use crate::CliError;
use bulkhead_api::{
    SetSetting, Setting, SettingTarget,
    limits::{BAKE_SECONDS_MAX, BAKE_SECONDS_MIN},
};
use bulkhead_model::{
    api::declarations::{Decision, Merge, digest},
    settings::{SettingValue, Value as Scalar, find_setting},
};
use toml::{Table, Value};

const BAKE_SECONDS: &str = "bake_seconds";

#[derive(Default)]
pub struct DesiredSettings {
    bake_seconds: Option<u64>,
    /// The position, name and value of each setting. `None` is the default value.
    values: Vec<(String, String, Option<Scalar>)>,
}

pub fn parse(source: &Source, table: &Table) -> Result<DesiredSettings, CliError> {
    let mut desired = DesiredSettings::default();
    let mut entries: Vec<(Vec<&str>, &Value)> = Vec::new();
    for (key, value) in table.iter() {
        if key == BAKE_SECONDS {
            let seconds = value.as_integer().and_then(|seconds| u64::try_from(seconds).ok());
            let is_valid = |seconds: &u64| *seconds == 0 || (BAKE_SECONDS_MIN..=BAKE_SECONDS_MAX).contains(seconds);
            let reason = format!("expected {BAKE_SECONDS_MIN} to {BAKE_SECONDS_MAX}, or 0 to change all cells at once");
            let seconds = seconds.filter(is_valid).ok_or_else(|| source.error(&["settings", BAKE_SECONDS], reason))?;
            desired.bake_seconds = Some(seconds);
        } else if let Some(group) = value.as_table() {
            // Without quotes, a name such as cell.compaction is a key in a table.
            entries.extend(group.iter().map(|(name, value)| (vec!["settings", key.as_str(), name.as_str()], value)));
        } else {
            entries.push((vec!["settings", key.as_str()], value));
        }
    }

    for (keys, value) in entries {
        let name = keys[1..].join(".");
        let setting =
            find_setting(&name).ok_or_else(|| source.error(&keys, "no such setting; see `bulkhead setting list`"))?;
        if desired.values.iter().any(|(_, other_name, _)| *other_name == name) {
            return Err(source.error(&keys, "the setting appears twice"));
        }

        let text = match value {
            Value::String(text) => text.clone(),
            Value::Integer(_) | Value::Boolean(_) => value.to_string(),
            _ => return Err(source.error(&keys, format!("expected {}", setting.kind))),
        };
        let scalar = (text != "default").then(|| Scalar::from(text.as_str()));
        if let Some(scalar) = &scalar {
            setting
                .check(&SettingValue::for_all_accounts(scalar.clone()))
                .map_err(|error| source.error(&keys, error))?;
        }
        desired.values.push((source.position(&keys), name, scalar));
    }

    Ok(desired)
}

pub fn plan(desired: DesiredSettings, current: &[Setting], merge: &mut Merge, plan: &mut Plan) {
    let scalar_of = |configured: &Option<SettingValue>| configured.as_ref().map(|configured| configured.value.clone());
    let format_value = |value: &Option<Scalar>| value.as_ref().map_or_else(|| "default".into(), Scalar::to_string);
    for (position, name, value) in desired.values {
        let error = |reason: &str| CliError::Failed(format!("{position}: {name} {reason}"));
        let Some(setting) = current.iter().find(|setting| setting.name == name) else {
            plan.errors.push(error("is not known to the control plane; upgrade the fleet first"));
            continue;
        };

        let old_value = scalar_of(&setting.values.fleet);
        let fleet_rollout = setting.rollout.as_ref().filter(|rollout| rollout.target == SettingTarget::Fleet);
        let next_value = fleet_rollout.map_or_else(|| old_value.clone(), |rollout| scalar_of(&rollout.new_value));
        match merge.decide(&format!("settings/{name}"), &digest(&value), next_value == value) {
            Decision::Matches if fleet_rollout.is_some() => {
                plan.add(position, None, Action::WaitForSetting(Box::new(setting.clone())));
                continue;
            }
            Decision::Matches => continue,
            Decision::Keep => {
                let values = format!("{}, but {} is declared", format_value(&next_value), format_value(&value));
                plan.differences.push(format!("settings: {name} is {values}"));
                continue;
            }
            Decision::Apply if setting.rollout.is_some() => {
                merge.take_staged();
                plan.errors
                    .push(error("is being changed; wait for that, or cancel it with `bulkhead setting rollback`"));
                continue;
            }
            Decision::Apply => {}
        }

        let description =
            format!("settings: set {name} to {} (was {})", format_value(&value), format_value(&old_value));
        let kept_value = setting.values.fleet.as_ref().filter(|_| value.is_some());
        let request = SetSetting {
            value,
            percent_overrides: kept_value.map(|kept| kept.percent_overrides.clone()).unwrap_or_default(),
            target: SettingTarget::Fleet,
            expected_version: Some(setting.version),
            bake_seconds: desired.bake_seconds,
        };
        plan.add(position, [description], Action::SetSetting(name, request));
        plan.record_with_last(merge);
    }
}
