//! The runtime settings of this process. The last valid settings are kept in memory and on disk, and are updated by
//! polling the control plane.
//!
//! Older or invalid settings are rejected, and the current ones stay in force. If the control plane is unreachable, a
//! process continues with the settings that it had, even after a restart. This module does not interpret individual
//! settings.

mod saved;

use crate::{
    Env,
    client::{ClientError, FailoverClient},
    limits::{SETTINGS_LONG_POLL_WAIT, SETTINGS_POLL_INTERVAL, SETTINGS_POLL_TIMEOUT, SETTINGS_POLLS_PER_FULL_FETCH},
};
use arc_swap::ArcSwap;
use bulkhead_model::{
    AccountId, CellId,
    api::control_plane::ProcessSettings,
    settings::{ALL_SETTINGS, HostAllowlist, InvalidSetting, Setting, SettingKind, SettingReader, Settings, Value},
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

/// The reason why new settings were rejected.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum SettingsRejection {
    #[error(
        "version {offered} is older than {current_version}; if the control plane was rebuilt, delete settings.json in \
         the data directory and restart"
    )]
    Older { current_version: u64, offered: u64 },
    #[error("version {version} is not valid: {reason}")]
    Invalid { version: u64, reason: InvalidSetting },
}

/// The reason why a poll failed.
#[derive(Debug, thiserror::Error)]
enum PollError {
    #[error("the control plane did not answer: {0}")]
    Call(#[from] ClientError),
    #[error(transparent)]
    Rejected(#[from] SettingsRejection),
}

/// The settings of this process. Cheap to clone. The default value has every setting at its default.
#[derive(Debug, Clone, Default)]
pub struct LiveSettings(Arc<Shared>);

#[derive(Debug, Default)]
struct Shared {
    current: ArcSwap<Settings>,
    /// The settings in the control plane's last response, even if they were not applied because this process rejected
    /// them or the control plane's directory was being recovered. [`LiveSettings::allowed_hosts`] still uses them to
    /// restrict the allowed hosts.
    last_received: ArcSwap<Settings>,
    /// The file system directory in which the settings are saved, or `None` if they are not saved.
    dir: Option<PathBuf>,
    /// The kind of this process (cell node or router), which determines the settings that apply to it, and the cell of
    /// a node.
    process_kind_and_cell: Option<(SettingReader, Option<CellId>)>,
    poll_count: AtomicU64,
    /// Whether the last poll succeeded and its response enabled long polling.
    use_long_poll: AtomicBool,
    /// The gauge values that were last published: the percentage of accounts for each setting and value.
    published_gauges: Mutex<BTreeMap<(&'static str, String), u64>>,
}

impl LiveSettings {
    /// Starts with the settings saved in `dir`. `cell` is the cell of a node, or `None` for a router.
    pub fn open(dir: &Path, cell: Option<CellId>) -> Self {
        let (settings, is_readable) = match saved::load(dir) {
            Ok(saved_settings) => (saved_settings.unwrap_or_default(), true),
            Err(error) => {
                tracing::error!(%error, "starting with every setting at its default");
                (Settings::default(), false)
            }
        };

        let validation =
            settings.check().inspect_err(|error| tracing::error!(%error, "the saved settings are invalid"));
        let settings = if is_readable && validation.is_ok() { settings } else { Settings::default() };
        let process_kind = if cell.is_some() { SettingReader::Cells } else { SettingReader::Routers };
        let shared = Shared {
            dir: Some(dir.to_owned()),
            process_kind_and_cell: Some((process_kind, cell)),
            ..Shared::default()
        };
        shared.current.store(Arc::new(settings));
        shared.publish_gauges();
        Self(Arc::new(shared))
    }

    /// Polls the control plane for changes until the process stops.
    pub fn poll_until_stopped(self, control_plane: FailoverClient, env: Env) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            let stop_token = env.tasks.stop_token();
            let mut did_last_poll_succeed = true;
            while let Some(result) = stop_token.run_until_cancelled(self.poll_and_save(&control_plane, &env)).await {
                if let Err(error) = &result {
                    metrics::counter!("bulkhead_setting_poll_failures_total").increment(1);
                    if did_last_poll_succeed {
                        tracing::warn!(%error, version = self.version(), "polling settings failed; keeping the current \
                            values");
                    }
                }

                did_last_poll_succeed = result.is_ok();
                // Jitter keeps processes that started together from polling at the same time.
                let pause = SETTINGS_POLL_INTERVAL / 2 + env.rng.jitter(SETTINGS_POLL_INTERVAL);
                stop_token.run_until_cancelled(env.clock.sleep_coarse(pause)).await;
            }
        })
    }

