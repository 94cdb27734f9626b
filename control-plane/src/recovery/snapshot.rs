//! The file format of directory snapshots. Every later build can read it.
//!
//! ```text
//! header:    one line of JSON ([`Header`])
//! each row:  column family (1 byte), key length (4), key, value length (4), value
//! trailer:   0xFF, number of rows (8), SHA-256 of everything before (32)
//! ```
//! Numbers are big-endian. Each row is one record of the directory. Keys and values are encoded as in the directory,
//! and each value starts with its format version. The fleet id is in the header. A snapshot contains no secrets, and
//! omits two kinds of short-lived records: recent changes to the routing table, and the stored responses of idempotent
//! API requests.

use crate::directory::{
    command::recovery::ImportedRow,
    format,
    keys::{self, FAMILIES},
    read,
};
use bulkhead_model::{FleetId, Timestamp, upgrade_floor::DIRECTORY_FORMAT_FLOOR};
use bulkhead_raft_store::{StateReader, StoreError};
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};
use std::{
    fs::File,
    io::{self, BufRead, BufReader, Read as _, Write},
    path::{Path, PathBuf},
};

/// The value of [`Header::kind`].
const SNAPSHOT_KIND: &str = "bulkhead directory";
/// The version of the file layout. The records inside have their own format versions.
const FILE_FORMAT_VERSION: u32 = 1;
const END_MARKER: u8 = 0xFF;
/// The maximum header size. A file with a longer first line is not a snapshot.
const HEADER_BYTES_MAX: u64 = 4 << 10;
/// The maximum size of a key or value. It exceeds the size that one directory command can hold.
const FIELD_BYTES_MAX: u32 = 5 << 20;
const _: () = assert!(FIELD_BYTES_MAX as usize > bulkhead_raft_store::limits::RAFT_ENTRY_BYTES_MAX);

/// The first line of a snapshot.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Header {
    pub kind: String,
    pub format: u32,
    pub fleet: FleetId,
    /// The directory format version that a build must support to read the records.
    #[serde(rename = "records")]
    pub record_format: u8,
    pub build: String,
    #[serde(rename = "taken")]
    pub taken_at: Timestamp,
}

/// An error in writing or reading a snapshot.
#[derive(Debug, thiserror::Error)]
pub enum SnapshotError {
    #[error("{}: {reason}", file.display())]
    File { file: PathBuf, reason: io::Error },
    #[error("{} is not a snapshot of the directory", file.display())]
    NotASnapshot { file: PathBuf },
    #[error("{} was written by build {build} in a newer format; use that build or a later one", file.display())]
    NewerFormat { file: PathBuf, build: String },
    #[error("{} is truncated or damaged: {reason}. Use another snapshot", file.display())]
    Damaged { file: PathBuf, reason: String },
    #[error(transparent)]
    Store(#[from] StoreError),
    #[error("the fleet id has not been created yet; try again in a moment")]
    NoFleet,
}

/// Writes a snapshot of one consistent state.
///
/// # Errors
/// Fails if the state cannot be read or the snapshot cannot be written.
pub fn write(
    view: &dyn StateReader,
    build: &str,
    taken_at: Timestamp,
    writer: &mut dyn Write,
) -> Result<(), SnapshotError> {
    let fleet = read::fleet(view)?.ok_or(SnapshotError::NoFleet)?.id;
    let kind = SNAPSHOT_KIND.to_owned();
    // Declare the oldest format that every supported build reads, so that the snapshot is usable after a rollback.
    let record_format = DIRECTORY_FORMAT_FLOOR;
    let header = Header { kind, format: FILE_FORMAT_VERSION, fleet, record_format, build: build.into(), taken_at };
    let mut sink = HashingWriter { writer, hash: Sha256::new() };
    let file_error = |reason| SnapshotError::File { file: "the snapshot".into(), reason };
    let line = serde_json::to_string(&header).expect("the header is serializable as JSON");
    sink.write_all(format!("{line}\n").as_bytes()).map_err(file_error)?;

    let mut count = 0_u64;
    for family in
        FAMILIES.iter().filter(|family| **family != keys::ROUTING_CHANGES && **family != keys::IDEMPOTENT_REQUESTS)
    {
        let mut cursor = view.cursor(*family);
        cursor.seek(&[])?;
        while let Some((key, value)) = cursor.entry() {
            // A running rotation holds secrets, which must not leave the control plane's hosts.
            if *family != keys::META || ![keys::FLEET_RECORD_KEY, keys::SECRET_ROTATION_KEY].contains(&key) {
                write_row(&mut sink, family.index, [key, value]).map_err(file_error)?;
                count += 1;
            }
            cursor.advance()?;
        }
    }

    sink.write_all(&[END_MARKER]).and_then(|()| sink.write_all(&count.to_be_bytes())).map_err(file_error)?;
    let hash = sink.hash.finalize();
    writer.write_all(&hash).and_then(|()| writer.flush()).map_err(file_error)
}

fn write_row(writer: &mut dyn Write, family: u8, fields: [&[u8]; 2]) -> io::Result<()> {
    writer.write_all(&[family])?;
    for field in fields {
        let length = u32::try_from(field.len()).unwrap_or(u32::MAX);
        writer.write_all(&length.to_be_bytes()).and_then(|()| writer.write_all(field))?;
    }
    Ok(())
}

struct HashingWriter<'a> {
    writer: &'a mut dyn Write,
    hash: Sha256,
}

