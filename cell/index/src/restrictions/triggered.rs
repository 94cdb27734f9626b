//! Keeps a changed tag or alias from granting access to an earlier state.
//!
//! Otherwise, applying the change would open data that was closed until its deletion.

use super::{
    attributes::{OF_RESOURCE, key_of},
    conditions, requests,
    statements::{canonical, is_denial, parse},
    values::{VARIABLE, common_values, is_outside, list},
};
use bulkhead_model::{AccountId, restrictions::Subject};
use bulkhead_policy::{Condition, Key, Values};
use serde_json::{Value, json};
use std::borrow::Cow;

pub struct Attribute<'s> {
    /// The scope of the identity or resource.
    holder: &'s str,
    text: String,
    account: AccountId,
    /// `None` for an identity.
    arns: Option<Value>,
}

/// What an attribute does to some access, compared with its absence.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Effect {
    Withholds,
    Permits,
}

impl<'s> Attribute<'s> {
    pub fn of(subject: &'s Subject, account: AccountId) -> Option<Self> {
        let (Subject::Grant { scope, what } | Subject::Denial { scope, what }) = subject else { return None };
        if let Some(tag) = what.strip_prefix("tag ") {
            return Some(Self { holder: scope, text: format!("PrincipalTag/{tag}"), arns: None, account });
        }

        let holder = scope.strip_suffix(OF_RESOURCE)?;
        Some(Self { holder, text: what.clone(), arns: Some(arns_of(holder, account)?), account })
    }

    /// If the subject is a statement that withholds access because of the attribute, returns a denial of that access
    /// which does not depend on it.
    pub fn denial_for(&self, subject: &Subject) -> Option<Subject> {
        self.denial_of(subject, Effect::Withholds)
    }

    /// Whether the subject is a statement that permits access because of this attribute, and not with the `earlier` one.
    pub fn opens(&self, subject: &Subject, earlier: Option<&Self>) -> bool {
        let (Subject::Grant { what, .. } | Subject::Denial { what, .. }) = subject else { return false };
        let permits = |attribute: &Self| attribute.denial_of(subject, Effect::Permits).is_some();
        permits(self) && (what.contains(VARIABLE) || !earlier.is_some_and(permits))
    }

    pub fn replaces(&self, other: &Self) -> bool {
        self.holder == other.holder && key_of(&self.text) == key_of(&other.text)
    }

    /// The restriction that removes this tag from its resource, whatever its value is.
    pub fn removal(&self) -> Option<Subject> {
        let (key, _) = self.text.strip_prefix("Tag/")?.split_once('=')?;
        requests::tags_removed(self.holder, &[key.into()]).pop()
    }

    /// A denial of the access on which the attribute has this effect in a statement.
    fn denial_of(&self, subject: &Subject, effect: Effect) -> Option<Subject> {
        let (Subject::Grant { scope, what } | Subject::Denial { scope, what }) = subject else { return None };
        let original = parse(what);
        let mut statement = self.without_test(&original, effect)?;
        let is_of_resource = original.get("Principal").or(original.get("NotPrincipal")).is_some();

        let scope = match &self.arns {
            // An identity lists the denials that it inherits as its own.
            None if (is_denial(&original) || is_principal(scope)) && !is_of_resource && scope != self.holder => {
                return None;
            }
            None => {
                let fields = statement.as_object_mut()?;
                fields.retain(|name, _| !name.ends_with("Principal"));
                if !fields.contains_key("NotResource") && fields.get("Resource").is_none_or(|resource| resource == "*")
                {
                    let own = arns_of(scope, self.account).filter(|_| is_of_resource);
                    fields.insert("Resource".into(), own.unwrap_or("*".into()));
                }
                self.holder
            }
            Some(_) if is_of_resource => (scope == self.holder).then_some(self.holder)?,
            Some(arns) => {
                let resources = original.get("Resource");
                if resources.is_some_and(|resources| list(arns).iter().all(|arn| is_outside(arn, resources))) {
                    return None;
                }
                statement.as_object_mut()?.remove("NotResource");
                statement["Resource"] = resources.and_then(|own| common_values(own, arns)).unwrap_or(arns.clone());
                scope
            }
        };
        Some(Subject::Denial { scope: scope.into(), what: canonical(&statement) })
    }

    /// The statement as a denial, without the test by which the attribute has the effect.
    fn without_test(&self, statement: &Value, effect: Effect) -> Option<Value> {
        let (_, value) = self.text.split_once('=')?;
        let must_pass = is_denial(statement) == (effect == Effect::Withholds);
        let trigger = conditions::tests(&statement["Condition"]).find(|(operator, key, operands)| {
            self.has_key(key) && decisive_result(operator, key, operands, value) == Some(must_pass)
        })?;

        let mut denial = statement.clone();
        denial.as_object_mut()?.remove("Condition");
        *denial.get_mut("Effect")? = "Deny".into();
        for (operator, key, values) in conditions::tests(&statement["Condition"]).filter(|test| *test != trigger) {
            denial["Condition"][operator][key] = values.clone();
        }
        Some(denial)
    }

    fn has_key(&self, condition_key: &str) -> bool {
        let key = condition_key.to_ascii_lowercase();
        key.strip_suffix(&key_of(&self.text))
            .is_some_and(|start| ["", "aws:", "aws:resource", "iam:resource", "s3:bucket"].contains(&start))
    }
}

/// Whether a test passes with the value. `None` if the result is the same without it.
fn decisive_result(operator: &str, key: &str, operands: &Value, value: &str) -> Option<bool> {
    /// Variables get the value too, because they may have it in some request.
    struct ForEveryKey<'v>(Option<&'v str>);

    impl Values for ForEveryKey<'_> {
        fn get(&self, _: &Key) -> Vec<Cow<'_, str>> {
            Vec::from_iter(self.0.map(Cow::from))
        }
    }

    let operands: Vec<_> = list(operands).iter().map(conditions::text).collect();
    let condition = Condition::parse(operator, key, &operands, true).ok()?;
    let [with, without] = [Some(value), None].map(|value| condition.holds(&ForEveryKey(value), false));
    (with != without).then_some(with)
}

/// Whether the scope is the id of a user or role.
fn is_principal(scope: &str) -> bool {
    scope.starts_with("AIDA") || scope.starts_with("AROA")
}

#[expect(clippy::disallowed_methods, reason = "json! unwraps inside")]
fn arns_of(scope: &str, account: AccountId) -> Option<Value> {
    Some(match scope.split_once(' ')? {
        ("bucket", name) => json!([format!("arn:aws:s3:::{name}"), format!("arn:aws:s3:::{name}/*")]),
        ("key", id) => json!([format!("arn:aws:kms:*:{account}:key/{id}")]),
        ("queue", name) => json!([format!("arn:aws:sqs:*:{account}:{name}")]),
        ("topic", name) => json!([format!("arn:aws:sns:*:{account}:{name}")]),
        ("provider", name) => json!([format!("arn:aws:iam::{account}:oidc-provider/{name}")]),
        // The scope has neither the path nor the spelling of the name.
        ("policy", _) => json!([format!("arn:aws:iam::{account}:policy/*")]),
        _ => return None,
    })
}