    /// Polls once, and saves new settings.
    async fn poll_and_save(&self, control_plane: &FailoverClient, env: &Env) -> Result<(), PollError> {
        if self.poll(control_plane).await? {
            self.save(env).await;
        }
        Ok(())
    }

    /// Polls once. Returns whether there was a change.
    async fn poll(&self, control_plane: &FailoverClient) -> Result<bool, PollError> {
        let cell = self.0.process_kind_and_cell.as_ref().and_then(|(_, cell)| cell.as_ref());
        let cell = cell.map(|cell| format!("&cell={cell}")).unwrap_or_default();
        // Occasionally request all settings even if this process has their current version number, because an upgraded
        // control plane may have additional settings under the same number.
        let poll_count = self.0.poll_count.fetch_add(1, Ordering::Relaxed) + 1;
        let known_version = if poll_count.is_multiple_of(SETTINGS_POLLS_PER_FULL_FETCH) { 0 } else { self.version() };

        // Clear the flag until this poll succeeds, so that the poll after a failure is an ordinary one.
        let is_long_poll = self.0.use_long_poll.swap(false, Ordering::Relaxed);
        let (wait_parameter, timeout) = if is_long_poll {
            ("&wait=true", SETTINGS_LONG_POLL_WAIT + SETTINGS_POLL_TIMEOUT)
        } else {
            ("", SETTINGS_POLL_TIMEOUT)
        };

        let path = format!("/v1/settings/for?known={known_version}{cell}{wait_parameter}");
        let response: ProcessSettings = control_plane.call_json(Method::GET, &path, None::<&()>, timeout).await?;
        self.0.use_long_poll.store(response.long_poll, Ordering::Relaxed);

        let received_values = response.scoped_values.clone().or(response.values_during_recovery).unwrap_or_default();
        self.0.last_received.store(Arc::new(Settings { version: response.version, scoped_values: received_values }));

        let Some(scoped_values) = response.scoped_values else { return Ok(false) };
        Ok(self.apply(Settings { version: response.version, scoped_values })?)
    }

    /// Applies settings, unless they are older or invalid. Returns whether they changed anything.
    ///
    /// # Errors
    /// Returns [`SettingsRejection`] for older or invalid settings. The current settings stay in force.
    pub fn apply(&self, new_settings: Settings) -> Result<bool, SettingsRejection> {
        let current_version = self.version();
        if new_settings.version < current_version {
            return Err(SettingsRejection::Older { current_version, offered: new_settings.version });
        }

        new_settings.check().map_err(|reason| SettingsRejection::Invalid { version: new_settings.version, reason })?;
        if *self.0.current.load_full() == new_settings {
            return Ok(false);
        }

        tracing::info!(version = new_settings.version, before = current_version, "settings changed");
        self.0.current.store(Arc::new(new_settings));
        self.0.publish_gauges();
        Ok(true)
    }

    async fn save(&self, env: &Env) {
        let (settings, Some(dir)) = (self.0.current.load_full(), self.0.dir.clone()) else { return };
        match env.tasks.run_blocking_work(move || saved::save(&dir, &settings)).await {
            Ok(Ok(())) => {}
            Ok(Err(error)) => tracing::error!(%error, "settings were not saved"),
            Err(error) => tracing::error!(%error, "saving settings did not finish"),
        }
    }

    /// Returns the version number of the settings that are in force.
    pub fn version(&self) -> u64 {
        self.0.current.load().version
    }

    fn value(&self, setting: &Setting, cell: Option<&CellId>, account: Option<AccountId>) -> Value {
        self.0.current.load().effective_value(setting, cell, account)
    }

    /// Returns whether an on/off setting is on for an account of a cell. Returns `false` for settings of other kinds.
    pub fn is_on(&self, setting: &Setting, cell: Option<&CellId>, account: Option<AccountId>) -> bool {
        self.value(setting, cell, account) == Value::Switch(true)
    }

