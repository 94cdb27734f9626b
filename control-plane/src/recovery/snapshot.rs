//! The file format of directory snapshots. Every later build can read it.
//!
//! ```text
//! one line of JSON ([`Header`]), then for each record:  family (1 byte), length of the key (4), key, length of the value (4), value
//! at the end:  ff, number of records (8), SHA-256 of everything before (32)
//! ```
//! Numbers are big-endian. Keys and values are encoded as in the directory, and each value starts with its format version. The fleet id is in the
//! header. A snapshot contains no secrets, and omits the short-lived records kept for routers and the API.

use crate::directory::{
    command::recovery::ImportedRow,
    format,
    keys::{self, FAMILIES},
    read,
};
use bulkhead_model::{FleetId, Timestamp};
use bulkhead_replica::{Reader, StoreError};
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};
use std::{
    fs::File,
    io::{self, BufRead, BufReader, Read as _, Write},
    path::{Path, PathBuf},
};

/// The value of [`Header::kind`].
const KIND: &str = "bulkhead directory";
/// The format of the file, apart from that of its records.
const FORMAT: u32 = 1;
const END: u8 = 0xFF;
/// The maximum header size. A file with a longer first line is not a snapshot.
const HEADER_BYTES_MAX: u64 = 4 << 10;
/// Bytes of a key or value: more than one command of the directory can hold.
const FIELD_BYTES_MAX: u32 = 5 << 20;
const _: () = assert!(FIELD_BYTES_MAX as usize > bulkhead_replica::limits::RAFT_ENTRY_BYTES_MAX);

/// The first line of a snapshot.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Header {
    pub kind: String,
    pub format: u32,
    pub fleet: FleetId,
    /// The newest format of the records.
    pub records: u8,
    pub build: String,
    pub taken: Timestamp,
}

/// An error in writing or reading a snapshot.
#[derive(Debug, thiserror::Error)]
pub enum SnapshotError {
    #[error("{}: {why}", file.display())]
    File { file: PathBuf, why: io::Error },
    #[error("{} is not a snapshot of the directory", file.display())]
    Foreign { file: PathBuf },
    #[error("{} was written by build {build} in a newer format; use that build or a later one", file.display())]
    Newer { file: PathBuf, build: String },
    #[error("{} is truncated or damaged: {why}. Use another snapshot", file.display())]
    Damaged { file: PathBuf, why: String },
    #[error(transparent)]
    Store(#[from] StoreError),
    #[error("the fleet id has not been created yet; try again in a moment")]
    NoFleet,
}

/// Writes a snapshot of one consistent state.
///
/// # Errors
/// When the state cannot be read, or the snapshot cannot be written.
pub fn write(view: &dyn Reader, build: &str, taken: Timestamp, to: &mut dyn Write) -> Result<(), SnapshotError> {
    let fleet = read::fleet(view)?.ok_or(SnapshotError::NoFleet)?.id;
    // Older builds can read a snapshot that contains no records of version 8.
    let kind = KIND.to_owned();
    let records = if has_version_8(view)? { format::V8 } else { format::V7 };
    let header = Header { kind, format: FORMAT, fleet, records, build: build.into(), taken };
    let mut sink = Hashing { to, hash: Sha256::new() };
    let failed = |why| SnapshotError::File { file: "the snapshot".into(), why };
    let line = serde_json::to_string(&header).expect("plain data with string keys");
    sink.write_all(format!("{line}\n").as_bytes()).map_err(failed)?;
    let mut count = 0_u64;
    for family in FAMILIES.iter().filter(|family| **family != keys::CHANGES && **family != keys::IDEMPOTENT) {
        let mut cursor = view.cursor(*family);
        cursor.seek(&[])?;
        while let Some((key, value)) = cursor.entry() {
            if *family != keys::META || key != keys::FLEET_KEY {
                write_row(&mut sink, family.index, [key, value]).map_err(failed)?;
                count += 1;
            }
            cursor.advance()?;
        }
    }
    sink.write_all(&[END]).and_then(|()| sink.write_all(&count.to_be_bytes())).map_err(failed)?;
    let hash = sink.hash.finalize();
    to.write_all(&hash).and_then(|()| to.flush()).map_err(failed)
}

fn has_version_8(view: &dyn Reader) -> Result<bool, StoreError> {
    let mut cursor = view.cursor(keys::META);
    for prefix in [keys::PROBED, keys::REVOKED].map(str::as_bytes) {
        cursor.seek(prefix)?;
        if cursor.entry().is_some_and(|(key, _)| key.starts_with(prefix)) {
            return Ok(true);
        }
    }
    Ok(false)
}

fn write_row(to: &mut dyn Write, family: u8, fields: [&[u8]; 2]) -> io::Result<()> {
    to.write_all(&[family])?;
    for field in fields {
        let length = u32::try_from(field.len()).unwrap_or(u32::MAX);
        to.write_all(&length.to_be_bytes()).and_then(|()| to.write_all(field))?;
    }
    Ok(())
}

struct Hashing<'a> {
    to: &'a mut dyn Write,
    hash: Sha256,
}

