//! Chooses the copy that takes over an account in a failover, and checks whether other copies or the last backup are
//! newer. `super::standbys` then carries out the failover.

pub mod api;
