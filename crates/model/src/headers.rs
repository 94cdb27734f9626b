//! Names of the HTTP headers that Bulkhead's own processes exchange. S3's headers are not here.
//!
//! The router overwrites every one of these on a request that comes from outside.

/// The 12-digit id of the account to which the router resolved the request. It is unauthenticated, so it is only a
/// routing hint and is never used to charge the account.
pub const ACCOUNT: &str = "x-bulkhead-account";
/// The account that owns the request's access key according to the routing table. It is only a hint.
pub const SIGNER: &str = "x-bulkhead-signer";
/// The client's IP address as seen by the router.
pub const CLIENT_IP: &str = "x-bulkhead-client";
/// Set by a router if [`CLIENT_IP`] is only the word of a node of another cell. The value is that cell.
pub const RELAYING_CELL: &str = "x-bulkhead-relaying-cell";
/// The TLS version of the client's connection, such as `1.3`, or `unknown` if a proxy reports TLS without a version.
/// Absent if the client uses plain HTTP.
pub const TLS_VERSION: &str = "x-bulkhead-tls";
/// Marks a request that the client sent directly to a cell endpoint, using the account's DNS name
/// (`BUCKET.ACCOUNT.zone`).
pub const VIA_ACCOUNT_DNS_NAME: &str = "x-bulkhead-account-host";
/// Precedes the path of a request with [`VIA_ACCOUNT_DNS_NAME`]. A node that does not support that header rejects this
/// prefix, which is not valid UTF-8. Without the prefix, such a node would mistake the first part of the key for the
/// bucket.
pub const ACCOUNT_DNS_NAME_PATH_PREFIX: &str = "/%FF";
/// Present on a streamed upload that a client sent directly to a cell's endpoint. An account move waits longer for such
/// uploads to finish.
pub const VIA_CELL_ENDPOINT: &str = "x-bulkhead-via-endpoint";
/// The bucket whose website the request is for. Absent for calls of the S3 API.
pub const WEBSITE_BUCKET: &str = "x-bulkhead-website";
/// Set by the router to request a [`KEY_VOUCHER`] from the cell of the account that signed a request, when that request
/// is routed to another cell. The value is the request's SigV4 credential scope.
pub const KEY_VOUCHER_REQUEST: &str = "x-bulkhead-vouch";
/// Accompanies [`KEY_VOUCHER_REQUEST`]. The body starts with the head of the client's request, which has this many
/// bytes. With `POST`, the cell returns a voucher. With `PUT`, the client's body follows, and the cell returns a proof
/// that the signatures of its chunks are valid.
pub const VOUCHED_HEAD_BYTES: &str = "x-bulkhead-vouch-head-bytes";
/// A *voucher*: proof that the request's signature is valid. The cell of the signer's account issues it when the
/// request is routed to another cell, which does not know the key.
pub const KEY_VOUCHER: &str = "x-bulkhead-voucher";
/// Starts every voucher.
pub const SIGNED_VOUCHER_PREFIX: &str = "signed.";
/// The maximum length of a voucher. It must fit into a request's header section together with the client's own headers.
pub const VOUCHER_CHARACTERS_MAX: usize = (16 << 10) + 512;
/// Set by the router on the two requests of a cross-cell copy. With `source`, the cell responds with the source object.
/// With `target`, the request's body is that object, whose headers are included with [`COPY_SOURCE_PREFIX`].
pub const CROSS_CELL_COPY: &str = "x-bulkhead-copy";
/// The prefix added to the header names of the source object.
pub const COPY_SOURCE_PREFIX: &str = "x-bulkhead-source-";
/// The account's routing epoch, in decimal, according to the table from which the router chose this cell.
pub const EPOCH: &str = "x-bulkhead-epoch";
/// Set by a cell on `421`: the cell does not serve the account under the epoch in the request. The value is the cell's
/// epoch.
pub const ACCOUNT_MOVED: &str = "x-bulkhead-moved";
/// Set on `503` if the request was not executed because one of its accounts is moving, such as the signer's or the copy
/// source's. Set by a cell, and by a router in response to a relayed request.
pub const ACCOUNT_MOVING: &str = "x-bulkhead-moving";
/// Set by a cell on a response to a request it certainly did not execute (not the leader yet, draining, overloaded):
/// the router may send the request to another node, even if it is a write.
pub const NOT_EXECUTED: &str = "x-bulkhead-not-executed";
/// Set by a cell together with [`NOT_EXECUTED`] when the responding node cannot reach a majority. In a network
/// partition, another node may still reach one. This node rejects requests until it reaches a majority again.
pub const NO_QUORUM: &str = "x-bulkhead-no-quorum";
/// Set by a cell when it rejects a request that exceeds the account's limits. The cell verifies the signatures of only
/// a sample of such requests, and the value is the number of rejected requests that this response represents. `0` means
/// that the signature was not verified. The default is 1.
pub const REJECTED_COUNT: &str = "x-bulkhead-refused";
/// Set by a cell on an error when it does not know whether it executed the request. The router may send the request
/// again under the same [`REQUEST_ID`], by which the cell recognises a request that it already executed.
pub const OUTCOME_UNKNOWN: &str = "x-bulkhead-outcome-unknown";
/// Set by the router when it retries a write that an earlier attempt may have executed. The cell admits the retry
/// before new requests and regardless of the account's limits, because a rejection would leave the outcome permanently
/// unknown.
pub const RETRY_OF_UNKNOWN_OUTCOME: &str = "x-bulkhead-unsettled";
/// Set by a cell if it has not verified the request's signature, because the request is unsigned or was rejected before
/// verification. The response must not be attributed to the account that the request refers to.
pub const SIGNATURE_UNVERIFIED: &str = "x-bulkhead-unverified";
/// The fleet of the sender, in calls between the control plane, its cells and its routers. A receiver in another fleet
/// rejects the call.
pub const FLEET: &str = "x-bulkhead-fleet";
/// Marks a call that a process makes on its own behalf, so that its certificate can authorise the call. A router does
/// not set it on the requests that it passes on for clients or operators.
pub const MACHINE_CALL: &str = "x-bulkhead-machine";
/// Milliseconds the sender will still wait. Absent means the receiver's default.
pub const DEADLINE_MS: &str = "x-bulkhead-deadline-ms";
/// Milliseconds since the router received a long-polling request for messages. A retry waits only for the remaining
/// time.
pub const WAITED_MS: &str = "x-bulkhead-waited-ms";
/// Set by a cell on every response: the id and Raft role of the responding node (`"7 leader"`, `"7 follower"`).
pub const NODE: &str = "x-bulkhead-node";
/// The id of one client request, 32 hex digits. A cell executes a write once per id.
pub const REQUEST_ID: &str = "x-request-id";
/// Set by a cell on HeadBucket. See [`DataSize`](crate::api::usage::DataSize).
pub const LOGICAL_BYTES: &str = "x-bulkhead-logical-bytes";
pub const STORED_BYTES: &str = "x-bulkhead-stored-bytes";
/// Set by a cell on GetBucketLifecycleConfiguration: one digit for each rule, which is 1 if the rule is paused.
/// A list of rule IDs could be too long for a header.
pub const PAUSED_RULES: &str = "x-bulkhead-paused-rules";
/// The only headers with Bulkhead's prefix that the router passes on to clients.
pub const FORWARDED_TO_CLIENTS: &[&str] = &[LOGICAL_BYTES, STORED_BYTES, PAUSED_RULES];