impl Write for HashingWriter<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let written = self.writer.write(bytes)?;
        self.hash.update(&bytes[..written]);
        Ok(written)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.writer.flush()
    }
}

/// A snapshot whose checksum has been verified.
#[derive(Debug)]
pub struct DirectorySnapshot {
    file: PathBuf,
    pub header: Header,
    /// The snapshot's SHA-256 checksum, in hexadecimal.
    pub digest: String,
    pub row_count: u64,
}

impl DirectorySnapshot {
    /// Reads and verifies a whole snapshot.
    ///
    /// # Errors
    /// Fails if the file is not a snapshot, was written by a newer build, or is damaged.
    pub fn open(file: &Path) -> Result<Self, SnapshotError> {
        let (header, mut row_reader) = read_header(file, open_reader(file)?)?;
        while row_reader.next_row()?.is_some() {}
        let hash = row_reader.check_trailer()?;
        Ok(Self { file: file.into(), header, digest: hex::encode(hash), row_count: row_reader.row_count })
    }

    /// Returns the records in batches of at most `bytes_max` bytes. A larger record forms a batch of its own.
    ///
    /// # Errors
    /// Fails if the file cannot be read again.
    pub fn batches(&self, bytes_max: usize) -> Result<Batches, SnapshotError> {
        let (_, row_reader) = read_header(&self.file, open_reader(&self.file)?)?;
        Ok(Batches { row_reader, bytes_max, pending_row: None })
    }
}

fn open_reader(file: &Path) -> Result<BufReader<File>, SnapshotError> {
    File::open(file).map(BufReader::new).map_err(|reason| SnapshotError::File { file: file.into(), reason })
}

/// Reads the snapshot header. `file` is used in error messages.
fn read_header<R: BufRead>(file: &Path, mut reader: R) -> Result<(Header, RowReader<R>), SnapshotError> {
    let file_error = |reason| SnapshotError::File { file: file.into(), reason };
    let mut line = Vec::new();
    (&mut reader).take(HEADER_BYTES_MAX).read_until(b'\n', &mut line).map_err(file_error)?;

    let not_a_snapshot = || SnapshotError::NotASnapshot { file: file.into() };
    let header: Header = serde_json::from_slice(&line).map_err(|_| not_a_snapshot())?;
    if header.kind != SNAPSHOT_KIND || !line.ends_with(b"\n") {
        return Err(not_a_snapshot());
    }
    if header.format > FILE_FORMAT_VERSION || header.record_format > format::NEWEST {
        return Err(SnapshotError::NewerFormat { file: file.into(), build: header.build });
    }

    let hash = Sha256::new().chain_update(&line);
    Ok((header, RowReader { file: file.into(), reader, hash, row_count: 0, trailer_row_count: None }))
}

