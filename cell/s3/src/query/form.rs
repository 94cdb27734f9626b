//! The form of a request: the action, its parameters, and the page of a listing.

use crate::{
    error::{Code, Error},
    xml,
};
use bulkhead_cell_index::version::Tags;
use bulkhead_cell_ops::{
    OpError,
    identities::{
        IdentityError,
        attributes::SessionTags,
        provided::is_provided,
        purpose::{Purpose, SharedObject},
        sessions::{Holder, Session},
    },
};
use bulkhead_model::AccessKeyId;
use bulkhead_policy::{Caller, Identity};
use bulkhead_s3::Query;
use http::Uri;
use std::{collections::HashSet, sync::Arc};

/// The parameters that some action has. Others would be ignored, and could matter.
const KNOWN: [&str; 36] = [
    "AccessKeyId",
    "Action",
    "AllUsers",
    "AssignmentStatus",
    "AssumeRolePolicyDocument",
    "ClientID",
    "Description",
    "DurationSeconds",
    "GroupName",
    "Marker",
    "MaxItems",
    "MaxSessionDuration",
    "Name",
    "NewGroupName",
    "NewPath",
    "NewUserName",
    "OnlyAttached",
    "OpenIDConnectProviderArn",
    "Path",
    "PathPrefix",
    "Policy",
    "PolicyArn",
    "PolicyDocument",
    "PolicyName",
    "RoleArn",
    "RoleName",
    "RoleSessionName",
    "Scope",
    "ServiceName",
    "SetAsDefault",
    "Status",
    "Url",
    "UserName",
    "Version",
    "VersionId",
    "WebIdentityToken",
];

/// Entries of a page unless the client wants fewer.
const PAGE: usize = 1_000;

pub struct Form {
    fields: Query,
    caller: Caller,
    /// The access key that signed the request; `None` for temporary credentials.
    key: Option<AccessKeyId>,
    /// The tags of the session that the request creates, including inherited ones. Set by [`super::answer`].
    pub session: SessionTags,
    /// The session whose credentials signed the request. Set by [`super::answer`].
    pub signing_session: Option<Arc<Session>>,
    /// The caller with the request's condition values, for actions that evaluate policies. Set by [`super::answer`].
    pub requester: Option<bulkhead_cell_ops::Caller>,
}

impl Form {
    /// Reads the parameters in a request's URL and in its body.
    ///
    /// # Errors
    /// `InvalidRequest` when the body is not text.
    pub fn parse(uri: &Uri, body: &[u8], caller: Caller, key: Option<AccessKeyId>) -> Result<Self, Error> {
        let body = std::str::from_utf8(body).map_err(|_| Code::InvalidRequest)?;
        let fields = Query::with_form(uri.query().unwrap_or_default(), body.as_bytes());
        Ok(Self { fields, caller, key, session: SessionTags::default(), signing_session: None, requester: None })
    }

    /// The permanent access key that has signed the request, or that its session acts for.
    pub fn source_key(&self) -> Option<&AccessKeyId> {
        match self.signing_session.as_ref().map(|session| &session.holder) {
            Some(Holder::Key(key) | Holder::Federated { key, .. }) => Some(key),
            Some(Holder::Role { .. }) | None => self.key.as_ref(),
        }
    }

    /// Refuses parameters that an action of `service` would ignore, and characters that no answer could have. A parameter without a value, such as an
    /// empty list, asks for nothing.
    ///
    /// # Errors
    /// `ValidationError` with the name of the first.
    pub fn check(&self, service: &str) -> Result<(), Error> {
        // Presigned URLs have their signature among the parameters.
        const LISTS: [&str; 5] =
            ["Tags.member.", "TagKeys.member.", "X-Amz-", "ClientIDList.member.", "ThumbprintList.member."];
        let wrong = |message: String| Err(Error::new(Code::ValidationError, message));
        let session = self.session_parameters();
        for (name, value) in self.fields.iter().filter(|(_, value)| !value.is_empty()) {
            let is_common = KNOWN.contains(&name) || LISTS.iter().any(|list| name.starts_with(list));
            let is_session_tag = service == "sts" && name.starts_with("Tags.member.");
            if (is_session_tag || !is_common) && !session.contains(name) {
                return wrong(format!("The parameter {name} is not implemented."));
            }
            // An object key may contain any character, and no result repeats it.
            if let Some(character) = value.chars().find(|c| name != "Key" && !xml::is_allowed(*c)) {
                let code = u32::from(character);
                return wrong(format!("The value of {name} has the character U+{code:04X}, which XML does not allow."));
            }
        }
        Ok(())
    }

