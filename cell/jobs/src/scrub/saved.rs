//! Saves the progress of scrub. Without it, a node that restarts often would never read its last chunks.
//!
//! Only a hint: when it cannot be read or written, scrub starts over, and nothing else depends on it.

use bulkhead_cell_chunks::{ChunkId, extent::ExtentId};
use bulkhead_model::Timestamp;
use bulkhead_service::{durable, env::Tasks};
use serde::{Deserialize, Serialize};
use std::{fs, io, path::Path};

/// Version of the file format.
const VERSION: u32 = 1;

/// The saved progress.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Saved {
    /// When the last complete pass began.
    pub whole_since: Option<Timestamp>,
    /// When the running pass began, and the last chunk that it has read, with its extent.
    pub under_way: Option<(Timestamp, ExtentId, ChunkId)>,
}

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct File {
    version: u32,
    whole_since: Option<Timestamp>,
    /// When it began, and the blob (in hex) and the index of the last chunk.
    under_way: Option<(Timestamp, String, u32)>,
    /// The extent of that chunk. Older builds read in the order of ids, so their passes start over.
    extent: Option<u32>,
}

impl Saved {
    fn encode(&self) -> String {
        let under_way = self.under_way.map(|(began, _, done)| (began, format!("{:032x}", done.blob), done.index));
        let extent = self.under_way.map(|(_, extent, _)| extent.0);
        let file = File { version: VERSION, whole_since: self.whole_since, under_way, extent };
        serde_json::to_string(&file).expect("numbers and strings")
    }

    fn decode(text: &str) -> Option<Self> {
        let file: File = serde_json::from_str(text).ok().filter(|file: &File| file.version == VERSION)?;
        let under_way = match file.under_way.zip(file.extent) {
            Some(((began, blob, index), extent)) => {
                Some((began, ExtentId(extent), ChunkId { blob: u128::from_str_radix(&blob, 16).ok()?, index }))
            }
            None => None,
        };
        Some(Self { whole_since: file.whole_since, under_way })
    }

    /// Reads the saved progress; empty when it cannot be read.
    pub async fn load(path: &Path, tasks: &Tasks) -> Self {
        let path = path.to_owned();
        let read = tasks.blocking(move || fs::read_to_string(path)).await;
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
    /// When it cannot be written. The old file may still be there.
    pub async fn save(&self, path: &Path, tasks: &Tasks) -> io::Result<()> {
        let text = self.encode();
        let path = path.to_owned();
        let saved = tasks.blocking(move || durable::replace_unsynced(&path, text.as_bytes()));
        saved.await.map_err(io::Error::other)?
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn what_was_saved_is_read_and_anything_else_is_a_new_beginning() {
        let dir = tempfile::TempDir::new().expect("a temporary directory");
        let path = dir.path().join("scrub.json");
        let tasks = Tasks::default();
        assert_eq!(Saved::load(&path, &tasks).await, Saved::default());
        let done = ChunkId { blob: (7 << 64) | 9, index: 3 };
        let saved = Saved { whole_since: Some(Timestamp(5)), under_way: Some((Timestamp(6), ExtentId(4), done)) };
        saved.save(&path, &tasks).await.expect("writable");
        assert_eq!(Saved::load(&path, &tasks).await, saved);
        let frozen = r#"{"version":1,"whole_since":5,"under_way":[6,"00000000000000070000000000000009",3]}"#;
        assert_eq!(saved.encode(), frozen.replace('}', r#","extent":4}"#));
        assert_eq!(Saved::decode(frozen), Some(Saved { under_way: None, ..saved }), "the file of an older build");
        for nonsense in ["", "{}", &frozen.replace(":1,", ":2,"), &frozen[..40]] {
            fs::write(&path, nonsense).expect("writable");
            assert_eq!(Saved::load(&path, &tasks).await, Saved::default(), "{nonsense}");
        }
    }
}
