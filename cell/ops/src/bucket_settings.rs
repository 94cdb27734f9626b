//! Reads the settings of a bucket.

use super::{Caller, NodeContext, OpError, bucket};
use bulkhead_cell_index::{
    access::{BucketAccess, CorsRules},
    access_logging::LoggingConfig,
    bucket_options::BucketOptions,
    encryption::BucketEncryption,
    keys,
    lifecycle::Lifecycle,
    notification::NotificationRules,
    replication::ReplicationConfig,
    version::{BucketMode, Tags},
    website::WebsiteConfig,
};
use bulkhead_model::AccountId;
use bulkhead_s3::Call;

/// The settings of a bucket, as [`run`] returns them.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Response {
    pub owner: AccountId,
    pub mode: BucketMode,
    pub encryption: BucketEncryption,
    pub tags: Tags,
    pub lifecycle: Option<Lifecycle>,
    pub access: BucketAccess,
    pub logging: Option<LoggingConfig>,
    pub replication: Option<ReplicationConfig>,
    pub notifications: NotificationRules,
    pub cors: CorsRules,
    pub website: Option<WebsiteConfig>,
    pub is_deduplication_enabled: bool,
    pub options: BucketOptions,
}

/// # Errors
/// Fails with `NoSuchBucket` if the bucket does not exist.
pub async fn run(node: &NodeContext, caller: &Caller, call: Call, bucket: &String) -> Result<Response, OpError> {
    let view = node.linearizable_view(caller).await?;
    let bucket = bucket::find_and_authorise(&view, caller, call, bucket)?;
    Ok(Response {
        owner: bucket.owner,
        mode: bucket.mode,
        encryption: bucket.encryption,
        tags: view.bucket_tags(bucket.id)?,
        lifecycle: view.lifecycle(bucket.id)?,
        access: view.bucket_access(bucket.id)?,
        logging: view.logging(bucket.id)?,
        replication: keys::buckets::replication(bucket.id).get(view.reader())?,
        notifications: keys::buckets::notifications(bucket.id).get(view.reader())?.unwrap_or_default(),
        cors: view.cors(bucket.id)?,
        website: view.website(bucket.id)?,
        is_deduplication_enabled: keys::buckets::deduplication(bucket.id).get(view.reader())?.is_some(),
        options: keys::buckets::options(bucket.id).get(view.reader())?.unwrap_or_default(),
    })
}
