//! Decides who may replicate what. The cell acts as the role that the rules name: at the source to read a version, at the destination to store it.

use super::{
    Caller, NodeContext, OpError, Requester,
    authorise::{authorise_action, authorise_in_account, authorise_role, refuse_if_denied},
    caller::OwnPolicies,
    data_keys::{self, DataKey, Place},
    identities::{
        self,
        attributes::{Attributes, Unknown},
    },
    kms::usage::Purpose,
    logging::service_values,
    policies::ParsedPolicies,
    replication_locks,
};
use bulkhead_cell_index::{
    command::{BucketChange, Refusal},
    encryption::KeyKind,
    format::FORMAT_OF_REPLICAS,
    history::Found,
    identity::IdentityKind,
    keys,
    record::{Bucket, Object},
    replication::Destination,
    restrictions,
    version::{VersionName, Versioning},
    view::IndexView,
};
use bulkhead_model::{AccountId, RequestId, api::control_plane::CheckDestination};
use bulkhead_policy::{Identity, Key, REPLICATION, TagOf, ValueList};
use serde::{Deserialize, Serialize};
use std::sync::Arc;

/// The name of the role's sessions, as in S3.
const SESSION: &str = "s3-replication";

/// Checks a change of a bucket's settings that concerns replication. Returns false if there is nothing to change.
pub(super) async fn check_change(
    cell: &NodeContext,
    caller: &Caller,
    name: &str,
    change: &BucketChange,
) -> Result<bool, OpError> {
    let rules = match change {
        BucketChange::Replication(rules) => rules.as_ref(),
        BucketChange::Versioning { enabled: false } => None,
        BucketChange::ObjectLock { .. } => return check_new_lock(cell, caller, name).await.map(|()| true),
        _ => return Ok(true),
    };
    let view = cell.view(caller).await?;
    let bucket = view.bucket(name)?.ok_or(Refusal::NoSuchBucket)?;
    let Some(rules) = rules else {
        return match (change, keys::buckets::replication(bucket.id).get(view.reader())?.is_some()) {
            (BucketChange::Replication(_), has_rules) => {
                Ok(has_rules || restrictions::lacks_changes(view.reader(), bucket.owner)?)
            }
            (_, false) => Ok(true),
            (_, true) => Err(OpError::InvalidRequest("Versioning cannot be suspended while the bucket is replicated.")),
        };
    };
    if cell.index.replica().version() < FORMAT_OF_REPLICAS {
        return Err(OpError::NotUpgraded("Replication"));
    }
    if bucket.mode.versioning != Versioning::Enabled {
        return Err(OpError::InvalidRequest(
            "Versioning must be 'Enabled' on the bucket to apply a replication configuration",
        ));
    }
    if !caller.is_of(bucket.owner) {
        return Err(OpError::AccessDenied(None));
    }
    let role = view.identity(bucket.owner, IdentityKind::Role, rules.role.rsplit('/').next().unwrap_or_default())?;
    let passed = ValueList::default()
        .with(&Key::PassedToService, [REPLICATION])
        .with(&Key::AssociatedResourceArn, [format!("arn:aws:s3:::{name}")])
        .with_tags(TagOf::Identity, &role.map(|role| role.tags).unwrap_or_default());
    authorise_in_account(&caller.with_values(passed), "iam:PassRole", &rules.role)?;
    Role::assume(cell, &view, (name, &bucket), &rules.role)?;
    for Destination { bucket: to, .. } in rules.rules.iter().map(|rule| &rule.destination) {
        if to == name {
            return Err(OpError::InvalidRequest("Destination bucket cannot be the same as the source bucket."));
        }
        // Buckets of others are not looked at: they may be in any cell, and their settings are not the caller's to know.
        if view.bucket(to)?.is_some_and(|to| to.owner == bucket.owner && to.mode.versioning != Versioning::Enabled) {
            return Err(OpError::InvalidRequest("Destination bucket must have versioning enabled."));
        }
    }
    if bucket.mode.object_lock.is_some() {
        replication_locks::check(cell, caller, &view, (name, bucket.owner), rules).await?;
    }
    Ok(true)
}

/// Checks the destinations of a bucket on which Object Lock is about to be enabled.
async fn check_new_lock(cell: &NodeContext, caller: &Caller, name: &str) -> Result<(), OpError> {
    let view = cell.view(caller).await?;
    let bucket = view.bucket(name)?.ok_or(Refusal::NoSuchBucket)?;
    match keys::buckets::replication(bucket.id).get(view.reader())? {
        Some(rules) if bucket.mode.object_lock.is_none() => {
            replication_locks::check(cell, caller, &view, (name, bucket.owner), &rules).await
        }
        Some(_) | None => Ok(()),
    }
}

