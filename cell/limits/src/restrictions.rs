//! Bounds on comparing the withdrawn statements of policies and rules with those that remain, which the index does to
//! record a restriction. Changing one of these numbers requires a new data format.

/// The comparisons of two short names in one pass over a change. A command makes about two passes.
pub const COMPARISONS_MAX: usize = 500_000;
/// The work for a pair of statements, apart from comparing their values.
pub const COMPARISONS_PER_STATEMENT_PAIR: usize = 50;
/// A value counts as one more short name for every this many bytes.
pub const BYTES_PER_WEIGHT: usize = 16;
/// A pattern other than `prefix*` counts as this many more short names, and as one for each byte after its prefix.
pub const WEIGHT_PER_PATTERN: usize = 4;
/// The bytes of statements that one pass records as still allowed without having compared them.
pub const UNCOMPARED_BYTES_MAX: usize = 64 << 10;
