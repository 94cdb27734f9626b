//! Checks of the source tree and the documentation.

mod blueprints;
mod features;
mod links;
mod runbooks;
mod tidy;
