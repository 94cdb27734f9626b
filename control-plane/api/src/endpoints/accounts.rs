//! Definitions of the API endpoints for accounts, keys and users.

use crate::{
    AccessKeyInfo, Account, CreateAccount, CreateUser, CreateUserKey, CreatedAccount, CreatedKey, KeyOwner, Operation,
    PlacementExplanation,
};
use bulkhead_model::{
    AccountLimits,
    api::{
        cell::{AccessExplanation, CreatedUserKey, ExplainAccess, User, UserKey},
        control_plane::{Quota, Reservation},
        custom_keys::{ClaimKeyId, CustomKey, DeclaredKeyStatus, SavedKey, SetKey},
        typed_endpoint::Endpoint,
        usage::BucketQuota,
    },
};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

pub const CREATE: Endpoint<CreateAccount, CreatedAccount> =
    Endpoint::post("/v1/accounts", "Create an account and its first access key. The secret is shown only once.")
        .with_status(201);
pub const LIST: Endpoint<(), Vec<Account>> =
    Endpoint::get("/v1/accounts", "List accounts by id, up to 1,000 at a time.").with_query_params(&[
        ("after", "start the list after this account id"),
        ("search", "only accounts whose name or email address contains this text, or whose id or cell equals it"),
        ("limit", "maximum number of accounts"),
    ]);
pub const SHOW: Endpoint<(), Account, 1> = Endpoint::get("/v1/accounts/{account}", "Get an account.");
pub const LIST_URLS: Endpoint<(), Vec<String>, 1> =
    Endpoint::get("/v1/accounts/{account}/endpoints", "List the URLs of the account's cell endpoint.")
        .allow_machine_token();
pub const EXPLAIN_PLACEMENT: Endpoint<(), PlacementExplanation, 1> =
    Endpoint::get("/v1/accounts/{account}/explain", "Explain why the account was placed in its cell.");
pub const SET_LIMITS: Endpoint<AccountLimits, Account, 1> =
    Endpoint::put("/v1/accounts/{account}/limits", "Replace the account's request limits.");
pub const SET_QUOTA: Endpoint<Quota, Account, 1> =
    Endpoint::put("/v1/accounts/{account}/quota", "Replace the account's quota.");
pub const SET_RESERVATION: Endpoint<Reservation, Account, 1> =
    Endpoint::put("/v1/accounts/{account}/reservation", "Set the capacity reserved for the account.");
pub const SUSPEND: Endpoint<(), Account, 1> = Endpoint::post(
    "/v1/accounts/{account}/suspend",
    "Suspend the account. Its requests are refused and its data is kept.",
);
pub const RESUME: Endpoint<(), Account, 1> =
    Endpoint::post("/v1/accounts/{account}/resume", "Resume a suspended account.");
pub const DELETE: Endpoint<(), (), 1> =
    Endpoint::delete("/v1/accounts/{account}", "Delete an account and its keys. The account must have no buckets.");
pub const PURGE: Endpoint<(), Operation, 1> = Endpoint::post(
    "/v1/accounts/{account}/purge",
    "Delete the account with all its data. Refused while object lock protects any of it.",
)
.require_admin()
.with_status(202)
.with_query_params(&[("now", "if true, purge the data immediately, so that the account cannot be undeleted")]);
pub const UNDELETE: Endpoint<(), Account, 1> =
    Endpoint::post("/v1/accounts/{account}/restore", "Undelete an account, with all its data.");
pub const CREATE_KEY: Endpoint<(), CreatedKey, 1> =
    Endpoint::post("/v1/accounts/{account}/keys", "Create another key. The secret is shown only once.")
        .with_status(201);
pub const FIND_KEY: Endpoint<(), KeyOwner, 1> = Endpoint::get("/v1/keys/{key}", "Find the owner of an access key.");
pub const LIST_KEYS: Endpoint<(), Vec<AccessKeyInfo>, 1> =
    Endpoint::get("/v1/accounts/{account}/keys", "List the account's access keys, without secrets.");
