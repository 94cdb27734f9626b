//! The control plane's API, `/v1`: one file per resource, on the types in [`bulkhead_model::api::control_plane`].
//!
//! Translates between HTTP and the directory; decisions are in [`crate::domain`] and [`crate::machine`].

#[cfg(test)]
mod rules_tests;
#[cfg(test)]
mod tests;

use crate::{
    access::api::{audit, requests, tokens},
    accounts::{
        self,
        api::{deletions, identities, keys, reservations},
    },
    buckets,
    cells::{
        self,
        api::{lifecycle, quarantine},
    },
    http::{
        operations,
        routes::{Call, Routes},
    },
    membership,
    monitoring::{
        self,
        api::{certificates, slo, targets, usage},
    },
    placement,
    recovery::{self, api::write_off},
    routing::{self, api::dns},
    settings,
    transfers::{backups::api::damage, moves},
};
use bulkhead_model::{
    AccountLimits, RoutingTable,
    api::{
        audit::FoundChanges,
        cell::{AccessExplained, CellLifecycle, CreatedUserKey, ExplainAccess, Member, User, UserKey},
        control_plane::{
            Account, AtStake, AuditEntry, Bucket, Cell, CellLoad, CellNodeJobs, CellStorage, Changes, ClaimBucket,
            Claimed, CreateAccount, CreateToken, CreateUser, CreateUserKey, CreatedAccount, CreatedKey, CreatedToken,
            DnsPage, Explained, Fleet, Key, KeyOwner, MetricsTarget, NodeQuarantine, Operation, Quota, Recovery,
            ReportTlsCertificates, Reservation, RollBackSetting, SetSetting, Setting, SettingsFor, StampCell, Status,
            Token, WrittenOffAccount,
        },
        health::Health,
        slo::SloReport,
        usage::UsageReport,
    },
};

/// Adds the parameters of a time and its periods.
fn of_time(call: Call) -> Call {
    call.query("from", "date or whole hour in UTC; the first of this month by default")
        .query("to", "date or whole hour in UTC; now by default")
        .query("by", "`hour`, `day`, `month` or `total`")
}

pub fn of_accounts(routes: Routes) -> Routes {
    routes
        .call(
            Call::post("/v1/accounts", "Create an account with a first key. The secret is shown only once.")
                .takes::<CreateAccount>()
                .answers_with::<CreatedAccount>(201),
            accounts::api::create,
        )
        .call(
            Call::get("/v1/accounts", "Accounts in the order of their ids, up to 1,000 at a time.")
                .query("after", "only accounts after this one")
                .answers::<Vec<Account>>(),
            accounts::api::list,
        )
        .call(Call::get("/v1/accounts/{account}", "One account.").answers::<Account>(), accounts::api::show)
        .call(
            of_time(Call::get("/v1/accounts/{account}/usage", "Bytes over time, requests and traffic."))
                .answers::<UsageReport>(),
            usage::of_account,
        )
        .call(
            Call::get("/v1/accounts/{account}/explain", "Why the account was placed in its cell.")
                .answers::<Explained>(),
            accounts::api::explain,
        )
        .call(
            Call::put("/v1/accounts/{account}/limits", "Replace the account's request limits.")
                .takes::<AccountLimits>()
                .answers::<Account>(),
            accounts::api::set_limits,
        )
        .call(
            Call::put("/v1/accounts/{account}/quota", "Replace the account's quota.")
                .takes::<Quota>()
                .answers::<Account>(),
            accounts::api::set_quota,
        )
        .call(
            Call::put("/v1/accounts/{account}/reservation", "Replace what the account's cell keeps for it.")
                .takes::<Reservation>()
                .answers::<Account>(),
            reservations::set,
        )
        .call(
            Call::post("/v1/accounts/{account}/suspend", "Refuse the account's requests; its data stays.")
                .answers::<Account>(),
            accounts::api::suspend,
        )
        .call(
            Call::post("/v1/accounts/{account}/resume", "Resume a suspended account.").answers::<Account>(),
            accounts::api::resume,
        )
        .call(
            Call::delete("/v1/accounts/{account}", "Delete an account without buckets, and its keys."),
            accounts::api::delete,
        )
        .call(
            Call::post(
                "/v1/accounts/{account}/purge",
                "Delete the account with all its data. Refused while object lock protects any of it.",
            )
            .admin()
            .query("now", "true: delete the data now, even if the account could be restored for some days")
            .answers_with::<Operation>(202),
            deletions::purge,
        )
        .call(
            Call::post("/v1/accounts/{account}/restore", "Restore a deleted account as it was.").answers::<Account>(),
            deletions::restore,
        )
}

