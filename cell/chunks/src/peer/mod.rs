//! The `/chunks/...` API that the nodes of a cell serve to each other. It depends on the chunk store and HTTP, but not
//! on S3.
//!
//! | call | request | response |
//! |---|---|---|
//! | `PUT /chunks/{blob}/{index}` | the bytes; account and CRCs in headers | `204` once they are on stable storage |
//! | `PATCH /chunks/{blob}/{index}` | as for `PUT` | `204` once any stored copy with different bytes has been replaced |
//! | `GET /chunks/{blob}/{index}?from=&to=` | – | the blocks that cover bytes `from` to `to`; their offset and CRCs in headers |
//! | `POST /chunks/{blob}/{index}/verify` | – | `204` if the chunk is intact on disk |
//! | `POST /chunks/held` | ids, 20 bytes each | a byte for each: 1 if this node has the chunk, else 0 |
//!
//! `blob` is 32 hex digits, and `index` is decimal. Every call carries a bearer token and its deadline, and the
//! receiver verifies every byte. The repair job marks its calls with an I/O priority class, so
//! that the disk that serves them can throttle them.

pub mod client;
mod messages;
pub mod server;

#[cfg(test)]
mod tests;

pub use client::PeerClient;
#[cfg(any(test, fuzzing))]
pub use messages::fuzz as fuzz_messages;
pub use server::routes;