pub const DELETE_KEY: Endpoint<(), (), 2> =
    Endpoint::delete("/v1/accounts/{account}/keys/{key}", "Delete a key; requests signed with it are refused.")
        .audited_as(&[("DeleteCustomKey", "key delete")]);
pub const DISABLE_KEY: Endpoint<(), Vec<AccessKeyInfo>, 2> =
    Endpoint::post("/v1/accounts/{account}/keys/{key}/disable", "Disable an access key.")
        .audited_as(&[("DisableCustomKey", "key disable")]);
pub const ENABLE_KEY: Endpoint<(), Vec<AccessKeyInfo>, 2> =
    Endpoint::post("/v1/accounts/{account}/keys/{key}/enable", "Enable a disabled key.")
        .audited_as(&[("EnableCustomKey", "key enable")]);
pub const ROTATE_KEY: Endpoint<(), CreatedKey, 2> =
    Endpoint::post("/v1/accounts/{account}/keys/{key}/rotate", "Create a new key, and disable this one.")
        .with_status(201);
pub const SET_CUSTOM_KEY: Endpoint<SetKey, SavedKey, 1> = Endpoint::post(
    "/v1/accounts/{account}/custom-keys",
    "Create or change a key that has a chosen id or secret, an expiry time or a policy.",
)
.audited_as(&[("SetCustomKey", "key create")]);
pub const LIST_CUSTOM_KEYS: Endpoint<(), Vec<CustomKey>, 1> = Endpoint::get(
    "/v1/accounts/{account}/custom-keys",
    "List the custom keys of the account and its users, with their policies.",
)
.require_admin();
pub const SET_DECLARED_KEY_STATUS: Endpoint<DeclaredKeyStatus, (), 1> = Endpoint::post(
    "/v1/accounts/{account}/declared-key-status",
    "Disable a key for a declaration, or enable it again unless somebody has disabled it by hand.",
)
.require_admin()
.with_status(204);
pub const CLAIM_KEY_ID: Endpoint<ClaimKeyId, ()> =
    Endpoint::post("/v1/key-claims", "Claim the id of a custom key for an account.")
        .require_admin()
        .allow_machine_token()
        .with_status(204);
pub const EXPLAIN_ACCESS: Endpoint<ExplainAccess, AccessExplanation, 1> = Endpoint::post_with_read_access(
    "/v1/accounts/{account}/access",
    "Check whether a request would be allowed, and explain why.",
);
pub const LIST_USERS: Endpoint<(), Vec<User>, 1> =
    Endpoint::get("/v1/accounts/{account}/users", "List the account's users and their keys.");
pub const CREATE_USER: Endpoint<CreateUser, User, 1> =
    Endpoint::post("/v1/accounts/{account}/users", "Create a user with no permissions.")
        .with_status(201)
        .audited_as(&[("CreateUser", "user create")]);
pub const DELETE_USER: Endpoint<(), (), 2> = Endpoint::delete(
    "/v1/accounts/{account}/users/{user}",
    "Delete a user. The user must have no keys, policies or groups.",
)
.audited_as(&[("DeleteUser", "user delete")]);
pub const LIST_USER_KEYS: Endpoint<(), Vec<UserKey>, 2> =
    Endpoint::get("/v1/accounts/{account}/users/{user}/keys", "List a user's access keys, without secrets.");
pub const CREATE_USER_KEY: Endpoint<CreateUserKey, CreatedUserKey, 2> =
    Endpoint::post("/v1/accounts/{account}/users/{user}/keys", "Create a key. The secret is shown only once.")
        .with_status(201)
        .audited_as(&[("CreateUserKey", "user key create")]);
pub const DELETE_USER_KEY: Endpoint<(), (), 3> =
    Endpoint::delete("/v1/accounts/{account}/users/{user}/keys/{key}", "Delete a user's key.")
        .audited_as(&[("DeleteUserKey", "user key delete")]);
