//! The states of accounts and cells, and the load of a cell. Pure.

pub mod account;
pub mod cell;
pub mod load;
