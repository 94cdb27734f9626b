//! The API that the nodes of a cell serve each other: `/chunks/...`. Knows the chunk store and HTTP, no S3.
//!
//! | call | request | answer |
//! |---|---|---|
//! | `PUT /chunks/{blob}/{index}` | the bytes; account and CRCs in headers | `204` once they are on stable storage |
//! | `PATCH /chunks/{blob}/{index}` | as for `PUT` | `204` once any record with other bytes has been replaced |
//! | `GET /chunks/{blob}/{index}?from=&to=` | – | the blocks that cover bytes `from` to `to`, their start and CRCs in headers |
//! | `POST /chunks/{blob}/{index}/verify` | – | `204` if the chunk is intact on the medium |
//! | `POST /chunks/held` | ids, 20 bytes each | a byte for each: 1 if this node has the chunk, else 0 |
//! | `GET /chunks/room` | – | `204` while this node's disk has more than its reserve, else `507` |
//!
//! `blob` is 32 hex digits, `index` decimal. Every call carries a bearer token and its deadline; every byte is verified by its receiver.
//! Repair marks its calls with their [class](crate::pace::Class), so that the disk that serves them can pace them.

pub mod client;
pub mod server;
mod wire;

#[cfg(test)]
mod tests;

pub use client::PeerClient;
pub use server::routes;
#[cfg(any(test, fuzzing))]
pub use wire::fuzz as fuzz_messages;
