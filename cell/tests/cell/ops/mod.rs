//! Tests of the operations on a whole cell. Three nodes run in one process, each with its replica, chunk store and peer
//! server. A fake control plane grants bucket names.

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
