//! Health, probes, error budgets, usage, and the targets for Prometheus.

pub mod api;
pub mod apply;
pub mod controller;
mod plan;
pub mod read;
pub mod record;
pub mod rules;
