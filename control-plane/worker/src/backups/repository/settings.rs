//! Stores the fleet's settings next to its backups, because accounts depend on some of them.

use super::{BackupError, BackupRepository, chain::damaged_error};
use bulkhead_model::{Timestamp, settings::SettingValue};
use bulkhead_service::cipher::RecordCipher;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

const SETTINGS_PREFIX: &str = "settings/";

/// The fleet-wide values that are not defaults, by the name of their setting.
pub type SavedSettings = BTreeMap<String, SettingValue>;

#[derive(Default, Serialize, Deserialize)]
struct SettingsFile {
    settings: SavedSettings,
    /// The number of the [claim](super::claims) under which the file was written.
    claim: Option<u32>,
    /// The time of the backup that added the file.
    #[serde(default)]
    at: Timestamp,
}

fn settings_file(number: u32) -> String {
    format!("{SETTINGS_PREFIX}{number:08}.settings")
}

impl BackupRepository {
    /// Adds a file with the settings of the backup taken at `at`, unless they are the latest in the target.
    ///
    /// # Errors
    /// Fails if the target cannot be read or written.
    pub async fn save_settings(&self, settings: &SavedSettings, at: Timestamp) -> Result<(), BackupError> {
        let last_number = self.last_settings_number().await?;
        let last_file = self.read_settings(last_number).await?.filter(|file| file.settings == *settings);
        if let Some(last_file) = last_file
            && !self.is_disowned(last_file.claim).await?
        {
            return Ok(());
        }

        let file = settings_file(last_number.map_or(0, |number| number.saturating_add(1)));
        let plaintext = serde_json::to_vec(&SettingsFile { settings: settings.clone(), claim: self.claim, at })
            .expect("plain data");
        let cipher = RecordCipher::new(&self.keys.all_file_keys(SETTINGS_PREFIX)[0]);
        let ciphertext = cipher.encrypt(&self.env.rng, &file, &plaintext);

        match self.write(&file, ciphertext.into(), None).await {
            // The backup of another account may have created the file first.
            Err(error) if self.last_settings_number().await? == last_number => Err(error),
            Ok(()) | Err(_) => Ok(()),
        }
    }

    /// Returns the settings of the latest backup, or of the latest one up to the second `until`.
    ///
    /// # Errors
    /// Fails if the target cannot be read, or if the latest file is damaged.
    pub async fn load_settings(&self, until: Option<Timestamp>) -> Result<SavedSettings, BackupError> {
        let mut number = self.last_settings_number().await?;
        loop {
            let file = self.read_settings(number).await?;
            let file = file.ok_or_else(|| damaged_error(&settings_file(number.unwrap_or(0))))?;
            let is_selected = until.is_none_or(|until| file.at.unix_seconds() <= until.unix_seconds());
            if is_selected && !self.is_disowned(file.claim).await? {
                return Ok(file.settings);
            }
            number = number.and_then(|number| number.checked_sub(1));
        }
    }

    async fn last_settings_number(&self) -> Result<Option<u32>, BackupError> {
        let names = self.store.list(SETTINGS_PREFIX).await?;
        Ok(names.iter().filter_map(|name| name.strip_suffix(".settings")?.parse().ok()).max())
    }

    /// Returns `None` if the file is damaged. A target without such files has the default settings.
    async fn read_settings(&self, number: Option<u32>) -> Result<Option<SettingsFile>, BackupError> {
        let Some(file) = number.map(settings_file) else { return Ok(Some(SettingsFile::default())) };
        let ciphertext = self.store.read_range(&file, None).await?.unwrap_or_default();
        let keys = self.keys.all_file_keys(SETTINGS_PREFIX);
        let plaintext = keys.iter().find_map(|key| RecordCipher::new(key).decrypt(&file, &ciphertext));
        Ok(plaintext.and_then(|plaintext| serde_json::from_slice(&plaintext).ok()))
    }
}
