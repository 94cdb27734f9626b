//! Vouchers: what the cell of an account says about one of its access keys, so that another cell can check requests signed with it.
//!
//! A bucket can be open to accounts that other cells serve. For a request of such an account the router gets a voucher from the signer's cell
//! ([`S3Api::vouch`]) and sends it to the bucket's cell together with the request ([`S3Api::enter_vouched`]). No cell calls another.
//!
//! A voucher has no secret, but the signing key for one day and region, and the policies and attributes of the key's holder. It is valid for
//! [`VOUCHER_VALID`].

use super::{
    S3Api,
    answer::{Answer, Content},
    context::Context,
    error::{Code, Error},
    shares::Share,
    signature::{RequestSignature, Scope},
    turn,
};
use base64::{Engine as _, engine::general_purpose::STANDARD_NO_PAD as BASE64};
use bulkhead_cell_index::seal::CellKey;
use bulkhead_cell_limits::VOUCHER_VALID;
use bulkhead_cell_ops::{
    caller::OwnPolicies,
    identities::attributes::{Attributes, Unknown},
};
use bulkhead_model::{Timestamp, headers};
use bulkhead_policy::{Caller, Identity, Policy, WebIdentity};
use bulkhead_s3::Call;
use bulkhead_service::{auth::Token, env::Rng};
use hmac::{Hmac, KeyInit as _, Mac as _};
use http::StatusCode;
use serde::{Deserialize, Serialize};
use sha2::Sha256;
use std::sync::Arc;

/// The first byte of a voucher. Another form of [`Voucher`] gets another number. Versions that do not know what is behind it ignore that.
const FORMAT: u8 = 1;
/// The same with a [`Share`] before the other fields. Older builds refuse it, because they would not enforce the share.
const FORMAT_WITH_SHARE: u8 = 2;
/// Keeps a voucher from being taken for something else that was encrypted with the same key.
const BOUND: &[u8] = b"voucher";

/// Encrypts vouchers. All cells of a fleet have the same, because it is derived from the token that their nodes present to the control plane.
#[derive(Debug, Clone)]
pub struct FleetKey(CellKey);

impl FleetKey {
    pub fn new(token: &Token) -> Self {
        let mac = Hmac::<Sha256>::new_from_slice(token.as_bytes()).expect("HMAC takes keys of any length");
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
    /// The policies of the holder, as documents.
    policies: Vec<String>,
    /// The policy that limits a session of a role.
    session_policy: Option<String>,
    /// Encoded after the fields above. `None` if an older build has made the voucher, or if the attributes did not fit.
    #[serde(skip)]
    attributes: Option<(Attributes, Option<WebIdentity>)>,
    /// The person behind a session, for the audit trail. Encoded after the attributes, and omitted with them.
    #[serde(skip)]
    person: Option<String>,
    #[serde(skip)]
    share: Option<Share>,
}

fn scope_of(scope: &Scope) -> [String; 4] {
    let Scope { access_key, date, region, service } = scope.clone();
    [access_key, date, region, service]
}

impl Voucher {
    fn seal(&self, key: &FleetKey, rng: &Rng) -> String {
        let known = "plain data, and a vector takes all of it";
        let mut bytes = match &self.share {
            Some(share) => postcard::to_extend(&(share, self), vec![FORMAT_WITH_SHARE]).expect(known),
            None => postcard::to_extend(self, vec![FORMAT]).expect(known),
        };
        if let Identity::Session { id, .. } = &self.holder {
            bytes = postcard::to_extend(id, bytes).expect(known);
        }
        if let Some(attributes) = &self.attributes {
            bytes = postcard::to_extend(attributes, bytes).expect(known);
            if let Some(person) = &self.person {
                bytes = postcard::to_extend(person, bytes).expect(known);
            }
        }
        BASE64.encode(key.0.seal_bytes(rng, &bytes, BOUND))
    }

