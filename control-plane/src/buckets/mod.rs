//! Bucket names, which are global: a cell claims a name here before it creates the bucket.

pub mod api;
pub mod apply;
pub mod controller;
pub mod rules;
