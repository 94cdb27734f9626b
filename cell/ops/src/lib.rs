//! The calls of the S3 API as typed functions. Each call has a file with its `Request`, its `Response` and its `run`
//! function.
//!
//! This crate does not depend on HTTP or XML. A write stores its bytes, commits the index entry that refers to them,
//! and responds once that entry is applied. A read obtains one linearizable view of the index and uses it throughout.

pub mod abort_multipart_upload;
pub mod access_logging;
pub mod archive;
pub mod authorise;
pub mod blob_io;
pub mod body;
pub mod bucket;
pub mod bucket_import;
pub mod bucket_quota;
pub mod bucket_settings;
pub mod caller;
pub mod change_bucket;
pub mod change_object;
pub mod checksum;
pub mod complete_multipart_upload;
pub mod conditions;
pub mod control_plane_client;
pub mod copy_object;
pub mod create_bucket;
pub mod create_multipart_upload;
pub mod data_keys;
pub mod dedup;
pub mod delete_bucket;
pub mod delete_object;
pub mod delete_objects;
pub mod denial;
pub mod digests;
pub mod download_body;
pub mod encrypt_object;
pub mod encryption;
pub mod error;
pub mod etag;
pub mod faults;
#[cfg(any(test, fuzzing))]
pub mod fuzz;
pub mod get_account_usage;
pub mod get_acl;
pub mod get_object;
pub mod get_object_attributes;
pub mod grantees;
pub mod head_bucket;
pub mod head_object;
pub mod identities;
pub mod identity_tokens;
pub mod import_expirations;
pub mod journal;
pub mod kms;
pub mod list_buckets;
pub mod list_deleted_objects;
pub mod list_multipart_uploads;
pub mod list_object_versions;
pub mod list_objects;
pub mod list_parts;
pub mod md5_pool;
pub mod memory_budget;
pub mod notifications;
pub mod owner;
pub mod policies;
pub mod principals;
pub mod put_object;
pub mod queues;
pub mod range;
pub mod read;
pub mod replication;
pub mod replication_object_lock;
pub mod request_counts;
mod space_wait;
pub mod sqs;
pub mod streamed_uploads;
pub mod upload_body;
pub mod upload_id;
pub mod upload_initiator;
pub mod upload_part;
pub mod upload_part_copy;
pub mod uploads;
pub mod validate;
pub mod version_id;

mod account_key;
mod acls;
mod context;
pub mod point_in_time;
mod raw_space;
mod retention;
pub mod sns;
pub mod spool;
mod staged_data;
pub mod upgrade;

pub use caller::{AuthorizationContext, Caller};
pub use context::NodeContext;
pub use error::OpError;
pub use owner::Owner;
