//! A voucher is a cell's attestation about one of its access keys, with which another cell can verify requests signed
//! by that key.
//!
//! A bucket can grant access to accounts that other cells serve. For a request from such an account, the router gets a
//! voucher from the signer's cell ([`S3Api::issue_voucher`]) and sends it to the bucket's cell together with the
//! request ([`S3Api::authenticate_with_voucher`]). No cell calls another.
//!
//! A voucher does not contain the secret access key. It contains the signing key for one day and region, and the
//! policies and attributes of the key's holder. It is valid for [`VOUCHER_LIFETIME`].

use super::{
    S3Api,
    context::RequestContext,
    error::{Code, Error},
    reply::{Reply, ReplyContent},
    rewrite_if_copy_source,
    share_scope::ShareScope,
    signature::{CredentialScope, RequestSignature},
};
use base64::{Engine as _, engine::general_purpose::STANDARD_NO_PAD as BASE64};
use bulkhead_cell_index::{cell_key::CellKey, date::amz_date};
use bulkhead_cell_limits::{CLOCK_SKEW_SECONDS_MAX, VOUCHER_LIFETIME};
use bulkhead_cell_ops::{
    caller::CallerPolicies,
    identities::attributes::{CallerAttributes, UnknownAttributes},
};
use bulkhead_model::{Timestamp, headers};
use bulkhead_policy::{Caller, Identity, Policy, WebIdentity};
use bulkhead_s3::{Call, credential};
use bulkhead_service::{auth::Token, env::Rng};
use hmac::{Hmac, KeyInit as _, Mac as _};
use http::StatusCode;
use serde::{Deserialize, Serialize};
use sha2::Sha256;
use std::{sync::Arc, time::Duration};

/// The first byte of a voucher identifies its format. This is the format for all credentials except those of share
/// links, which can read only one object. An incompatible change to [`Voucher`] needs a new number. Appending fields is
/// compatible, because builds ignore trailing bytes that they do not know.
const FORMAT_WITHOUT_SHARE_SCOPE: u8 = 1;
/// The format that has a [`ShareScope`] before the other fields. Older builds reject it, which is intended because they
/// would not limit the credentials to the shared object.
const FORMAT_WITH_SHARE_SCOPE: u8 = 2;
/// Associated data that prevents a voucher from being mistaken for other data encrypted with the same key.
const ASSOCIATED_DATA: &[u8] = b"voucher";

/// The key that encrypts vouchers. All cells of a fleet have the same key, because it is derived from the machine
/// token.
#[derive(Debug, Clone)]
pub struct VoucherKey(CellKey);

