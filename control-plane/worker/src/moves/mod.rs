//! The tasks that copy a moving account, and that update the copy that a move leaves in the source cell.

pub mod task;