pub fn of_keys(routes: Routes) -> Routes {
    routes
        .call(
            Call::post("/v1/accounts/{account}/keys", "Create another key. The secret is shown only once.")
                .answers_with::<CreatedKey>(201),
            keys::create,
        )
        .call(Call::get("/v1/keys/{key}", "Whose an access key is.").answers::<KeyOwner>(), keys::find)
        .call(
            Call::get("/v1/accounts/{account}/keys", "The account's keys, without secrets.").answers::<Vec<Key>>(),
            keys::list,
        )
        .call(
            Call::delete("/v1/accounts/{account}/keys/{key}", "Delete a key; requests signed with it are refused."),
            keys::delete,
        )
        .call(
            Call::post("/v1/accounts/{account}/keys/{key}/disable", "Refuse requests signed with the key.")
                .answers::<Vec<Key>>(),
            keys::disable,
        )
        .call(
            Call::post("/v1/accounts/{account}/keys/{key}/enable", "Enable a disabled key.").answers::<Vec<Key>>(),
            keys::enable,
        )
        .call(
            Call::post("/v1/accounts/{account}/keys/{key}/rotate", "Create a new key, and disable this one.")
                .answers_with::<CreatedKey>(201),
            keys::rotate,
        )
}

pub fn of_identities(routes: Routes) -> Routes {
    routes
        .call(
            Call::ask("/v1/accounts/{account}/access", "Whether a request would be allowed, and what decides that.")
                .takes::<ExplainAccess>()
                .answers::<AccessExplained>(),
            identities::explain_access,
        )
        .call(
            Call::get("/v1/accounts/{account}/users", "The account's users by name, with their keys.")
                .answers::<Vec<User>>(),
            identities::list_users,
        )
        .call(
            Call::post("/v1/accounts/{account}/users", "Create a user, who may do nothing yet.")
                .takes::<CreateUser>()
                .answers_with::<User>(201),
            identities::create_user,
        )
        .call(
            Call::delete("/v1/accounts/{account}/users/{user}", "Delete a user without keys, policies and groups."),
            identities::delete_user,
        )
        .call(
            Call::get("/v1/accounts/{account}/users/{user}/keys", "A user's keys, without secrets.")
                .answers::<Vec<UserKey>>(),
            identities::list_keys,
        )
        .call(
            Call::post("/v1/accounts/{account}/users/{user}/keys", "Create a key. The secret is shown only once.")
                .takes::<CreateUserKey>()
                .answers_with::<CreatedUserKey>(201),
            identities::create_key,
        )
        .call(
            Call::delete("/v1/accounts/{account}/users/{user}/keys/{key}", "Delete a user's key."),
            identities::delete_key,
        )
}

pub fn of_cells(routes: Routes) -> Routes {
    let cell = |call: Call| call.answers::<Cell>();
    let work = |call: Call| call.answers_with::<Operation>(202);
    routes
        .call(
            work(Call::post("/v1/cells", "Stamp a cell from a blueprint. May be repeated.").takes::<StampCell>()),
            cells::api::stamp,
        )
        .call(Call::get("/v1/cells", "All cells.").answers::<Vec<Cell>>(), cells::api::list)
        .call(cell(Call::get("/v1/cells/{cell}", "One cell.")), cells::api::show)
        .call(work(Call::post("/v1/cells/{cell}/resume", "Retry stamping a failed cell.")), cells::api::resume)
        .call(
            work(Call::post("/v1/cells/{cell}/teardown", "Remove a cell that never took an account.").admin()),
            cells::api::teardown,
        )
        .call(cell(Call::post("/v1/cells/{cell}/close", "Stop taking new accounts.")), cells::api::close)
        .call(cell(Call::post("/v1/cells/{cell}/open", "Take new accounts again.")), cells::api::open)
        .call(
            cell(Call::post("/v1/cells/{cell}/drain", "Move the cell's accounts away, then close it for good.")),
            moves::api::drain,
        )
        .call(work(Call::post("/v1/cells/{cell}/retire", "Remove a drained cell.").admin()), cells::api::retire)
        .call(
            Call::get("/v1/cells/{cell}/certificate", "The cell's signed certificate.").answers::<serde_json::Value>(),
            cells::api::certificate,
        )
        .call(
            cell(
                Call::put("/v1/cells/{cell}/certificate", "Store a certificate for the cell, if valid.")
                    .takes::<serde_json::Value>(),
            ),
            cells::api::put_certificate,
        )
        .call(
            Call::post("/v1/cells/{cell}/nodes/{node}/replace", "Replace a node by one with a new id.")
                .answers_with::<Cell>(202),
            cells::api::replace,
        )
        .call(
            Call::get("/v1/cells/{cell}/storage", "Chunk storage of each node.").answers::<CellStorage>(),
            cells::api::storage,
        )
        .call(Call::get("/v1/cells/{cell}/load", "Load of each node.").answers::<CellLoad>(), cells::api::load)
        .call(
            of_time(Call::get("/v1/cells/{cell}/usage", "What the cell's accounts have used, some at a time."))
                .query("after", "only accounts after this one")
                .answers::<UsageReport>(),
            usage::of_cell,
        )
        .call(
            Call::get("/v1/cells/{cell}/jobs", "Background jobs of each node.").answers::<Vec<CellNodeJobs>>(),
            cells::api::jobs,
        )
        .call(
            Call::get("/v1/cells/{cell}/lifecycle", "What lifecycle rules did in the cell's buckets.")
                .answers::<CellLifecycle>(),
            lifecycle::show,
        )
        .call(
            Call::get("/v1/cells/{cell}/quarantine", "Requests refused because they crashed a node.")
                .answers::<Vec<NodeQuarantine>>(),
            quarantine::list,
        )
        .call(Call::delete("/v1/cells/{cell}/quarantine/{shape}", "Allow such a request again."), quarantine::lift)
}

