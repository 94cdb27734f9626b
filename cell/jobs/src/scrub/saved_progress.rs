//! Saves the progress of scrub. Without it, a node that restarts often would never read its last chunks.
//!
//! The file is only a hint: if it cannot be read or written, scrub starts over, and nothing else depends on it.

use bulkhead_cell_chunks::{ChunkId, extent::ExtentId};
use bulkhead_model::Timestamp;
use bulkhead_service::{durable, env::Tasks};
use serde::{Deserialize, Serialize};
use std::{fs, io, path::Path};

/// Version of the file format.
const FILE_FORMAT_VERSION: u32 = 1;

/// The progress of scrub on one disk.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct SavedProgress {
    /// When the last complete pass started.
    pub verified_since: Option<Timestamp>,
    /// When the running pass started, and the last chunk that it has read, with its extent.
    pub in_progress: Option<(Timestamp, ExtentId, ChunkId)>,
}

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct ProgressFile {
    version: u32,
    #[serde(rename = "whole_since")]
    verified_since: Option<Timestamp>,
    /// When the running pass started, and the blob (in hex) and the index of the last chunk.
    #[serde(rename = "under_way")]
    in_progress: Option<(Timestamp, String, u32)>,
    /// The extent of that chunk. Files from older builds lack this field, because those builds read chunks in id order.
    /// Their unfinished passes start over.
    extent: Option<u32>,
}

impl SavedProgress {
    fn encode(&self) -> String {
        let in_progress = self
            .in_progress
            .map(|(started_at, _, last_chunk)| (started_at, format!("{:032x}", last_chunk.blob), last_chunk.index));
        let extent = self.in_progress.map(|(_, extent, _)| extent.0);
        let file =
            ProgressFile { version: FILE_FORMAT_VERSION, verified_since: self.verified_since, in_progress, extent };
        serde_json::to_string(&file).expect("the file contains only numbers and strings")
    }

    fn decode(text: &str) -> Option<Self> {
        let file: ProgressFile =
            serde_json::from_str(text).ok().filter(|file: &ProgressFile| file.version == FILE_FORMAT_VERSION)?;
        let in_progress = match file.in_progress.zip(file.extent) {
            Some(((started_at, blob, index), extent)) => {
                Some((started_at, ExtentId(extent), ChunkId { blob: u128::from_str_radix(&blob, 16).ok()?, index }))
            }
            None => None,
        };

        Some(Self { verified_since: file.verified_since, in_progress })
    }

    /// Reads the saved progress; empty when it cannot be read.
    pub async fn load(path: &Path, tasks: &Tasks) -> Self {
        let path = path.to_owned();
        let read = tasks.run_blocking_work(move || fs::read_to_string(path)).await;
        match read.unwrap_or_else(|error| Err(io::Error::other(error))) {
            Ok(text) => Self::decode(&text).unwrap_or_default(),
            Err(error) => {
                if error.kind() != io::ErrorKind::NotFound {
                    tracing::warn!(%error, "the progress of scrub cannot be read: it starts over");
                }
                Self::default()
            }
        }
    }

    /// Replaces the saved progress.
    ///
    /// # Errors
    /// Fails if the file cannot be written. The old file may then still exist.
    pub async fn save(&self, path: &Path, tasks: &Tasks) -> io::Result<()> {
        let text = self.encode();
        let path = path.to_owned();
        let write_task = tasks.run_blocking_work(move || durable::replace_unsynced(&path, text.as_bytes()));
        write_task.await.map_err(io::Error::other)?
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn saved_progress_round_trips_and_invalid_files_start_over() {
        let dir = tempfile::TempDir::new().expect("a temporary directory");
        let path = dir.path().join("scrub.json");
        let tasks = Tasks::default();
        assert_eq!(SavedProgress::load(&path, &tasks).await, SavedProgress::default());

        let last_chunk = ChunkId { blob: (7 << 64) | 9, index: 3 };
        let saved = SavedProgress {
            verified_since: Some(Timestamp(5)),
            in_progress: Some((Timestamp(6), ExtentId(4), last_chunk)),
        };

        saved.save(&path, &tasks).await.expect("writable");
        assert_eq!(SavedProgress::load(&path, &tasks).await, saved);
        let old_format = r#"{"version":1,"whole_since":5,"under_way":[6,"00000000000000070000000000000009",3]}"#;
        assert_eq!(saved.encode(), old_format.replace('}', r#","extent":4}"#));
        assert_eq!(
            SavedProgress::decode(old_format),
            Some(SavedProgress { in_progress: None, ..saved }),
            "the file of an older build"
        );

        for invalid in ["", "{}", &old_format.replace(":1,", ":2,"), &old_format[..40]] {
            fs::write(&path, invalid).expect("writable");
            assert_eq!(SavedProgress::load(&path, &tasks).await, SavedProgress::default(), "{invalid}");
        }
    }
}
