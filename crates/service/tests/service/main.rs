//! Tests of this crate's servers and clients together, over real sockets.

mod calls;
mod mutual_tls;
mod pool;
mod revocation;
mod serving;
mod tracing;
