//! Saves the routing table on disk, so that a router can start and serve while the control plane is down.
//!
//! The current file format, format 2, is the table's [`binary`] form, which is written and read incrementally. Format 1
//! was JSON, and is read only if there is no file in format 2.

use super::atomic_file;
use bulkhead_model::{
    RoutingTable,
    routing::{MalformedTable, binary},
};
use serde::Deserialize;
use std::{
    fs::{self, File},
    io::{self, Read as _},
    path::{Path, PathBuf},
};

/// The name of the file in format 2.
const FILE_NAME: &str = "routing.table";
/// The name of the file in format 1.
const FILE_NAME_V1: &str = "routing.json";
const READ_BUFFER_BYTES: usize = 1 << 20;

#[derive(Deserialize)]
struct SavedTableV1 {
    format: u32,
    table: RoutingTable,
}

/// Why the saved table cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum SavedTableError {
    #[error("{} cannot be used: {reason}", file.display())]
    Io { file: PathBuf, reason: io::Error },
    #[error("{} is not a routing table: {reason}", file.display())]
    Malformed { file: PathBuf, reason: String },
    #[error("{} has format {found}; expected format 1", file.display())]
    UnsupportedFormat { file: PathBuf, found: u32 },
}

/// Loads the table saved in `dir`. Returns `None` if there is none.
///
/// # Errors
/// Fails if the file exists and cannot be read.
pub fn load(dir: &Path) -> Result<Option<RoutingTable>, SavedTableError> {
    let file = dir.join(FILE_NAME);
    match File::open(&file) {
        Ok(reader) => read(&file, reader).map(Some),
        Err(error) if error.kind() == io::ErrorKind::NotFound => load_v1(dir),
        Err(reason) => Err(SavedTableError::Io { file, reason }),
    }
}

fn read(file: &Path, mut reader: File) -> Result<RoutingTable, SavedTableError> {
    let malformed =
        |reason: MalformedTable| SavedTableError::Malformed { file: file.to_owned(), reason: reason.to_string() };
    let mut decoder = binary::Decoder::new(&RoutingTable::default());
    let mut buffer = vec![0; READ_BUFFER_BYTES];
    loop {
        let bytes_read =
            reader.read(&mut buffer).map_err(|reason| SavedTableError::Io { file: file.to_owned(), reason })?;
        if bytes_read == 0 {
            return decoder.finish().map_err(malformed);
        }
        decoder.push(&buffer[..bytes_read]).map_err(malformed)?;
    }
}

fn load_v1(dir: &Path) -> Result<Option<RoutingTable>, SavedTableError> {
    let file = dir.join(FILE_NAME_V1);
    let bytes = match fs::read(&file) {
        Ok(bytes) => bytes,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(reason) => return Err(SavedTableError::Io { file, reason }),
    };

    match serde_json::from_slice::<SavedTableV1>(&bytes) {
        Ok(saved) if saved.format == 1 => Ok(Some(saved.table)),
        Ok(saved) => Err(SavedTableError::UnsupportedFormat { file, found: saved.format }),
        Err(reason) => Err(SavedTableError::Malformed { file, reason: reason.to_string() }),
    }
}

/// Saves the table in `dir`, which is created if missing. The file is durable when this returns.
///
/// # Errors
/// Fails if the file cannot be written. The previous file then remains.
pub fn save(dir: &Path, table: &RoutingTable) -> Result<(), SavedTableError> {
    atomic_file::replace_file(dir, FILE_NAME, binary::encode(table))
        .map_err(|reason| SavedTableError::Io { file: dir.join(FILE_NAME), reason })
}

#[cfg(test)]
mod tests {
    use super::*;
    use bulkhead_model::AccountId;

    fn table() -> RoutingTable {
        let mut table = RoutingTable { version: 7, ..RoutingTable::default() };
        table.buckets.insert("b".into(), AccountId::new(AccountId::FIRST).expect("in range"));
        table
    }

    #[test]
    fn saved_table_round_trips() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let nested_dir = dir.path().join("not/there/yet");
        assert!(load(&nested_dir).expect("no table").is_none());
        save(&nested_dir, &RoutingTable::default()).expect("writable");
        save(&nested_dir, &table()).expect("writable");
        assert_eq!(load(&nested_dir).expect("a table"), Some(table()));
    }

    #[test]
    fn format_1_stays_readable() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let golden =
            r#"{"format":1,"table":{"version":7,"cells":{},"accounts":{},"buckets":{"b":"100000000000"},"keys":{}}}"#;
        fs::write(dir.path().join(FILE_NAME_V1), golden).expect("writable");
        assert_eq!(load(dir.path()).expect("a table"), Some(table()));
        let newer = RoutingTable { version: 8, ..table() };
        save(dir.path(), &newer).expect("writable");
        assert_eq!(load(dir.path()).expect("a table"), Some(newer), "format 2 takes precedence");
    }

    #[test]
    fn torn_write_leaves_previous_table() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        save(dir.path(), &table()).expect("writable");
        fs::write(dir.path().join(format!("{FILE_NAME}.tmp")), "BHRT").expect("writable");
        assert_eq!(load(dir.path()).expect("a table"), Some(table()));
    }

    #[test]
    fn error_names_invalid_table_file() {
        for (name, content) in [
            (FILE_NAME, "BHRT"),
            (FILE_NAME, ""),
            (FILE_NAME_V1, "{"),
            (FILE_NAME_V1, r#"{"format":2,"table":{"version":7,"cells":{},"accounts":{},"buckets":{},"keys":{}}}"#),
        ] {
            let dir = tempfile::tempdir().expect("a temporary directory");
            fs::write(dir.path().join(name), content).expect("writable");
            let error = load(dir.path()).expect_err("not usable").to_string();
            assert!(error.contains(name), "{error}");
        }
    }
}
