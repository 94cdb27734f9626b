//! Rewinds accounts to an earlier time. The account's cell performs the rewind by using its undo log.

pub mod api;
