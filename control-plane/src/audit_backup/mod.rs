//! Copies the audit log to the backup target as a chain of files, and verifies the log against that chain.
//!
//! Each file is authenticated with the backup key, and has the digest of the file before it. The directory stores
//! nothing about the chain, so a recovery from a snapshot cannot set it back.

pub mod api;
pub mod controller;
mod record;
pub mod rules;
#[cfg(test)]
mod tests;

/// The name of the job that writes the files.
pub const JOB_NAME: &str = "audit log backup";
