//! Random mutations of fuzz seeds. They find simple parser bugs, but fewer than a coverage-guided fuzzer does.

/// A deterministic random number generator (SplitMix64).
pub struct Random(u64);

impl Random {
    pub fn new(seed: u64) -> Self {
        Self(seed)
    }

    fn next(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9E37_79B9_7F4A_7C15);
        let mixed = (self.0 ^ (self.0 >> 30)).wrapping_mul(0xBF58_476D_1CE4_E5B9);
        let mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94D0_49BB_1331_11EB);
        mixed ^ (mixed >> 31)
    }

    /// Returns a number below `end`, or 0 if `end` is 0.
    fn below(&mut self, end: usize) -> usize {
        usize::try_from(self.next() % (end.max(1) as u64)).expect("the value is less than `end`, which is a usize")
    }

    /// Returns a random slice of `bytes`, usually a short one.
    fn subslice<'b>(&mut self, bytes: &'b [u8]) -> &'b [u8] {
        let from = self.below(bytes.len());
        let max_len = if self.below(4) == 0 { bytes.len() } else { 8 };
        let len = self.below(max_len + 1).min(bytes.len() - from);
        &bytes[from..from + len]
    }
}

/// Byte sequences that often break parsers: line and string terminators, characters that are special in some format,
/// and numbers at the limits of their types.
const SPECIAL_BYTE_SEQUENCES: [&[u8]; 22] = [
    b"\0",
    b"\n",
    b"\r\n",
    b" ",
    b"\"",
    b"%",
    b"&",
    b"*",
    b"/",
    b":",
    b";",
    b"<",
    b"=",
    b"-1",
    b"00000000000000000000000000000000000000000000000000000000000000000000000000000001",
    b"4294967296",
    b"18446744073709551615",
    b"18446744073709551616",
    b"\x7f",
    b"\xff\xff\xff\xff\x0f",
    b"\xff\xff\xff\xff\xff\xff\xff\xff\xff\x01",
    "\u{e9}\u{130}".as_bytes(),
];

/// Returns one of the seeds with one to four random changes.
pub fn mutate_random_seed(seeds: &[Vec<u8>], random: &mut Random) -> Vec<u8> {
    let mut bytes = seeds[random.below(seeds.len())].clone();
    for _ in 0..=random.below(4) {
        let position = random.below(bytes.len() + 1);
        match random.below(6) {
            0 => {
                let byte = random.next().to_le_bytes()[0];
                bytes.splice(position..(position + 1).min(bytes.len()), [byte]);
            }
            1 => {
                if let Some(byte) = bytes.get_mut(position) {
                    *byte ^= 1 << random.below(8);
                }
            }
            2 => {
                let end = position + random.subslice(&bytes[position..]).len();
                bytes.drain(position..end);
            }
            3 => {
                let duplicate = random.subslice(&bytes).to_vec();
                bytes.splice(position..position, duplicate);
            }
            4 => {
                let other_seed = random.below(seeds.len());
                let part = random.subslice(&seeds[other_seed]).to_vec();
                bytes.splice(position..position, part);
            }
            _ => {
                let sequence = SPECIAL_BYTE_SEQUENCES[random.below(SPECIAL_BYTE_SEQUENCES.len())];
                bytes.splice(position..position, sequence.iter().copied());
            }
        }
    }

    bytes
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mutations_are_varied_and_deterministic() {
        let seeds = [b"PROXY UNKNOWN\r\n".to_vec(), Vec::new()];
        let run = || {
            let mut random = Random::new(1);
            (0..1_000).map(|_| mutate_random_seed(&seeds, &mut random)).collect::<Vec<_>>()
        };

        let mutations = run();
        assert_eq!(mutations, run());
        let distinct: std::collections::BTreeSet<_> = mutations.iter().collect();
        assert!(distinct.len() > 700, "{}", distinct.len());
    }
}
