//! Identifies the initiator of a multipart upload from the upload id.
//!
//! The last 32 bits of an id are an authentication tag: a MAC of the caller's identity that only the account's cell can
//! compute. The upload's record therefore does not need to store the initiator.

use bulkhead_cell_index::record::UploadId;
use bulkhead_policy::{Caller, Key};
use hmac::{Hmac, KeyInit as _, Mac as _};
use sha2::Sha256;

/// The bits of an id that hold the tag.
const TAG_MASK: u128 = 0xffff_ffff;

/// Computes and verifies the tags that identify the initiator of an upload. All nodes of a cell compute the same tags.
#[derive(Clone, Default)]
pub struct InitiatorTagger([u8; 32]);

impl InitiatorTagger {
    /// Derives the tagging key from `secret`. This is the account's secret, or the cell key for uploads that were
    /// started by older versions of Bulkhead, which had no per-account secrets.
    pub fn new(secret: &[u8; 32]) -> Self {
        Self(mac(secret, &[b"initiators of uploads"]))
    }

    /// Returns `untagged_id` with a tag that identifies `caller` as the upload's initiator.
    pub fn add_tag(&self, untagged_id: UploadId, caller: &Caller) -> UploadId {
        UploadId(untagged_id.0 & !TAG_MASK | self.compute_tag(untagged_id, caller))
    }

    /// Whether `caller` initiated the upload. All anonymous callers count as the same caller.
    pub fn is_initiated_by(&self, upload_id: UploadId, caller: &Caller) -> bool {
        upload_id.0 & TAG_MASK == self.compute_tag(upload_id, caller)
    }

    fn compute_tag(&self, upload_id: UploadId, caller: &Caller) -> u128 {
        let caller_id = match caller {
            Caller::Anonymous => "anonymous".to_owned(),
            Caller::Service(_) => bulkhead_policy::LOG_DELIVERY_PRINCIPAL.to_owned(),
            // Web identities only assume roles and never start uploads.
            Caller::WebIdentity(web_identity) => web_identity.provider_arn.clone(),
            // Use the unique user id and not the name, so that a new user with the same name does not count as the
            // initiator.
            Caller::Authenticated(identity) => caller.condition_value(&Key::UserId).unwrap_or_else(|| identity.arn()),
        };

        let [a, b, c, d, ..] = mac(&self.0, &[&(upload_id.0 & !TAG_MASK).to_be_bytes(), caller_id.as_bytes()]);
        u32::from_be_bytes([a, b, c, d]).into()
    }
}

fn mac(key: &[u8; 32], parts: &[&[u8]]) -> [u8; 32] {
    let mac = Hmac::<Sha256>::new_from_slice(key).expect("HMAC takes keys of any length");
    parts.iter().fold(mac, |mac, part| mac.chain_update(part)).finalize().into_bytes().into()
}

#[cfg(test)]
mod tests {
    use super::*;
    use bulkhead_model::{AccountId, Timestamp};
    use bulkhead_policy::Identity;

    #[test]
    fn upload_id_identifies_its_initiator() {
        let account = AccountId::new(AccountId::FIRST).expect("in range");
        let user = |id: &str| {
            Caller::Authenticated(Identity::User { account, path: "/".into(), name: "bob".into(), id: id.into() })
        };
        let callers = [Caller::Anonymous, Caller::Authenticated(Identity::Root(account)), user("AIDA1"), user("AIDA2")];
        let tagger = InitiatorTagger::new(&[1; 32]);
        let other_tagger = InitiatorTagger::new(&[2; 32]);
        let untagged_id = UploadId::generate(Timestamp(9), u64::MAX / 3);

        for caller in &callers {
            let upload_id = tagger.add_tag(untagged_id, caller);
            assert_eq!(upload_id.initiated_at(), Timestamp(9));
            let matching_callers: Vec<&Caller> =
                callers.iter().filter(|caller| tagger.is_initiated_by(upload_id, caller)).collect();
            assert_eq!(matching_callers, [caller]);
            assert!(
                !other_tagger.is_initiated_by(upload_id, caller),
                "a tagger with another key must not accept the tag"
            );
        }
    }
}
