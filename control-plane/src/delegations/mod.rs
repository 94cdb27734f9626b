//! Delegations: signed statements that allow a cell to vouch for the accounts that live in it.

pub mod api;
#[cfg(test)]
mod tests;
