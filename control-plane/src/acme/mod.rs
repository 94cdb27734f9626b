//! Stores the state through which routers share ACME certificates and agree on which router requests them from the CA.
//! Routers encrypt the state, and update it with compare-and-swap.

pub mod api;
pub mod apply;
pub mod command;
pub mod read;
pub mod record;
