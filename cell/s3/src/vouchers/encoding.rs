//! The contents of a voucher, and the signed form in which it travels.

use crate::{share_scope::ShareScope, signature::CredentialScope};
use base64::{Engine as _, engine::general_purpose::STANDARD_NO_PAD as BASE64};
use bulkhead_cell_ops::identities::attributes::CallerAttributes;
use bulkhead_model::{Timestamp, api::delegations::Delegation, headers::SIGNED_VOUCHER_PREFIX};
use bulkhead_policy::{Identity, WebIdentity};
use bulkhead_raft_store::record::append_unversioned;
use bulkhead_service::delegation::{self, KeyPair, StatementKind};
use serde::{Deserialize, Serialize};

/// The first byte of a voucher identifies its format. This is the format for all credentials except those of share
/// links, which can read only one object. An incompatible change to [`Voucher`] needs a new number. Appending fields is
/// compatible, because builds ignore trailing bytes that they do not know.
const FORMAT_WITHOUT_SHARE_SCOPE: u8 = 1;
/// The format that has a [`ShareScope`] before the other fields.
const FORMAT_WITH_SHARE_SCOPE: u8 = 2;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Voucher {
    /// The access key, date, region and service of the signature.
    pub scope: [String; 4],
    /// The digest of the one request that the issuer has verified.
    pub request_digest: [u8; 32],
    pub expires: Timestamp,
    pub holder: Identity,
    /// The JSON documents of the holder's policies.
    pub policies: Vec<String>,
    /// The session policy, which further limits the permissions of temporary credentials or of a custom key.
    pub session_policy: Option<String>,
    /// The holder's attributes for policy conditions, such as tags. They are encoded separately, after the fields
    /// above. `None` if the attributes made the voucher too long.
    #[serde(skip)]
    pub attributes: Option<(CallerAttributes, Option<WebIdentity>)>,
    /// The person who uses the credentials, for the audit trail. It is encoded after the attributes, and is omitted if
    /// they are.
    #[serde(skip)]
    pub audit_subject: Option<String>,
    #[serde(skip)]
    pub share_scope: Option<ShareScope>,
}

/// The signed form of a voucher.
#[derive(Serialize, Deserialize)]
struct Envelope {
    delegation: Delegation,
    contents: Vec<u8>,
    signature: Vec<u8>,
}

pub fn scope_fields(scope: &CredentialScope) -> [String; 4] {
    let CredentialScope { access_key, date, region, service } = scope.clone();
    [access_key, date, region, service]
}

impl Voucher {
    pub fn sign(&self, key_pair: &KeyPair, delegation: &Delegation) -> String {
        let contents = self.to_bytes();
        let signature = key_pair.sign(StatementKind::Voucher, &contents);
        let envelope = Envelope { delegation: delegation.clone(), contents, signature };
        let bytes = append_unversioned(&envelope, Vec::new());
        format!("{SIGNED_VOUCHER_PREFIX}{}", BASE64.encode(bytes))
    }

    /// Returns the voucher if it is valid and its issuer holds a delegation for the holder's account. The caller
    /// must still check that it trusts the issuer of that delegation.
    pub fn verify(text: &[u8], scope: &CredentialScope, now: Timestamp) -> Option<(Self, Delegation)> {
        let bytes = BASE64.decode(text.strip_prefix(SIGNED_VOUCHER_PREFIX.as_bytes())?).ok()?;
        let Envelope { delegation, contents, signature } = postcard::from_bytes(&bytes).ok()?;
        let voucher = Self::from_bytes(&contents, scope, now)?;

        let is_valid = delegation.account == voucher.holder.account()
            && now < delegation.expires_at
            && delegation::is_authentic(&delegation)
            && delegation::is_signed_by(&delegation.cell_key, StatementKind::Voucher, &contents, &signature);
        is_valid.then_some((voucher, delegation))
    }

