//! Settings that running routers and cells pick up, and their rollout in waves.

pub mod api;
pub mod apply;
pub mod controller;
pub mod endpoints;
pub mod plan;
pub mod read;
pub mod record;
pub mod rules;
