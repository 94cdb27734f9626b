//! `bulkhead setting`: changes the settings of routers and cells without a restart.

use super::{
    CliError, Connection, Output,
    operation::WaitOption,
    output::{format_time, key_value_lines, render_table},
};
use crate::endpoints::settings;
use bulkhead_api::{
    RollBackSetting, SetSetting, Setting, SettingTarget, limits::BAKE_SECONDS_DEFAULT, values_after_change,
};
use bulkhead_hosting::limits::POLL_INTERVAL;
use bulkhead_model::{
    CellId,
    settings::{PercentOverride, SettingValue, Value},
    text::{format_count, format_duration},
};
use bulkhead_service::env::Clock;
use clap::{Args, Subcommand};
use std::{str::FromStr, time::Duration};

#[derive(Debug, Subcommand)]
pub enum Command {
    /// List all settings and their values.
    #[command(after_help = "Example: bulkhead setting list")]
    List,
    /// Show a setting's allowed values, current values and history.
    #[command(after_help = "Example: bulkhead setting show router.second-tries")]
    Show {
        /// Name of the setting, as shown by `bulkhead setting list`.
        setting: String,
    },
    /// Change a setting.
    ///
    /// The change is applied to the cells in waves and continues in the background. It is rolled back automatically if
    /// a cell's service degrades.
    #[command(
        after_help = "Example: bulkhead setting set router.second-tries off --share 10=reads --share 10=all --wave \
            c1,c2"
    )]
    Set(Box<SetCommand>),
    /// Roll back the most recent change to a setting.
    ///
    /// The rollback applies to all cells at once. It also works on a change that is still in progress.
    #[command(after_help = "Example: bulkhead setting rollback router.second-tries")]
    Rollback {
        /// Name of the setting, as shown by `bulkhead setting list`.
        setting: String,
        /// Fail unless the setting is at this version, as shown by `bulkhead setting show`.
        #[arg(long, value_name = "VERSION")]
        expected_version: Option<u64>,
    },
}

#[derive(Debug, Args)]
pub struct SetCommand {
    /// Name of the setting, as shown by `bulkhead setting list`.
    setting: String,
    /// New value, or `default` to remove the value set for the fleet, --cell or --wave.
    value: String,
    /// Use a different value for a percentage of accounts, such as 10=reads. May be repeated.
    #[arg(long = "share", value_name = "PERCENT=VALUE")]
    shares: Vec<PercentOverrideOption>,
    /// Set the value for this cell only.
    ///
    /// A value set with --cell overrides one set with --wave. Both override the fleet-wide value.
    #[arg(long, conflicts_with = "wave")]
    cell: Option<CellId>,
    /// Set the value for these cells only, and change them in this order.
    #[arg(long, value_delimiter = ',', value_name = "CELL,...")]
    wave: Vec<CellId>,
    /// Fail unless the setting is at this version. Required for critical settings.
    #[arg(long, value_name = "VERSION")]
    expected_version: Option<u64>,
    /// Seconds to monitor each wave before starting the next (10 to 86400). Use 0 to change all cells at once.
    #[arg(long, value_name = "SECONDS", default_value_t = BAKE_SECONDS_DEFAULT)]
    bake_seconds: u64,
    #[command(flatten)]
    wait: WaitOption,
}

/// A `--share` option, such as `10=reads`, which gives a percentage of the accounts a different value.
#[derive(Debug, Clone, PartialEq, Eq)]
struct PercentOverrideOption(PercentOverride);

impl FromStr for PercentOverrideOption {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let parsed = text.split_once('=').and_then(|(percent, value)| Some((percent.parse().ok()?, value)));
        let (percent, value) =
            parsed.ok_or_else(|| format!("expected PERCENT=VALUE, such as 10=reads, but got {text:?}"))?;
        Ok(Self(PercentOverride { percent, value: value.into() }))
    }
}

impl Command {
    pub async fn run(self, api: &Connection) -> Result<Output, CliError> {
        match self {
            Self::List => {
                let all_settings = api.call(settings::LIST).await?;
                let headings = ["setting", "value", "overrides", "version", "critical", "next step"];
                Ok(Output::new(
                    render_table(headings, all_settings.iter().map(setting_row), "There are no settings."),
                    &all_settings,
                ))
            }
            Self::Show { setting } => {
                Ok(Output::formatted(format_setting, &api.call(settings::SHOW.with_ids(&setting)).await?))
            }
            Self::Set(set) => {
                let name = set.setting.clone();
                let wait = set.wait;
                let updated_setting =
                    watch(api, api.call_with_body(settings::SET.with_ids(&name), &set.into_request()).await?, wait)
                        .await?;
                Ok(Output::formatted(format_setting, &updated_setting))
            }
            Self::Rollback { setting, expected_version } => {
                let updated_setting = api
                    .call_with_body(settings::ROLL_BACK.with_ids(&setting), &RollBackSetting { expected_version })
                    .await?;
                Ok(Output::formatted(format_setting, &updated_setting))
            }
        }
    }
}

impl SetCommand {
    fn into_request(self) -> SetSetting {
        let target = match self.cell {
            Some(cell) => SettingTarget::Cell(cell),
            None if self.wave.is_empty() => SettingTarget::Fleet,
            None => SettingTarget::OrderedCells(self.wave),
        };

        SetSetting {
            value: Some(self.value).filter(|value| value != "default").map(|value| value.as_str().into()),
            percent_overrides: self
                .shares
                .into_iter()
                .map(|PercentOverrideOption(percent_override)| percent_override)
                .collect(),
            target,
            expected_version: self.expected_version,
            bake_seconds: Some(self.bake_seconds),
        }
    }
}

