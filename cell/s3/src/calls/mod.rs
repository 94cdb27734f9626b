//! The implemented S3 calls, with one file for each call or group of related calls. A handler parses the request, runs
//! the operation in [`bulkhead_cell_ops`], and writes the response.
//!
//! A new call needs a row in the call table of [`bulkhead_s3`], a file here, and a file in [`bulkhead_cell_ops`] if it
//! needs a new operation.

mod abort_multipart_upload;
mod acl;
mod archive;
mod bucket_encryption;
mod complete_multipart_upload;
mod copy_object;
mod cors;
mod create_bucket;
mod create_multipart_upload;
mod deduplication;
mod delete_bucket;
mod delete_object;
mod delete_objects;
mod fixed_settings;
#[cfg(any(test, fuzzing))]
pub mod fuzz;
mod get_account_usage;
mod get_bucket_location;
mod get_object;
mod get_object_attributes;
mod head_bucket;
mod head_object;
pub(crate) mod import;
mod import_expirations;
mod lifecycle;
mod list_buckets;
mod list_deleted_objects;
mod list_multipart_uploads;
mod list_object_versions;
mod list_objects;
mod list_objects_v2;
mod list_parts;
mod listen;
pub mod locks;
mod logging;
mod minio_policy;
mod not_implemented;
mod notifications;
mod object_reads;
mod ownership_controls;
mod policy;
mod post_object;
mod public_access;
mod put_object;
mod quota;
mod replication;
mod resource_tags;
mod restore_object;
mod shared;
pub mod tags;
mod transitions;
mod upload_part;
mod upload_part_copy;
mod versioning;
mod website;
pub mod website_page;

pub use copy_object::parse_copy_source_header;
pub use object_reads::head_object_for_call;

use super::{context::RequestContext, error::Error, kms, minio_admin, query, reply::Reply, sns, sqs};
use bulkhead_s3::Call;
use futures::{FutureExt as _, future::BoxFuture};

macro_rules! dispatcher {
    ($($call:ident: $method:ident $resource_kind:ident, $class:ident, $work:expr, $body:ident, [$($selector:literal),*], $permission:literal => $file:ident::$handler:ident;)+) => {
        /// Dispatches a call to the handler that the call table lists for it.
        pub fn dispatch(call: Call, cx: &mut RequestContext) -> BoxFuture<'_, Result<Reply, Error>> {
            match call { $(Call::$call => $file::$handler(cx).boxed()),+ }
        }
    };
}

bulkhead_s3::calls!(dispatcher);
