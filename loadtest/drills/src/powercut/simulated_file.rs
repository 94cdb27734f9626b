//! One file of a file system that simulates power cuts (a *volume*). Its durable bytes are kept in a real file, and its
//! unsynced changes in memory.

use super::PowerCutLosses;
use rand::{RngExt as _, rngs::StdRng};
use std::{
    collections::BTreeSet,
    fs::{File, OpenOptions},
    io,
    os::unix::fs::FileExt,
    path::Path,
};

/// The size of an atomic disk write.
const SECTOR_BYTES: u64 = 512;
/// A file with more unsynced bytes than this is synced, as a kernel does under memory pressure.
const UNSYNCED_BYTES_MAX: u64 = 128 << 20;

/// An unsynced change to a file's bytes or length.
#[derive(Debug)]
enum Change {
    Write {
        offset: u64,
        bytes: Vec<u8>,
    },
    /// Zeros a range without changing the length.
    Zero {
        offset: u64,
        len: u64,
    },
    SetLength(u64),
}

/// A file of the volume.
#[derive(Debug)]
pub struct SimulatedFile {
    durable_file: File,
    unsynced_changes: Vec<Change>,
    unsynced_bytes: u64,
    len: u64,
}

/// The part of a file's unsynced changes that survives a power cut.
#[derive(Debug, Clone, Copy)]
enum SurvivalPattern {
    Nothing,
    Everything,
    /// The changes up to a random point survive, followed by some sectors of the next change.
    TornPrefix,
    /// Each sector survives with this probability.
    RandomSectors(f64),
}

impl Change {
    fn data_len(&self) -> u64 {
        match self {
            Self::Write { bytes, .. } => bytes.len() as u64,
            Self::Zero { .. } | Self::SetLength(_) => 0,
        }
    }

    fn apply(&self, file: &File) -> io::Result<()> {
        match self {
            Self::Write { offset, bytes } => file.write_all_at(bytes, *offset),
            Self::Zero { offset, len } => zero(file, *offset, *len),
            Self::SetLength(len) => file.set_len(*len),
        }
    }
}

/// Zeros the bytes that exist in this range, without changing the length.
fn zero(file: &File, offset: u64, len: u64) -> io::Result<()> {
    let end = offset.saturating_add(len).min(file.metadata()?.len());
    if offset >= end {
        return Ok(());
    }
    let flags = rustix::fs::FallocateFlags::PUNCH_HOLE | rustix::fs::FallocateFlags::KEEP_SIZE;
    Ok(rustix::fs::fallocate(file, flags, offset, end - offset)?)
}

impl SimulatedFile {
    /// A new, empty file whose durable bytes are kept at `path`.
    pub fn create(path: &Path) -> io::Result<Self> {
        let durable_file = OpenOptions::new().read(true).write(true).create_new(true).open(path)?;
        Ok(Self { durable_file, unsynced_changes: Vec::new(), unsynced_bytes: 0, len: 0 })
    }

    /// Returns the length in bytes, as processes see it.
    pub fn len(&self) -> u64 {
        self.len
    }

    /// Reads at most `size` bytes from `offset`, as processes see them.
    pub fn read(&self, offset: u64, size: usize) -> io::Result<Vec<u8>> {
        let size = usize::try_from(self.len.saturating_sub(offset)).unwrap_or(usize::MAX).min(size);
        let mut buffer = vec![0; size];
        let mut filled = 0;
        while filled < size {
            match self.durable_file.read_at(&mut buffer[filled..], offset + filled as u64)? {
                0 => break,
                bytes_read => filled += bytes_read,
            }
        }

        for change in &self.unsynced_changes {
            overlay(change, &mut buffer, offset);
        }
        Ok(buffer)
    }

    /// Writes, without syncing.
    pub fn write(&mut self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        self.len = self.len.max(offset + bytes.len() as u64);
        self.record_change(Change::Write { offset, bytes: bytes.to_vec() })
    }

    /// Changes the length, without syncing.
    pub fn set_len(&mut self, len: u64) -> io::Result<()> {
        self.len = len;
        self.record_change(Change::SetLength(len))
    }

    /// Zeros a range within the length, without syncing.
    pub fn zero(&mut self, offset: u64, len: u64) -> io::Result<()> {
        self.record_change(Change::Zero { offset, len })
    }

    fn record_change(&mut self, change: Change) -> io::Result<()> {
        self.unsynced_bytes += change.data_len();
        self.unsynced_changes.push(change);
        if self.unsynced_bytes > UNSYNCED_BYTES_MAX { self.sync() } else { Ok(()) }
    }

    /// Makes every change durable.
    pub fn sync(&mut self) -> io::Result<()> {
        for change in self.unsynced_changes.drain(..) {
            change.apply(&self.durable_file)?;
        }
        self.unsynced_bytes = 0;
        Ok(())
    }

