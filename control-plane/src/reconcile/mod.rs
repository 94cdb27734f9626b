//! Loops that finish incomplete work, on the leader only.
//!
//! Level-triggered: each pass starts from what the directory says now, so work resumes after a crash at any point. Every step is idempotent, because steps
//! with an unknown outcome are retried. A pass stops when the node loses leadership; for the next leader this is like a crash.

pub mod health;
pub mod probes;