    /// Whether a setting has a configured value, as opposed to its default.
    pub fn is_set(&self, setting: &Setting) -> bool {
        self.0.current.load().is_set_for_fleet(setting)
    }

    /// Returns the value of a numeric setting, or 0 for settings of other kinds.
    pub fn number(&self, setting: &Setting, cell: Option<&CellId>) -> u64 {
        match self.value(setting, cell, None) {
            Value::Number(number) => number,
            Value::Switch(_) | Value::Choice(_) => 0,
        }
    }

    /// Returns the selected option of a choice setting for an account of a cell. Empty for settings that are not
    /// choices.
    pub fn selected_option(
        &self,
        setting: &Setting,
        cell: Option<&CellId>,
        account: Option<AccountId>,
    ) -> &'static str {
        let SettingKind::Choice { options, default } = setting.kind else { return "" };
        match self.value(setting, cell, account) {
            Value::Choice(selected) => options.iter().find(|option| **option == selected).copied().unwrap_or(default),
            Value::Switch(_) | Value::Number(_) => default,
        }
    }

    /// Returns the host names that an allowlist setting allows, or none for settings of other kinds. If the control
    /// plane's last response had a different list that was not applied, as can happen after a recovery of the control
    /// plane, either list may be the newer one. A host must then be in both.
    pub fn allowed_hosts(&self, setting: &Setting) -> HostAllowlist {
        let hosts_in = |settings: &Settings| match settings.effective_value(setting, None, None) {
            Value::Choice(hosts) => HostAllowlist::parse(&hosts).unwrap_or_default(),
            Value::Switch(_) | Value::Number(_) => HostAllowlist::default(),
        };

        let current_hosts = hosts_in(&self.0.current.load());
        let last_received = self.0.last_received.load();
        if last_received.scoped_values.contains_key(setting.name) {
            current_hosts.intersection(&hosts_in(&last_received))
        } else {
            current_hosts
        }
    }
}

impl Shared {
    /// Publishes a gauge for each distinct value of a setting, with the percentage of accounts that have it. The gauges
    /// of values that are no longer in use are set to 0.
    fn publish_gauges(&self) {
        let Some((process_kind, cell)) = &self.process_kind_and_cell else { return };
        let settings = self.current.load_full();
        let percentages = account_percentages_by_value(&settings, *process_kind, cell.as_ref());
        let mut published_gauges = self.published_gauges.lock();
        for (setting, value) in published_gauges.keys().filter(|key| !percentages.contains_key(*key)) {
            metrics::gauge!("bulkhead_setting_info", "setting" => *setting, "variant" => value.clone()).set(0.0);
        }

        for ((setting, value), percent) in &percentages {
            let percent = f64::from(u32::try_from(*percent).unwrap_or(100));
            metrics::gauge!("bulkhead_setting_info", "setting" => *setting, "variant" => value.clone()).set(percent);
        }

        metrics::gauge!("bulkhead_setting_version").set(settings.version as f64);
        *published_gauges = percentages;
    }
}

/// For each setting that this kind of process reads, returns its distinct values and the percentage of accounts that
/// have each.
fn account_percentages_by_value(
    settings: &Settings,
    process_kind: SettingReader,
    cell: Option<&CellId>,
) -> BTreeMap<(&'static str, String), u64> {
    let mut percentages = BTreeMap::new();
    for setting in ALL_SETTINGS.into_iter().filter(|setting| setting.read_by == process_kind) {
        let percent_overrides = settings
            .configured_value(setting, cell)
            .map(|configured_value| configured_value.percent_overrides.as_slice())
            .unwrap_or_default();

        let mut remaining_percent = 100_u64;
        for percent_override in percent_overrides {
            remaining_percent = remaining_percent.saturating_sub(percent_override.percent);
            *percentages.entry((setting.name, percent_override.value.to_string())).or_insert(0) +=
                percent_override.percent;
        }

        let value = settings.effective_value(setting, cell, None).to_string();
        *percentages.entry((setting.name, value)).or_insert(0) += remaining_percent;
    }

    percentages
}

#[cfg(test)]
mod tests;
