//! Authorises S3 bucket replication. The cell assumes the IAM role in the bucket's replication configuration, both to
//! read a version at the source and to store it at the destination.

use super::{
    AuthorizationContext, Caller, NodeContext, OpError,
    access_logging::service_condition_values,
    authorise::{authorise_action, authorise_assume_role, authorise_in_account, reject_if_explicitly_denied},
    caller::CallerPolicies,
    data_keys::{self, DataKey, ObjectLocation},
    identities::{
        self,
        attributes::{CallerAttributes, UnknownAttributes},
    },
    kms::key_use::KeyPurpose,
    policies::PolicyCache,
    replication_object_lock,
};
use bulkhead_cell_index::{
    command::{BucketChange, Rejection},
    encryption::EncryptionKeyKind,
    identity::IdentityKind,
    keys,
    record::{Bucket, Object},
    replication::ReplicationDestination,
    restrictions,
    version::{ClientVersionId, Versioning},
    version_lookup::StoredVersion,
    view::IndexView,
};
use bulkhead_model::{AccountId, RequestId, api::control_plane::CheckReplicationDestination};
use bulkhead_policy::{ConditionValueList, Identity, Key, REPLICATION_PRINCIPAL, TagOwner};
use serde::{Deserialize, Serialize};
use std::sync::Arc;

/// The session name that is used when the replication role is assumed. It is the same as in S3.
const SESSION_NAME: &str = "s3-replication";

/// Validates a change to a bucket's settings against its replication configuration. Returns `false` if the change can
/// be skipped, which is the case if it removes a configuration that does not exist. The removal is not skipped if
/// another cell or a backup may have changes of the account that are missing from this cell.
pub(super) async fn should_apply_bucket_change(
    node: &NodeContext,
    caller: &Caller,
    name: &str,
    change: &BucketChange,
) -> Result<bool, OpError> {
    let config = match change {
        BucketChange::Replication(config) => config.as_ref(),
        BucketChange::Versioning { enabled: false } => None,
        BucketChange::ObjectLock { .. } => {
            return check_may_enable_object_lock(node, caller, name).await.map(|()| true);
        }
        _ => return Ok(true),
    };

    let view = node.linearizable_view(caller).await?;
    let bucket = view.bucket(name)?.ok_or(Rejection::NoSuchBucket)?;
    let Some(config) = config else {
        return match (change, keys::buckets::replication(bucket.id).get(view.reader())?.is_some()) {
            (BucketChange::Replication(_), has_config) => {
                Ok(has_config || restrictions::has_unrecovered_changes(view.reader(), bucket.owner)?)
            }
            (_, false) => Ok(true),
            (_, true) => Err(OpError::InvalidRequest("Versioning cannot be suspended while the bucket is replicated.")),
        };
    };

    if bucket.mode.versioning != Versioning::Enabled {
        return Err(OpError::InvalidRequest(
            "Versioning must be 'Enabled' on the bucket to apply a replication configuration",
        ));
    }

    if !caller.belongs_to(bucket.owner) {
        return Err(OpError::AccessDenied(None));
    }

    let role =
        view.identity(bucket.owner, IdentityKind::Role, config.role_arn.rsplit('/').next().unwrap_or_default())?;
    let pass_role_values = ConditionValueList::default()
        .with(&Key::PassedToService, [REPLICATION_PRINCIPAL])
        .with(&Key::AssociatedResourceArn, [format!("arn:aws:s3:::{name}")])
        .with_tags(TagOwner::UserOrRole, &role.map(|role| role.tags).unwrap_or_default());

    authorise_in_account(&caller.with_condition_values(pass_role_values), "iam:PassRole", &config.role_arn)?;
    ReplicationRole::assume(node, &view, (name, &bucket), &config.role_arn)?;
    for ReplicationDestination { bucket: destination, .. } in config.rules.iter().map(|rule| &rule.destination) {
        if destination == name {
            return Err(OpError::InvalidRequest("Destination bucket cannot be the same as the source bucket."));
        }

        // Destination buckets of other accounts are not checked, because they may be in any cell, and the caller is not
        // allowed to see their settings.
        if view.bucket(destination)?.is_some_and(|destination| {
            destination.owner == bucket.owner && destination.mode.versioning != Versioning::Enabled
        }) {
            return Err(OpError::InvalidRequest("Destination bucket must have versioning enabled."));
        }
    }

    if bucket.mode.object_lock.is_some() {
        replication_object_lock::check_destinations(node, caller, &view, (name, bucket.owner), config).await?;
    }
    Ok(true)
}