impl VoucherKey {
    pub fn new(machine_token: &Token) -> Self {
        let mac = Hmac::<Sha256>::new_from_slice(machine_token.as_bytes()).expect("HMAC takes keys of any length");
        Self(CellKey::new(mac.chain_update(b"vouchers").finalize().into_bytes().into()))
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Voucher {
    /// The access key, date, region and service of the signing key.
    scope: [String; 4],
    signing_key: [u8; 32],
    expires: Timestamp,
    holder: Identity,
    /// The JSON documents of the holder's policies.
    policies: Vec<String>,
    /// The session policy, which further limits the permissions of temporary credentials or of a custom key.
    session_policy: Option<String>,
    /// The holder's attributes for policy conditions, such as tags. They are encoded separately, after the fields
    /// above. `None` if an older build created the voucher, or if the attributes made the voucher too long.
    #[serde(skip)]
    attributes: Option<(CallerAttributes, Option<WebIdentity>)>,
    /// The person who uses the credentials, for the audit trail. It is encoded after the attributes, and is omitted if
    /// they are.
    #[serde(skip)]
    audit_subject: Option<String>,
    #[serde(skip)]
    share_scope: Option<ShareScope>,
}

fn scope_fields(scope: &CredentialScope) -> [String; 4] {
    let CredentialScope { access_key, date, region, service } = scope.clone();
    [access_key, date, region, service]
}

impl Voucher {
    fn encrypt(&self, key: &VoucherKey, rng: &Rng) -> String {
        let serialization_error = "plain data, and a vector takes all of it";
        let mut bytes = match &self.share_scope {
            Some(share_scope) => {
                postcard::to_extend(&(share_scope, self), vec![FORMAT_WITH_SHARE_SCOPE]).expect(serialization_error)
            }
            None => postcard::to_extend(self, vec![FORMAT_WITHOUT_SHARE_SCOPE]).expect(serialization_error),
        };

        if let Identity::Session { role_id: id, .. } = &self.holder {
            bytes = postcard::to_extend(id, bytes).expect(serialization_error);
        }

        if let Some(attributes) = &self.attributes {
            bytes = postcard::to_extend(attributes, bytes).expect(serialization_error);
            if let Some(audit_subject) = &self.audit_subject {
                bytes = postcard::to_extend(audit_subject, bytes).expect(serialization_error);
            }
        }

        BASE64.encode(key.0.encrypt_bytes(rng, &bytes, ASSOCIATED_DATA))
    }

    /// Decrypts a voucher for `scope`. Returns `None` if the text is not a voucher for that scope or if the voucher has
    /// expired.
    fn decrypt(text: &[u8], key: &VoucherKey, scope: &CredentialScope, now: Timestamp) -> Option<Self> {
        let bytes = key.0.decrypt_bytes(&BASE64.decode(text).ok()?, ASSOCIATED_DATA).ok()?;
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
            (*id, rest) = postcard::take_from_bytes(rest).unwrap_or_default();
        }

        if !rest.is_empty() {
            let (attributes, rest) = postcard::take_from_bytes(rest).ok()?;
            voucher.attributes = Some(attributes);
            voucher.audit_subject = if rest.is_empty() { None } else { Some(postcard::from_bytes(rest).ok()?) };
        }

        Some(voucher).filter(|voucher| voucher.scope == scope_fields(scope) && now < voucher.expires)
    }
}

/// Fuzz target. The input is used first as a forged voucher, which must be rejected. It is then encrypted with the real
/// key, to test the decoding of a voucher's plaintext.
#[cfg(any(test, fuzzing))]
pub fn fuzz(input: &[u8]) {
    let key = VoucherKey(CellKey::new([1; 32]));
    let rng = Rng::from_seed(1);
    let scope = CredentialScope::parse("AKIAIOSFODNN7EXAMPLE/20261120/us-east-1/s3/aws4_request").expect("a scope");
    let decrypt = |text: &str| Voucher::decrypt(text.as_bytes(), &key, &scope, Timestamp(0));
    assert!(std::str::from_utf8(input).ok().and_then(decrypt).is_none(), "a forged voucher was accepted");
    if let Some(voucher) = decrypt(&BASE64.encode(key.0.encrypt_bytes(&rng, input, ASSOCIATED_DATA))) {
        assert_eq!(decrypt(&voucher.encrypt(&key, &rng)), Some(voucher));
    }
}

impl S3Api {
    /// Responds to a router's request for a voucher.
    ///
    /// # Errors
    /// Fails if this cell would reject requests signed with the key or on that date, or if the holder's policies are
    /// too long for a voucher.
    pub(super) async fn issue_voucher(&self, cx: &mut RequestContext) -> Result<Reply, Error> {
        let requested_scope = cx.head.headers.get(headers::KEY_VOUCHER_REQUEST);
        let scope = requested_scope
            .and_then(|value| CredentialScope::parse(&credential::header_text(value)))
            .ok_or(Code::AuthorizationHeaderMalformed)?;
        self.check_route(cx).await?;

        // A stolen machine must not be able to collect the signing keys of later days.
        let latest_request_time =
            self.node.env.clock.wall_time().plus(Duration::from_secs(CLOCK_SKEW_SECONDS_MAX.into()));
        if scope.date.as_str() > &amz_date(latest_request_time)[..8] {
            return Err(self.unless_clock_may_be_wrong(Code::RequestTimeTooSkewed.into()));
        }

        let (signer, secret) = self.look_up_signer(cx, &scope.access_key).await?;
        let Caller::Authenticated(holder) = signer.identity.clone() else { return Err(Code::AccessDenied.into()) };
        let document = |policy: &Arc<Policy>| policy.document().to_owned();
        let expires = self.node.env.clock.wall_time().plus(VOUCHER_LIFETIME);
        let key_expires_at = signer.policies.bound_key.as_ref().and_then(|key| key.expires_at);
        let mut voucher = Voucher {
            scope: scope_fields(&scope),
            signing_key: signer.signing_key_cache.get_or_derive(&secret, &scope),
            expires: key_expires_at.map_or(expires, |key_expires_at| key_expires_at.min(expires)),
            policies: signer.policies.identity_policies.iter().map(document).collect(),
            session_policy: signer.policies.session_policy.as_ref().map(document),
            attributes: Some((
                CallerAttributes::clone(&signer.policies.attributes),
                signer.web_identity.as_deref().cloned(),
            )),
            audit_subject: signer.session.as_ref().and_then(|session| session.audit_subject.clone()),
            share_scope: signer.session.as_deref().and_then(ShareScope::from_session),
            holder,
        };

        let mut text = voucher.encrypt(&self.voucher_key, &self.node.env.rng);
        if text.len() > headers::VOUCHER_CHARACTERS_MAX {
            // Drop the attributes to make the voucher fit. The holder then loses only access that depends on them.
            voucher.attributes = None;
            text = voucher.encrypt(&self.voucher_key, &self.node.env.rng);
        }

        if text.len() > headers::VOUCHER_CHARACTERS_MAX {
            let holder_arn = voucher.holder.arn();
            let max_kib = headers::VOUCHER_CHARACTERS_MAX * 3 / 4 / 1024;
            let message = format!(
                "The policies of {holder_arn} are too large for access to buckets in other cells. Reduce their total \
                 size to less than about {max_kib} KiB."
            );
            return Err(Error::new(Code::AccessDenied, message));
        }

        Ok(Reply { content: ReplyContent::Buffered(text.into()), ..Reply::empty(StatusCode::OK) })
    }

