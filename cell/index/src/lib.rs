//! The index: the metadata database of a cell. It is a state machine that `bulkhead-raft-store` replicates with Raft.
//! This crate must not depend on HTTP or on the chunk store.

pub mod access;
pub mod access_key_uses;
pub mod access_logging;
pub mod account_scan;
pub mod apply;
pub mod blob_liveness;
pub mod bookkeeping;
pub mod bucket_import;
pub mod bucket_options;
pub mod cell_key;
pub mod cell_recovery;
pub mod checksum_hasher;
pub mod coding;
pub mod command;
pub mod custom_keys;
pub mod date;
pub mod dates;
pub mod day_length;
pub mod digest;
pub mod directory_recovery;
pub mod encryption;
pub mod feed;
pub mod floor_hold;
pub mod format;
#[cfg(any(test, fuzzing))]
pub mod fuzz;
pub mod identity;
pub mod index;
pub mod inventory;
pub mod keys;
pub mod legacy;
pub mod lifecycle;
pub mod lifecycle_plan;
pub mod list;
pub mod manifest;
pub mod metering;
pub mod move_state;
pub mod named_key;
pub mod notification;
pub mod ownership_gate;
pub mod point_in_time;
pub mod queue;
pub mod raw_usage;
mod read_scope;
pub mod record;
pub mod relocation;
pub mod replication;
pub mod resend;
pub mod restrictions;
pub mod rewind;
pub mod running_reads;
pub mod secrets;
pub mod sharing;
pub mod storage_class;
pub mod traffic;
pub mod transition;
pub mod undo;
pub mod unsent;
mod upgrade;
pub mod upload_epochs;
pub mod version;
pub mod version_lookup;
pub mod view;
pub mod website;

#[cfg(test)]
mod golden;

// As a dependency, the test helpers would use the types of a second copy of this crate.
#[cfg(test)]
extern crate self as bulkhead_cell_index;
#[cfg(test)]
#[path = "../testing/src/lib.rs"]
pub mod testing;
