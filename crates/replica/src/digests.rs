//! Digests of what `apply` did, for blocks of consecutive entries. Replicas that have different digests of a block have diverged. In memory only.

use crate::{
    limits::{DIGEST_ENTRIES, DIGESTS_KEPT},
    machine::Mutation,
};
use crc_fast::{CrcAlgorithm, Digest};
use std::collections::{BTreeMap, VecDeque};

#[derive(Debug, Default)]
pub(crate) struct Digests {
    /// The last index of each complete block, and its digest.
    complete: VecDeque<(u64, u64)>,
    /// The next index of the open block, and its sum so far. `None` if this process has missed an entry of it.
    open: Option<(u64, u64)>,
}

/// The digest of one entry. It does not depend on the order of the mutations, which builds may choose.
pub(crate) fn of_entry(mutations: &[Mutation]) -> u64 {
    let one = |mutation: &Mutation| {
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
    let sum = mutations.iter().map(one).fold(0, u64::wrapping_add);
    #[cfg(debug_assertions)]
    if bulkhead_service::flaw::diverges() {
        return sum.wrapping_add(1);
    }
    sum
}

impl Digests {
    pub fn add(&mut self, index: u64, digest: u64) {
        let before = self.open.filter(|(next, _)| *next == index).map(|(_, sum)| sum);
        let before = if index.is_multiple_of(DIGEST_ENTRIES) { Some(0) } else { before };
        self.open = before.map(|sum| (index + 1, sum.wrapping_add(digest)));
        if let Some((_, sum)) = self.open.filter(|(next, _)| next.is_multiple_of(DIGEST_ENTRIES)) {
            if self.complete.len() == DIGESTS_KEPT {
                self.complete.pop_front();
            }
            self.complete.push_back((index, sum));
        }
    }

    pub fn complete(&self) -> BTreeMap<u64, u64> {
        self.complete.iter().copied().collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::machine::Family;

    #[test]
    fn only_whole_blocks_count_and_one_other_value_changes_its_block() {
        let applied = |first: u64, odd: u64| {
            let mut digests = Digests::default();
            for index in first..3 * DIGEST_ENTRIES + 1 {
                let family = Family { index: 0, name: "keys", large_values: false };
                let value = vec![u8::from(index == odd)];
                digests.add(index, of_entry(&[Mutation::Put { family, key: index.to_be_bytes().into(), value }]));
            }
            digests.complete().into_values().collect::<Vec<_>>()
        };
        let whole = applied(0, u64::MAX);
        let restarted = applied(1, u64::MAX);
        let diverged = applied(0, DIGEST_ENTRIES);
        assert_eq!((whole.len(), &restarted[..]), (3, &whole[1..]));
        assert_eq!(
            whole.iter().zip(diverged).map(|(one, other)| *one == other).collect::<Vec<_>>(),
            [true, false, true]
        );
    }
}
