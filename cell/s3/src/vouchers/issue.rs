//! The part of the signer's cell: verifies a request for another cell, and issues a voucher or a proof for its body.

use super::{
    VoucherTrust, body_proof,
    encoding::{Voucher, scope_fields},
};
use crate::{
    S3Api,
    body::next_frame,
    body_declaration::{BodyDeclaration, Framing},
    chunked::{ChunkSignatureChain, Decoder},
    context::RequestContext,
    error::{Code, Error},
    head::RequestHead,
    reply::{Reply, ReplyContent},
    share_scope::ShareScope,
    signature::{CredentialScope, RequestSignature, SigningKey, keys::Signer},
};
use bulkhead_cell_limits::{PART_BYTES_MAX, vouchers::VOUCHER_LIFETIME};
use bulkhead_cell_ops::{OpError, identities::attributes::CallerAttributes};
use bulkhead_model::{api::delegations::Delegation, headers, rejection::Reason};
use bulkhead_policy::{Caller, Policy};
use bulkhead_s3::{credential, vouched_request};
use bulkhead_service::delegation::KeyPair;
use bytes::{Bytes, BytesMut};
use http::{Method, StatusCode};
use std::sync::Arc;

/// A client's request whose signature this cell has verified.
struct VerifiedRequest {
    head: RequestHead,
    digest: [u8; 32],
    signer: Arc<Signer>,
    signing_key: SigningKey,
    signature: String,
    /// The bytes of the client's body that arrived together with the head.
    body_start: Bytes,
}

impl S3Api {
    /// Responds to a router's request for a voucher, or for the proof of a body.
    ///
    /// # Errors
    /// Fails if this cell would reject the client's signature, or if the signer's policies are too long for a voucher.
    pub(crate) async fn vouch(&self, cx: &mut RequestContext) -> Result<Reply, Error> {
        let requested_scope = cx.head.headers.get(headers::KEY_VOUCHER_REQUEST);
        let scope = requested_scope
            .and_then(|value| CredentialScope::parse(&credential::header_text(value)))
            .ok_or(Code::AuthorizationHeaderMalformed)?;
        self.check_route(cx).await?;

        let content = if cx.head.method == Method::PUT {
            self.prove_body(cx, &scope).await?.into()
        } else {
            self.issue_voucher(cx, &scope).await?.into()
        };
        Ok(Reply { content: ReplyContent::Buffered(content), ..Reply::empty(StatusCode::OK) })
    }

    async fn issue_voucher(&self, cx: &mut RequestContext, scope: &CredentialScope) -> Result<String, Error> {
        let (signer, _) = self.look_up_signer(cx, &scope.access_key).await?;
        let account = signer.credential.account;
        self.reject_if_signer_account_moved(cx, account)?;

        let keys = &self.voucher_keys;
        let clock = &self.node.env.clock;
        let find_delegation = |trust: &VoucherTrust| {
            keys.key_pairs().find_map(|pair| {
                Some((trust.delegation(account, &pair.public_key(), clock.wall_time())?.clone(), pair))
            })
        };
        let Some((delegation, key_pair)) = keys.find_or_update(find_delegation).await else {
            let message =
                "Your account cannot use buckets in other cells until its cell has reached the control plane.";
            return Err(Error::new(Code::ServiceUnavailable, message).with_retry_after(1).mark_not_executed());
        };

        let request = self.verify_vouched_request(cx, scope).await?;
        let voucher = self.build_voucher(&request.signer, scope, request.digest)?;
        sign_within_limit(voucher, &key_pair, &delegation)
    }

    /// Reads the head of the client's request from the body of the router's, and verifies its signature. The bucket's
    /// cell checks the date.
    async fn verify_vouched_request(
        &self,
        cx: &mut RequestContext,
        scope: &CredentialScope,
    ) -> Result<VerifiedRequest, Error> {
        let head_len = cx.head.parse_header::<usize>(headers::VOUCHED_HEAD_BYTES)?.ok_or(Code::AccessDenied)?;
        if head_len > vouched_request::HEAD_BYTES_MAX {
            return Err(Code::InvalidRequest.into());
        }

        let mut received = BytesMut::new();
        while received.len() < head_len {
            received.extend_from_slice(&next_frame(&mut cx.body).await?.ok_or(Code::IncompleteBody)?);
        }
        let parts = vouched_request::decode_head(&received.split_to(head_len)).ok_or(Code::InvalidRequest)?;
        let mut head = RequestHead::new(parts);

        let signature = RequestSignature::parse(&head.headers, &head.query)?;
        let signature = signature.filter(|signature| signature.scope() == Some(scope)).ok_or(Code::AccessDenied)?;
        head.add_headers_from_query()?;
        let (signer, signing_key) = self.verify_signature(cx, &head, &signature).await?;

        Ok(VerifiedRequest {
            digest: signature.request_digest(&head)?,
            head,
            signer,
            signing_key: signing_key.ok_or(Code::AccessDenied)?,
            signature: signature.signature,
            body_start: received.freeze(),
        })
    }

