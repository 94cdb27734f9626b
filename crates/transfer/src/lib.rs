//! The protocol for moving a live account between cells. Standbys, backups and bucket replication use it too.
//!
//! Cells never connect to each other, so a transfer worker relays all data ([`copier`]) while a [`Mover`] in the
//! control plane makes the decisions. Neither has durable state: the control plane's directory stores the [`Move`],
//! each cell stores the account's [`AccountPresence`], and the target stores the copy's progress. A mover can therefore
//! crash at any point, and two can safely run at once.
//!
//! Invariants: at most one cell serves an account, and this never depends on a clock. This crate must treat pages
//! (batches of index rows) as opaque.

pub mod backup;
pub mod call;
mod cell_client;
pub mod chain_scan;
pub mod copier;
pub mod copy_deletion;
pub mod damage;
pub mod endpoints;
pub mod import_session;
pub mod kept_copy;
pub mod limits;
mod move_state;
mod mover;
pub mod page_batch;
pub mod presence;
pub mod replication;
pub mod response;
pub mod signed_digests;
pub mod signing;
pub mod standby;
pub mod terms;
mod throttle;
pub mod ticket;
pub mod transfer;
pub mod undo;
pub mod unsent_writes;

pub use cell_client::CellClient;
pub use move_state::{Move, MoveEvent, MoveStep};
pub use mover::{MoveDirectory, Mover, ProgressStream, TransferWorkers};
pub use throttle::{InFlightWindow, Throttle};
pub use transfer::complete_import;

pub use presence::{AccountPresence, PresenceCommand};
