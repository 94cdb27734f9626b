//! Names of the HTTP headers that Bulkhead's own processes exchange. S3's headers are not here.
//!
//! The router overwrites every one of these on a request that comes from outside.

/// The account the router believes the request is for, 12 digits. A hint for placement, never for charging.
pub const ACCOUNT: &str = "x-bulkhead-account";
/// The account that owns the access key of the request, as the router's table has it. A hint.
pub const SIGNER: &str = "x-bulkhead-signer";
/// The client's IP address, as the router knows it.
pub const CLIENT: &str = "x-bulkhead-client";
/// The TLS version of the client's connection, such as `1.3`, or `unknown` if a proxy says only that there is TLS. Absent if the client speaks
/// plain HTTP.
pub const TLS: &str = "x-bulkhead-tls";
/// Present if the request arrived at a cell endpoint with the host `BUCKET.ACCOUNT.zone`.
pub const ACCOUNT_HOST: &str = "x-bulkhead-account-host";
/// Precedes the path of a request with [`ACCOUNT_HOST`]. A node that does not know the header rejects this prefix, which
/// is not UTF-8. Otherwise it would take the first part of the key for the bucket.
pub const ACCOUNT_HOST_PREFIX: &str = "/%FF";
/// Present on a streamed upload that arrived at a cell endpoint. A move waits longer for such uploads.
pub const VIA_ENDPOINT: &str = "x-bulkhead-via-endpoint";
/// The bucket whose website the request is for. Absent for calls of the S3 API.
pub const WEBSITE: &str = "x-bulkhead-website";
/// Set by the router when it asks a cell for a voucher: the credential scope of a request that goes to another cell.
pub const VOUCH: &str = "x-bulkhead-vouch";
/// What the cell of the signer's account says about the access key, for a request that goes to another cell. Only cells can read it.
pub const VOUCHER: &str = "x-bulkhead-voucher";
/// The most characters of a voucher. With the client's own headers it must fit into the head of a request.
pub const VOUCHER_CHARACTERS_MAX: usize = 16 << 10;
/// Set by the router on the two halves of a copy from another cell. `source`: the cell answers with the object that the request copies. `target`:
/// the request's body is that object, and its headers are there with [`SOURCE_PREFIX`].
pub const COPY: &str = "x-bulkhead-copy";
/// In front of the names of the source's headers.
pub const SOURCE_PREFIX: &str = "x-bulkhead-source-";
/// The routing epoch under which the router chose this cell, decimal.
pub const EPOCH: &str = "x-bulkhead-epoch";
/// Set by a cell on `421`: the cell does not serve the account under the epoch in the request. The value is the cell's epoch.
pub const MOVED: &str = "x-bulkhead-moved";
/// Set on `503` if the request was not executed because one of its accounts is moving, such as the signer's or the copy
/// source's. Set by a cell, and by a router in answer to a relayed request.
pub const MOVING: &str = "x-bulkhead-moving";
/// Set by a cell on a response to a request it certainly did not execute (not the leader yet, draining, overloaded):
/// the router may send the request to another node, even if it is a write.
pub const NOT_EXECUTED: &str = "x-bulkhead-not-executed";
/// Set by a cell beside [`NOT_EXECUTED`] when the answering node cannot reach a majority. In a network partition another node may still
/// reach one; this node refuses until the majority is back.
pub const NO_QUORUM: &str = "x-bulkhead-no-quorum";
/// Set by a cell when it refuses a request over its account's limits: how many refused requests this answer stands for, because the cell
/// verifies only some of them. `0`: the signature was not verified. Absent means 1.
pub const REFUSED: &str = "x-bulkhead-refused";
/// Set by a cell on an error when it does not know whether it executed the request. The router may send the request again under the same
/// [`REQUEST_ID`], by which the cell recognises a request that it already executed.
pub const OUTCOME_UNKNOWN: &str = "x-bulkhead-outcome-unknown";
/// Set by the router when it repeats a write that an earlier try may have executed. The cell admits it before new requests and regardless
/// of the account's limits, because a refusal would leave the outcome unknown for good.
pub const UNSETTLED: &str = "x-bulkhead-unsettled";
/// Set by a cell if it has not verified a signature of the request: it has none, or the request was refused before. The answer says nothing
/// about the account that the request names.
pub const UNVERIFIED: &str = "x-bulkhead-unverified";
/// The fleet of the sender, in calls between the control plane, its cells and its routers. A receiver of another fleet refuses the call.
pub const FLEET: &str = "x-bulkhead-fleet";
/// Milliseconds the sender will still wait. Absent means the receiver's default.
pub const DEADLINE: &str = "x-bulkhead-deadline-ms";
/// Milliseconds since the router received a request that waits for messages. A retry waits only for the remaining time.
pub const WAITED: &str = "x-bulkhead-waited-ms";
/// Set by a cell on every response: the node that answered, and whether it leads (`"7 leader"`, `"7 follower"`).
pub const NODE: &str = "x-bulkhead-node";
/// The id of one client request, 32 hex digits. A cell executes a write once per id.
pub const REQUEST_ID: &str = "x-request-id";
/// Set by a cell on HeadBucket. See [`Sizes`](crate::api::usage::Sizes).
pub const LOGICAL_BYTES: &str = "x-bulkhead-logical-bytes";
pub const STORED_BYTES: &str = "x-bulkhead-stored-bytes";
/// Set by a cell on GetBucketLifecycleConfiguration: one digit for each rule, which is 1 if the rule is paused.
/// A list of rule IDs could be too long for a header.
pub const PAUSED_RULES: &str = "x-bulkhead-paused-rules";
/// The only headers with Bulkhead's prefix that the router passes on to clients.
pub const FOR_CLIENTS: &[&str] = &[LOGICAL_BYTES, STORED_BYTES, PAUSED_RULES];
