//! Recognises who began a multipart upload, by the upload's id.
//!
//! The last 32 bits of an id are a mark of the caller that only the account's cell can make. So an upload's record need not name the initiator.

use bulkhead_cell_index::record::UploadId;
use bulkhead_policy::{Caller, Key};
use hmac::{Hmac, KeyInit as _, Mac as _};
use sha2::Sha256;

/// The bits of an id that are the mark.
const MARK: u128 = 0xffff_ffff;

/// Makes and compares marks. All nodes of a cell have the same key.
#[derive(Clone, Default)]
pub struct Initiators([u8; 32]);

impl Initiators {
    /// Derives the key of the marks from an account's secret. Uploads from before accounts could move were marked with the cell's key.
    pub fn new(secret: &[u8; 32]) -> Self {
        Self(mac(secret, &[b"initiators of uploads"]))
    }

    /// A fresh id, marked as an upload that `caller` begins.
    pub fn mark(&self, fresh: UploadId, caller: &Caller) -> UploadId {
        UploadId(fresh.0 & !MARK | self.mark_of(fresh, caller))
    }

    /// Whether `caller` began the upload. Callers without a signature are one caller.
    pub fn is_by(&self, upload: UploadId, caller: &Caller) -> bool {
        upload.0 & MARK == self.mark_of(upload, caller)
    }

    fn mark_of(&self, upload: UploadId, caller: &Caller) -> u128 {
        let who = match caller {
            Caller::Anonymous => "anonymous".to_owned(),
            Caller::Service(_) => bulkhead_policy::LOG_DELIVERY.to_owned(),
            // They assume roles, and begin no uploads.
            Caller::Web(web) => web.provider.clone(),
            // Another user of the same name has another id.
            Caller::Known(identity) => caller.value(&Key::UserId).unwrap_or_else(|| identity.arn()),
        };
        let [a, b, c, d, ..] = mac(&self.0, &[&(upload.0 & !MARK).to_be_bytes(), who.as_bytes()]);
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
    fn an_upload_is_known_to_be_of_whoever_began_it() {
        let account = AccountId::new(AccountId::FIRST).expect("in range");
        let user =
            |id: &str| Caller::Known(Identity::User { account, path: "/".into(), name: "bob".into(), id: id.into() });
        let callers = [Caller::Anonymous, Caller::Known(Identity::Root(account)), user("AIDA1"), user("AIDA2")];
        let cell = Initiators::new(&[1; 32]);
        let other = Initiators::new(&[2; 32]);
        let fresh = UploadId::mint(Timestamp(9), u64::MAX / 3);
        for caller in &callers {
            let upload = cell.mark(fresh, caller);
            assert_eq!(upload.initiated(), Timestamp(9));
            let known: Vec<&Caller> = callers.iter().filter(|caller| cell.is_by(upload, caller)).collect();
            assert_eq!(known, [caller]);
            assert!(!other.is_by(upload, caller), "the mark can be made without the cell's key");
        }
    }
}