    /// Verifies the signatures of the chunks of the client's body, and discards the data. The bucket's cell applies the
    /// rate limits, which also pace this copy of the body.
    async fn prove_body(&self, cx: &mut RequestContext, scope: &CredentialScope) -> Result<Vec<u8>, Error> {
        let key_pair = self.key_pair_for_proof(cx, scope)?;
        let request = self.verify_vouched_request(cx, scope).await?;
        let framing = BodyDeclaration::from_headers_without_checksum(&request.head)?.framing;
        let Framing::SignedChunks { is_trailer_signed } = framing else { return Err(Code::InvalidRequest.into()) };

        let chain = ChunkSignatureChain::new(request.signing_key, request.signature);
        let mut decoder = Decoder::signed(chain, is_trailer_signed);
        let mut payload_len = 0;
        let mut frame = Some(request.body_start);
        while let Some(mut input) = frame {
            while let Some(payload) = decoder.next_payload(&mut input)? {
                payload_len += payload.len() as u64;
            }
            if payload_len > PART_BYTES_MAX {
                return Err(Code::EntityTooLarge.into());
            }
            frame = next_frame(&mut cx.body).await?;
        }

        let (_, chunks_digest) = decoder.finish()?;
        Ok(body_proof::sign(&key_pair, request.digest, chunks_digest))
    }

    /// Returns the key pair that signed the request's voucher, which need not be the current one during a rotation.
    fn key_pair_for_proof(&self, cx: &RequestContext, scope: &CredentialScope) -> Result<KeyPair, Error> {
        let now = self.node.env.clock.wall_time();
        let voucher = cx.head.headers.get(headers::KEY_VOUCHER);
        let cell_key = voucher
            .and_then(|text| Voucher::verify(text.as_bytes(), scope, now))
            .map(|(_, delegation)| delegation.cell_key);

        let mut key_pairs = self.voucher_keys.key_pairs();
        let key_pair = key_pairs.find(|pair| cell_key.as_ref().is_none_or(|key| *key == pair.public_key()));
        key_pair.ok_or_else(|| OpError::Overloaded(Reason::AccountMoving).into())
    }

    fn build_voucher(
        &self,
        signer: &Signer,
        scope: &CredentialScope,
        request_digest: [u8; 32],
    ) -> Result<Voucher, Error> {
        let Caller::Authenticated(holder) = signer.identity.clone() else { return Err(Code::AccessDenied.into()) };
        let document = |policy: &Arc<Policy>| policy.document().to_owned();
        let expires = self.node.env.clock.wall_time().plus(VOUCHER_LIFETIME);
        let key_expires_at = signer.policies.bound_key.as_ref().and_then(|key| key.expires_at);

        Ok(Voucher {
            scope: scope_fields(scope),
            request_digest,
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
        })
    }
}

fn sign_within_limit(mut voucher: Voucher, key_pair: &KeyPair, delegation: &Delegation) -> Result<String, Error> {
    let max_len = headers::VOUCHER_CHARACTERS_MAX;
    let mut text = voucher.sign(key_pair, delegation);
    if text.len() > max_len {
        // Drop the attributes to make the voucher fit. The holder then loses only access that depends on them.
        voucher.attributes = None;
        text = voucher.sign(key_pair, delegation);
    }

    if text.len() > max_len {
        let holder_arn = voucher.holder.arn();
        let max_kib = max_len * 3 / 4 / 1024;
        let message = format!(
            "The policies of {holder_arn} are too large for access to buckets in other cells. Reduce their total size \
             to less than about {max_kib} KiB."
        );
        return Err(Error::new(Code::AccessDenied, message));
    }
    Ok(text)
}
