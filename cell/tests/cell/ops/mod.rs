//! Tests of the S3 operations and background jobs on a whole cell. Its nodes run in one process, each with its Raft
//! replica, chunk store and peer server. A fake control plane grants claims on bucket names.

mod access_key_last_use;
mod buckets;
mod coding;
mod encryption;
mod faults;
mod full_disks;
mod harness;
mod jobs;
mod listings;
mod logging;
mod multipart;
mod named_keys;
mod objects;
mod sharing;