    /// Returns the voucher attached to a request. Returns `None` if there is none, or if this cell serves the signer's
    /// account and therefore has authoritative data.
    ///
    /// # Errors
    /// Fails if the voucher is not valid.
    pub(super) fn attached_voucher(
        &self,
        cx: &RequestContext,
        signature: &RequestSignature,
    ) -> Result<Option<Voucher>, Error> {
        let (Some(text), Some(scope)) = (cx.head.headers.get(headers::KEY_VOUCHER), signature.scope()) else {
            return Ok(None);
        };
        let decrypted_voucher =
            Voucher::decrypt(text.as_bytes(), &self.voucher_key, scope, self.node.env.clock.wall_time());
        let Some(voucher) = decrypted_voucher else {
            tracing::warn!(
                access_key = scope.access_key,
                "the voucher of another cell is not valid: do both have the same token for the control plane?"
            );
            let message = "This cell cannot verify the signature of an account in another cell.";
            return Err(Error::new(Code::AccessDenied, message));
        };

        let local_epoch = self
            .node
            .index
            .local_view()
            .account_epoch(voucher.holder.account())
            .map_err(bulkhead_cell_ops::OpError::from)?;
        Ok(local_epoch.is_none().then_some(voucher))
    }

    /// Authenticates a request with a voucher from the signer's cell. Returns the call to execute. For a copy between
    /// cells whose source is in this cell, that call is a read of the source.
    ///
    /// # Errors
    /// Fails if the signature is not valid, or if the bucket does not grant access to the signer.
    pub(super) async fn authenticate_with_voucher(
        &self,
        cx: &mut RequestContext,
        call: Call,
        signature: &RequestSignature,
        voucher: Voucher,
    ) -> Result<Call, Error> {
        let key = signature.verify_with_signing_key(voucher.signing_key, &cx.head)?;
        voucher.share_scope.as_ref().map_or(Ok(()), |share_scope| share_scope.check(cx, call))?;
        cx.chunk_signing_seed = Some((key, signature.signature.clone()));
        cx.explains_denials =
            voucher.share_scope.is_none() && super::denials::is_explanation_requested(signature, &cx.head);

        let parse_policy = |document: &String| self.policy_cache.identity_policy(document);
        let is_role_session = matches!(voucher.holder, Identity::Session { .. });
        let unknown_attributes =
            if is_role_session { UnknownAttributes::All } else { UnknownAttributes::TagsAndIssueTime };
        let (attributes, web_identity) = voucher
            .attributes
            .unwrap_or((CallerAttributes { unknown_attributes, ..CallerAttributes::default() }, None));
        cx.web_identity = web_identity.map(Arc::new);
        cx.audit_subject = voucher.audit_subject;

        cx.policies = CallerPolicies {
            attributes: Arc::new(attributes),
            identity_policies: voucher.policies.iter().map(parse_policy).collect::<Result<_, _>>()?,
            session_policy: voucher.session_policy.as_ref().map(parse_policy).transpose()?,
            ..CallerPolicies::default()
        };

        cx.identity = Caller::Authenticated(voucher.holder);
        let call = rewrite_if_copy_source(cx, call)?;
        self.accept_if_bucket_grants_access(cx, call).await?;
        Ok(call)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use bulkhead_cell_ops::identities::special_sessions::SharedObject;
    use bulkhead_model::AccountId;

    fn voucher_key(token_letter: &str) -> VoucherKey {
        VoucherKey::new(&Token::new(&token_letter.repeat(32)).expect("long enough"))
    }

    fn scope() -> CredentialScope {
        CredentialScope::parse("AKIAIOSFODNN7EXAMPLE/20261120/us-east-1/s3/aws4_request").expect("a scope")
    }

    fn voucher(holder: Identity) -> Voucher {
        let scope = scope_fields(&scope());
        let signing_key = [3; 32];
        let expires = Timestamp(9);
        Voucher {
            scope,
            signing_key,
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
    fn voucher_is_valid_only_for_its_scope_time_and_fleet() {
        let scope = scope();
        let account = AccountId::new(AccountId::FIRST).expect("in range");
        let voucher = voucher(Identity::User { account, path: "/".into(), name: "bob".into(), id: "AIDA1".into() });
        let text = voucher.encrypt(&voucher_key("a"), &Rng::from_seed(1));
        let decrypt = |token_letter, scope, now| {
            Voucher::decrypt(text.as_bytes(), &voucher_key(token_letter), scope, Timestamp(now))
        };
        assert_eq!(decrypt("a", &scope, 8), Some(voucher));
        assert_eq!(decrypt("a", &scope, 9), None, "the voucher has expired");
        assert_eq!(decrypt("b", &scope, 8), None, "the voucher is from another fleet");

        let other_scope = CredentialScope { date: "20261121".into(), ..scope.clone() };
        assert_eq!(decrypt("a", &other_scope, 8), None, "the voucher is for another day");
    }

    #[test]
    fn attributes_follow_the_fields_that_older_builds_read() {
        let without_attributes = voucher(Identity::Root(AccountId::new(AccountId::FIRST).expect("in range")));
        let attributes = CallerAttributes {
            tags: vec![("k".into(), "v".into())],
            issued_at: Some(Timestamp(7)),
            ..CallerAttributes::default()
        };
        let with_attributes = Voucher { attributes: Some((attributes, None)), ..without_attributes.clone() };
        let text = with_attributes.encrypt(&voucher_key("a"), &Rng::from_seed(1));
        let bytes = voucher_key("a")
            .0
            .decrypt_bytes(&BASE64.decode(&text).expect("base64"), ASSOCIATED_DATA)
            .expect("the voucher was encrypted with this key");

        assert_eq!(
            postcard::take_from_bytes(&bytes[1..]),
            Ok((without_attributes, &b"\x01\x01k\x01v\0\0\0\x01\x07\0"[..]))
        );
        assert_eq!(Voucher::decrypt(text.as_bytes(), &voucher_key("a"), &scope(), Timestamp(8)), Some(with_attributes));
    }

    #[test]
    fn share_voucher_uses_format_that_older_builds_reject() {
        let share_scope =
            Some(ShareScope { object: SharedObject::new("bkt", "k", None).expect("valid"), expires: Timestamp(5) });
        let share_voucher =
            Voucher { share_scope, ..voucher(Identity::Root(AccountId::new(AccountId::FIRST).expect("in range"))) };
        let text = share_voucher.encrypt(&voucher_key("a"), &Rng::from_seed(1));
        let bytes = voucher_key("a")
            .0
            .decrypt_bytes(&BASE64.decode(&text).expect("base64"), ASSOCIATED_DATA)
            .expect("the voucher was encrypted with this key");

        assert!(bytes.starts_with(b"\x02\x03bkt\x01k\0\x05"));
        assert_eq!(Voucher::decrypt(text.as_bytes(), &voucher_key("a"), &scope(), Timestamp(8)), Some(share_voucher));
    }

    #[test]
    fn role_id_is_optional_in_voucher_encoding() {
        let account = AccountId::new(AccountId::FIRST).expect("in range");
        let role_voucher = |id: Option<&str>| {
            let path = "/".into();
            let role = "reader".into();
            let session = "job".into();
            voucher(Identity::Session { account, path, role, role_id: id.map(str::to_owned), session_name: session })
        };

        let decrypt = |text: &str| Voucher::decrypt(text.as_bytes(), &voucher_key("a"), &scope(), Timestamp(8));
        let text = role_voucher(Some("AROA1")).encrypt(&voucher_key("a"), &Rng::from_seed(1));
        assert_eq!(decrypt(&text), Some(role_voucher(Some("AROA1"))));

        // Older builds write vouchers without the role id. The last assertion checks that they can also decode a new
        // voucher.
        let bytes = postcard::to_extend(&role_voucher(None), vec![FORMAT_WITHOUT_SHARE_SCOPE])
            .expect("the voucher can be serialized");
        let old_format_text =
            BASE64.encode(voucher_key("a").0.encrypt_bytes(&Rng::from_seed(1), &bytes, ASSOCIATED_DATA));
        assert_eq!(decrypt(&old_format_text), Some(role_voucher(None)));

        let bytes = voucher_key("a")
            .0
            .decrypt_bytes(&BASE64.decode(&text).expect("base64"), ASSOCIATED_DATA)
            .expect("the voucher was encrypted with this key");
        assert_eq!(postcard::from_bytes::<Voucher>(&bytes[1..]), Ok(role_voucher(None)));
    }
}
