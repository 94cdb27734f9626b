//! The protocol for moving a live account between cells. Standbys, backups and bucket replication use it too.
//!
//! Cells never connect to each other, so a worker relays all data ([`copier`]) while a [`Mover`] makes the decisions. Neither has
//! durable state: the directory stores the [`Move`], each cell
//! stores the account's [`Presence`], and the target stores the copy's progress. A mover can therefore crash at any point, and two can safely run at
//! once.
//!
//! Invariants: at most one cell serves an account, and this never depends on a clock. This crate must treat pages as opaque.

pub mod backup;
pub mod batch;
pub mod call;
pub mod copier;
pub mod damage;
pub mod discard;
pub mod kept;
pub mod limits;
mod link;
mod mover;
mod pace;
pub mod presence;
pub mod replication;
pub mod rescue;
pub mod response;
pub mod series;
pub mod standby;
mod state;
pub mod ticket;
pub mod transfer;
pub mod undo;

pub use link::Link;
pub use mover::{Directory, Mover, Reports, Workers};
pub use pace::{Pace, Window};
pub use state::{Event, Move, Step};
pub use transfer::complete;

pub use presence::{Order, Presence};
