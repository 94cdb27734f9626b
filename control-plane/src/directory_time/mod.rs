//! Sets the directory's time back after a clock was ahead.

pub mod apply;
pub mod command;
pub mod controller;
