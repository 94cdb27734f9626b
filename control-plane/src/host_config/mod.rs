//! Stores the configuration that all hosts share. It contains private keys, so the directory holds it encrypted.

pub mod api;
pub mod apply;
