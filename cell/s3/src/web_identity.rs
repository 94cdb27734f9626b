//! Requests to STS that have the token of an identity provider in place of a signature.
//!
//! The token is checked before the request gets a share of the concurrency limit, because that may take as long as the provider's answer.

use super::{
    S3Api,
    context::Context,
    error::{Code, Error},
    query::{self, Form},
};
use bulkhead_cell_index::identity::IdentityProvider;
use bulkhead_cell_ops::{
    OpError,
    identities::providers::{provider_arn, provider_name},
    issuers::{Token, TokenError, session_tags},
};
use bulkhead_model::AccountId;
use bulkhead_policy::{Caller, WebIdentity};
use bulkhead_s3::Action;
use std::sync::Arc;

impl S3Api {
    /// Lets a request in if an identity provider of the role's account vouches for its caller.
    ///
    /// # Errors
    /// `AccessDenied` for all other actions, and what is wrong with the token.
    pub(super) async fn enter_with_token(&self, cx: &mut Context) -> Result<(), Error> {
        let document = query::take_form(cx).await?;
        let form = Form::parse(&cx.head.uri, &document, Caller::Anonymous, None)?;
        let action = Action::find(form.action()).filter(|action| action.is_built && !action.needs_signature());
        let action = action.ok_or(Code::AccessDenied)?;
        let token = Token::parse(form.need("WebIdentityToken")?)?;
        let account = action.account_in(|name| form.get(name)).and_then(|account| account.parse::<AccountId>().ok());
        let account = account.ok_or(Code::AccessDenied)?;
        let provider = self.provider(cx, account, &token.claims.issuer).await?;
        let audience = token.claims.audience_among(&provider.clients)?.to_owned();
        let clock = &self.cell.env.clock;
        token.claims.check_time(clock.wall()).map_err(|error| {
            // As for signatures: a node that is not sure of its clock leaves this to another one.
            if clock.is_doubted() {
                Error::from(Code::ServiceUnavailable).retry_after(1).not_executed()
            } else {
                error.into()
            }
        })?;
        self.issuers.verify(account, &token, cx.deadline).await?;
        cx.token_tags = Some(session_tags(&token.claims)?);

        let mut claims: Vec<_> = token.claims.texts().map(|(name, values)| (name.to_owned(), values)).collect();
        // As in STS: `aud` is for whom the token was issued, and `oaud` what it calls `aud`.
        if let Some((name, _)) = claims.iter_mut().find(|(name, _)| name == "aud") {
            *name = "oaud".to_owned();
        }
        claims.push(("aud".to_owned(), vec![audience]));
        let web = Arc::new(WebIdentity { provider: provider_arn(account, provider_name(&provider.issuer)), claims });
        cx.identity = Caller::Web(Arc::clone(&web));
        cx.account = Some(account);
        cx.web = Some(web);
        Ok(())
    }

    /// The identity provider of an account with this URL.
    async fn provider(&self, cx: &Context, account: AccountId, issuer: &str) -> Result<IdentityProvider, Error> {
        let local = self.cell.index.local();
        let name = provider_name(issuer);
        let found = match local.identity_provider(account, name).map_err(OpError::from)? {
            // The node's own view may lack a provider that was just made.
            None => {
                let view = self.cell.index.read(cx.deadline).await.map_err(OpError::from)?;
                view.identity_provider(account, name).map_err(OpError::from)?
            }
            found => found,
        };
        if local.account_settings(account).map_err(OpError::from)?.suspended {
            return Err(Error::new(Code::AccessDenied, "The account is suspended"));
        }
        let missing = || TokenError::Invalid(format!("No OpenIDConnect provider found in your account for {issuer}"));
        Ok(found.filter(|provider| provider.issuer == issuer).ok_or_else(missing)?)
    }
}
