//! Certification of cells, the load generators, and an S3 client that never reports an unknown outcome as success or
//! failure.
//!
//! This crate uses only S3, the `bulkhead` command line and the processes' public endpoints. It must not depend on any
//! server crate.
//!
//! The crate in `loadtest/drills`, which contains fault injection tests and benchmarks, depends on this one. Only this
//! crate is optimised in development builds. An `async fn` is compiled in the crate that polls it, so futures that do
//! much work per request are boxed or spawned here, to keep them optimised.

pub mod admin;
pub mod certificates;
pub mod certify;
pub mod client;
pub mod clock;
pub mod closed_loop;
pub mod command;
pub mod compare;
pub mod fleet;
pub mod html;
pub mod latency;
pub mod limits;
pub mod load;
pub mod machine;
pub mod null_server;
pub mod oracle;
pub mod program;
pub mod report;
pub mod resource_meter;
pub mod tls;
pub mod workload;
pub mod write_acks;
