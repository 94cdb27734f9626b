//! The calls of this subject, as the server and the command line share them.

use crate::http::endpoint::Endpoint;
use bulkhead_model::{
    AccountLimits,
    api::{
        cell::{AccessExplained, CreatedUserKey, ExplainAccess, User, UserKey},
        control_plane::{
            Account, CreateAccount, CreateUser, CreateUserKey, CreatedAccount, CreatedKey, Explained, Key, KeyOwner,
            Operation, Quota, Reservation,
        },
    },
};

pub const CREATE: Endpoint<CreateAccount, CreatedAccount> =
    Endpoint::post("/v1/accounts", "Create an account with a first key. The secret is shown only once.").status(201);
pub const LIST: Endpoint<(), Vec<Account>> =
    Endpoint::get("/v1/accounts", "Accounts in the order of their ids, up to 1,000 at a time.")
        .query(&[("after", "only accounts after this one")]);
pub const SHOW: Endpoint<(), Account, 1> = Endpoint::get("/v1/accounts/{account}", "One account.");
pub const EXPLAIN: Endpoint<(), Explained, 1> =
    Endpoint::get("/v1/accounts/{account}/explain", "Why the account was placed in its cell.");
pub const SET_LIMITS: Endpoint<AccountLimits, Account, 1> =
    Endpoint::put("/v1/accounts/{account}/limits", "Replace the account's request limits.");
pub const SET_QUOTA: Endpoint<Quota, Account, 1> =
    Endpoint::put("/v1/accounts/{account}/quota", "Replace the account's quota.");
pub const SET_RESERVATION: Endpoint<Reservation, Account, 1> =
    Endpoint::put("/v1/accounts/{account}/reservation", "Replace what the account's cell keeps for it.");
pub const SUSPEND: Endpoint<(), Account, 1> =
    Endpoint::post("/v1/accounts/{account}/suspend", "Refuse the account's requests; its data stays.");
pub const RESUME: Endpoint<(), Account, 1> =
    Endpoint::post("/v1/accounts/{account}/resume", "Resume a suspended account.");
pub const DELETE: Endpoint<(), (), 1> =
    Endpoint::delete("/v1/accounts/{account}", "Delete an account without buckets, and its keys.");
pub const PURGE: Endpoint<(), Operation, 1> = Endpoint::post(
    "/v1/accounts/{account}/purge",
    "Delete the account with all its data. Refused while object lock protects any of it.",
)
.admin()
.status(202)
.query(&[("now", "true: delete the data now, even if the account could be undeleted for some days")]);
pub const UNDELETE: Endpoint<(), Account, 1> =
    Endpoint::post("/v1/accounts/{account}/restore", "Undelete an account, with all its data.");
pub const CREATE_KEY: Endpoint<(), CreatedKey, 1> =
    Endpoint::post("/v1/accounts/{account}/keys", "Create another key. The secret is shown only once.").status(201);
pub const FIND_KEY: Endpoint<(), KeyOwner, 1> = Endpoint::get("/v1/keys/{key}", "Whose an access key is.");
pub const LIST_KEYS: Endpoint<(), Vec<Key>, 1> =
    Endpoint::get("/v1/accounts/{account}/keys", "The account's keys, without secrets.");
pub const DELETE_KEY: Endpoint<(), (), 2> =
    Endpoint::delete("/v1/accounts/{account}/keys/{key}", "Delete a key; requests signed with it are refused.");
pub const DISABLE_KEY: Endpoint<(), Vec<Key>, 2> =
    Endpoint::post("/v1/accounts/{account}/keys/{key}/disable", "Refuse requests signed with the key.");
pub const ENABLE_KEY: Endpoint<(), Vec<Key>, 2> =
    Endpoint::post("/v1/accounts/{account}/keys/{key}/enable", "Enable a disabled key.");
pub const ROTATE_KEY: Endpoint<(), CreatedKey, 2> =
    Endpoint::post("/v1/accounts/{account}/keys/{key}/rotate", "Create a new key, and disable this one.").status(201);
pub const EXPLAIN_ACCESS: Endpoint<ExplainAccess, AccessExplained, 1> =
    Endpoint::ask("/v1/accounts/{account}/access", "Whether a request would be allowed, and what decides that.");
pub const LIST_USERS: Endpoint<(), Vec<User>, 1> =
    Endpoint::get("/v1/accounts/{account}/users", "The account's users by name, with their keys.");
pub const CREATE_USER: Endpoint<CreateUser, User, 1> =
    Endpoint::post("/v1/accounts/{account}/users", "Create a user, who may do nothing yet.").status(201);
pub const DELETE_USER: Endpoint<(), (), 2> =
    Endpoint::delete("/v1/accounts/{account}/users/{user}", "Delete a user without keys, policies and groups.");
pub const LIST_USER_KEYS: Endpoint<(), Vec<UserKey>, 2> =
    Endpoint::get("/v1/accounts/{account}/users/{user}/keys", "A user's keys, without secrets.");
pub const CREATE_USER_KEY: Endpoint<CreateUserKey, CreatedUserKey, 2> =
    Endpoint::post("/v1/accounts/{account}/users/{user}/keys", "Create a key. The secret is shown only once.")
        .status(201);
pub const DELETE_USER_KEY: Endpoint<(), (), 3> =
    Endpoint::delete("/v1/accounts/{account}/users/{user}/keys/{key}", "Delete a user's key.");