/// Checks that all replication destinations have Object Lock, before Object Lock is enabled on the source bucket.
async fn check_may_enable_object_lock(node: &NodeContext, caller: &Caller, name: &str) -> Result<(), OpError> {
    let view = node.linearizable_view(caller).await?;
    let bucket = view.bucket(name)?.ok_or(Rejection::NoSuchBucket)?;
    match keys::buckets::replication(bucket.id).get(view.reader())? {
        Some(config) if bucket.mode.object_lock.is_none() => {
            replication_object_lock::check_destinations(node, caller, &view, (name, bucket.owner), &config).await
        }
        Some(_) | None => Ok(()),
    }
}

/// The replication role, in the form that is sent to the destination's cell.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReplicationRole {
    pub account: AccountId,
    path: String,
    name: String,
    id: String,
    policies: Vec<String>,
    /// The bucket that is replicated.
    pub source_bucket: String,
}

impl ReplicationRole {
    /// Loads the role with this ARN from the bucket's account.
    ///
    /// # Errors
    /// Fails with [`OpError::InvalidRequest`] if the role does not exist or does not trust S3.
    pub fn assume(
        node: &NodeContext,
        view: &IndexView,
        (source_bucket, bucket): (&str, &Bucket),
        arn: &str,
    ) -> Result<Self, OpError> {
        const INVALID_ROLE_MESSAGE: &str = "The Role must be a role of the bucket's account whose trust policy allows \
            sts:AssumeRole to the service s3.amazonaws.com.";
        let account = bucket.owner;
        let role = view.identity(account, IdentityKind::Role, arn.rsplit('/').next().unwrap_or_default())?;
        let role = role.filter(|role| arn == format!("arn:aws:iam::{account}:role{}{}", role.path, role.name));
        let role = role.ok_or(OpError::InvalidRequest(INVALID_ROLE_MESSAGE))?;
        let service_caller = build_caller(
            node,
            account,
            source_bucket,
            bulkhead_policy::Caller::Service(account),
            CallerPolicies::default(),
        );
        let values = ConditionValueList::default()
            .with_tags(TagOwner::UserOrRole, &role.tags)
            .with(&Key::RoleSessionName, [SESSION_NAME]);
        let service_caller = service_caller.with_condition_values(values);

        match authorise_assume_role(
            &service_caller,
            "sts:AssumeRole",
            arn,
            role.role.as_ref().map(|role| role.trust_policy.as_str()),
        ) {
            Err(OpError::AccessDenied(_)) => return Err(OpError::InvalidRequest(INVALID_ROLE_MESSAGE)),
            result => result?,
        }

        let policies =
            identities::effective_policies(view, account, &role)?.into_iter().map(|policy| policy.document).collect();
        Ok(Self {
            account,
            path: role.path,
            name: role.name,
            id: role.id,
            policies,
            source_bucket: source_bucket.to_owned(),
        })
    }

    /// Returns the role that `request` describes, with a policy that allows everything, so that only the destination
    /// bucket's policy decides.
    pub(super) fn with_allow_all_policy(request: &CheckReplicationDestination) -> Self {
        const ALLOW_ALL_POLICY: &str =
            r#"{"Version":"2012-10-17","Statement":{"Effect":"Allow","Action":"s3:*","Resource":"*"}}"#;
        let CheckReplicationDestination {
            account,
            source: source_bucket,
            role_path: path,
            role_name: name,
            role_id: id,
            ..
        } = request.clone();
        Self { account, path, name, id, policies: vec![ALLOW_ALL_POLICY.to_owned()], source_bucket }
    }