/// Cells whose data is lost.
pub fn of_lost_cells(routes: Routes) -> Routes {
    let lost = Call::post("/v1/cells/{cell}/nodes/{node}/replace-lost", "Replace a node whose data is gone.");
    damage::routes(routes)
        .call(lost.admin().answers_with::<Cell>(202), cells::api::replace_lost)
        .call(
            Call::get("/v1/cells/{cell}/write-off", "What is given up if the cell is written off.")
                .answers::<AtStake>(),
            write_off::at_stake,
        )
        .call(
            Call::post(
                "/v1/cells/{cell}/write-off",
                "Give up a cell whose data is lost, with its accounts. Refused while a node has data.",
            )
            .admin()
            .answers_with::<Operation>(202),
            write_off::begin,
        )
        .call(
            Call::get("/v1/cells/{cell}/written-off", "The accounts that were written off with the cell.")
                .query("after", "only accounts after this one")
                .answers::<Vec<WrittenOffAccount>>(),
            write_off::list,
        )
}

pub fn of_the_fleet(routes: Routes) -> Routes {
    routes
        .call(
            Call::get("/v1/health", "Every problem of the fleet, the worst first.").answers::<Health>(),
            monitoring::api::show,
        )
        .call(
            Call::get("/v1/slo", "Error budgets and breaches of all cells over 28 days.").answers::<SloReport>(),
            slo::of_fleet,
        )
        .call(
            Call::get("/v1/accounts/{account}/slo", "The same for an account and its cell.").answers::<SloReport>(),
            slo::of_account,
        )
        .call(
            Call::get("/v1/targets", "Where every process has its metrics, for Prometheus' HTTP service discovery.")
                .answers::<Vec<MetricsTarget>>(),
            targets::list,
        )
        .call(
            Call::get("/v1/fleet", "Usage and capacity of every cell, and the next step.").answers::<Fleet>(),
            placement::api::show,
        )
        .call(
            Call::get("/v1/dns", "DNS names of accounts and their router addresses, up to 1,000 at a time.")
                .query("after", "only names after this account's")
                .answers::<DnsPage>(),
            dns::list,
        )
        .call(
            Call::get("/v1/backup", "A copy of the directory, for `bulkhead control-plane restore`.").admin(),
            recovery::api::backup,
        )
        .call(
            Call::get("/v1/recovery", "Whether the directory agrees with the cells, and what two accounts claim.")
                .answers::<Recovery>(),
            recovery::api::show,
        )
        .call(
            Call::post("/v1/recovery/finish", "Publish routing and allow failovers although cells do not answer.")
                .admin()
                .answers::<Recovery>(),
            recovery::api::finish,
        )
        .call(
            Call::post("/v1/recovery/nodes", "Give a recovery the address of a node that it cannot find.")
                .admin()
                .takes::<crate::bootstrap::CellAt>()
                .answers::<Recovery>(),
            recovery::api::add_node,
        )
        .call(
            Call::post("/v1/nodes/{node}/replace", "Replace a node of the control plane that has lost its data.")
                .admin()
                .takes::<Member>()
                .answers::<Status>(),
            membership::api::replace_node,
        )
        .call(Call::get("/v1/operations", "The latest operations.").answers::<Vec<Operation>>(), operations::list)
        .call(Call::get("/v1/operations/{operation}", "One operation.").answers::<Operation>(), operations::show)
}