/// Reads records one by one.
struct RowReader<R> {
    file: PathBuf,
    reader: R,
    hash: Sha256,
    row_count: u64,
    /// The number of records according to the trailer, or `None` until the trailer has been read.
    trailer_row_count: Option<[u8; 8]>,
}

impl<R: BufRead> RowReader<R> {
    /// The next record; `None` after the last.
    fn next_row(&mut self) -> Result<Option<ImportedRow>, SnapshotError> {
        if self.trailer_row_count.is_some() {
            return Ok(None);
        }

        let [family] = self.read_hashed()?;
        if family == END_MARKER {
            self.trailer_row_count = Some(self.read_hashed()?);
            return Ok(None);
        }

        if usize::from(family) >= FAMILIES.len() {
            return Err(self.damaged("a record has an unknown type"));
        }

        let key = self.read_field()?;
        let value = self.read_field()?;
        self.row_count += 1;
        Ok(Some(ImportedRow { family, key, value }))
    }

    /// Verifies the trailer and returns the checksum.
    fn check_trailer(&mut self) -> Result<[u8; 32], SnapshotError> {
        let count = self.trailer_row_count.map(u64::from_be_bytes);
        let computed = self.hash.clone().finalize();
        let hash: [u8; 32] = self.read_unhashed()?;
        if count != Some(self.row_count) || hash != <[u8; 32]>::from(computed) {
            return Err(self.damaged("its checksum does not match"));
        }
        let rest = self.reader.fill_buf().map_err(|reason| SnapshotError::File { file: self.file.clone(), reason })?;
        if rest.is_empty() { Ok(hash) } else { Err(self.damaged("there is extra data after the checksum")) }
    }

    fn read_field(&mut self) -> Result<Vec<u8>, SnapshotError> {
        let length = u32::from_be_bytes(self.read_hashed()?);
        if length > FIELD_BYTES_MAX {
            return Err(self.damaged("a record is too long"));
        }
        let mut field = vec![0; usize::try_from(length).unwrap_or(0)];
        self.reader.read_exact(&mut field).map_err(|reason| self.damaged(&reason.to_string()))?;
        self.hash.update(&field);
        Ok(field)
    }

    fn read_hashed<const N: usize>(&mut self) -> Result<[u8; N], SnapshotError> {
        let bytes = self.read_unhashed()?;
        self.hash.update(bytes);
        Ok(bytes)
    }

    fn read_unhashed<const N: usize>(&mut self) -> Result<[u8; N], SnapshotError> {
        let mut bytes = [0; N];
        self.reader.read_exact(&mut bytes).map_err(|reason| self.damaged(&reason.to_string()))?;
        Ok(bytes)
    }

    fn damaged(&self, reason: &str) -> SnapshotError {
        SnapshotError::Damaged { file: self.file.clone(), reason: reason.into() }
    }
}

/// An iterator over batches of records. Each batch is imported with one command.
pub struct Batches {
    row_reader: RowReader<BufReader<File>>,
    bytes_max: usize,
    /// The record that did not fit into the previous batch.
    pending_row: Option<ImportedRow>,
}

impl Iterator for Batches {
    type Item = Result<Vec<ImportedRow>, SnapshotError>;

    fn next(&mut self) -> Option<Self::Item> {
        let mut batch = Vec::new();
        let mut size = 0;
        loop {
            let next_row = match self.pending_row.take().map(Some).map_or_else(|| self.row_reader.next_row(), Ok) {
                Ok(Some(next_row)) => next_row,
                Ok(None) => return (!batch.is_empty()).then_some(Ok(batch)),
                Err(error) => return Some(Err(error)),
            };

            size += next_row.key.len() + next_row.value.len();
            if size > self.bytes_max && !batch.is_empty() {
                self.pending_row = Some(next_row);
                return Some(Ok(batch));
            }
            batch.push(next_row);
        }
    }
}

