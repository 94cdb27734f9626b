//! Records what each [declaration](bulkhead_model::api::declarations) has last applied, and how the fleet differs from
//! it. The merge itself runs in the client that has the declaration.

pub mod api;
pub mod apply;
pub mod command;
pub mod plan;
pub mod read;
pub mod record;
#[cfg(test)]
mod tests;
