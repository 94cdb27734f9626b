//! Keeps the directory true to the fleet: its identity, copies of it, and the comparison with the cells.
//!
//! Cells are the authority for the accounts, keys and bucket names that they hold. A directory that was lost is made again from a copy and from them, or
//! from them alone. Invariant: while the directory lacks something that a cell holds, it gives nothing away and publishes nothing.

pub mod beginning;
pub mod compare;
pub mod copy;
pub mod found;
pub mod keeper;
pub mod members;
pub mod schedule;
pub mod standing;

pub use crate::store::read::is_on_hold;
pub use beginning::{Beginning, BeginningError};
pub use keeper::Keeper;
pub use standing::Standing;
