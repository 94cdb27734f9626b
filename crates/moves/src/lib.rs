//! The protocol by which an account moves from one cell to another while it works. Standbys, backups and replicas travel in the same way.
//!
//! Cells have no connections to each other, so a [`Mover`] carries everything between them. It keeps nothing that matters: the directory has the [`Move`],
//! each cell has the account's [`Presence`], and the target knows how far its copy is. So a mover may die at any point, and two may run at once.
//!
//! Invariants: at most one cell serves an account. No clock takes part in a decision. Must not know what the pages that it carries contain.

pub mod backup;
pub mod call;
pub mod damage;
pub mod discard;
pub mod kept;
pub mod limits;
mod link;
mod mover;
pub mod presence;
pub mod replication;
pub mod rescue;
pub mod standby;
mod state;
mod transfer;
pub mod undo;

pub use link::Link;
pub use mover::{Directory, Mover};
pub use state::{Event, Move, Step};
pub use transfer::{Pace, complete};

pub use presence::{Order, Presence};
