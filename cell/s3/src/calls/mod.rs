//! The implemented calls, one file for each subject. A call's function parses the request, runs the call in [`bulkhead_cell_ops`], and writes the response.
//!
//! A new call needs a row in the table of [`bulkhead_s3`], a file here, and one in [`bulkhead_cell_ops`] if it does something new.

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
mod notifications;
mod ownership_controls;
pub mod page;
mod policy;
mod post_object;
mod public_access;
mod put_object;
mod read;
mod replication;
mod resource_tags;
mod restore_object;
mod shared;
pub mod tags;
mod transitions;
mod unbuilt;
mod upload_part;
mod upload_part_copy;
mod versioning;
mod website;

pub use copy_object::source_name;
pub use read::object_for;

use super::{answer::Answer, context::Context, error::Error, kms, query, sns, sqs};
use bulkhead_s3::Call;
use futures::{FutureExt as _, future::BoxFuture};

macro_rules! answers {
    ($($call:ident: $method:ident $on:ident, $class:ident, $work:expr, $body:ident, [$($selector:literal),*], $permission:literal => $file:ident::$answer:ident;)+) => {
        /// Answers a call with the function that the table names.
        pub fn answer(call: Call, cx: &mut Context) -> BoxFuture<'_, Result<Answer, Error>> {
            match call { $(Call::$call => $file::$answer(cx).boxed()),+ }
        }
    };
}

bulkhead_s3::calls!(answers);