impl Write for Hashing<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let written = self.to.write(bytes)?;
        self.hash.update(&bytes[..written]);
        Ok(written)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.to.flush()
    }
}

/// A snapshot whose checksum has been verified.
#[derive(Debug)]
pub struct DirectorySnapshot {
    file: PathBuf,
    pub header: Header,
    /// Hex SHA-256.
    pub digest: String,
    pub rows: u64,
}

impl DirectorySnapshot {
    /// Reads and verifies a whole snapshot.
    ///
    /// # Errors
    /// When the file is not a snapshot, was written by a newer build, or is damaged.
    pub fn open(file: &Path) -> Result<Self, SnapshotError> {
        let (header, mut source) = begin(file, content(file)?)?;
        while source.row()?.is_some() {}
        let hash = source.check_end()?;
        Ok(Self { file: file.into(), header, digest: hex::encode(hash), rows: source.rows })
    }

    /// The records, in groups of at most `bytes` bytes, or of a single larger record.
    ///
    /// # Errors
    /// When the file cannot be read again.
    pub fn batches(&self, bytes: usize) -> Result<Batches, SnapshotError> {
        let (_, source) = begin(&self.file, content(&self.file)?)?;
        Ok(Batches { source, bytes, next: None })
    }
}

fn content(file: &Path) -> Result<BufReader<File>, SnapshotError> {
    File::open(file).map(BufReader::new).map_err(|why| SnapshotError::File { file: file.into(), why })
}

/// Reads the snapshot header. `file` is used in error messages.
fn begin<R: BufRead>(file: &Path, mut from: R) -> Result<(Header, Source<R>), SnapshotError> {
    let failed = |why| SnapshotError::File { file: file.into(), why };
    let mut line = Vec::new();
    (&mut from).take(HEADER_BYTES_MAX).read_until(b'\n', &mut line).map_err(failed)?;
    let foreign = || SnapshotError::Foreign { file: file.into() };
    let header: Header = serde_json::from_slice(&line).map_err(|_| foreign())?;
    if header.kind != KIND || !line.ends_with(b"\n") {
        return Err(foreign());
    }
    if header.format > FORMAT || header.records > format::NEWEST {
        return Err(SnapshotError::Newer { file: file.into(), build: header.build });
    }
    let hash = Sha256::new().chain_update(&line);
    Ok((header, Source { file: file.into(), from, hash, rows: 0, count: None }))
}

/// Reads records one by one.
struct Source<R> {
    file: PathBuf,
    from: R,
    hash: Sha256,
    rows: u64,
    /// The number of records as the end of the file states it; `None` before the end.
    count: Option<[u8; 8]>,
}

impl<R: BufRead> Source<R> {
    /// The next record; `None` after the last.
    fn row(&mut self) -> Result<Option<ImportedRow>, SnapshotError> {
        if self.count.is_some() {
            return Ok(None);
        }
        let [family] = self.hashed()?;
        if family == END {
            self.count = Some(self.hashed()?);
            return Ok(None);
        }
        if usize::from(family) >= FAMILIES.len() {
            return Err(self.damaged("a record has an unknown type"));
        }
        let key = self.field()?;
        let value = self.field()?;
        self.rows += 1;
        Ok(Some(ImportedRow { family, key, value }))
    }

    /// Verifies the trailer and returns the checksum.
    fn check_end(&mut self) -> Result<[u8; 32], SnapshotError> {
        let count = self.count.map(u64::from_be_bytes);
        let computed = self.hash.clone().finalize();
        let hash: [u8; 32] = self.plain()?;
        if count != Some(self.rows) || hash != <[u8; 32]>::from(computed) {
            return Err(self.damaged("its checksum does not match"));
        }
        let rest = self.from.fill_buf().map_err(|why| SnapshotError::File { file: self.file.clone(), why })?;
        if rest.is_empty() { Ok(hash) } else { Err(self.damaged("there is extra data after the checksum")) }
    }

    fn field(&mut self) -> Result<Vec<u8>, SnapshotError> {
        let length = u32::from_be_bytes(self.hashed()?);
        if length > FIELD_BYTES_MAX {
            return Err(self.damaged("a record is too long"));
        }
        let mut field = vec![0; usize::try_from(length).unwrap_or(0)];
        self.from.read_exact(&mut field).map_err(|why| self.damaged(&why.to_string()))?;
        self.hash.update(&field);
        Ok(field)
    }

    fn hashed<const N: usize>(&mut self) -> Result<[u8; N], SnapshotError> {
        let bytes = self.plain()?;
        self.hash.update(bytes);
        Ok(bytes)
    }

    fn plain<const N: usize>(&mut self) -> Result<[u8; N], SnapshotError> {
        let mut bytes = [0; N];
        self.from.read_exact(&mut bytes).map_err(|why| self.damaged(&why.to_string()))?;
        Ok(bytes)
    }