    /// The names of the parameters that the action reads for a new session. A list ends at its first gap.
    fn session_parameters(&self) -> HashSet<String> {
        let SessionTags { tags, transitive, .. } = self.session_tags();
        let tags = (1..=tags.len()).flat_map(|at| ["Key", "Value"].map(|field| format!("Tags.member.{at}.{field}")));
        let transitive = (1..=transitive.len()).map(|at| format!("TransitiveTagKeys.member.{at}"));
        let others: &[&str] = match self.action() {
            "AssumeRole" => &["ExternalId", "SourceIdentity"],
            "GetShareCredentials" => &["Bucket", "Key"],
            "ListRolesForWebIdentity" => &["AccountId"],
            _ => &[],
        };
        tags.chain(transitive).chain(others.iter().copied().map(str::to_owned)).collect()
    }

    /// The session tags in the parameters, not validated yet.
    pub fn session_tags(&self) -> SessionTags {
        match self.action() {
            "AssumeRole" => SessionTags {
                tags: self.tags(),
                transitive: self.list("TransitiveTagKeys"),
                source_identity: self.get("SourceIdentity").map(str::to_owned),
            },
            "GetFederationToken" => SessionTags { tags: self.tags(), ..SessionTags::default() },
            _ => SessionTags::default(),
        }
    }

    pub fn action(&self) -> &str {
        self.get("Action").unwrap_or_default()
    }

    pub fn get(&self, name: &str) -> Option<&str> {
        self.given(name).filter(|text| !text.is_empty())
    }

    /// The same for a parameter that may be empty.
    pub fn given(&self, name: &str) -> Option<&str> {
        self.fields.get(name)
    }

    /// # Errors
    /// `Invalid` when the parameter is missing.
    pub fn need(&self, name: &str) -> Result<&str, OpError> {
        let missing = || IdentityError::Invalid(format!("The parameter {name} is missing."));
        Ok(self.get(name).ok_or_else(missing)?)
    }

    /// The user in question: the caller itself if none is named.
    ///
    /// # Errors
    /// `Invalid` when the root user names none.
    pub fn user(&self) -> Result<&str, OpError> {
        match (self.get("UserName"), &self.caller) {
            (Some(name), _) => Ok(name),
            (None, Caller::Known(Identity::User { name, .. })) => Ok(name),
            (None, _) => {
                let message = "UserName is missing. The keys of the root user are managed with `bulkhead key`.";
                Err(IdentityError::Invalid(message.into()).into())
            }
        }
    }

    pub fn caller(&self) -> &Caller {
        &self.caller
    }

    /// The access key that signed the request.
    ///
    /// # Errors
    /// `AccessDenied` for temporary credentials.
    pub fn permanent_key(&self) -> Result<&AccessKeyId, OpError> {
        let message = || format!("{} cannot be called with temporary credentials.", self.action());
        self.key.as_ref().ok_or_else(|| OpError::AccessDenied(Some(message().into())))
    }

    /// Whether the request is signed with an access key, or with a sign-in session that stands in for one.
    pub fn has_permissions_of_key(&self) -> bool {
        self.key.is_some() || self.signing_session.as_ref().is_some_and(|session| session.purpose == Purpose::SignIn)
    }

    /// # Errors
    /// `Invalid` if the request has this parameter.
    pub fn reject(&self, name: &str) -> Result<(), OpError> {
        let error = || IdentityError::Invalid(format!("{} does not accept the {name} parameter.", self.action()));
        self.get(name).map_or(Ok(()), |_| Err(error().into()))
    }

    /// The object in a GetShareCredentials request.
    ///
    /// # Errors
    /// `Invalid`
    pub fn shared_object(&self) -> Result<SharedObject, OpError> {
        SharedObject::new(self.need("Bucket")?, self.need("Key")?, self.get("VersionId"))
    }