/// Fuzz target. Appends a valid trailer to the input, because mutations would otherwise never pass the checksum.
#[cfg(any(test, fuzzing))]
pub fn fuzz(input: &[u8]) {
    let file = Path::new("copy");
    let Ok((_, mut row_reader)) = read_header(file, input) else { return };
    let mut snapshot: Vec<u8> = input.split_inclusive(|byte| *byte == b'\n').next().unwrap_or_default().to_vec();
    while let Ok(Some(ImportedRow { family, key, value })) = row_reader.next_row() {
        write_row(&mut snapshot, family, [&key, &value]).expect("writing to a vector cannot fail");
    }

    assert!(input.starts_with(&snapshot), "the parsed records differ from the input");
    snapshot.push(END_MARKER);
    snapshot.extend_from_slice(&row_reader.row_count.to_be_bytes());
    snapshot.extend_from_slice(&Sha256::digest(&snapshot));

    let (_, mut reread) = read_header(file, &snapshot[..]).expect("the header was parsed before");
    while reread.next_row().expect("the rows were parsed before").is_some() {}
    assert!(reread.check_trailer().is_ok() && reread.row_count == row_reader.row_count);
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        directory::command::{Command, RecoveryStep},
        machine::tests::DirectoryFixture,
    };
    use std::fs;

    fn write_snapshot() -> (tempfile::TempDir, PathBuf, Vec<u8>) {
        let mut fixture = DirectoryFixture::with_cells(&["c1"], 10).with_account(1);
        fixture.apply_ok(Command::Recover(RecoveryStep::InitialiseFleet { fleet: FleetId(7) }));
        let mut bytes = Vec::new();
        write(&fixture.store, "0.1.0", Timestamp(5), &mut bytes).expect("written");
        let dir = tempfile::tempdir().expect("a temporary directory");
        let file = dir.path().join("copy");
        fs::write(&file, &bytes).expect("writable");
        (dir, file, bytes)
    }

    #[test]
    fn snapshot_is_read_back_in_batches() {
        let (_dir, file, _) = write_snapshot();
        let snapshot = DirectorySnapshot::open(&file).expect("intact");
        assert_eq!((snapshot.header.fleet, snapshot.header.taken_at), (FleetId(7), Timestamp(5)));
        for bytes in [1, 200, 1 << 20] {
            let batches: Vec<_> =
                snapshot.batches(bytes).expect("readable").map(|batch| batch.expect("whole")).collect();
            assert_eq!(batches.iter().map(Vec::len).sum::<usize>() as u64, snapshot.row_count, "{bytes}");
            assert!(batches.iter().all(|batch| !batch.is_empty()));
        }

        let rows: Vec<ImportedRow> =
            snapshot.batches(1).expect("readable").flat_map(|batch| batch.expect("whole")).collect();
        assert!(rows.iter().any(|row| row.family == keys::ACCOUNTS.index));
        assert!(
            rows.iter().all(|row| row.family != keys::ROUTING_CHANGES.index),
            "routing changes are omitted, because routers fetch the whole table"
        );
    }

    #[test]
    fn damaged_or_foreign_file_is_rejected_with_reason() {
        let (_dir, file, bytes) = write_snapshot();
        let open_error = |content: &[u8]| {
            fs::write(&file, content).expect("writable");
            DirectorySnapshot::open(&file).expect_err("not usable").to_string()
        };

        for length in [bytes.len() - 1, bytes.len() / 2, bytes.len() - 42] {
            assert!(open_error(&bytes[..length]).contains("truncated or damaged"), "{length}");
        }

        let mut flipped = bytes.clone();
        flipped[bytes.len() - 60] ^= 1;
        assert!(open_error(&flipped).contains("damaged"));
        assert!(open_error(&[&bytes[..], b"x"].concat()).contains("extra data"));
        for not_a_snapshot in [&b""[..], b"{}\n", b"PNG", &bytes[1..]] {
            assert!(open_error(not_a_snapshot).contains("is not a snapshot"));
        }

        let record_format_field = |format: u8| format!("\"records\":{format}");
        let newer = String::from_utf8_lossy(&bytes).replacen(
            &record_format_field(DIRECTORY_FORMAT_FLOOR),
            &record_format_field(format::NEWEST + 1),
            1,
        );
        assert!(open_error(newer.as_bytes()).contains("newer format"));
    }
}