    /// The content of a voucher for `scope`; `None` if the text is no such voucher, or is no longer valid.
    fn open(text: &[u8], key: &FleetKey, scope: &Scope, now: Timestamp) -> Option<Self> {
        let bytes = key.0.open_bytes(&BASE64.decode(text).ok()?, BOUND).ok()?;
        let (share, bytes) = match bytes.split_first()? {
            (&FORMAT, bytes) => (None, bytes),
            (&FORMAT_WITH_SHARE, bytes) => {
                postcard::take_from_bytes(bytes).map(|(share, rest)| (Some(share), rest)).ok()?
            }
            _ => return None,
        };
        let (mut voucher, mut rest) = postcard::take_from_bytes::<Self>(bytes).ok()?;
        voucher.share = share;
        if let Identity::Session { id, .. } = &mut voucher.holder {
            (*id, rest) = postcard::take_from_bytes(rest).unwrap_or_default();
        }
        if !rest.is_empty() {
            let (attributes, rest) = postcard::take_from_bytes(rest).ok()?;
            voucher.attributes = Some(attributes);
            voucher.person = if rest.is_empty() { None } else { Some(postcard::from_bytes(rest).ok()?) };
        }
        Some(voucher).filter(|voucher| voucher.scope == scope_of(scope) && now < voucher.expires)
    }
}

/// Fuzz target: a voucher, and what is in one, which only cells of the fleet can make.
#[cfg(any(test, fuzzing))]
pub fn fuzz(input: &[u8]) {
    let key = FleetKey(CellKey::new([1; 32]));
    let rng = Rng::from_seed(1);
    let scope = Scope::parse("AKIAIOSFODNN7EXAMPLE/20261120/us-east-1/s3/aws4_request").expect("a scope");
    let open = |text: &str| Voucher::open(text.as_bytes(), &key, &scope, Timestamp(0));
    assert!(std::str::from_utf8(input).ok().and_then(open).is_none(), "a forged voucher");
    if let Some(voucher) = open(&BASE64.encode(key.0.seal_bytes(&rng, input, BOUND))) {
        assert_eq!(open(&voucher.seal(&key, &rng)), Some(voucher));
    }
}

impl S3Api {
    /// Answers a router that asks for a voucher.
    ///
    /// # Errors
    /// When requests signed with the key would be refused here, and when the holder's policies are too long for a voucher.
    pub(super) async fn vouch(&self, cx: &mut Context) -> Result<Answer, Error> {
        let scope = cx.head.text(headers::VOUCH)?.and_then(Scope::parse).ok_or(Code::AuthorizationHeaderMalformed)?;
        self.check_route(cx).await?;
        let (signer, secret) = self.signer(cx, &scope.access_key).await?;
        let Caller::Known(holder) = signer.identity.clone() else { return Err(Code::AccessDenied.into()) };
        let document = |policy: &Arc<Policy>| policy.document().to_owned();
        let mut voucher = Voucher {
            scope: scope_of(&scope),
            signing_key: signer.derived.get(&secret, &scope),
            expires: self.cell.env.clock.wall().plus(VOUCHER_VALID),
            policies: signer.policies.identity.iter().map(document).collect(),
            session_policy: signer.policies.session.as_ref().map(document),
            attributes: Some((Attributes::clone(&signer.policies.attributes), signer.web.as_deref().cloned())),
            person: signer.session.as_ref().and_then(|session| session.person.clone()),
            share: signer.session.as_deref().and_then(Share::of),
            holder,
        };
        let mut text = voucher.seal(&self.fleet_key, &self.cell.env.rng);
        if text.len() > headers::VOUCHER_CHARACTERS_MAX {
            // The holder keeps the access that does not depend on its attributes.
            voucher.attributes = None;
            text = voucher.seal(&self.fleet_key, &self.cell.env.rng);
        }
        if text.len() > headers::VOUCHER_CHARACTERS_MAX {
            let who = voucher.holder.arn();
            let max = headers::VOUCHER_CHARACTERS_MAX * 3 / 4 / 1024;
            let message = format!(
                "The policies of {who} are too large for access to buckets in other cells. Reduce their total size to less than about {max} KiB."
            );
            return Err(Error::new(Code::AccessDenied, message));
        }
        Ok(Answer { content: Content::Whole(text.into()), ..Answer::empty(StatusCode::OK) })
    }

    /// The voucher that came with a request. `None` if there is none, or if this cell serves the signer's account and so knows better.
    ///
    /// # Errors
    /// When it is not valid.
    pub(super) fn voucher(&self, cx: &Context, claim: &RequestSignature) -> Result<Option<Voucher>, Error> {
        let (Some(text), Some(scope)) = (cx.head.headers.get(headers::VOUCHER), claim.scope()) else { return Ok(None) };
        let opened = Voucher::open(text.as_bytes(), &self.fleet_key, scope, self.cell.env.clock.wall());
        let Some(voucher) = opened else {
            tracing::warn!(
                access_key = scope.access_key,
                "the voucher of another cell is not valid: do both have the same token for the control plane?"
            );
            let message = "This cell cannot verify the signature of an account in another cell.";
            return Err(Error::new(Code::AccessDenied, message));
        };
        let is_ours =
            self.cell.index.local().epoch(voucher.holder.account()).map_err(bulkhead_cell_ops::OpError::from)?;
        Ok(is_ours.is_none().then_some(voucher))
    }