    fn damaged(&self, why: &str) -> SnapshotError {
        SnapshotError::Damaged { file: self.file.clone(), why: why.into() }
    }
}

/// Groups of records, each for one command.
pub struct Batches {
    source: Source<BufReader<File>>,
    bytes: usize,
    /// The record that did not fit the last group.
    next: Option<ImportedRow>,
}

impl Iterator for Batches {
    type Item = Result<Vec<ImportedRow>, SnapshotError>;

    fn next(&mut self) -> Option<Self::Item> {
        let mut batch = Vec::new();
        let mut size = 0;
        loop {
            let row = match self.next.take().map(Some).map_or_else(|| self.source.row(), Ok) {
                Ok(Some(row)) => row,
                Ok(None) => return (!batch.is_empty()).then_some(Ok(batch)),
                Err(error) => return Some(Err(error)),
            };
            size += row.key.len() + row.value.len();
            if size > self.bytes && !batch.is_empty() {
                self.next = Some(row);
                return Some(Ok(batch));
            }
            batch.push(row);
        }
    }
}

/// Fuzz target. Appends a valid trailer to the input, because mutations would otherwise never pass the checksum.
#[cfg(any(test, fuzzing))]
pub fn fuzz(input: &[u8]) {
    let file = Path::new("copy");
    let Ok((_, mut source)) = begin(file, input) else { return };
    let mut copy: Vec<u8> = input.split_inclusive(|byte| *byte == b'\n').next().unwrap_or_default().to_vec();
    while let Ok(Some(ImportedRow { family, key, value })) = source.row() {
        write_row(&mut copy, family, [&key, &value]).expect("a vector takes everything");
    }
    assert!(input.starts_with(&copy), "the parsed records differ from the input");
    copy.push(END);
    copy.extend_from_slice(&source.rows.to_be_bytes());
    copy.extend_from_slice(&Sha256::digest(&copy));
    let (_, mut whole) = begin(file, &copy[..]).expect("it was read before");
    while whole.row().expect("it was read before").is_some() {}
    assert!(whole.check_end().is_ok() && whole.rows == source.rows);
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        directory::command::{Command, RecoveryStep},
        machine::tests::Fleet,
    };
    use std::fs;

    fn copied() -> (tempfile::TempDir, PathBuf, Vec<u8>) {
        let mut fleet = Fleet::with_cells(&["c1"], 10).with_account(1);
        fleet.ok(Command::Recover(RecoveryStep::Found { fleet: FleetId(7) }));
        let mut bytes = Vec::new();
        write(&fleet.store, "0.1.0", Timestamp(5), &mut bytes).expect("written");
        let dir = tempfile::tempdir().expect("a temporary directory");
        let file = dir.path().join("copy");
        fs::write(&file, &bytes).expect("writable");
        (dir, file, bytes)
    }

    #[test]
    fn a_copy_is_read_back_in_groups() {
        let (_dir, file, _) = copied();
        let copy = DirectorySnapshot::open(&file).expect("whole");
        assert_eq!((copy.header.fleet, copy.header.taken), (FleetId(7), Timestamp(5)));
        for bytes in [1, 200, 1 << 20] {
            let groups: Vec<_> = copy.batches(bytes).expect("readable").map(|batch| batch.expect("whole")).collect();
            assert_eq!(groups.iter().map(Vec::len).sum::<usize>() as u64, copy.rows, "{bytes}");
            assert!(groups.iter().all(|group| !group.is_empty()));
        }
        let all: Vec<ImportedRow> =
            copy.batches(1).expect("readable").flat_map(|batch| batch.expect("whole")).collect();
        assert!(all.iter().any(|row| row.family == keys::ACCOUNTS.index));
        assert!(all.iter().all(|row| row.family != keys::CHANGES.index), "routers fetch the whole table");
    }

    #[test]
    fn what_is_no_whole_copy_is_refused_with_the_reason() {
        let (_dir, file, bytes) = copied();
        let refused = |changed: &[u8]| {
            fs::write(&file, changed).expect("writable");
            DirectorySnapshot::open(&file).expect_err("not usable").to_string()
        };
        for length in [bytes.len() - 1, bytes.len() / 2, bytes.len() - 42] {
            assert!(refused(&bytes[..length]).contains("truncated or damaged"), "{length}");
        }
        let mut flipped = bytes.clone();
        flipped[bytes.len() - 60] ^= 1;
        assert!(refused(&flipped).contains("damaged"));
        assert!(refused(&[&bytes[..], b"x"].concat()).contains("extra data"));
        for foreign in [&b""[..], b"{}\n", b"PNG", &bytes[1..]] {
            assert!(refused(foreign).contains("is not a snapshot"));
        }
        let records = |format: u8| format!("\"records\":{format}");
        let newer = String::from_utf8_lossy(&bytes).replacen(&records(format::V7), &records(format::NEWEST + 1), 1);
        assert!(refused(newer.as_bytes()).contains("newer format"));
    }
}