pub const RESOLVE_PRINCIPAL_IDS: Endpoint<Vec<String>, BTreeMap<String, String>, 1> = Endpoint::post_with_read_access(
    "/v1/accounts/{account}/principals",
    "Get the unique ids of users and roles by their ARNs.",
)
.require_admin()
.allow_machine_token();
pub const READ_RESOURCES: Endpoint<ResourceSelection, AccountResources, 1> = Endpoint::post_with_read_access(
    "/v1/accounts/{account}/resources/read",
    "List the account's buckets, and get the settings of some buckets and the inline policies of some users.",
)
.require_admin();
pub const CHANGE_RESOURCE: Endpoint<ResourceChange, (), 1> = Endpoint::post(
    "/v1/accounts/{account}/resources",
    "Create a bucket, change its settings, or change a user's policy.",
)
.require_admin()
.with_status(204);
pub const SHOW_WITHDRAWN: Endpoint<(), WithdrawnResources, 1> =
    Endpoint::get("/v1/accounts/{account}/resources/withdrawn", "List the account's withdrawn regions.")
        .require_admin();

/// The regions of an account that a fleet file must not bring back.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct WithdrawnResources {
    pub regions: Vec<String>,
}

/// The maximum number of buckets, and of users, in a [`ResourceSelection`].
pub const SELECTED_RESOURCES_MAX: usize = 16;

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct ResourceSelection {
    /// Buckets that the account does not have are ignored.
    pub buckets: Vec<String>,
    /// Each user must exist.
    pub users: Vec<String>,
    /// Whether to fill in [`AccountResources::queued_messages`] and [`BucketSettings::is_empty`], which needs a listing
    /// of each bucket.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub check_empty: bool,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct AccountResources {
    /// The names of all buckets of the account.
    pub bucket_names: Vec<String>,
    pub buckets: BTreeMap<String, BucketSettings>,
    /// The inline policies of each selected user, by name.
    pub user_policies: BTreeMap<String, BTreeMap<String, String>>,
    /// Present only on request, and only if the account uses queues.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub queued_messages: Option<u64>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct BucketSettings {
    pub versioning: bool,
    pub object_lock: bool,
    pub retention: Option<DefaultRetention>,
    pub policy: Option<String>,
    #[serde(default)]
    pub quota: BucketQuota,
    /// The service from which the bucket is or was imported.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub import_source: Option<String>,
    /// Whether the import is unfinished.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_importing: bool,
    /// Whether the bucket has neither versions nor delete markers. Present only on request.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub is_empty: Option<bool>,
}

/// How long Object Lock protects new objects. Exactly one of `days` and `years` is set.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct DefaultRetention {
    pub mode: DefaultRetentionMode,
    pub days: Option<u32>,
    pub years: Option<u32>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum DefaultRetentionMode {
    Governance,
    Compliance,
}

/// A change that is made with the permissions of the account's root user. Each one is safe to retry.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub enum ResourceChange {
    CreateBucket {
        bucket: String,
        object_lock: bool,
    },
    /// Fails unless the bucket is empty.
    DeleteBucket {
        bucket: String,
    },
    SetVersioning {
        bucket: String,
        enabled: bool,
    },
    /// Enables Object Lock, and replaces the default retention.
    SetObjectLock {
        bucket: String,
        retention: Option<DefaultRetention>,
    },
    /// Replaces the quota.
    SetBucketQuota {
        bucket: String,
        quota: BucketQuota,
    },
    DeleteBucketPolicy {
        bucket: String,
    },
    SetBucketPolicy {
        bucket: String,
        policy: String,
    },
    SetUserPolicy {
        user: String,
        name: String,
        policy: String,
    },
    DeleteUserPolicy {
        user: String,
        name: String,
    },
}
