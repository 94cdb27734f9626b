//! The index: the cell's metadata, as a state machine on `bulkhead-replica`. Must not know HTTP or chunks.

pub mod access;
pub mod apply;
pub mod bookkeeping;
pub mod bytes;
pub mod cell_recovery;
pub mod coding;
pub mod command;
pub mod copy;
pub mod date;
pub mod day;
pub mod digest;
pub mod encryption;
pub mod epochs;
pub mod feed;
pub mod format;
#[cfg(any(test, fuzzing))]
pub mod fuzz;
pub mod gate;
pub mod hasher;
pub mod history;
pub mod holdings;
pub mod identity;
pub mod index;
pub mod key_uses;
pub mod keys;
pub mod lifecycle;
pub mod list;
pub mod logging;
pub mod manifest;
pub mod metering;
pub mod named_key;
pub mod notification;
pub mod past;
pub mod queue;
mod raw_usage;
pub mod record;
pub mod recovery;
pub mod relocation;
pub mod replication;
pub mod resend;
pub mod residence;
pub mod restrictions;
pub mod rewind;
pub mod seal;
pub mod sharing;
pub mod storage_class;
pub mod testing;
pub mod traffic;
pub mod transition;
pub mod undo;
pub mod unsent;
pub mod version;
pub mod view;
pub mod website;

#[cfg(test)]
mod golden;
