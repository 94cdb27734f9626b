//! `bulkhead setting`: changes the settings of routers and cells without a restart.

use super::{
    CliError, Connection, Output,
    operation::Wait,
    output::{facts, table, time},
};
use crate::endpoints::settings;
use bulkhead_api::{RollBackSetting, SetSetting, Setting, Target};
use bulkhead_control_plane::{
    limits::{BAKE_SECONDS, POLL_PAUSE},
    settings::rules::said_after,
};
use bulkhead_model::{
    CellId,
    settings::{SettingValue, Share, Value},
    text::{count, duration},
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
    /// The change is applied to the cells in waves and continues in the background. It is rolled back automatically if a cell's
    /// service degrades.
    #[command(
        after_help = "Example: bulkhead setting set router.second-tries off --share 10=reads --share 10=all --wave c1,c2"
    )]
    Set(Box<Set>),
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
pub struct Set {
    /// Name of the setting, as shown by `bulkhead setting list`.
    setting: String,
    /// New value, or `default` to remove the value set for the fleet, --cell or --wave.
    value: String,
    /// Use a different value for a percentage of accounts, such as 10=reads. May be repeated.
    #[arg(long = "share", value_name = "PERCENT=VALUE")]
    shares: Vec<GivenShare>,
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
    #[arg(long, value_name = "SECONDS", default_value_t = BAKE_SECONDS)]
    bake_seconds: u64,
    #[command(flatten)]
    wait: Wait,
}

/// A `--share` option, such as `10=reads`.
#[derive(Debug, Clone, PartialEq, Eq)]
struct GivenShare(Share);

impl FromStr for GivenShare {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let parsed = text.split_once('=').and_then(|(percent, value)| Some((percent.parse().ok()?, value)));
        let (percent, value) =
            parsed.ok_or_else(|| format!("expected PERCENT=VALUE, such as 10=reads, but got {text:?}"))?;
        Ok(Self(Share { percent, value: value.into() }))
    }
}

impl Command {
    pub async fn run(self, api: &Connection) -> Result<Output, CliError> {
        match self {
            Self::List => {
                let all = api.call(settings::LIST).await?;
                let headings = ["setting", "value", "overrides", "version", "critical", "next step"];
                Ok(Output::new(table(headings, all.iter().map(row), "There are no settings."), &all))
            }
            Self::Show { setting } => Ok(Output::of(text, &api.call(settings::SHOW.of(&setting)).await?)),
            Self::Set(set) => {
                let name = set.setting.clone();
                let wait = set.wait;
                let one = watch(api, api.send(settings::SET.of(&name), &set.wanted()).await?, wait).await?;
                Ok(Output::of(text, &one))
            }
            Self::Rollback { setting, expected_version } => {
                let one = api.send(settings::ROLL_BACK.of(&setting), &RollBackSetting { expected_version }).await?;
                Ok(Output::of(text, &one))
            }
        }
    }
}

impl Set {
    fn wanted(self) -> SetSetting {
        let target = match self.cell {
            Some(cell) => Target::Cell(cell),
            None if self.wave.is_empty() => Target::Fleet,
            None => Target::Wave(self.wave),
        };
        SetSetting {
            value: Some(self.value).filter(|value| value != "default").map(|value| value.as_str().into()),
            shares: self.shares.into_iter().map(|GivenShare(share)| share).collect(),
            target,
            expected_version: self.expected_version,
            bake_seconds: Some(self.bake_seconds),
        }
    }
}

