//! The settings of this process: the last valid ones, in memory and on disk, kept up to date by polling the control plane.
//!
//! Settings that are older or not valid are refused, and the current ones stay in force. Without a control plane, a process goes on with the
//! settings that it had, even after a restart. Knows nothing of what a setting does.

mod saved;

use crate::{
    Env,
    client::{ClientError, Endpoints},
    limits::{SETTINGS_FULL_POLL_EVERY, SETTINGS_POLL, SETTINGS_TIMEOUT, SETTINGS_WAIT},
};
use arc_swap::ArcSwap;
use bulkhead_model::{
    AccountId, CellId,
    api::control_plane::SettingsFor,
    settings::{Hosts, Invalid, KNOWN, Kind, Reader, Setting, Settings, Value},
};
use futures::future::BoxFuture;
use http::Method;
use parking_lot::Mutex;
use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
};

/// Why settings are refused.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum NotTaken {
    #[error(
        "version {offered} is older than {have}; if the control plane was rebuilt, delete settings.json in the data directory and restart"
    )]
    Older { have: u64, offered: u64 },
    #[error("version {version} is not valid: {why}")]
    Invalid { version: u64, why: Invalid },
}

/// Why a poll failed.
#[derive(Debug, thiserror::Error)]
enum PollError {
    #[error("the control plane did not answer: {0}")]
    Call(#[from] ClientError),
    #[error(transparent)]
    NotTaken(#[from] NotTaken),
}

/// The settings of this process. Cheap to clone. The default value has every setting at its default.
#[derive(Debug, Clone, Default)]
pub struct Live(Arc<Shared>);

#[derive(Debug, Default)]
struct Shared {
    now: ArcSwap<Settings>,
    /// The settings in the last answer, which may have been refused or held back. They can still forbid hosts.
    offered: ArcSwap<Settings>,
    /// The directory in which they are saved; `None` when they are not.
    dir: Option<PathBuf>,
    /// The kind of this process, and its cell.
    reader: Option<(Reader, Option<CellId>)>,
    polls: AtomicU64,
    /// Whether the last poll succeeded and asked for a long poll.
    long_poll: AtomicBool,
    /// The published gauges: percentages by setting and variant.
    shown: Mutex<BTreeMap<(&'static str, String), u64>>,
}

impl Live {
    /// Starts with the settings saved below `dir`: those of a node with `cell`, else those of a router.
    pub fn open(dir: &Path, cell: Option<CellId>) -> Self {
        let (settings, is_usable) = match saved::load(dir) {
            Ok(found) => (found.unwrap_or_default(), true),
            Err(error) => {
                tracing::error!(%error, "starting with every setting at its default");
                (Settings::default(), false)
            }
        };
        let is_valid = settings.check().inspect_err(|error| tracing::error!(%error, "the saved settings are invalid"));
        let settings = if is_usable && is_valid.is_ok() { settings } else { Settings::default() };
        let reader = if cell.is_some() { Reader::Cells } else { Reader::Routers };
        let shared = Shared { dir: Some(dir.to_owned()), reader: Some((reader, cell)), ..Shared::default() };
        shared.now.store(Arc::new(settings));
        shared.show();
        Self(Arc::new(shared))
    }

    /// Polls the control plane for changes until the process stops.
    pub fn follow(self, control_plane: Endpoints, env: Env) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            let stopping = env.tasks.stopping();
            let mut was_well = true;
            while let Some(step) = stopping.run_until_cancelled(self.step(&control_plane, &env)).await {
                if let Err(error) = &step {
                    metrics::counter!("bulkhead_setting_poll_failures_total").increment(1);
                    if was_well {
                        tracing::warn!(%error, version = self.version(), "polling settings failed; keeping the current values");
                    }
                }
                was_well = step.is_ok();
                // Jitter: processes that started together must not poll together.
                let pause = SETTINGS_POLL / 2 + env.rng.jitter(SETTINGS_POLL);
                stopping.run_until_cancelled(env.clock.pause(pause)).await;
            }
        })
    }

    /// Polls once, and saves new settings.
    async fn step(&self, control_plane: &Endpoints, env: &Env) -> Result<(), PollError> {
        if self.poll(control_plane).await? {
            self.save(env).await;
        }
        Ok(())
    }

    /// Polls once. Returns whether there was a change.
    async fn poll(&self, control_plane: &Endpoints) -> Result<bool, PollError> {
        let cell = self.0.reader.as_ref().and_then(|(_, cell)| cell.as_ref());
        let cell = cell.map(|cell| format!("&cell={cell}")).unwrap_or_default();
        // After its upgrade, the control plane may send this process more settings under the same version.
        let polls = self.0.polls.fetch_add(1, Ordering::Relaxed) + 1;
        let known = if polls.is_multiple_of(SETTINGS_FULL_POLL_EVERY) { 0 } else { self.version() };
        // A control plane of an older build refuses `wait`, so the poll after a failure is an ordinary one.
        let waits = self.0.long_poll.swap(false, Ordering::Relaxed);
        let (wait, timeout) =
            if waits { ("&wait=true", SETTINGS_WAIT + SETTINGS_TIMEOUT) } else { ("", SETTINGS_TIMEOUT) };
        let path = format!("/v1/settings/for?known={known}{cell}{wait}");
        let answer: SettingsFor = control_plane.json(Method::GET, &path, None::<&()>, timeout).await?;
        self.0.long_poll.store(answer.long_poll, Ordering::Relaxed);

        let offered = answer.rules.clone().or(answer.held_back).unwrap_or_default();
        self.0.offered.store(Arc::new(Settings { version: answer.version, rules: offered }));

        let Some(rules) = answer.rules else { return Ok(false) };
        Ok(self.take(Settings { version: answer.version, rules })?)
    }

