//! The shapes that only old logs and old records have.

pub mod reasons;
