//! Tests of the calls on a whole cell: three nodes in one process, each with its replica, its chunks and its peer server, and a fake control plane
//! for bucket names.

mod buckets;
mod coding;
mod encryption;
mod faults;
mod full_disks;
mod harness;
mod jobs;
mod keys;
mod listings;
mod logging;
mod multipart;
mod named_keys;
mod objects;
mod sharing;
