//! Digests of the mutations that result from applying Raft log entries, one for each block of consecutive entries.
//! Replicas that have different digests of a block have diverged. The digests are kept only in memory.

use crate::{
    limits::{DIGESTS_KEPT, ENTRIES_PER_DIGEST},
    machine::Mutation,
};
use crc_fast::{CrcAlgorithm, Digest};
use std::collections::{BTreeMap, VecDeque};

#[derive(Debug, Default)]
pub(crate) struct MutationDigests {
    /// The log index of the last entry of each complete block, and the block's digest.
    complete_blocks: VecDeque<(u64, u64)>,
    /// The next log index of the incomplete block, and the sum of its entries' digests so far. `None` if this process
    /// has missed one of the block's entries.
    current_block: Option<(u64, u64)>,
}

/// Returns the digest of one entry. It does not depend on the order of the mutations, which may differ between builds.
pub(crate) fn entry_digest(mutations: &[Mutation]) -> u64 {
    let mutation_digest = |mutation: &Mutation| {
        let mut digest = Digest::new(CrcAlgorithm::Crc64Nvme);
        let (family, key, value) = match mutation {
            Mutation::Put { family, key, value } => (family, key, Some(value)),
            Mutation::Delete { family, key } => (family, key, None),
            Mutation::DeleteRange { family, keys } => (family, &keys.start, Some(&keys.end)),
        };

        digest.update(&[family.index, u8::from(value.is_some())]);
        digest.update(key);
        digest.update(value.map_or(&[], Vec::as_slice));
        digest.finalize()
    };

    let sum = mutations.iter().map(mutation_digest).fold(0, u64::wrapping_add);
    #[cfg(debug_assertions)]
    if bulkhead_service::injected_bug::reports_wrong_digests() {
        return sum.wrapping_add(1);
    }
    sum
}

impl MutationDigests {
    pub fn add(&mut self, index: u64, digest: u64) {
        let previous_sum = self.current_block.filter(|(next, _)| *next == index).map(|(_, sum)| sum);
        let previous_sum = if index.is_multiple_of(ENTRIES_PER_DIGEST) { Some(0) } else { previous_sum };
        self.current_block = previous_sum.map(|sum| (index + 1, sum.wrapping_add(digest)));
        if let Some((_, sum)) = self.current_block.filter(|(next, _)| next.is_multiple_of(ENTRIES_PER_DIGEST)) {
            if self.complete_blocks.len() == DIGESTS_KEPT {
                self.complete_blocks.pop_front();
            }
            self.complete_blocks.push_back((index, sum));
        }
    }

    pub fn complete_blocks(&self) -> BTreeMap<u64, u64> {
        self.complete_blocks.iter().copied().collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::machine::StateColumnFamily;

    #[test]
    fn partial_blocks_are_skipped_and_changed_value_changes_its_block() {
        let digests_of = |first_index: u64, altered_index: u64| {
            let mut digests = MutationDigests::default();
            for index in first_index..3 * ENTRIES_PER_DIGEST + 1 {
                let family = StateColumnFamily { index: 0, name: "keys", has_large_values: false, is_listed: false };
                let value = vec![u8::from(index == altered_index)];
                digests.add(index, entry_digest(&[Mutation::Put { family, key: index.to_be_bytes().into(), value }]));
            }
            digests.complete_blocks().into_values().collect::<Vec<_>>()
        };

        let baseline = digests_of(0, u64::MAX);
        let restarted = digests_of(1, u64::MAX);
        let diverged = digests_of(0, ENTRIES_PER_DIGEST);
        assert_eq!((baseline.len(), &restarted[..]), (3, &baseline[1..]));
        assert_eq!(
            baseline.iter().zip(diverged).map(|(digest, other)| *digest == other).collect::<Vec<_>>(),
            [true, false, true]
        );
    }
}