    /// Lets a request in whose signer another cell vouches for. Returns the call to make.
    ///
    /// # Errors
    /// When the signature is not valid, or the bucket is not open to the signer.
    pub(super) async fn enter_vouched(
        &self,
        cx: &mut Context,
        call: Call,
        claim: &RequestSignature,
        voucher: Voucher,
    ) -> Result<Call, Error> {
        let key = claim.verify_with(voucher.signing_key, &cx.head)?;
        voucher.share.as_ref().map_or(Ok(()), |share| share.check(cx, call))?;
        cx.signed = Some((key, claim.signature.clone()));
        cx.explains_denials = voucher.share.is_none() && super::denials::are_requested(claim, &cx.head);
        let read = |document: &String| self.policies.of_identity(document);
        let is_role = matches!(voucher.holder, Identity::Session { .. });
        let unknown = if is_role { Unknown::Everything } else { Unknown::TagsAndIssueTime };
        let (attributes, web) = voucher.attributes.unwrap_or((Attributes { unknown, ..Attributes::default() }, None));
        cx.web = web.map(Arc::new);
        cx.person = voucher.person;
        cx.policies = OwnPolicies {
            attributes: Arc::new(attributes),
            identity: voucher.policies.iter().map(read).collect::<Result<_, _>>()?,
            session: voucher.session_policy.as_ref().map(read).transpose()?,
            ..OwnPolicies::default()
        };
        cx.identity = Caller::Known(voucher.holder);
        let call = turn(cx, call)?;
        self.enter_as_guest(cx, call).await?;
        Ok(call)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use bulkhead_cell_ops::identities::purpose::SharedObject;
    use bulkhead_model::AccountId;

    fn fleet(letter: &str) -> FleetKey {
        FleetKey::new(&Token::new(&letter.repeat(32)).expect("long enough"))
    }

    fn scope() -> Scope {
        Scope::parse("AKIAIOSFODNN7EXAMPLE/20261120/us-east-1/s3/aws4_request").expect("a scope")
    }

    fn voucher(holder: Identity) -> Voucher {
        let scope = scope_of(&scope());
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
            person: None,
            share: None,
        }
    }

    #[test]
    fn a_voucher_is_valid_for_its_scope_and_time_and_in_its_fleet() {
        let scope = scope();
        let account = AccountId::new(AccountId::FIRST).expect("in range");
        let voucher = voucher(Identity::User { account, path: "/".into(), name: "bob".into(), id: "AIDA1".into() });
        let text = voucher.seal(&fleet("a"), &Rng::from_seed(1));
        let open = |letter, scope, now| Voucher::open(text.as_bytes(), &fleet(letter), scope, Timestamp(now));
        assert_eq!(open("a", &scope, 8), Some(voucher));
        assert_eq!(open("a", &scope, 9), None, "it has expired");
        assert_eq!(open("b", &scope, 8), None, "it is of another fleet");
        let other = Scope { date: "20261121".into(), ..scope.clone() };
        assert_eq!(open("a", &other, 8), None, "it is for another day");
    }

    #[test]
    fn attributes_follow_the_fields_that_older_builds_read() {
        let old = voucher(Identity::Root(AccountId::new(AccountId::FIRST).expect("in range")));
        let attributes =
            Attributes { tags: vec![("k".into(), "v".into())], issued: Some(Timestamp(7)), ..Attributes::default() };
        let new = Voucher { attributes: Some((attributes, None)), ..old.clone() };
        let text = new.seal(&fleet("a"), &Rng::from_seed(1));
        let bytes = fleet("a").0.open_bytes(&BASE64.decode(&text).expect("base64"), BOUND).expect("of this fleet");
        assert_eq!(postcard::take_from_bytes(&bytes[1..]), Ok((old, &b"\x01\x01k\x01v\0\0\0\x01\x07\0"[..])));
        assert_eq!(Voucher::open(text.as_bytes(), &fleet("a"), &scope(), Timestamp(8)), Some(new));
    }

    #[test]
    fn a_voucher_for_share_credentials_has_a_format_that_older_builds_refuse() {
        let share = Some(Share { object: SharedObject::new("bkt", "k", None).expect("valid"), expires: Timestamp(5) });
        let shared = Voucher { share, ..voucher(Identity::Root(AccountId::new(AccountId::FIRST).expect("in range"))) };
        let text = shared.seal(&fleet("a"), &Rng::from_seed(1));
        let bytes = fleet("a").0.open_bytes(&BASE64.decode(&text).expect("base64"), BOUND).expect("of this fleet");
        assert!(bytes.starts_with(b"\x02\x03bkt\x01k\0\x05"));
        assert_eq!(Voucher::open(text.as_bytes(), &fleet("a"), &scope(), Timestamp(8)), Some(shared));
    }

    #[test]
    fn a_voucher_names_the_id_of_a_role_and_is_understood_without_it() {
        let account = AccountId::new(AccountId::FIRST).expect("in range");
        let of_role = |id: Option<&str>| {
            let path = "/".into();
            let role = "reader".into();
            let session = "job".into();
            voucher(Identity::Session { account, path, role, id: id.map(str::to_owned), session })
        };
        let open = |text: &str| Voucher::open(text.as_bytes(), &fleet("a"), &scope(), Timestamp(8));
        let text = of_role(Some("AROA1")).seal(&fleet("a"), &Rng::from_seed(1));
        assert_eq!(open(&text), Some(of_role(Some("AROA1"))));

        // Older versions end a voucher before the id, and read one as follows.
        let bytes = postcard::to_extend(&of_role(None), vec![FORMAT]).expect("plain data");
        let older = BASE64.encode(fleet("a").0.seal_bytes(&Rng::from_seed(1), &bytes, BOUND));
        assert_eq!(open(&older), Some(of_role(None)));
        let bytes = fleet("a").0.open_bytes(&BASE64.decode(&text).expect("base64"), BOUND).expect("of this fleet");
        assert_eq!(postcard::from_bytes::<Voucher>(&bytes[1..]), Ok(of_role(None)));
    }
}
