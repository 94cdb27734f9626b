//! Checks of the source tree and the documentation.

mod blueprints;
mod features;
mod links;
mod reference;
mod runbooks;
mod tidy;
mod upgrade_floor;