    /// Returns a `Caller` with which the role accesses the buckets of the account `owner`.
    ///
    /// # Errors
    /// Fails if a policy cannot be read.
    pub fn to_caller(&self, node: &NodeContext, owner: AccountId) -> Result<Caller, OpError> {
        let policy_cache = PolicyCache::default();
        let identity_policies =
            self.policies.iter().map(|policy| policy_cache.identity_policy(policy)).collect::<Result<_, _>>()?;
        let account = self.account;
        let path = self.path.clone();
        let role = self.name.clone();
        let id = Some(self.id.clone());

        let session_identity = bulkhead_policy::Caller::Authenticated(Identity::Session {
            account,
            path,
            role,
            role_id: id,
            session_name: SESSION_NAME.into(),
        });

        let attributes = Arc::new(self.attributes(node)?);
        Ok(build_caller(
            node,
            owner,
            &self.source_bucket,
            session_identity,
            CallerPolicies { identity_policies, attributes, ..CallerPolicies::default() },
        ))
    }

    /// Returns the attributes of the role's session. The role's tags are available only in the cell that serves its
    /// account, and are marked as unknown in any other cell.
    fn attributes(&self, node: &NodeContext) -> Result<CallerAttributes, OpError> {
        let view = node.index.local_view();
        let base_attributes =
            CallerAttributes { issued_at: Some(node.env.clock.wall_time()), ..CallerAttributes::default() };
        Ok(match view.identity(self.account, IdentityKind::Role, &self.name)?.filter(|role| role.id == self.id) {
            Some(role) if !view.is_fenced_or_copy(self.account)? => {
                CallerAttributes { tags: role.tags, ..base_attributes }
            }
            Some(_) | None => CallerAttributes { unknown_attributes: UnknownAttributes::Tags, ..base_attributes },
        })
    }
}

fn build_caller(
    node: &NodeContext,
    account: AccountId,
    source_bucket: &str,
    identity: bulkhead_policy::Caller,
    caller_policies: CallerPolicies,
) -> Caller {
    let service = matches!(identity, bulkhead_policy::Caller::Service(_)).then_some(REPLICATION_PRINCIPAL);
    let values = Box::new(service_condition_values(node, source_bucket, service));
    let requester = AuthorizationContext {
        identity,
        caller_policies,
        condition_values: values,
        policy_cache: PolicyCache::default(),
    };
    Caller::internal(account, requester, RequestId(node.env.rng.u128()), node.commit_deadline())
}

/// Checks that the replication role may read an object, and returns the object's encryption key. Returns `None` if the
/// object is not encrypted or uses SSE-C.
///
/// # Errors
/// Fails with [`OpError::AccessDenied`] or [`OpError::Kms`].
pub async fn authorise_source_read(
    node: &NodeContext,
    role_caller: &Caller,
    (view, bucket): (&IndexView, &Bucket),
    (bucket_name, key): (&String, &String),
    object: &Object,
) -> Result<Option<DataKey>, OpError> {
    let resource = (bucket_name, key, Some(object.version().client_version_id())).into();
    // As in S3, s3:GetObjectVersion is sufficient, but it does not override a Deny of
    // s3:GetObjectVersionForReplication.
    match authorise_action(view, role_caller, "s3:GetObjectVersion", bucket, resource) {
        Ok(()) => {
            reject_if_explicitly_denied(view, role_caller, "s3:GetObjectVersionForReplication", bucket, resource)?
        }
        Err(OpError::AccessDenied(_)) => {
            authorise_action(view, role_caller, "s3:GetObjectVersionForReplication", bucket, resource)?
        }
        Err(error) => return Err(error),
    }

    // An explicit Deny blocks replication of the entire version, because a replica without its tags or locks could be
    // less protected than its source.
    for (is_present, action) in [
        (!object.attributes.tags.is_empty(), "s3:GetObjectVersionTagging"),
        (object.attributes.retention.is_some(), "s3:GetObjectRetention"),
        (object.attributes.has_legal_hold, "s3:GetObjectLegalHold"),
    ] {
        if is_present {
            reject_if_explicitly_denied(view, role_caller, action, bucket, resource)?;
        }
    }

    let encryption = object
        .encryption
        .as_ref()
        .filter(|encryption| !matches!(encryption.key_kind, EncryptionKeyKind::Customer { .. }));
    data_keys::load_object_data_key(
        node,
        role_caller,
        view,
        (ObjectLocation { owner: bucket.owner, bucket: bucket_name, key }, encryption),
        None,
    )
    .await
}