    fn to_bytes(&self) -> Vec<u8> {
        let mut bytes = match &self.share_scope {
            Some(share_scope) => append_unversioned(&(share_scope, self), vec![FORMAT_WITH_SHARE_SCOPE]),
            None => append_unversioned(self, vec![FORMAT_WITHOUT_SHARE_SCOPE]),
        };

        if let Identity::Session { role_id: id, .. } = &self.holder {
            bytes = append_unversioned(id, bytes);
        }

        if let Some(attributes) = &self.attributes {
            bytes = append_unversioned(attributes, bytes);
            if let Some(audit_subject) = &self.audit_subject {
                bytes = append_unversioned(audit_subject, bytes);
            }
        }

        bytes
    }

    /// Returns `None` if the bytes are not a voucher for `scope`, or if the voucher has expired.
    fn from_bytes(bytes: &[u8], scope: &CredentialScope, now: Timestamp) -> Option<Self> {
        let (share_scope, bytes) = match bytes.split_first()? {
            (&FORMAT_WITHOUT_SHARE_SCOPE, bytes) => (None, bytes),
            (&FORMAT_WITH_SHARE_SCOPE, bytes) => {
                postcard::take_from_bytes(bytes).map(|(share_scope, rest)| (Some(share_scope), rest)).ok()?
            }
            _ => return None,
        };

        let (mut voucher, mut rest) = postcard::take_from_bytes::<Self>(bytes).ok()?;
        voucher.share_scope = share_scope;
        if let Identity::Session { role_id: id, .. } = &mut voucher.holder {
            (*id, rest) = postcard::take_from_bytes(rest).ok()?;
        }

        if !rest.is_empty() {
            let (attributes, rest) = postcard::take_from_bytes(rest).ok()?;
            voucher.attributes = Some(attributes);
            voucher.audit_subject = if rest.is_empty() { None } else { Some(postcard::from_bytes(rest).ok()?) };
        }

        Some(voucher).filter(|voucher| voucher.scope == scope_fields(scope) && now < voucher.expires)
    }
}

