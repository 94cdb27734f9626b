//! Flips random bits in files, to simulate silent corruption.

use anyhow::Context;
use rand::{RngExt as _, rngs::StdRng};
use std::{
    collections::BTreeSet,
    fs::{self, OpenOptions},
    os::unix::fs::FileExt as _,
    path::{Path, PathBuf},
};

/// A summary of the bits that were flipped.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub struct FlipSummary {
    pub bits: u64,
    /// Files with at least one flipped bit.
    pub files: usize,
    /// Total size of the files from which the bits were chosen.
    pub total_bytes: u64,
}

/// Flips `bits` different bits, chosen at random from the files below `directory` whose paths satisfy `is_eligible`.
///
/// # Errors
/// Fails if the files have too few bits, or cannot be changed.
pub fn flip_bits(
    directory: &Path,
    is_eligible: impl Fn(&Path) -> bool,
    bits: u64,
    rng: &mut StdRng,
) -> anyhow::Result<FlipSummary> {
    let mut files = Vec::new();
    collect_files(directory, &mut files)?;
    files.retain(|(path, length)| *length > 0 && is_eligible(path));
    files.sort();

    let total_bytes: u64 = files.iter().map(|(_, length)| length).sum();
    anyhow::ensure!(total_bytes * 8 >= bits, "there are only {total_bytes} bytes below {}", directory.display());
    let mut bit_positions = BTreeSet::new();
    while (bit_positions.len() as u64) < bits {
        bit_positions.insert(rng.random_range(0..total_bytes * 8));
    }

    let mut changed_files = BTreeSet::new();
    for bit_position in bit_positions {
        let mut offset = bit_position / 8;
        let mut file_index = 0;
        while offset >= files[file_index].1 {
            offset -= files[file_index].1;
            file_index += 1;
        }

        let path = &files[file_index].0;
        flip_bit(path, offset, 1 << (bit_position % 8))
            .with_context(|| format!("flipping a bit of {}", path.display()))?;
        changed_files.insert(file_index);
    }

    Ok(FlipSummary { bits, files: changed_files.len(), total_bytes })
}

fn flip_bit(path: &Path, offset: u64, mask: u8) -> std::io::Result<()> {
    let file = OpenOptions::new().read(true).write(true).open(path)?;
    let mut byte = [0];
    file.read_exact_at(&mut byte, offset)?;
    file.write_all_at(&[byte[0] ^ mask], offset)
}

fn collect_files(directory: &Path, files: &mut Vec<(PathBuf, u64)>) -> anyhow::Result<()> {
    for entry in fs::read_dir(directory).with_context(|| format!("listing {}", directory.display()))? {
        let entry = entry?;
        let metadata = entry.metadata()?;
        if metadata.is_dir() {
            collect_files(&entry.path(), files)?;
        } else if metadata.is_file() {
            files.push((entry.path(), metadata.len()));
        }
    }

    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use rand::SeedableRng as _;

    #[test]
    fn flips_the_requested_number_of_bits_only_in_eligible_files() {
        let directory = tempfile::tempdir().expect("a directory");
        let path = |name: &str| directory.path().join(name);
        fs::create_dir(path("below")).expect("the directory is created");
        for name in ["a", "below/b", "other"] {
            fs::write(path(name), [0; 500]).expect("written");
        }

        let is_eligible = |path: &Path| !path.ends_with("other");
        let summary = flip_bits(directory.path(), is_eligible, 1_000, &mut StdRng::seed_from_u64(1)).expect("flipped");
        assert_eq!(summary, FlipSummary { bits: 1_000, files: 2, total_bytes: 1_000 });

        let count_set_bits = |name: &str| {
            fs::read(path(name)).expect("the file is readable").iter().map(|byte| byte.count_ones()).sum::<u32>()
        };
        assert_eq!(count_set_bits("a") + count_set_bits("below/b"), 1_000);
        assert_eq!(count_set_bits("other"), 0);
        assert!(flip_bits(directory.path(), |_| false, 1, &mut StdRng::seed_from_u64(1)).is_err());
    }
}
