//! Matches texts against wildcards without backtracking, and counts the steps.
//!
//! The parts of a pattern before its first `*` and after its last are compared directly. Each part between two `*` is
//! then matched at its earliest position, by the cheaper of two methods:
//!
//! - If no part has a `?`, one scan of the text finds them all, in linear time.
//! - An index of the text lets one operation test a character at 64 positions. All patterns share the index.

use crate::limits::{
    COMPARED_BYTES_PER_STEP, POSITIONS_PER_STEP, STEPS_PER_PASS, STEPS_PER_PATTERN, STEPS_PER_SCANNED_BYTE,
    STEPS_PER_SEARCH, STEPS_PER_TOKEN,
};
use std::{
    borrow::Cow,
    cell::{Cell, OnceCell},
    ops::Range,
};

/// Counts work in the steps of [`crate::limits`].
#[derive(Debug, Default)]
pub struct StepCounter(Cell<u64>);

impl StepCounter {
    pub fn add(&self, steps: u64) {
        self.0.set(self.0.get() + steps);
    }

    pub fn add_scan(&self, text: &str) {
        self.add(text.len() as u64 * STEPS_PER_SCANNED_BYTE);
    }

    pub fn total(&self) -> u64 {
        self.0.get()
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Token<S> {
    Literal(S),
    /// `?`
    AnyChar,
    /// `*`
    AnyString,
}

impl<S> Token<S> {
    fn is_star(&self) -> bool {
        matches!(self, Self::AnyString)
    }

    pub fn literal(&self) -> Option<&S> {
        match self {
            Self::Literal(literal) => Some(literal),
            Self::AnyChar | Self::AnyString => None,
        }
    }

    pub fn map<'t, T>(&'t self, convert: impl FnOnce(&'t S) -> T) -> Token<T> {
        match self {
            Self::Literal(literal) => Token::Literal(convert(literal)),
            Self::AnyChar => Token::AnyChar,
            Self::AnyString => Token::AnyString,
        }
    }
}

/// A text that patterns are matched against.
pub struct Text<'t> {
    text: Cow<'t, str>,
    index: OnceCell<Index>,
}

impl<'t> Text<'t> {
    pub fn new(text: impl Into<Cow<'t, str>>) -> Self {
        Self { text: text.into(), index: OnceCell::new() }
    }

    pub fn as_str(&self) -> &str {
        &self.text
    }
}

/// Whether the whole text matches the tokens.
pub fn matches<S: AsRef<str>>(tokens: &[Token<S>], text: &Text<'_>, steps: &StepCounter) -> bool {
    let whole = text.as_str();
    let byte_count = |literal: &S| literal.as_ref().len();
    steps.add(comparison_steps(tokens, byte_count, whole.len()));

    let Some(middle) = first_to_last_star(tokens) else { return strip_start(tokens, whole) == Some("") };
    let Some(after_start) = strip_start(&tokens[..middle.start], whole) else { return false };
    let Some(rest) = strip_end(&tokens[middle.end..], after_start) else { return false };

    let middle = &tokens[middle];
    let size = SearchSize::of(middle, byte_count);
    if size.part_count == 0 || size.bytes > rest.len() {
        return size.part_count == 0;
    }

    if let Some(scan_steps) = size.scan_steps(whole.len()).filter(|scan| *scan < size.indexed_steps(whole.len())) {
        steps.add(scan_steps);
        return scan(middle, rest);
    }

    let index = text.index.get_or_init(|| {
        steps.add_scan(whole);
        Index::new(whole)
    });
    let start = whole.len() - after_start.len();
    index.earliest_end(middle, start, steps).is_some_and(|end| end <= start + rest.len())
}

/// The most steps that [`matches()`] takes if the literals and the text have at most these sizes. Indexing the text is
/// not included, because it happens only once for all patterns.
pub fn steps_max(tokens: &[Token<usize>], text_bytes: usize) -> u64 {
    let search_steps = first_to_last_star(tokens).map_or(0, |middle| {
        let size = SearchSize::of(&tokens[middle], |bytes| *bytes);
        let size = SearchSize { bytes: size.bytes.min(text_bytes), ..size };
        size.indexed_steps(text_bytes).min(size.scan_steps(text_bytes).unwrap_or(u64::MAX))
    });
    comparison_steps(tokens, |bytes| *bytes, text_bytes) + search_steps
}

fn comparison_steps<S>(tokens: &[Token<S>], byte_count: impl Fn(&S) -> usize, text_bytes: usize) -> u64 {
    let literal_bytes: usize = tokens.iter().filter_map(Token::literal).map(byte_count).sum();
    let compared_bytes = literal_bytes.min(text_bytes);
    STEPS_PER_PATTERN + tokens.len() as u64 * STEPS_PER_TOKEN + (compared_bytes / COMPARED_BYTES_PER_STEP) as u64
}

fn first_to_last_star<S>(tokens: &[Token<S>]) -> Option<Range<usize>> {
    Some(tokens.iter().position(Token::is_star)?..tokens.iter().rposition(Token::is_star)? + 1)
}

fn parts<S>(tokens: &[Token<S>]) -> impl Iterator<Item = &[Token<S>]> {
    tokens.split(Token::is_star).filter(|part| !part.is_empty())
}

/// Removes a match of `part`, which has no `*`, from the start of the text.
fn strip_start<'t, S: AsRef<str>>(part: &[Token<S>], text: &'t str) -> Option<&'t str> {
    part.iter().try_fold(text, |rest, token| match token.literal() {
        Some(literal) => rest.strip_prefix(literal.as_ref()),
        None => rest.strip_prefix(|_: char| true),
    })
}