    /// A length of time in seconds.
    ///
    /// # Errors
    /// `Invalid` when it is no number.
    pub fn seconds(&self, name: &str, default: u32) -> Result<u32, OpError> {
        let Some(text) = self.get(name) else { return Ok(default) };
        let wrong = || IdentityError::Invalid(format!("{name} is {text} and must be a number of seconds."));
        Ok(text.parse().map_err(|_| wrong())?)
    }

    /// The name in the ARN of a role. Whether there is a role with this ARN is another question.
    ///
    /// # Errors
    /// `Invalid` when it is no such ARN.
    pub fn role_in_arn(&self) -> Result<&str, OpError> {
        let arn = self.need("RoleArn")?;
        let wrong = || IdentityError::Invalid(format!("{arn} is not the ARN of a role."));
        Ok(name_in_arn(arn, ":role/").ok_or_else(wrong)?)
    }

    pub fn is_true(&self, name: &str) -> bool {
        self.get(name).is_some_and(|text| text.eq_ignore_ascii_case("true"))
    }

    /// The name in the ARN of a managed policy; for one of AWS's it is the whole ARN. Whether there is a policy with this ARN is another question.
    ///
    /// # Errors
    /// `Invalid` when it is no such ARN.
    pub fn policy_name(&self) -> Result<&str, OpError> {
        let arn = self.need("PolicyArn")?;
        if is_provided(arn) {
            return Ok(arn);
        }
        let wrong = || IdentityError::Invalid(format!("{arn} is not the ARN of a policy."));
        Ok(name_in_arn(arn, ":policy/").ok_or_else(wrong)?)
    }

    /// The number in a version such as `v3`.
    ///
    /// # Errors
    /// `Invalid`
    pub fn version(&self) -> Result<u32, OpError> {
        let text = self.need("VersionId")?;
        let wrong = || IdentityError::Invalid(format!("{text} is not a valid policy version ID, such as v1."));
        Ok(text.strip_prefix('v').and_then(|number| number.parse().ok()).ok_or_else(wrong)?)
    }

    /// `Tags.member.1.Key` and so on.
    pub fn tags(&self) -> Tags {
        let of = |at: usize| {
            let field = |name| self.fields.get(&format!("Tags.member.{at}.{name}"));
            Some((field("Key")?.to_owned(), field("Value").unwrap_or_default().to_owned()))
        };
        (1..).map_while(of).collect()
    }

    /// `TagKeys.member.1` and so on.
    pub fn tag_keys(&self) -> Vec<String> {
        self.list("TagKeys")
    }

    /// A list of texts, as in `ClientIDList.member.1`.
    pub fn list(&self, name: &str) -> Vec<String> {
        (1..).map_while(|at| self.fields.get(&format!("{name}.member.{at}")).map(str::to_owned)).collect()
    }

    /// The entries of the page that the client wants, and the marker of the next page. `name` gives the order and the marker.
    ///
    /// # Errors
    /// `Invalid` for an impossible `MaxItems`.
    pub fn page<T>(&self, all: Vec<T>, name: impl Fn(&T) -> &str) -> Result<(Vec<T>, Option<String>), OpError> {
        let max =
            match self.get("MaxItems") {
                None => PAGE,
                Some(text) => text.parse().ok().filter(|max| (1..=PAGE).contains(max)).ok_or_else(|| {
                    IdentityError::Invalid(format!("MaxItems is {text} and must be from 1 to {PAGE}."))
                })?,
            };
        let after = self.get("Marker");
        let mut left: Vec<T> = all.into_iter().filter(|entry| after.is_none_or(|after| name(entry) > after)).collect();
        let more = left.len() > max;
        left.truncate(max);
        let next = left.last().filter(|_| more).map(|entry| name(entry).to_owned());
        Ok((left, next))
    }
}

fn name_in_arn<'a>(arn: &'a str, kind: &str) -> Option<&'a str> {
    let (_, path) = arn.strip_prefix("arn:aws:iam::")?.split_once(kind)?;
    path.rsplit('/').next().filter(|name| !name.is_empty())
}