/// Fuzz target. The input is used first as a forged voucher, which must be rejected, and then as a voucher's contents.
#[cfg(any(test, fuzzing))]
pub fn fuzz(input: &[u8]) {
    let scope = CredentialScope::parse("AKIAIOSFODNN7EXAMPLE/20261120/us-east-1/s3/aws4_request").expect("a scope");
    let signed_form = format!("{SIGNED_VOUCHER_PREFIX}{}", BASE64.encode(input));
    assert!(Voucher::verify(signed_form.as_bytes(), &scope, Timestamp(0)).is_none(), "a forged voucher was accepted");

    let decode = |bytes: &[u8]| Voucher::from_bytes(bytes, &scope, Timestamp(0));
    if let Some(voucher) = decode(input) {
        assert_eq!(decode(&voucher.to_bytes()), Some(voucher));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use bulkhead_cell_ops::identities::special_sessions::SharedObject;
    use bulkhead_model::AccountId;
    use bulkhead_service::auth::Token;

    fn scope() -> CredentialScope {
        CredentialScope::parse("AKIAIOSFODNN7EXAMPLE/20261120/us-east-1/s3/aws4_request").expect("a scope")
    }

    fn voucher(holder: Identity) -> Voucher {
        let scope = scope_fields(&scope());
        let expires = Timestamp(9);
        Voucher {
            scope,
            request_digest: [3; 32],
            expires,
            holder,
            policies: vec!["{}".into()],
            session_policy: None,
            attributes: None,
            audit_subject: None,
            share_scope: None,
        }
    }

    #[test]
    fn voucher_is_valid_only_for_its_scope_and_time() {
        let scope = scope();
        let account = AccountId::new(AccountId::FIRST).expect("in range");
        let voucher = voucher(Identity::User { account, path: "/".into(), name: "bob".into(), id: "AIDA1".into() });
        let bytes = voucher.to_bytes();
        let decode = |scope, now| Voucher::from_bytes(&bytes, scope, Timestamp(now));
        assert_eq!(decode(&scope, 8), Some(voucher));
        assert_eq!(decode(&scope, 9), None, "the voucher has expired");

        let other_scope = CredentialScope { date: "20261121".into(), ..scope.clone() };
        assert_eq!(decode(&other_scope, 8), None, "the voucher is for another day");
    }

    #[test]
    fn cell_can_vouch_only_for_accounts_that_are_delegated_to_it() {
        let token = |letter: &str| Token::new(&letter.repeat(32)).expect("long enough");
        let [own_cell, other_cell] = ["a", "b"].map(|letter| KeyPair::for_cell(&token(letter)));
        let [own_account, other_account] = [0, 1].map(|n| AccountId::new(AccountId::FIRST + n).expect("in range"));
        let control_plane = KeyPair::for_control_plane(&token("c"));
        let route = |cell: &str| bulkhead_model::routing::AccountRoute {
            cell: cell.parse().expect("a valid name"),
            epoch: bulkhead_model::Epoch(1),
        };
        let own_delegation = control_plane.delegate(own_account, route("c1"), &own_cell.public_key(), Timestamp(8));
        let other_delegation =
            control_plane.delegate(other_account, route("c2"), &other_cell.public_key(), Timestamp(8));
        let is_accepted = |account, delegation: &Delegation, now| {
            let text = voucher(Identity::Root(account)).sign(&own_cell, delegation);
            Voucher::verify(text.as_bytes(), &scope(), Timestamp(now)).is_some()
        };

        assert!(is_accepted(own_account, &own_delegation, 7));
        assert!(!is_accepted(own_account, &own_delegation, 8), "the delegation has expired");
        assert!(!is_accepted(other_account, &own_delegation, 7), "the delegation is for another account");
        assert!(!is_accepted(other_account, &other_delegation, 7), "the delegation is for another cell");
        let altered = Delegation { account: other_account, ..own_delegation.clone() };
        assert!(!is_accepted(other_account, &altered, 7), "the control plane has not signed the delegation");
    }

    #[test]
    fn attributes_follow_the_other_fields() {
        let without_attributes = voucher(Identity::Root(AccountId::new(AccountId::FIRST).expect("in range")));
        let attributes = CallerAttributes {
            tags: vec![("k".into(), "v".into())],
            issued_at: Some(Timestamp(7)),
            ..CallerAttributes::default()
        };
        let with_attributes = Voucher { attributes: Some((attributes, None)), ..without_attributes.clone() };
        let bytes = with_attributes.to_bytes();

        assert_eq!(
            postcard::take_from_bytes(&bytes[1..]),
            Ok((without_attributes, &b"\x01\x01k\x01v\0\0\0\x01\x07\0"[..]))
        );
        assert_eq!(Voucher::from_bytes(&bytes, &scope(), Timestamp(8)), Some(with_attributes));
    }

    #[test]
    fn share_scope_precedes_the_other_fields() {
        let share_scope =
            Some(ShareScope { object: SharedObject::new("bkt", "k", None).expect("valid"), expires: Timestamp(5) });
        let share_voucher =
            Voucher { share_scope, ..voucher(Identity::Root(AccountId::new(AccountId::FIRST).expect("in range"))) };
        let bytes = share_voucher.to_bytes();

        assert!(bytes.starts_with(b"\x02\x03bkt\x01k\0\x05"));
        assert_eq!(Voucher::from_bytes(&bytes, &scope(), Timestamp(8)), Some(share_voucher));
    }

    #[test]
    fn role_id_follows_the_other_fields() {
        let account = AccountId::new(AccountId::FIRST).expect("in range");
        let role_voucher = |id: Option<&str>| {
            let path = "/".into();
            let role = "reader".into();
            let session = "job".into();
            voucher(Identity::Session { account, path, role, role_id: id.map(str::to_owned), session_name: session })
        };

        let bytes = role_voucher(Some("AROA1")).to_bytes();
        assert_eq!(postcard::take_from_bytes(&bytes[1..]), Ok((role_voucher(None), &b"\x01\x05AROA1"[..])));
        assert_eq!(Voucher::from_bytes(&bytes, &scope(), Timestamp(8)), Some(role_voucher(Some("AROA1"))));
    }
}