    /// Applies settings, unless they are older or not valid. Returns whether they changed anything.
    ///
    /// # Errors
    /// [`NotTaken`]; the current settings stay.
    pub fn take(&self, offered: Settings) -> Result<bool, NotTaken> {
        let have = self.version();
        if offered.version < have {
            return Err(NotTaken::Older { have, offered: offered.version });
        }
        offered.check().map_err(|why| NotTaken::Invalid { version: offered.version, why })?;
        if *self.0.now.load_full() == offered {
            return Ok(false);
        }
        tracing::info!(version = offered.version, before = have, "settings changed");
        self.0.now.store(Arc::new(offered));
        self.0.show();
        Ok(true)
    }

    async fn save(&self, env: &Env) {
        let (settings, Some(dir)) = (self.0.now.load_full(), self.0.dir.clone()) else { return };
        match env.tasks.blocking(move || saved::save(&dir, &settings)).await {
            Ok(Ok(())) => {}
            Ok(Err(error)) => tracing::error!(%error, "settings were not saved"),
            Err(error) => tracing::error!(%error, "saving settings did not finish"),
        }
    }

    /// The version in force.
    pub fn version(&self) -> u64 {
        self.0.now.load().version
    }

    fn value(&self, setting: &Setting, cell: Option<&CellId>, account: Option<AccountId>) -> Value {
        self.0.now.load().effective(setting, cell, account)
    }

    /// Whether a switch is on for an account of a cell. `false` for settings that are not switches.
    pub fn is_on(&self, setting: &Setting, cell: Option<&CellId>, account: Option<AccountId>) -> bool {
        self.value(setting, cell, account) == Value::Switch(true)
    }

    /// Whether a setting has a configured value, as opposed to its default.
    pub fn is_set(&self, setting: &Setting) -> bool {
        self.0.now.load().is_set(setting)
    }

    /// The value of a number. 0 for settings that are not numbers.
    pub fn number(&self, setting: &Setting, cell: Option<&CellId>) -> u64 {
        match self.value(setting, cell, None) {
            Value::Number(number) => number,
            Value::Switch(_) | Value::Choice(_) => 0,
        }
    }

    /// The word of a choice for an account of a cell. Empty for settings that are not choices.
    pub fn choice(&self, setting: &Setting, cell: Option<&CellId>, account: Option<AccountId>) -> &'static str {
        let Kind::Choice { of, default } = setting.kind else { return "" };
        match self.value(setting, cell, account) {
            Value::Choice(word) => of.iter().find(|known| **known == word).copied().unwrap_or(default),
            Value::Switch(_) | Value::Number(_) => default,
        }
    }

    /// The hosts that a setting names. None for settings of another kind. If a recovered control plane has another
    /// list, either may be the later one, so both must allow a host.
    pub fn hosts(&self, setting: &Setting) -> Hosts {
        let hosts_in = |settings: &Settings| match settings.effective(setting, None, None) {
            Value::Choice(hosts) => Hosts::parse(&hosts).unwrap_or_default(),
            Value::Switch(_) | Value::Number(_) => Hosts::default(),
        };

        let own = hosts_in(&self.0.now.load());
        let offered = self.0.offered.load();
        if offered.rules.contains_key(setting.name) { own.intersection(&hosts_in(&offered)) } else { own }
    }
}

impl Shared {
    /// Publishes a gauge for each variant: the percentage of the accounts that have it. Variants that are gone get 0.
    fn show(&self) {
        let Some((reader, cell)) = &self.reader else { return };
        let settings = self.now.load_full();
        let now = variants(&settings, *reader, cell.as_ref());
        let mut shown = self.shown.lock();
        for (setting, variant) in shown.keys().filter(|key| !now.contains_key(*key)) {
            metrics::gauge!("bulkhead_setting_info", "setting" => *setting, "variant" => variant.clone()).set(0.0);
        }
        for ((setting, variant), percent) in &now {
            let percent = f64::from(u32::try_from(*percent).unwrap_or(100));
            metrics::gauge!("bulkhead_setting_info", "setting" => *setting, "variant" => variant.clone()).set(percent);
        }
        metrics::gauge!("bulkhead_setting_version").set(settings.version as f64);
        *shown = now;
    }
}

/// The variants of each setting that `reader` reads, and the percentage of the accounts that have each. Pure.
fn variants(settings: &Settings, reader: Reader, cell: Option<&CellId>) -> BTreeMap<(&'static str, String), u64> {
    let mut variants = BTreeMap::new();
    for setting in KNOWN.into_iter().filter(|setting| setting.reader == reader) {
        let shares = settings.held(setting, cell).map(|held| held.shares.as_slice()).unwrap_or_default();
        let mut rest = 100_u64;
        for share in shares {
            rest = rest.saturating_sub(share.percent);
            *variants.entry((setting.name, share.value.to_string())).or_insert(0) += share.percent;
        }
        let value = settings.effective(setting, cell, None).to_string();
        *variants.entry((setting.name, value)).or_insert(0) += rest;
    }
    variants
}

#[cfg(test)]
mod tests;