fn strip_end<'t, S: AsRef<str>>(part: &[Token<S>], text: &'t str) -> Option<&'t str> {
    part.iter().rev().try_fold(text, |rest, token| match token.literal() {
        Some(literal) => rest.strip_suffix(literal.as_ref()),
        None => rest.strip_suffix(|_: char| true),
    })
}

/// Whether the text contains the parts in order. They must have no `?`.
fn scan<S: AsRef<str>>(tokens: &[Token<S>], text: &str) -> bool {
    let rest = parts(tokens).try_fold(text, |rest, part| {
        let needle: String = part.iter().filter_map(Token::literal).map(S::as_ref).collect();
        Some(&rest[rest.find(&needle)? + needle.len()..])
    });
    rest.is_some()
}

/// The size of the parts between the stars of a pattern.
#[derive(Clone, Copy)]
struct SearchSize {
    part_count: u64,
    /// The size of the shortest text that can match.
    bytes: usize,
    any_char_count: u64,
}

impl SearchSize {
    fn of<S>(tokens: &[Token<S>], byte_count: impl Fn(&S) -> usize) -> Self {
        let mut size = Self { part_count: 0, bytes: 0, any_char_count: 0 };
        for part in parts(tokens) {
            size.part_count += 1;
            for token in part {
                size.bytes += token.literal().map_or(1, &byte_count);
                size.any_char_count += u64::from(token.literal().is_none());
            }
        }
        size
    }

    /// `None` if a scan cannot find the parts.
    fn scan_steps(self, text_bytes: usize) -> Option<u64> {
        let scanned_bytes = (text_bytes + 2 * self.bytes) as u64;
        (self.any_char_count == 0)
            .then_some(self.part_count * STEPS_PER_SEARCH + scanned_bytes * STEPS_PER_SCANNED_BYTE)
    }

    fn indexed_steps(self, text_bytes: usize) -> u64 {
        let pass_count = self.part_count + self.bytes as u64 + self.any_char_count * (PASSES_PER_ANY_CHAR - 1);
        self.part_count * STEPS_PER_SEARCH + pass_count * steps_per_pass(text_bytes)
    }
}

const PASSES_PER_ANY_CHAR: u64 = 3;

fn steps_per_pass(text_bytes: usize) -> u64 {
    STEPS_PER_PASS + (text_bytes / POSITIONS_PER_STEP) as u64
}

