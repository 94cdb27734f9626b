//! Saves the runtime settings to disk and loads them. The file is replaced atomically.

use crate::{durable, durable_dir};
use bulkhead_model::settings::Settings;
use serde::{Deserialize, Serialize};
use std::{fs, io, path::Path};

const FILE_NAME: &str = "settings.json";
/// The format of the file.
const FORMAT: u32 = 1;

#[derive(Serialize, Deserialize)]
struct SettingsFile {
    format: u32,
    settings: Settings,
}

/// Loads the settings that were last saved in `dir`, if any.
///
/// # Errors
/// Fails if the file exists but cannot be read.
pub fn load(dir: &Path) -> io::Result<Option<Settings>> {
    let text = match fs::read(dir.join(FILE_NAME)) {
        Ok(text) => text,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(error) => return Err(error),
    };

    let file: SettingsFile = serde_json::from_slice(&text)
        .map_err(|error| io::Error::new(io::ErrorKind::InvalidData, format!("{FILE_NAME}: {error}")))?;
    if file.format != FORMAT {
        let reason = format!("{FILE_NAME} has format {}; this build reads format {FORMAT}", file.format);
        return Err(io::Error::new(io::ErrorKind::InvalidData, reason));
    }
    Ok(Some(file.settings))
}

/// Saves settings in `dir`, which is created if necessary. When this returns, the file survives a crash.
///
/// # Errors
/// Fails if the file cannot be written. The previous file is kept.
pub fn save(dir: &Path, settings: &Settings) -> io::Result<()> {
    durable_dir::create_durably(dir)?;
    let file = SettingsFile { format: FORMAT, settings: settings.clone() };
    let text = serde_json::to_vec(&file).map_err(io::Error::other)?;
    durable::replace(&dir.join(FILE_NAME), durable::DEFAULT_MODE, &text)
}
