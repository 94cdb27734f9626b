//! Settings on disk. The file is replaced atomically.

use crate::{directory, durable};
use bulkhead_model::settings::Settings;
use serde::{Deserialize, Serialize};
use std::{fs, io, path::Path};

const NAME: &str = "settings.json";
/// The format of the file.
const FORMAT: u32 = 1;

#[derive(Serialize, Deserialize)]
struct Saved {
    format: u32,
    settings: Settings,
}

/// The settings that were saved last below `dir`, if any.
///
/// # Errors
/// When there is a file that cannot be read.
pub fn load(dir: &Path) -> io::Result<Option<Settings>> {
    let text = match fs::read(dir.join(NAME)) {
        Ok(text) => text,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(error) => return Err(error),
    };
    let saved: Saved = serde_json::from_slice(&text)
        .map_err(|error| io::Error::new(io::ErrorKind::InvalidData, format!("{NAME}: {error}")))?;
    if saved.format != FORMAT {
        let why = format!("{NAME} has format {}; this build reads format {FORMAT}", saved.format);
        return Err(io::Error::new(io::ErrorKind::InvalidData, why));
    }
    Ok(Some(saved.settings))
}

/// Saves settings below `dir`, which is created if necessary. When this returns, the file survives a crash.
///
/// # Errors
/// When the file cannot be written; the previous one stays.
pub fn save(dir: &Path, settings: &Settings) -> io::Result<()> {
    directory::make(dir)?;
    let saved = Saved { format: FORMAT, settings: settings.clone() };
    let text = serde_json::to_vec(&saved).map_err(io::Error::other)?;
    durable::replace(&dir.join(NAME), durable::ORDINARY, &text)
}
