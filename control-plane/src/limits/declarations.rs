//! Limits of the records of declarations.

pub const DECLARATION_NAME_BYTES_MAX: usize = 64;
/// How many declarations are recorded for one account, or for the fleet.
pub const DECLARATIONS_PER_SCOPE_MAX: usize = 64;
/// The size of the items of one record. It is enough for about 50,000 items.
pub const DECLARATION_BYTES_MAX: usize = 4 << 20;
/// How many items a client updates in one request, so that the request stays below the limit of a body.
pub const ITEM_UPDATES_PER_REQUEST: usize = 500;

/// How many declarations the health report lists, and how many differences for each of them.
pub const REPORTED_DECLARATIONS_MAX: usize = 20;
pub const REPORTED_DIFFERENCES_MAX: usize = 10;
/// The length to which each difference and each error is shortened.
pub const PROBLEM_TEXT_BYTES_MAX: usize = 500;