/// The role of a replication, as it goes to the destination's cell.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Role {
    pub account: AccountId,
    path: String,
    name: String,
    id: String,
    policies: Vec<String>,
    /// The bucket that is replicated.
    pub source: String,
}

impl Role {
    /// The role of this ARN in the bucket's account, if it trusts S3.
    ///
    /// # Errors
    /// [`OpError::InvalidRequest`].
    pub fn assume(
        cell: &NodeContext,
        view: &IndexView,
        (source, bucket): (&str, &Bucket),
        arn: &str,
    ) -> Result<Self, OpError> {
        const UNFIT: &str = "The Role must be a role of the bucket's account whose trust policy allows sts:AssumeRole to the service s3.amazonaws.com.";
        let account = bucket.owner;
        let role = view.identity(account, IdentityKind::Role, arn.rsplit('/').next().unwrap_or_default())?;
        let role = role.filter(|role| arn == format!("arn:aws:iam::{account}:role{}{}", role.path, role.name));
        let role = role.ok_or(OpError::InvalidRequest(UNFIT))?;
        let service = caller(cell, account, source, bulkhead_policy::Caller::Service(account), OwnPolicies::default());
        let values = ValueList::default().with_tags(TagOf::Identity, &role.tags).with(&Key::RoleSessionName, [SESSION]);
        let service = service.with_values(values);
        match authorise_role(&service, "sts:AssumeRole", arn, role.role.as_ref().map(|role| role.trust.as_str())) {
            Err(OpError::AccessDenied(_)) => return Err(OpError::InvalidRequest(UNFIT)),
            trusted => trusted?,
        }
        let policies =
            identities::policies_of(view, account, &role)?.into_iter().map(|policy| policy.document).collect();
        Ok(Self { account, path: role.path, name: role.name, id: role.id, policies, source: source.to_owned() })
    }

    /// The role of a question, with a policy that allows everything, so that only the destination's policy decides.
    pub(super) fn unrestricted(question: &CheckDestination) -> Self {
        const ALL: &str = r#"{"Version":"2012-10-17","Statement":{"Effect":"Allow","Action":"s3:*","Resource":"*"}}"#;
        let CheckDestination { account, source, role_path: path, role_name: name, role_id: id, .. } = question.clone();
        Self { account, path, name, id, policies: vec![ALL.to_owned()], source }
    }

    /// The role as a caller on buckets of `owner`.
    ///
    /// # Errors
    /// When a policy cannot be read.
    pub fn caller(&self, cell: &NodeContext, owner: AccountId) -> Result<Caller, OpError> {
        let parsed = ParsedPolicies::default();
        let identity = self.policies.iter().map(|policy| parsed.of_identity(policy)).collect::<Result<_, _>>()?;
        let account = self.account;
        let path = self.path.clone();
        let role = self.name.clone();
        let id = Some(self.id.clone());
        let session =
            bulkhead_policy::Caller::Known(Identity::Session { account, path, role, id, session: SESSION.into() });
        let attributes = Arc::new(self.attributes(cell)?);
        Ok(caller(cell, owner, &self.source, session, OwnPolicies { identity, attributes, ..OwnPolicies::default() }))
    }

    /// The tags of the role are known only in the cell that serves its account.
    fn attributes(&self, cell: &NodeContext) -> Result<Attributes, OpError> {
        let view = cell.index.local();
        let session = Attributes { issued: Some(cell.env.clock.wall()), ..Attributes::default() };
        Ok(match view.identity(self.account, IdentityKind::Role, &self.name)?.filter(|role| role.id == self.id) {
            Some(role) if !view.is_withheld(self.account)? => Attributes { tags: role.tags, ..session },
            Some(_) | None => Attributes { unknown: Unknown::Tags, ..session },
        })
    }
}

fn caller(
    cell: &NodeContext,
    account: AccountId,
    source: &str,
    identity: bulkhead_policy::Caller,
    own: OwnPolicies,
) -> Caller {
    let service = matches!(identity, bulkhead_policy::Caller::Service(_)).then_some(REPLICATION);
    let values = Box::new(service_values(cell, source, service));
    let requester = Arc::new(Requester { identity, own, values, policies: ParsedPolicies::default() });
    let request = RequestId(cell.env.rng.u128());
    let deadline = cell.commit_deadline();
    Caller { account, requester, request, routed: None, deadline, admitted: None, call: None }
}