    /// Simulates a power cut.
    pub fn cut_power(&mut self, rng: &mut StdRng) -> io::Result<PowerCutLosses> {
        let unsynced_changes = std::mem::take(&mut self.unsynced_changes);
        let unsynced_bytes = std::mem::take(&mut self.unsynced_bytes);
        let dirty_files = u64::from(!unsynced_changes.is_empty());
        let survival_pattern = match rng.random_range(0..10) {
            0..3 => SurvivalPattern::Nothing,
            3..4 => SurvivalPattern::Everything,
            4..7 => SurvivalPattern::TornPrefix,
            _ => SurvivalPattern::RandomSectors([0.1, 0.5, 0.9][rng.random_range(0..3)]),
        };

        let surviving_bytes = match survival_pattern {
            SurvivalPattern::Nothing => 0,
            SurvivalPattern::Everything => self.apply_surviving_changes(&unsynced_changes, rng, |_, _| 1.0)?,
            SurvivalPattern::TornPrefix => {
                let torn_index =
                    if unsynced_changes.is_empty() { 0 } else { rng.random_range(0..unsynced_changes.len()) };
                self.apply_surviving_changes(&unsynced_changes, rng, |index, _| match index.cmp(&torn_index) {
                    std::cmp::Ordering::Less => 1.0,
                    std::cmp::Ordering::Equal => 0.5,
                    std::cmp::Ordering::Greater => 0.0,
                })?
            }
            SurvivalPattern::RandomSectors(probability) => {
                self.apply_surviving_changes(&unsynced_changes, rng, |_, _| probability)?
            }
        };

        // A file's new length can reach the disk even if the appended bytes do not.
        let durable_len = self.durable_file.metadata()?.len();
        if self.len > durable_len && !matches!(survival_pattern, SurvivalPattern::Nothing) && rng.random_bool(0.3) {
            self.durable_file.set_len(self.len)?;
        }

        self.len = self.durable_file.metadata()?.len();
        Ok(PowerCutLosses {
            dirty_files,
            unsynced_bytes,
            lost_bytes: unsynced_bytes - surviving_bytes,
            ..PowerCutLosses::default()
        })
    }

    /// Applies each sector of each change with the given probability. A sector always ends up in one of its earlier
    /// states: once a write to it is lost, later writes to it are lost too. Length changes and zeroed ranges take
    /// effect in order: once one is lost, all later changes are lost. Returns the number of surviving bytes.
    fn apply_surviving_changes(
        &mut self,
        unsynced_changes: &[Change],
        rng: &mut StdRng,
        survival_probability: impl Fn(usize, &Change) -> f64,
    ) -> io::Result<u64> {
        let mut surviving_bytes = 0;
        let mut lost_sectors = BTreeSet::new();
        for (index, change) in unsynced_changes.iter().enumerate() {
            let probability = survival_probability(index, change);
            match change {
                Change::Write { offset, bytes } => {
                    for (from, to) in sector_ranges(*offset, bytes.len()) {
                        let sector = (offset + from as u64) / SECTOR_BYTES;
                        if lost_sectors.contains(&sector) || !rng.random_bool(probability) {
                            lost_sectors.insert(sector);
                            continue;
                        }
                        self.durable_file.write_all_at(&bytes[from..to], offset + from as u64)?;
                        surviving_bytes += (to - from) as u64;
                    }
                }
                Change::Zero { .. } | Change::SetLength(_) if rng.random_bool(probability) => {
                    change.apply(&self.durable_file)?
                }
                Change::Zero { .. } | Change::SetLength(_) => return Ok(surviving_bytes),
            }
        }

        Ok(surviving_bytes)
    }
}

/// Applies a change to `buffer`, which holds the file's bytes starting at offset `start`.
fn overlay(change: &Change, buffer: &mut [u8], start: u64) {
    let end = start + buffer.len() as u64;
    let overlap = |offset: u64, len: u64| {
        let from = offset.max(start);
        let to = offset.saturating_add(len).min(end);
        (from < to).then_some((from, to))
    };

    match change {
        Change::Write { offset, bytes } => {
            if let Some((from, to)) = overlap(*offset, bytes.len() as u64) {
                let source = &bytes[(from - offset) as usize..(to - offset) as usize];
                buffer[(from - start) as usize..(to - start) as usize].copy_from_slice(source);
            }
        }
        Change::Zero { offset, len } => {
            if let Some((from, to)) = overlap(*offset, *len) {
                buffer[(from - start) as usize..(to - start) as usize].fill(0);
            }
        }
        // Bytes beyond the new end read as zeros if the file grows again.
        Change::SetLength(len) => {
            if let Some((from, to)) = overlap(*len, u64::MAX) {
                buffer[(from - start) as usize..(to - start) as usize].fill(0);
            }
        }
    }
}

