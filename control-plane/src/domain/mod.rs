//! Pure decisions: placement, validation, claims, lifecycles. No I/O, no clock. The modules know records, but not the store.

pub mod health;
pub mod protection;
pub mod slo;
