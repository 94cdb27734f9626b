//! Limits of the records of declarations.

pub use bulkhead_api::limits::{ITEM_UPDATES_PER_REQUEST, REPORTED_DIFFERENCES_MAX};

pub const DECLARATION_NAME_BYTES_MAX: usize = 64;
/// How many declarations are recorded for one account, or for the fleet.
pub const DECLARATIONS_PER_SCOPE_MAX: usize = 64;
/// The size of the items of one record. It is enough for about 50,000 items.
pub const DECLARATION_BYTES_MAX: usize = 4 << 20;

/// How many declarations the health report lists.
pub const REPORTED_DECLARATIONS_MAX: usize = 20;
/// The length to which each difference and each error is shortened.
pub const PROBLEM_TEXT_BYTES_MAX: usize = 500;