/// Sets of byte positions in a text, each with one bit per position, including the position after the last byte.
struct Index {
    text_bytes: usize,
    word_count: usize,
    /// The positions of the bytes with each value of their high four bits, then the same for their low four bits, and
    /// then the two sets below.
    sets: Vec<u64>,
}

const LOW_BITS_SETS: usize = 16;
const CHARACTER_STARTS: usize = 32;
const CHARACTER_CONTINUATIONS: usize = 33;

impl Index {
    fn new(text: &str) -> Self {
        let word_count = text.len() / 64 + 1;
        let mut sets = vec![0; (CHARACTER_CONTINUATIONS + 1) * word_count];
        for (word_index, bytes) in text.as_bytes().chunks(64).enumerate() {
            let mut words = [0_u64; CHARACTER_CONTINUATIONS + 1];
            for (bit, byte) in bytes.iter().enumerate() {
                words[usize::from(byte >> 4)] |= 1 << bit;
                words[LOW_BITS_SETS + usize::from(byte & 15)] |= 1 << bit;
            }

            // In UTF-8, the bytes from 0x80 to 0xBF continue a character.
            words[CHARACTER_CONTINUATIONS] = words[0x8] | words[0x9] | words[0xA] | words[0xB];
            words[CHARACTER_STARTS] = (u64::MAX >> (64 - bytes.len())) & !words[CHARACTER_CONTINUATIONS];
            for (set, word) in words.into_iter().enumerate() {
                sets[set * word_count + word_index] = word;
            }
        }

        Self { text_bytes: text.len(), word_count, sets }
    }

    fn set(&self, number: usize) -> &[u64] {
        &self.sets[number * self.word_count..][..self.word_count]
    }

    /// Matches the parts in order from the position `start`, and returns the earliest position at which they can end.
    fn earliest_end<S: AsRef<str>>(&self, tokens: &[Token<S>], start: usize, steps: &StepCounter) -> Option<usize> {
        let pass_steps = steps_per_pass(self.text_bytes);

        // The positions at which the tokens so far can end.
        let mut ends = vec![0; self.word_count];
        parts(tokens).try_fold(start, |start, part| {
            steps.add(STEPS_PER_SEARCH + pass_steps);
            ends[..start / 64].fill(0);
            ends[start / 64..].fill(u64::MAX);
            ends[start / 64] <<= start % 64;

            for token in part {
                let Some(literal) = token.literal() else {
                    steps.add(PASSES_PER_ANY_CHAR * pass_steps);
                    advance(&mut ends, self.set(CHARACTER_STARTS), self.set(CHARACTER_STARTS))?;
                    skip_continuations(&mut ends, self.set(CHARACTER_CONTINUATIONS));
                    continue;
                };

                for byte in literal.as_ref().bytes().map(usize::from) {
                    steps.add(pass_steps);
                    advance(&mut ends, self.set(byte >> 4), self.set(LOW_BITS_SETS + (byte & 15)))?;
                }
            }

            let word_index = ends.iter().position(|word| *word != 0)?;
            Some(word_index * 64 + ends[word_index].trailing_zeros() as usize)
        })
    }
}

/// Keeps the positions that are in both other sets, and moves them on by one byte. Returns `None` if none is left.
fn advance(positions: &mut [u64], first_set: &[u64], second_set: &[u64]) -> Option<()> {
    let mut previous = 0;
    let mut union = 0;
    for ((word, first), second) in positions.iter_mut().zip(first_set).zip(second_set) {
        let kept = *word & first & second;
        *word = (kept << 1) | (previous >> 63);
        previous = kept;
        union |= kept;
    }
    (union != 0).then_some(())
}