/// Waits for a change to reach every cell and prints each step on standard error. A change that is rolled back is an error.
async fn watch(api: &Connection, begun: Setting, wait: Wait) -> Result<Setting, CliError> {
    let clock = Clock::system();
    let deadline = clock.now() + Duration::from_secs(wait.wait);
    let Some(change) = begun.rollout.clone().filter(|_| wait.wait > 0) else { return Ok(begun) };
    let wanted = said_after(begun.said.clone(), &change.target, change.to.as_ref());
    let name = begun.name.clone();
    let mut now = begun;
    let mut told = 0;
    loop {
        if now.version != told {
            eprintln!("{name}: {}", now.note);
            told = now.version;
        }
        if now.rollout.is_none() {
            let is_said = now.said == wanted;
            return if is_said {
                Ok(now)
            } else {
                Err(CliError::Refused(format!("{name} was not changed: {}", now.note)))
            };
        }
        if clock.now() >= deadline {
            let waited = duration(Duration::from_secs(wait.wait));
            let advice = format!("Check its progress with `bulkhead setting show {name}`.");
            return Err(CliError::Refused(format!(
                "the change to {name} is still in progress after {waited}. {advice}"
            )));
        }
        tokio::time::sleep(POLL_PAUSE).await;
        now = api.call(settings::SHOW.of(&name)).await?;
    }
}

fn row(one: &Setting) -> [String; 6] {
    let elsewhere = one.said.waves.len() + one.said.cells.len();
    [
        one.name.clone(),
        held(one.said.fleet.as_ref(), &one.default),
        if elsewhere == 0 { "-".into() } else { count(elsewhere, "cell") },
        one.version.to_string(),
        if one.critical { "yes" } else { "-" }.into(),
        one.next.clone(),
    ]
}

/// A value with its shares, such as `off, 10% reads`.
fn held(held: Option<&SettingValue>, default: &Value) -> String {
    let Some(SettingValue { value, shares }) = held else { return format!("{default} (default)") };
    let shares = shares.iter().map(|share| format!(", {}% {}", share.percent, share.value));
    std::iter::once(value.to_string()).chain(shares).collect()
}

fn text(one: &Setting) -> String {
    let shown = |of: Option<&SettingValue>| held(of, &one.default);
    let mut all = vec![
        ("setting", one.name.clone()),
        ("description", one.about.clone()),
        ("allowed", one.allowed.clone()),
        ("critical", if one.critical { "yes; changes require --expected-version" } else { "no" }.into()),
        ("version", one.version.to_string()),
        ("value", shown(one.said.fleet.as_ref())),
    ];
    all.extend(one.said.waves.iter().map(|(cell, held)| ("wave override", format!("{cell}: {}", shown(Some(held))))));
    all.extend(one.said.cells.iter().map(|(cell, held)| ("cell override", format!("{cell}: {}", shown(Some(held))))));
    if let Some(rollout) = &one.rollout {
        let to = shown(rollout.to.as_ref());
        let reached = rollout.reached.len();
        let cells = rollout.reached.len() + rollout.left.len();
        all.push((
            "changing to",
            format!("{to} (applied to {reached} of {}, started by {})", count(cells, "cell"), rollout.by),
        ));
    }
    all.push(("next step", one.next.clone()));
    if !one.note.is_empty() {
        all.push(("note", one.note.clone()));
    }
    let was = one.history.iter().rev();
    all.extend(was.map(|was| ("previously", format!("{}, until {}", shown(was.said.fleet.as_ref()), time(was.until)))));
    facts(&all)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_share_is_a_percentage_and_a_value_and_anything_else_is_refused() {
        let share = |percent, value: &str| Ok(GivenShare(Share { percent, value: value.into() }));
        assert_eq!("10=reads".parse(), share(10, "reads"));
        assert_eq!("5=true".parse(), share(5, "true"));
        for wrong in ["reads", "10", "=reads", "x=reads"] {
            assert!(wrong.parse::<GivenShare>().is_err(), "{wrong}");
        }
    }

    #[test]
    fn a_value_is_shown_with_its_shares_and_a_default_as_such() {
        let of = SettingValue { value: "off".into(), shares: vec![Share { percent: 10, value: "reads".into() }] };
        assert_eq!(held(Some(&of), &"all".into()), "off, 10% reads");
        assert_eq!(held(None, &"all".into()), "all (default)");
    }
}