/// Who may change something, and who did.
pub fn of_auditors(routes: Routes) -> Routes {
    routes
        .call(
            Call::get("/v1/audit/requests", "The newest requests of tenants that changed something.")
                .query("who", "a part of the caller's ARN, its access key id, or its address")
                .query("what", "only actions with this in their name")
                .query("account", "only changes in this account")
                .query("bucket", "only changes of this bucket and its objects")
                .query("object", "only changes of the object with exactly this key")
                .query("from", "date or time in UTC")
                .query("to", "date or time in UTC, not included")
                .answers::<FoundChanges>(),
            requests::find,
        )
        .call(
            Call::get("/v1/audit", "The audit log, oldest entry first.")
                .query("after", "only entries after this sequence number")
                .query("who", "only changes by this token, or by `control-plane`")
                .query("what", "only changes with this in their name")
                .query("account", "only changes of this account and what it has")
                .query("from", "date or time in UTC")
                .query("to", "date or time in UTC, not included")
                .answers::<Vec<AuditEntry>>(),
            audit::list,
        )
        .call(
            Call::post("/v1/tokens", "Create a token. It is shown only once.")
                .admin()
                .takes::<CreateToken>()
                .answers_with::<CreatedToken>(201),
            tokens::create,
        )
        .call(Call::get("/v1/tokens", "All tokens by name and role.").admin().answers::<Vec<Token>>(), tokens::list)
        .call(Call::delete("/v1/tokens/{token}", "Revoke a token.").admin(), tokens::revoke)
}

pub fn of_settings(routes: Routes) -> Routes {
    let setting = |call: Call| call.answers::<Setting>();
    routes
        .call(
            Call::get("/v1/settings", "All settings with their values and rollouts.").answers::<Vec<Setting>>(),
            settings::api::list,
        )
        .call(setting(Call::get("/v1/settings/{setting}", "One setting.")), settings::api::show)
        .call(
            Call::put("/v1/settings/{setting}", "Roll out a change of a setting, in waves.")
                .takes::<SetSetting>()
                .answers_with::<Setting>(202),
            settings::api::set,
        )
        .call(
            setting(
                Call::post(
                    "/v1/settings/{setting}/rollback",
                    "Roll back the current rollout, or else the last change.",
                )
                .takes::<RollBackSetting>(),
            ),
            settings::api::roll_back,
        )
        .call(
            Call::get("/v1/settings/for", "The settings for a router or the nodes of a cell.")
                .machines()
                .query("known", "the known version; the response has no rules while it is the latest")
                .query("cell", "the cell; left out by routers")
                .answers::<SettingsFor>(),
            settings::api::for_machines,
        )
}

pub fn of_machines(routes: Routes) -> Routes {
    routes
        .call(
            // Admins only: taking a name away by hand makes somebody's data unreachable.
            Call::post("/v1/buckets", "Claim a bucket name for an account.")
                .admin()
                .machines()
                .takes::<ClaimBucket>()
                .answers::<Claimed>(),
            buckets::api::claim,
        )
        .call(
            Call::get("/v1/buckets/{bucket}", "The owner of a bucket name.").machines().answers::<Bucket>(),
            buckets::api::show,
        )
        .call(
            Call::delete("/v1/buckets/{bucket}", "Release a claim.")
                .admin()
                .machines()
                .query("claim", "the claim's id"),
            buckets::api::release,
        )
        .call(
            Call::get("/v1/routing", "The whole routing table.").machines().answers::<RoutingTable>(),
            routing::api::table,
        )
        .call(
            Call::get("/v1/routing/changes", "The next changes of the routing table; waits until there is one.")
                .machines()
                .query("after", "the known version")
                .answers::<Changes>(),
            routing::api::changes,
        )
        .call(
            Call::put("/v1/certificates", "Report which TLS certificates a process uses.")
                .machines()
                .takes::<ReportTlsCertificates>(),
            certificates::report,
        )
        .call(
            Call::get("/v1/status", "Status of this control-plane node.").machines().answers::<Status>(),
            membership::api::show,
        )
}
