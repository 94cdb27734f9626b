//! Settings that can be changed while routers and cells are running, and their rollout in waves.

pub mod api;
pub mod apply;
pub mod controller;
pub mod plan;
pub mod read;
pub mod record;
pub mod rules;
