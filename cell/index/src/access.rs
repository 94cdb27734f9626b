//! Access settings of a bucket: policy, public access block, CORS rules and ACL.

use bulkhead_policy::Caller;
use serde::{Deserialize, Serialize};

/// The access settings of a bucket: its policy, its ACL, and the settings that limit their effect.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BucketAccess {
    /// The policy document as the client sent it, except that the unique id of each user or role is added to its ARN
    /// ([`bulkhead_policy::add_principal_ids`]). It was validated when it was set.
    pub policy: Option<String>,
    /// The public access block settings. `None` if the client has deleted them, in which case public access is not
    /// blocked.
    pub public_access_block: Option<PublicAccessBlock>,
    /// Whether the bucket has an S3 ownership controls configuration. This does not affect ownership, because the
    /// bucket owner always owns all objects. It is stored because clients that delete the configuration poll until it
    /// is reported as absent.
    pub has_ownership_controls: bool,
    pub ownership: ObjectOwnership,
    /// The grants of the bucket's ACL.
    pub acl_grants: Grants,
    /// Whether a client has set the bucket's S3 Transfer Acceleration status to suspended. No bucket is accelerated,
    /// but Terraform expects to read the status that it has set.
    pub is_acceleration_suspended: bool,
}

/// The ownership controls of a bucket. With either setting, the bucket owner owns all objects.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum ObjectOwnership {
    /// ACLs are disabled. Existing ACLs have no effect.
    #[default]
    BucketOwnerEnforced,
    /// ACLs are in effect.
    BucketOwnerPreferred,
}

/// The grants of an ACL. The owner's full control is implicit and is not listed.
pub type Grants = Vec<Grant>;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Grant {
    pub grantee: Grantee,
    pub permission: Permission,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Grantee {
    AllUsers,
    /// Everyone who signs requests with a key of any account.
    AuthenticatedUsers,
    /// One account, identified by its canonical id.
    Account(String),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Permission {
    Read,
    Write,
    ReadAcl,
    WriteAcl,
    FullControl,
}

impl Grantee {
    /// Returns whether the grantee includes the caller.
    pub fn matches(&self, caller: &Caller) -> bool {
        match (self, caller) {
            (Self::AllUsers, _) | (Self::AuthenticatedUsers, Caller::Authenticated(_)) => true,
            (Self::Account(id), Caller::Authenticated(identity)) => identity.account().canonical_id() == *id,
            (
                Self::AuthenticatedUsers | Self::Account(_),
                Caller::Anonymous | Caller::WebIdentity(_) | Caller::Service(_),
            ) => false,
        }
    }

    /// Returns whether the grantee includes more than one account.
    pub fn is_public(&self) -> bool {
        match self {
            Self::AllUsers | Self::AuthenticatedUsers => true,
            Self::Account(_) => false,
        }
    }
}

/// New buckets have no policy and no ACLs, block all public access, and have ownership controls.
impl Default for BucketAccess {
    fn default() -> Self {
        Self {
            policy: None,
            public_access_block: Some(PublicAccessBlock::BLOCK_ALL),
            has_ownership_controls: true,
            ownership: ObjectOwnership::default(),
            acl_grants: Grants::new(),
            is_acceleration_suspended: false,
        }
    }
}

/// The settings that block public access to a bucket.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct PublicAccessBlock {
    /// Rejects new ACLs that allow public access.
    pub block_public_acls: bool,
    /// Ignores existing ACLs that allow public access.
    pub ignore_public_acls: bool,
    /// Rejects new policies that allow public access.
    pub block_public_policy: bool,
    /// If the bucket's policy allows public access, limits that access to the owner's account.
    pub restrict_public_buckets: bool,
}

impl PublicAccessBlock {
    pub const BLOCK_ALL: Self = Self {
        block_public_acls: true,
        ignore_public_acls: true,
        block_public_policy: true,
        restrict_public_buckets: true,
    };
}

/// Lets web pages of other origins use the bucket (CORS).
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CorsRule {
    pub id: Option<String>,
    /// The allowed origins, such as `https://*.example.com`. Each has at most one `*`.
    pub allowed_origins: Vec<String>,
    pub allowed_methods: Vec<String>,
    /// Headers that a page may send, with at most one `*` each.
    pub allowed_headers: Vec<String>,
    /// The response headers that a page may read.
    pub exposed_headers: Vec<String>,
    /// The number of seconds for which a browser may cache the preflight response.
    pub max_age_seconds: Option<u32>,
}

/// The CORS rules of a bucket, in the order in which they are evaluated.
pub type CorsRules = Vec<CorsRule>;

/// The CORS configuration of a bucket.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CorsConfig(pub CorsRules);