/// Moves each position that is at a character's second byte to the end of that character. Adding a bit to the first of
/// a run of set bits carries it past the run.
fn skip_continuations(positions: &mut [u64], continuations: &[u64]) {
    let mut carry = false;
    for (word, continuation) in positions.iter_mut().zip(continuations) {
        let sum;
        (sum, carry) = word.carrying_add(*continuation, carry);
        *word = sum & !continuation;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::{collection::vec, prelude::*, sample::select};

    /// The obvious algorithm: after a mismatch, the last `*` consumes one more character.
    fn matches_by_backtracking(tokens: &[Token<String>], text: &str) -> bool {
        let to_characters = |token: &Token<String>| match token.literal() {
            Some(literal) => literal.chars().map(Token::Literal).collect(),
            None => vec![token.map(|_| ' ')],
        };
        let tokens: Vec<Token<char>> = tokens.iter().flat_map(to_characters).collect();

        let mut token_index = 0;
        let mut rest = text.chars();
        let mut last_star = None;
        loop {
            match (tokens.get(token_index), rest.clone().next()) {
                (Some(Token::AnyString), _) => {
                    token_index += 1;
                    last_star = Some((token_index, rest.clone()));
                }
                (Some(token), Some(actual)) if token.literal().is_none_or(|expected| *expected == actual) => {
                    token_index += 1;
                    rest.next();
                }
                (None, None) => return true,
                (_, _) => {
                    let Some((resume_index, resume_text)) = &mut last_star else { return false };
                    if resume_text.next().is_none() {
                        return false;
                    }
                    token_index = *resume_index;
                    rest = resume_text.clone();
                }
            }
        }
    }

    /// Texts with characters of every size, of which `a`, `b` and `q` share four bits in pairs.
    fn any_text(length: Range<usize>) -> impl Strategy<Value = String> {
        vec(select(vec!['a', 'a', 'a', 'b', 'q', '*', 'é', 'ũ', '€', '😀']), length).prop_map(String::from_iter)
    }

    /// A token and the text in its place, which usually matches.
    fn token_and_text() -> impl Strategy<Value = (Token<String>, String)> {
        prop_oneof![
            5 => any_text(0..4).prop_map(|text| (Token::Literal(text.clone()), text)),
            1 => any_text(30..90).prop_map(|text| (Token::Literal(text.clone()), text)),
            1 => (any_text(0..3), any_text(0..3)).prop_map(|(literal, text)| (Token::Literal(literal), text)),
            3 => any_text(1..2).prop_map(|text| (Token::AnyChar, text)),
            3 => any_text(0..3).prop_map(|text| (Token::AnyString, text)),
            3 => any_text(0..70).prop_map(|text| (Token::AnyString, text)),
        ]
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(3_000))]

        #[test]
        fn wildcards_match_like_backtracking_and_within_their_bound(pairs in vec(token_and_text(), 0..10)) {
            let (tokens, whole): (Vec<_>, String) = pairs.into_iter().unzip();
            let sizes: Vec<_> = tokens.iter().map(|token| token.map(String::len)).collect();

            for whole in [&whole[..], &whole[whole.ceil_char_boundary(whole.len().min(1))..]] {
                let text = Text::new(whole);
                let steps = StepCounter::default();
                text.index.get_or_init(|| Index::new(whole));

                prop_assert_eq!(matches(&tokens, &text, &steps), matches_by_backtracking(&tokens, whole));
                prop_assert!(steps.total() <= steps_max(&sizes, whole.len()));

                // Test both methods, regardless of which one is cheaper.
                let middle = [&[Token::AnyString], &tokens[..], &[Token::AnyString]].concat();
                let expected = matches_by_backtracking(&middle, whole);
                prop_assert_eq!(Index::new(whole).earliest_end(&middle, 0, &steps).is_some(), expected);
                prop_assert!(middle.contains(&Token::AnyChar) || scan(&middle, whole) == expected);
            }
        }
    }

    #[test]
    fn wildcard_steps_grow_linearly_for_near_misses() {
        for length in [1_000, 30_000] {
            let tokens = [Token::AnyString, Token::Literal("a".repeat(length / 2) + "b"), Token::AnyString];
            let steps = StepCounter::default();
            assert!(!matches(&tokens, &Text::new("a".repeat(length)), &steps));
            assert!(steps.total() < 10 * length as u64, "{length}: {steps:?}");
        }
    }
}
