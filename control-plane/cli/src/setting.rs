//! `bulkhead setting`: settings that running routers and cells take up without a restart.

use super::{
    CliError, Connection, Output,
    operation::Wait,
    output::{facts, table, time},
};
use crate::endpoints::settings;
use bulkhead_control_plane::{
    limits::{BAKE_SECONDS, POLL_PAUSE},
    settings::rules::said_after,
};
use bulkhead_model::{
    CellId,
    api::control_plane::{RollBackSetting, SetSetting, Setting, Target},
    settings::{SettingValue, Share, Value},
};
use bulkhead_service::env::Clock;
use clap::{Args, Subcommand};
use std::{str::FromStr, time::Duration};

#[derive(Debug, Subcommand)]
pub enum Command {
    /// List all settings with their values and the next step of a change.
    #[command(after_help = "Example: bulkhead setting list")]
    List,
    /// Show a setting: allowed values, current values by cell, the progress of a change, and earlier values.
    #[command(after_help = "Example: bulkhead setting show router.second-tries")]
    Show { setting: String },
    /// Change a setting, in waves of cells. The change continues in the background, and is rolled back if a cell gets worse.
    #[command(
        after_help = "Example: bulkhead setting set router.second-tries off --share 10=reads --share 10=all --wave c1,c2"
    )]
    Set(Box<Set>),
    /// Undo the change in progress, or else the last change, on all cells at once.
    #[command(after_help = "Example: bulkhead setting rollback router.second-tries")]
    Rollback {
        setting: String,
        /// Refuse if the setting's version, shown by `show`, is not this one.
        #[arg(long, value_name = "VERSION")]
        expected_version: Option<u64>,
    },
}

#[derive(Debug, Args)]
pub struct Set {
    setting: String,
    /// New value, or `default` to remove the value set for the fleet, --cell or --wave.
    value: String,
    /// Give this percentage of the accounts another value, such as 10=reads. May be repeated.
    #[arg(long = "share", value_name = "PERCENT=VALUE")]
    shares: Vec<GivenShare>,
    /// Set the value for this cell only. It overrides a value set with --wave, which overrides the fleet's.
    #[arg(long, conflicts_with = "wave")]
    cell: Option<CellId>,
    /// Set the value for these cells only, and change them in this order.
    #[arg(long, value_delimiter = ',', value_name = "CELL,...")]
    wave: Vec<CellId>,
    /// Refuse if the setting's version, shown by `show`, is not this one. Required for a critical setting.
    #[arg(long, value_name = "VERSION")]
    expected_version: Option<u64>,
    /// Seconds to watch each cell before the next one is changed, 10 to 86400; 0 changes all cells at once.
    #[arg(long, default_value_t = BAKE_SECONDS)]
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
        let (percent, value) = parsed.ok_or_else(|| format!("{text:?} is not PERCENT=VALUE"))?;
        Ok(Self(Share { percent, value: value.into() }))
    }
}

impl Command {
    pub async fn run(self, api: &Connection) -> Result<Output, CliError> {
        match self {
            Self::List => {
                let all = api.call(settings::LIST).await?;
                let headings = ["setting", "fleet", "elsewhere", "version", "critical", "next"];
                Ok(Output::new(table(headings, all.iter().map(row), "There are no settings."), &all))
            }
            Self::Show { setting } => Ok(Output::of(text, &api.call(settings::SHOW.of(&setting)).await?)),
            Self::Set(set) => {
                let (name, wait) = (set.setting.clone(), set.wait);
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
    let (name, mut now, mut told) = (begun.name.clone(), begun, 0);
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
                Err(CliError::Refused(format!("{name} is not changed: {}", now.note)))
            };
        }
        if clock.now() >= deadline {
            let look = format!("it continues; `bulkhead setting show {name}` shows its progress");
            return Err(CliError::Refused(format!("not every cell has {name} after {} s: {look}", wait.wait)));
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
        if elsewhere == 0 { "-".into() } else { format!("{elsewhere} cells") },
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
        ("about", one.about.clone()),
        ("allowed", one.allowed.clone()),
        ("critical", if one.critical { "yes: a change says --expected-version" } else { "no" }.into()),
        ("version", one.version.to_string()),
        ("fleet", shown(one.said.fleet.as_ref())),
    ];
    all.extend(one.said.waves.iter().map(|(cell, held)| ("in a wave", format!("{cell}: {}", shown(Some(held))))));
    all.extend(one.said.cells.iter().map(|(cell, held)| ("cell", format!("{cell}: {}", shown(Some(held))))));
    if let Some(rollout) = &one.rollout {
        let to = shown(rollout.to.as_ref());
        let (reached, cells) = (rollout.reached.len(), rollout.reached.len() + rollout.left.len());
        all.push(("on its way", format!("{to}, {reached} of {cells} cells, by {}", rollout.by)));
    }
    all.push(("next", one.next.clone()));
    if !one.note.is_empty() {
        all.push(("note", one.note.clone()));
    }
    let was = one.history.iter().rev();
    all.extend(was.map(|was| ("before", format!("{}, until {}", shown(was.said.fleet.as_ref()), time(was.until)))));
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