/// The key of an object, if the role may read it. `None` if the object is not encrypted, or only its client has the key.
///
/// # Errors
/// [`OpError::AccessDenied`], [`OpError::Kms`].
pub async fn read(
    cell: &NodeContext,
    role: &Caller,
    (view, bucket): (&IndexView, &Bucket),
    (name, key): (&String, &String),
    object: &Object,
) -> Result<Option<DataKey>, OpError> {
    let on = (name, key, Some(object.version().name())).into();
    // As in S3, the older permission is sufficient, but it does not override a Deny of the newer one.
    match authorise_action(view, role, "s3:GetObjectVersion", bucket, on) {
        Ok(()) => refuse_if_denied(view, role, "s3:GetObjectVersionForReplication", bucket, on)?,
        Err(OpError::AccessDenied(_)) => authorise_action(view, role, "s3:GetObjectVersionForReplication", bucket, on)?,
        Err(error) => return Err(error),
    }
    // A Deny stops the whole version, because a replica without its tags or locks could be less protected than its source.
    for (is_read, action) in [
        (!object.marks.tags.is_empty(), "s3:GetObjectVersionTagging"),
        (object.marks.retention.is_some(), "s3:GetObjectRetention"),
        (object.marks.legal_hold, "s3:GetObjectLegalHold"),
    ] {
        if is_read {
            refuse_if_denied(view, role, action, bucket, on)?;
        }
    }
    let encryption = object.encryption.as_ref().filter(|of| !matches!(of.kind, KeyKind::Customer { .. }));
    data_keys::open(cell, role, view, (Place { owner: bucket.owner, bucket: name, key }, encryption), None).await
}

/// The destination's bucket, if the role may store this object there, or else a delete marker.
///
/// # Errors
/// [`OpError::AccessDenied`], [`OpError::InvalidRequest`], `NoSuchBucket`.
pub fn admit(
    (view, role): (&IndexView, &Caller),
    (to, key): (&Destination, &String),
    object: Option<&Object>,
) -> Result<Bucket, OpError> {
    let bucket = view.bucket(&to.bucket)?.filter(|bucket| bucket.owner == role.account).ok_or(Refusal::NoSuchBucket)?;
    if to.account.is_some_and(|expected| expected != bucket.owner) {
        return Err(OpError::InvalidRequest(
            "The destination bucket is not owned by the account specified in the rule.",
        ));
    }
    let action = if object.is_some() { "s3:ReplicateObject" } else { "s3:ReplicateDelete" };
    let on = (&to.bucket, key, None::<VersionName>).into();
    authorise_action(view, role, action, &bucket, on)?;
    if let Some(object) = object {
        let replica = view.version(&bucket, key, Some(object.version().name()))?.and_then(Found::object);
        if object.marks.tags != replica.map(|replica| replica.marks.tags).unwrap_or_default() {
            refuse_if_denied(view, role, "s3:ReplicateTags", &bucket, on)?;
        }
        if to.names_owner {
            refuse_if_denied(view, role, "s3:ObjectOwnerOverrideToBucketOwner", &bucket, on)?;
        }
    }
    if bucket.mode.versioning != Versioning::Enabled {
        return Err(OpError::InvalidRequest("Destination bucket must have versioning enabled."));
    }
    Ok(bucket)
}

/// The key that encrypts a replica. `None` if its bytes stay as they are: it is not encrypted, or its key is the destination's too.
///
/// # Errors
/// [`OpError::AccessDenied`], [`OpError::Kms`], [`OpError::InvalidRequest`].
pub async fn key_of_replica(
    cell: &NodeContext,
    (view, role): (&IndexView, &Caller),
    (bucket, to, key): (&Bucket, &Destination, &str),
    object: &Object,
) -> Result<Option<DataKey>, OpError> {
    let Some(encryption) = &object.encryption else { return Ok(None) };
    let account = cell.account_key(role, bucket.owner).await?;
    let is_own = account.id == encryption.account_key;
    match (&encryption.kind, &to.key) {
        (KeyKind::Account, _) => Ok((!is_own).then(|| DataKey::of_account(account))),
        (KeyKind::Customer { .. }, _) if is_own && bucket.encryption.allows_customer_keys => Ok(None),
        (KeyKind::Named(named), Some(name)) => {
            let place = Place { owner: bucket.owner, bucket: &to.bucket, key };
            let mut context = named.context.clone();
            if let Some(arn) = context.get_mut(data_keys::CONTEXT_ARN) {
                *arn = place.arn(named.bucket_key);
            }
            data_keys::named(cell, role, (view, &account), (place, Purpose::Replica), (name, context, named.bucket_key))
                .map(Some)
        }
        (KeyKind::Customer { .. } | KeyKind::Named(_), _) => Err(OpError::InvalidRequest(
            "SSE-C objects can be replicated only to a bucket in the same account that allows SSE-C.",
        )),
    }
}
