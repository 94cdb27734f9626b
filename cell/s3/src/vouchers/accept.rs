//! The part of the bucket's cell: authenticates a request with the voucher that is attached to it.

use super::{BodyProofCheck, encoding::Voucher};
use crate::{
    S3Api,
    body::ChunkVerification,
    context::RequestContext,
    denials,
    error::{Code, Error},
    rewrite_if_copy_source,
    signature::{CredentialScope, RequestSignature},
};
use bulkhead_cell_ops::{
    OpError,
    caller::CallerPolicies,
    identities::attributes::{CallerAttributes, UnknownAttributes},
};
use bulkhead_model::{api::delegations::Delegation, headers, rejection::Reason};
use bulkhead_policy::{Caller, Identity};
use bulkhead_s3::{
    Call,
    vouched_request::{BODY_PROOF_BYTES, has_signed_chunks},
};
use http::header;
use std::sync::Arc;

/// A voucher from an issuer that this node trusts. It has not been compared with the request yet.
pub struct TrustedVoucher {
    voucher: Voucher,
    /// The delegation of the cell that signed the voucher.
    delegation: Box<Delegation>,
}

impl TrustedVoucher {
    /// Whether the router has appended a proof to the request's body.
    fn has_body_proof(&self, cx: &RequestContext) -> bool {
        has_signed_chunks(&cx.head.headers) && cx.body.is_some() && cx.cross_cell_copy_side.is_none()
    }
}

impl S3Api {
    /// Returns the voucher attached to a request. Returns `None` if there is none, or if this cell serves the signer's
    /// account and therefore has authoritative data.
    ///
    /// # Errors
    /// Fails if the voucher is not valid.
    pub(crate) async fn attached_voucher(
        &self,
        cx: &RequestContext,
        signature: &RequestSignature,
    ) -> Result<Option<TrustedVoucher>, Error> {
        let (Some(text), Some(scope)) = (cx.head.headers.get(headers::KEY_VOUCHER), signature.scope()) else {
            return Ok(None);
        };
        let trusted = Box::pin(self.open_voucher(text.as_bytes(), scope)).await?;

        let signer_account = trusted.voucher.holder.account();
        if self.node.index.local_view().account_epoch(signer_account).map_err(OpError::from)?.is_none() {
            let delegation = &trusted.delegation;
            if Box::pin(self.voucher_keys.guest_routes.has_left(delegation, self.node.env.clock.now())).await {
                // The account may have moved just after the voucher was issued, so a retry can succeed.
                tracing::warn!(account = %signer_account, cell = %delegation.route.cell, "a former cell has vouched for an account");
                return Err(OpError::Overloaded(Reason::AccountMoving).into());
            }
            return Ok(Some(trusted));
        }

        // One of the accounts has just moved. The client's next attempt arrives without a voucher and a proof.
        if trusted.has_body_proof(cx) { Err(OpError::Overloaded(Reason::AccountMoving).into()) } else { Ok(None) }
    }

    async fn open_voucher(&self, text: &[u8], scope: &CredentialScope) -> Result<TrustedVoucher, Error> {
        const MESSAGE: &str = "This cell cannot verify the signature of an account in another cell.";
        let now = self.node.env.clock.wall_time();
        let Some((voucher, delegation)) = Voucher::verify(text, scope, now) else {
            tracing::warn!(access_key = scope.access_key, "the voucher of another cell is invalid or has expired");
            return Err(self.unless_clock_may_be_wrong(Error::new(Code::AccessDenied, MESSAGE)));
        };

        let issuer_key = &delegation.issuer_key;
        if self.voucher_keys.find_or_update(|trust| trust.accepts(issuer_key, now).then_some(())).await.is_none() {
            // Either this node or the issuing one may have missed a change, so a retry can succeed.
            tracing::warn!(access_key = scope.access_key, %issuer_key, "this node does not trust the issuer of a voucher");
            return Err(Error::new(Code::ServiceUnavailable, MESSAGE).with_retry_after(1).mark_not_executed());
        }
        Ok(TrustedVoucher { voucher, delegation: delegation.into() })
    }

    /// Authenticates a request with a voucher from the signer's cell. Returns the call to execute. For a copy between
    /// cells whose source is in this cell, that call is a read of the source.
    ///
    /// # Errors
    /// Fails if the signature is not valid, or if the bucket does not grant access to the signer.
    pub(crate) async fn authenticate_with_voucher(
        &self,
        cx: &mut RequestContext,
        call: Call,
        signature: &RequestSignature,
        trusted: TrustedVoucher,
    ) -> Result<Call, Error> {
        cx.chunk_verification = Some(compare_with_request(cx, signature, &trusted)?);
        let voucher = trusted.voucher;
        voucher.share_scope.as_ref().map_or(Ok(()), |share_scope| share_scope.check(cx, call))?;
        cx.explains_denials = voucher.share_scope.is_none() && denials::is_explanation_requested(signature, &cx.head);

        let mut loading_steps = 0;
        let mut parse_policy = |document: &String| {
            let (policy, steps) = self.policy_cache.identity_policy_and_steps(document)?;
            loading_steps += steps;
            Ok::<_, Error>(policy)
        };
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
            identity_policies: voucher.policies.iter().map(&mut parse_policy).collect::<Result<_, _>>()?,
            session_policy: voucher.session_policy.as_ref().map(parse_policy).transpose()?,
            loading_steps,
            ..CallerPolicies::default()
        };

        cx.identity = Caller::Authenticated(voucher.holder);
        let call = rewrite_if_copy_source(cx, call)?;
        self.accept_if_bucket_grants_access(cx, call).await?;
        Ok(call)
    }
}

/// Checks that the voucher is for this request, and returns how to verify the signatures of the body's chunks.
fn compare_with_request(
    cx: &mut RequestContext,
    signature: &RequestSignature,
    trusted: &TrustedVoucher,
) -> Result<ChunkVerification, Error> {
    // The client may have signed the length of its own body.
    if trusted.has_body_proof(cx)
        && let Some(len) = cx.head.parse_header::<u64>("content-length")?
    {
        cx.head_mut()?.headers.insert(header::CONTENT_LENGTH, len.saturating_sub(BODY_PROOF_BYTES as u64).into());
    }

    let digest = trusted.voucher.request_digest;
    if signature.request_digest(&cx.head)? != digest {
        return Err(Code::SignatureDoesNotMatch.into());
    }
    Ok(ChunkVerification::WithProof(Box::new(BodyProofCheck::new(trusted.delegation.cell_key.clone(), digest))))
}
