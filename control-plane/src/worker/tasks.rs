//! The tasks that a worker can run.

use crate::dispatch::execute::Kind;

pub const KINDS: &[Kind] = &[
];