/// Waits for a change to reach every cell and prints each step on standard error. A change that is rolled back is an
/// error.
pub async fn watch(api: &Connection, initial_setting: Setting, wait: WaitOption) -> Result<Setting, CliError> {
    let clock = Clock::system();
    let deadline = clock.now() + Duration::from_secs(wait.wait);
    let Some(rollout) = initial_setting.rollout.clone().filter(|_| wait.wait > 0) else { return Ok(initial_setting) };
    let expected_values =
        values_after_change(initial_setting.values.clone(), &rollout.target, rollout.new_value.as_ref());
    let name = initial_setting.name.clone();
    let mut setting = initial_setting;
    let mut last_printed_version = 0;

    loop {
        if setting.version != last_printed_version {
            eprintln!("{name}: {}", setting.last_change_description);
            last_printed_version = setting.version;
        }

        if setting.rollout.is_none() {
            let is_applied = setting.values == expected_values;
            return if is_applied {
                Ok(setting)
            } else {
                Err(CliError::Failed(format!("{name} was not changed: {}", setting.last_change_description)))
            };
        }

        if clock.now() >= deadline {
            let timeout = format_duration(Duration::from_secs(wait.wait));
            let advice = format!("Check its progress with `bulkhead setting show {name}`.");
            return Err(CliError::Failed(format!(
                "the change to {name} is still in progress after {timeout}. {advice}"
            )));
        }

        tokio::time::sleep(POLL_INTERVAL).await;
        setting = api.call(settings::SHOW.with_ids(&name)).await?;
    }
}

fn setting_row(setting: &Setting) -> [String; 6] {
    let override_count = setting.values.wave_overrides.len() + setting.values.cell_overrides.len();
    [
        setting.name.clone(),
        format_value(setting.values.fleet.as_ref(), &setting.default),
        if override_count == 0 { "-".into() } else { format_count(override_count, "cell") },
        setting.version.to_string(),
        if setting.critical { "yes" } else { "-" }.into(),
        setting.next_step.clone(),
    ]
}

/// Formats a setting's value, followed by the overrides that apply to a percentage of the accounts, such as
/// `off, 10% reads`.
fn format_value(configured: Option<&SettingValue>, default: &Value) -> String {
    let Some(SettingValue { value, percent_overrides }) = configured else {
        return format!("{default} (default)");
    };
    let override_texts = percent_overrides
        .iter()
        .map(|percent_override| format!(", {}% {}", percent_override.percent, percent_override.value));
    std::iter::once(value.to_string()).chain(override_texts).collect()
}

fn format_setting(setting: &Setting) -> String {
    let format_or_default = |value: Option<&SettingValue>| format_value(value, &setting.default);
    let mut rows = vec![
        ("setting", setting.name.clone()),
        ("description", setting.description.clone()),
        ("allowed", setting.allowed_values.clone()),
        ("critical", if setting.critical { "yes; changes require --expected-version" } else { "no" }.into()),
        ("version", setting.version.to_string()),
        ("value", format_or_default(setting.values.fleet.as_ref())),
    ];

    rows.extend(
        setting
            .values
            .wave_overrides
            .iter()
            .map(|(cell, value)| ("wave override", format!("{cell}: {}", format_or_default(Some(value))))),
    );

    rows.extend(
        setting
            .values
            .cell_overrides
            .iter()
            .map(|(cell, value)| ("cell override", format!("{cell}: {}", format_or_default(Some(value))))),
    );

    if let Some(rollout) = &setting.rollout {
        let new_value = format_or_default(rollout.new_value.as_ref());
        let updated_cells = rollout.updated_cells.len();
        let total_cells = rollout.updated_cells.len() + rollout.remaining_cells.len();
        rows.push((
            "changing to",
            format!(
                "{new_value} (applied to {updated_cells} of {}, started by {})",
                format_count(total_cells, "cell"),
                rollout.author
            ),
        ));
    }

    rows.push(("next step", setting.next_step.clone()));
    if !setting.last_change_description.is_empty() {
        rows.push(("note", setting.last_change_description.clone()));
    }

    let history = setting.history.iter().rev();
    rows.extend(history.map(|entry| {
        (
            "previously",
            format!("{}, until {}", format_or_default(entry.values.fleet.as_ref()), format_time(entry.replaced_at)),
        )
    }));
    key_value_lines(&rows)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn share_option_accepts_only_percent_equals_value() {
        let parsed_override =
            |percent, value: &str| Ok(PercentOverrideOption(PercentOverride { percent, value: value.into() }));
        assert_eq!("10=reads".parse(), parsed_override(10, "reads"));
        assert_eq!("5=true".parse(), parsed_override(5, "true"));
        for invalid in ["reads", "10", "=reads", "x=reads"] {
            assert!(invalid.parse::<PercentOverrideOption>().is_err(), "{invalid}");
        }
    }

    #[test]
    fn formatted_value_shows_percent_overrides_and_labels_defaults() {
        let value = SettingValue {
            value: "off".into(),
            percent_overrides: vec![PercentOverride { percent: 10, value: "reads".into() }],
        };
        assert_eq!(format_value(Some(&value), &"all".into()), "off, 10% reads");
        assert_eq!(format_value(None, &"all".into()), "all (default)");
    }
}
