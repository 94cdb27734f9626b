//! Authenticates STS requests that carry an identity provider's token instead of a signature.
//!
//! The token is verified before the request passes admission control, so that a request does not count against the
//! concurrency limit while it waits for the provider.

use super::{
    S3Api,
    context::RequestContext,
    error::{Code, Error},
    query::{self, Form},
};
use bulkhead_cell_index::identity::IdentityProvider;
use bulkhead_cell_ops::{
    OpError,
    identities::providers::{provider_arn, provider_name},
    identity_tokens::{IdentityToken, TokenError, session_attributes},
};
use bulkhead_model::AccountId;
use bulkhead_policy::{Caller, WebIdentity};
use bulkhead_s3::Action;
use std::sync::Arc;

impl S3Api {
    /// Accepts a request if its token was issued by an identity provider of the role's account.
    ///
    /// # Errors
    /// Fails with `AccessDenied` for actions that require a signature, and with a specific error if the token is not
    /// valid.
    pub(super) async fn authenticate_web_identity(&self, cx: &mut RequestContext) -> Result<(), Error> {
        let form_body = query::read_form(cx).await?;
        let form = Form::parse(&cx.head.uri, &form_body, Caller::Anonymous, None)?;
        let action = Action::find(form.action()).filter(|action| action.is_implemented && !action.needs_signature());
        let action = action.ok_or(Code::AccessDenied)?;
        let token = IdentityToken::parse(form.required("WebIdentityToken")?)?;
        let account = action
            .account_id_from_parameters(|name| form.get(name))
            .and_then(|account| account.parse::<AccountId>().ok());
        let account = account.ok_or(Code::AccessDenied)?;
        let provider = self.find_identity_provider(cx, account, &token.claims.issuer).await?;
        let audience = token.claims.matching_audience(&provider.client_ids)?.to_owned();
        let clock = &self.node.env.clock;

        token.claims.check_validity_period(clock.wall_time()).map_err(|error| {
            // As with signatures, a node whose clock may be wrong tells the router to try another node.
            if clock.may_be_wrong() {
                Error::from(Code::ServiceUnavailable).with_retry_after(1).mark_not_executed()
            } else {
                error.into()
            }
        })?;

        self.identity_token_verifier.verify(account, &token, cx.deadline).await?;
        cx.identity_token_tags = Some(session_attributes(&token.claims)?);

        let mut claims: Vec<_> = token.claims.string_claims().map(|(name, values)| (name.to_owned(), values)).collect();
        // As in STS, `aud` becomes the client for which the token was issued, and `oaud` holds the token's original
        // `aud` claim.
        if let Some((name, _)) = claims.iter_mut().find(|(name, _)| name == "aud") {
            *name = "oaud".to_owned();
        }

        claims.push(("aud".to_owned(), vec![audience]));
        claims.extend(token.claims.withheld().map(|name| (name.clone(), Vec::new())));
        let web_identity =
            Arc::new(WebIdentity { provider_arn: provider_arn(account, provider_name(&provider.issuer)), claims });
        cx.identity = Caller::WebIdentity(Arc::clone(&web_identity));
        cx.account = Some(account);
        cx.web_identity = Some(web_identity);
        Ok(())
    }

    /// Returns the account's identity provider whose URL is `issuer`.
    async fn find_identity_provider(
        &self,
        cx: &RequestContext,
        account: AccountId,
        issuer: &str,
    ) -> Result<IdentityProvider, Error> {
        let local_view = self.node.index.local_view();
        let name = provider_name(issuer);
        let candidate = match local_view.identity_provider(account, name).map_err(OpError::from)? {
            // The node's local view may not yet have a provider that was just created.
            None => {
                let view = self.node.index.linearizable_view(cx.deadline).await.map_err(OpError::from)?;
                view.identity_provider(account, name).map_err(OpError::from)?
            }
            candidate => candidate,
        };

        if local_view.account_settings(account).map_err(OpError::from)?.is_suspended {
            return Err(Error::new(Code::AccessDenied, "The account is suspended"));
        }

        let missing_error =
            || TokenError::Invalid(format!("No OpenIDConnect provider found in your account for {issuer}"));
        Ok(candidate.filter(|provider| provider.issuer == issuer).ok_or_else(missing_error)?)
    }
}
