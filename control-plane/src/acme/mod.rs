//! Compare-and-swap registers through which routers share ACME certificates and agree on which router orders them.
//! Routers encrypt the contents.

pub mod api;
pub mod apply;
pub mod command;
pub mod endpoints;
pub mod read;
pub mod record;