/// Splits a write at sector boundaries. Returns the start and end of each part, relative to the start of the write.
fn sector_ranges(offset: u64, len: usize) -> impl Iterator<Item = (usize, usize)> {
    let mut from = 0;
    std::iter::from_fn(move || {
        let offset_in_sector = (offset + from as u64) % SECTOR_BYTES;
        let to = len.min(from + (SECTOR_BYTES - offset_in_sector) as usize);
        let range = (from < to).then_some((from, to));
        from = to;
        range
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use rand::SeedableRng as _;

    fn new_file() -> (tempfile::TempDir, SimulatedFile) {
        let directory = tempfile::tempdir().expect("a temporary directory");
        let file = SimulatedFile::create(&directory.path().join("1")).expect("creatable");
        (directory, file)
    }

    fn read_all(file: &SimulatedFile) -> Vec<u8> {
        file.read(0, usize::MAX).expect("readable")
    }

    #[test]
    fn reads_return_both_synced_and_unsynced_writes() {
        let (_directory, mut file) = new_file();
        let mut expected: Vec<u8> = Vec::new();
        let mut rng = StdRng::seed_from_u64(3);
        for step in 0..2000_u32 {
            let offset = rng.random_range(0..4000);
            let len = rng.random_range(1..1500);
            match rng.random_range(0..10) {
                0 => file.sync().expect("writable"),
                1 => {
                    file.set_len(offset as u64).expect("writable");
                    expected.resize(offset, 0);
                }
                2 => {
                    file.zero(offset as u64, len as u64).expect("writable");
                    let end = expected.len().min(offset + len);
                    expected[offset.min(end)..end].fill(0);
                }
                _ => {
                    file.write(offset as u64, &vec![step as u8; len]).expect("writable");
                    expected.resize(expected.len().max(offset + len), 0);
                    expected[offset..offset + len].fill(step as u8);
                }
            }

            assert!(read_all(&file) == expected, "step {step}");
        }
    }

    #[test]
    fn synced_bytes_survive_power_cuts_and_unsynced_sectors_are_old_or_new() {
        let mut has_torn_write = false;
        for seed in 0..200 {
            let (_directory, mut file) = new_file();
            file.write(0, &[1; 4096]).expect("writable");
            file.sync().expect("writable");
            file.write(1024, &[2; 2048]).expect("writable");
            file.write(4096, &[3; 1024]).expect("writable");

            let losses = file.cut_power(&mut StdRng::seed_from_u64(seed)).expect("writable");
            let contents = read_all(&file);
            assert_eq!(losses.unsynced_bytes, 3072);
            assert!(contents.len() >= 4096 && contents[..1024] == [1; 1024] && contents[3072..4096] == [1; 1024]);

            let overwritten_sectors: Vec<&[u8]> = contents[1024..3072].chunks(512).collect();
            assert!(
                overwritten_sectors.iter().all(|sector| **sector == [1; 512] || **sector == [2; 512]),
                "seed {seed}"
            );

            assert!(contents[4096..].chunks(512).all(|sector| sector == [3; 512] || sector == [0; 512]), "seed {seed}");
            has_torn_write |= overwritten_sectors.iter().any(|sector| sector[0] == 1)
                && overwritten_sectors.iter().any(|sector| sector[0] == 2);
        }

        assert!(has_torn_write, "no seed tears a write");
    }

    #[test]
    fn second_write_to_a_sector_never_survives_without_the_first() {
        let mut outcomes = BTreeSet::new();
        for seed in 0..200 {
            let (_directory, mut file) = new_file();
            file.write(0, &[1; 100]).expect("writable");
            file.write(100, &[2; 100]).expect("writable");
            file.cut_power(&mut StdRng::seed_from_u64(seed)).expect("writable");
            let mut contents = read_all(&file);
            contents.resize(200, 0);
            outcomes.insert((contents[0], contents[100]));
        }

        assert_eq!(outcomes, BTreeSet::from([(0, 0), (1, 0), (1, 2)]));
    }

    #[test]
    fn write_after_a_lost_truncation_is_lost_too() {
        for seed in 0..200 {
            let (_directory, mut file) = new_file();
            file.write(0, &[1; 2048]).expect("writable");
            file.sync().expect("writable");
            file.set_len(0).expect("writable");
            file.write(0, &[2; 512]).expect("writable");
            file.cut_power(&mut StdRng::seed_from_u64(seed)).expect("writable");

            let contents = read_all(&file);
            let is_original = contents == [1; 2048];
            let is_truncated = contents.len() <= 512
                && (contents.iter().all(|byte| *byte == 2) || contents.iter().all(|byte| *byte == 0));
            assert!(is_original || is_truncated, "seed {seed}: {} bytes", contents.len());
        }
    }
}
