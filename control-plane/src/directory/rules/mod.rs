//! Pure rules for the states of accounts and cells, and for the load of a cell.

pub mod account;
pub mod cell;
pub mod load;
pub mod standalone;
