//! A voucher is a cell's statement that one of its accounts has signed a request for a bucket in another cell.
//!
//! The router sends the request's head to the signer's cell, which verifies the signature and [issues](issue) the
//! voucher. The router then sends the voucher with the request to the bucket's cell, which [accepts](accept) it. No
//! cell calls another.
//!
//! A voucher has the identity and policies of the signer, but no key, and is valid for that request alone. It is signed
//! by the issuing cell, and includes the control plane's delegation of the account to that cell.

mod accept;
mod body_proof;
mod encoding;
mod guest_routes;
mod issue;
mod keys;

pub use body_proof::BodyProofCheck;
#[cfg(any(test, fuzzing))]
pub use encoding::fuzz;
pub use guest_routes::GuestRoutes;
pub use keys::{VoucherKeys, VoucherTrust, VoucherTrustUpdater};
