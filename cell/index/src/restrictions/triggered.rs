//! Keeps the denials that a removed tag or alias had triggered.
//!
//! Otherwise, applying the removal to an earlier state would open data that was closed until its deletion.

use super::{
    attributes::{OF_RESOURCE, key_of},
    conditions,
    statements::{canonical, is_denial, parse},
    values::{common_values, is_outside, list},
};
use bulkhead_model::{AccountId, restrictions::Subject};
use serde_json::{Value, json};

pub struct RemovedAttribute<'s> {
    /// The scope of the identity or resource.
    holder: &'s str,
    text: String,
    account: AccountId,
    /// `None` for an identity.
    arns: Option<Value>,
}

impl<'s> RemovedAttribute<'s> {
    pub fn of(subject: &'s Subject, account: AccountId) -> Option<Self> {
        let Subject::Grant { scope, what } = subject else { return None };
        if let Some(tag) = what.strip_prefix("tag ") {
            return Some(Self { holder: scope, text: format!("PrincipalTag/{tag}"), arns: None, account });
        }

        let holder = scope.strip_suffix(OF_RESOURCE)?;
        Some(Self { holder, text: what.clone(), arns: Some(arns_of(holder, account)?), account })
    }

    /// If the subject is a statement that withholds access because of the attribute, returns a denial of that access
    /// which does not depend on it.
    pub fn denial_for(&self, subject: &Subject) -> Option<Subject> {
        let (Subject::Grant { scope, what } | Subject::Denial { scope, what }) = subject else { return None };
        let original = parse(what);
        let mut statement = self.without_test(&original)?;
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
                    fields.insert("Resource".into(), arns_of(scope, self.account).unwrap_or("*".into()));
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

    /// The statement as a denial, without the test by which the attribute withholds access.
    fn without_test(&self, statement: &Value) -> Option<Value> {
        let value = self.text.split_once('=')?.1.into();
        let restricts = |(operator, key, values): &(&String, &String, &Value)| {
            let passes = match operator.as_str() {
                "Null" => Some(values.to_string().contains("false")),
                _ => conditions::is_among(operator, &value, values).then(|| !conditions::is_negated(operator)),
            };
            self.has_key(key) && passes == Some(is_denial(statement))
        };
        let trigger = conditions::tests(&statement["Condition"]).find(restricts)?;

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
            .is_some_and(|start| ["", "aws:", "aws:resource", "s3:bucket"].contains(&start))
    }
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
        _ => return None,
    })
}