/// Checks that the replication role may store `object` in the destination, or a delete marker if `object` is `None`.
/// Returns the destination bucket.
///
/// # Errors
/// Fails with [`OpError::AccessDenied`], [`OpError::InvalidRequest`] or `NoSuchBucket`.
pub fn authorise_destination_write(
    (view, role_caller): (&IndexView, &Caller),
    (destination, key): (&ReplicationDestination, &String),
    object: Option<&Object>,
) -> Result<Bucket, OpError> {
    let bucket = view
        .bucket(&destination.bucket)?
        .filter(|bucket| bucket.owner == role_caller.account)
        .ok_or(Rejection::NoSuchBucket)?;

    if destination.expected_owner.is_some_and(|expected| expected != bucket.owner) {
        return Err(OpError::InvalidRequest(
            "The destination bucket is not owned by the account specified in the rule.",
        ));
    }

    let action = if object.is_some() { "s3:ReplicateObject" } else { "s3:ReplicateDelete" };
    let resource = (&destination.bucket, key, None::<ClientVersionId>).into();
    authorise_action(view, role_caller, action, &bucket, resource)?;
    if let Some(object) = object {
        let replica = view
            .version(&bucket, key, Some(object.version().client_version_id()))?
            .and_then(StoredVersion::into_object);
        if object.attributes.tags != replica.map(|replica| replica.attributes.tags).unwrap_or_default() {
            reject_if_explicitly_denied(view, role_caller, "s3:ReplicateTags", &bucket, resource)?;
        }
        if destination.overrides_owner {
            reject_if_explicitly_denied(view, role_caller, "s3:ObjectOwnerOverrideToBucketOwner", &bucket, resource)?;
        }
    }

    if bucket.mode.versioning != Versioning::Enabled {
        return Err(OpError::InvalidRequest("Destination bucket must have versioning enabled."));
    }
    Ok(bucket)
}

/// Returns the key that encrypts a replica. Returns `None` if the bytes can be copied unchanged, because the object is
/// not encrypted or the destination uses the same key.
///
/// # Errors
/// Fails with [`OpError::AccessDenied`], [`OpError::Kms`] or [`OpError::InvalidRequest`].
pub async fn data_key_for_replica(
    node: &NodeContext,
    (view, role_caller): (&IndexView, &Caller),
    (bucket, destination, key): (&Bucket, &ReplicationDestination, &str),
    object: &Object,
) -> Result<Option<DataKey>, OpError> {
    let Some(encryption) = &object.encryption else { return Ok(None) };
    let account_key = node.get_or_create_account_key(role_caller, bucket.owner).await?;
    let is_same_account_key = account_key.id == encryption.account_key_id;
    match (&encryption.key_kind, &destination.kms_key) {
        (EncryptionKeyKind::Account, _) => Ok((!is_same_account_key).then(|| DataKey::from_account_key(account_key))),
        (EncryptionKeyKind::Customer { .. }, _) if is_same_account_key && bucket.encryption.allows_customer_keys => {
            Ok(None)
        }
        (EncryptionKeyKind::Named(key_ref), Some(key_name)) => {
            let location = ObjectLocation { owner: bucket.owner, bucket: &destination.bucket, key };
            let mut context = key_ref.context.clone();
            if let Some(arn) = context.get_mut(data_keys::ARN_CONTEXT_KEY) {
                *arn = location.arn(key_ref.uses_bucket_key);
            }

            data_keys::data_key_from_named_key(
                node,
                role_caller,
                (view, &account_key),
                (location, KeyPurpose::Replica),
                (key_name, context, key_ref.uses_bucket_key),
            )
            .map(Some)
        }
        (EncryptionKeyKind::Customer { .. } | EncryptionKeyKind::Named(_), _) => Err(OpError::InvalidRequest(
            "SSE-C objects can be replicated only to a bucket in the same account that allows SSE-C.",
        )),
    }
}
