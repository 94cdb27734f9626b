//! The file that holds the trusted time.
//!
//! The file has two copies of one record, in different blocks, and is overwritten in place. A save therefore needs no
//! free space, and a torn write or a damaged block leaves the other copy.

use crate::{medium::StorageMedium, memory::MemoryDisk};
use bulkhead_model::Timestamp;
use bulkhead_service::{durable, env::Tasks};
use crc_fast::CrcAlgorithm;
use std::{
    fs::{File, OpenOptions},
    io,
    os::unix::fs::FileExt as _,
    path::{Path, PathBuf},
};

const FILE_NAME: &str = "TRUSTED_TIME";
const RECORD_BYTES: usize = 24;
const COPY_OFFSETS: [u64; 2] = [0, 4096];

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct SavedTime {
    pub time: Timestamp,
    pub tracked_since: Timestamp,
}

#[derive(Debug, PartialEq, Eq)]
pub(crate) enum SavedState {
    Intact(SavedTime),
    Missing,
    Damaged,
}

pub(crate) enum TrustedTimeStorage {
    File(PathBuf),
    Memory(MemoryDisk),
}

impl TrustedTimeStorage {
    pub fn new(dir: &Path, medium: &StorageMedium) -> Self {
        match medium {
            StorageMedium::Files => Self::File(dir.join(FILE_NAME)),
            StorageMedium::Memory(disk) => Self::Memory(disk.clone()),
        }
    }

    pub async fn load(&self, tasks: &Tasks) -> SavedState {
        match self {
            Self::File(path) => {
                let path = path.clone();
                tasks.run_blocking_work(move || read_file(&path)).await.unwrap_or(SavedState::Damaged)
            }
            Self::Memory(disk) => disk.trusted_time().map_or(SavedState::Missing, SavedState::Intact),
        }
    }

    pub async fn save(&self, saved: SavedTime, tasks: &Tasks) -> io::Result<()> {
        match self {
            Self::File(path) => {
                let path = path.clone();
                tasks.run_blocking_work(move || write_file(&path, saved)).await.map_err(io::Error::other)?
            }
            Self::Memory(disk) => {
                disk.set_trusted_time(saved);
                Ok(())
            }
        }
    }
}

fn read_file(path: &Path) -> SavedState {
    let file = match durable::not_found_as_none(File::open(path)) {
        Ok(Some(file)) => file,
        Ok(None) => return SavedState::Missing,
        Err(_) => return SavedState::Damaged,
    };

    let read_copy = |offset| {
        let mut record = [0; RECORD_BYTES];
        file.read_exact_at(&mut record, offset).ok()?;
        decode(&record)
    };
    COPY_OFFSETS.into_iter().find_map(read_copy).map_or(SavedState::Damaged, SavedState::Intact)
}

fn write_file(path: &Path, saved: SavedTime) -> io::Result<()> {
    let record = encode(saved);
    let write_copies = |file: &mut File| {
        COPY_OFFSETS.into_iter().try_for_each(|offset| {
            file.write_all_at(&record, offset)?;
            file.sync_data()
        })
    };

    match OpenOptions::new().write(true).open(path) {
        Ok(mut file) => write_copies(&mut file),
        Err(_) => durable::replace_with(path, durable::PRIVATE_MODE, write_copies),
    }
}

fn encode(saved: SavedTime) -> Vec<u8> {
    let fields = [saved.time.0.to_be_bytes(), saved.tracked_since.0.to_be_bytes()].concat();
    let checksum = crc_fast::checksum(CrcAlgorithm::Crc64Nvme, &fields);
    [&fields[..], &checksum.to_be_bytes()].concat()
}

fn decode(record: &[u8; RECORD_BYTES]) -> Option<SavedTime> {
    let (&[time, tracked_since, _], _) = record.as_chunks::<8>() else { return None };
    let [time, tracked_since] = [time, tracked_since].map(|field| Timestamp(u64::from_be_bytes(field)));
    Some(SavedTime { time, tracked_since }).filter(|saved| encode(*saved) == record)
}
