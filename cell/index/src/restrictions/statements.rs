//! Splits stored policies into statements, and compares them. Replicas must agree on the results, so any change here
//! needs a new format.

use super::{
    conditions,
    values::{
        VARIABLE, add_overlaps, adds_variable, all_values, common_values, includes_values, is_outside, items, list,
        other_values,
    },
};
use bulkhead_model::AccountId;
use bulkhead_policy::Policy;
use serde_json::{Map, Value, json};

/// The version of the policy language that has variables.
const VERSION: &str = "2012-10-17";
const ESCAPED_VARIABLE: &str = "${$}{";
/// A condition that is never met.
const NEVER: &str = r#"{"DateLessThan":{"aws:CurrentTime":"1971-01-01T00:00:00Z"}}"#;
/// Precedes the first word of some grants that are not statements, and then stands for all of them.
pub const ANY: &str = "any ";
const LISTS: [&str; 3] = ["Action", "Resource", PRINCIPAL];
const OPPOSITES: [[&str; 2]; 2] = [["Action", "NotAction"], ["Resource", "NotResource"]];
const CONDITION: &str = "Condition";
const PRINCIPAL: &str = "Principal";
const PRINCIPAL_ARN: &str = "aws:PrincipalArn";

pub struct Document {
    fields: Map<String, Value>,
    pub statements: Vec<Value>,
}

impl Document {
    /// Stored policies are valid, so only an empty text gives a document without statements.
    pub fn parse(text: &str) -> Self {
        let empty = || Map::from_iter([("Version".to_owned(), VERSION.into())]);
        let mut fields: Map<_, _> = serde_json::from_str(text).unwrap_or_else(|_| empty());
        let mut statements = fields.remove("Statement").map(|value| list(&value).to_vec()).unwrap_or_default();

        // Statements are compared and combined across documents, so all of them must use the same language.
        if fields.get("Version").is_none_or(|version| version != VERSION) {
            for statement in &mut statements {
                *statement = parse(&statement.to_string().replace(VARIABLE, ESCAPED_VARIABLE));
            }
        }
        Self { fields, statements }
    }

    pub fn denials(&self) -> Vec<String> {
        self.statements.iter().filter(|statement| is_denial(statement)).map(canonical).collect()
    }

    /// Keeps a policy valid that must have a statement, but may allow nothing.
    pub fn disable(&mut self) {
        for statement in self.statements.iter_mut().filter_map(Value::as_object_mut) {
            statement.insert(CONDITION.into(), serde_json::from_str(NEVER).expect("valid JSON"));
        }
    }

    /// Empty if there are no statements.
    pub fn into_text(mut self) -> String {
        if self.statements.is_empty() {
            return String::new();
        }
        if self.statements.iter().any(|statement| statement.to_string().contains(VARIABLE)) {
            self.fields.insert("Version".into(), VERSION.into());
        }
        self.fields.insert("Statement".into(), self.statements.into());
        Value::Object(self.fields).to_string()
    }
}

pub fn is_denial(statement: &Value) -> bool {
    statement["Effect"] == "Deny"
}

/// The statement with sorted keys, and without white space or `Sid`.
pub fn canonical(statement: &Value) -> String {
    let mut fields = statement.as_object().cloned().unwrap_or_default();
    fields.remove("Sid");
    Value::Object(fields).to_string()
}

/// Parses a canonical statement. Any other grant becomes a string.
pub fn parse(grant: &str) -> Value {
    serde_json::from_str(grant).unwrap_or_else(|_| grant.into())
}

/// Whether the grant `wide` evidently allows everything that `narrow` does.
pub fn includes(wide: &Value, narrow: &Value) -> bool {
    if let Some(kind) = wide.as_str().and_then(|grant| grant.strip_prefix(ANY)) {
        return narrow.as_str().is_some_and(|grant| grant.starts_with(kind));
    }

    match wide {
        Value::Object(fields) => fields.iter().all(|(name, value)| includes_field(name, value, narrow)),
        _ => wide == narrow,
    }
}

fn includes_field(name: &str, wide: &Value, narrow: &Value) -> bool {
    match (name, narrow.get(name), opposite(name).and_then(|name| narrow.get(name))) {
        (CONDITION, ..) => conditions::includes(wide, &narrow[CONDITION]),
        (PRINCIPAL, Some(values), _) => includes_values(wide, values) || names_delegates(wide, narrow),
        ("Action" | "Resource", Some(values), _) => includes_values(wide, values),
        ("Action" | "Resource", _, Some(_)) => includes_values(wide, &"*".into()),
        ("NotResource", own, opposite) if own.or(opposite).is_some_and(|other| adds_variable(wide, other)) => false,
        ("NotAction" | "NotResource", Some(excluded), _) => includes_values(excluded, wide),
        (_, None, Some(values)) => items(values).iter().all(|value| is_outside(value, wide)),
        (_, value, _) => value == Some(wide),
    }
}

fn opposite(name: &str) -> Option<&'static str> {
    OPPOSITES
        .into_iter()
        .flat_map(|[one, other]| [(one, other), (other, one)])
        .find(|pair| pair.0 == name)
        .map(|pair| pair.1)
}

/// Whether `statement` evidently allows some of `withdrawn`.
pub fn allows_part_of(statement: &Value, withdrawn: &Value) -> bool {
    common_fields(statement, withdrawn).is_some()
}

/// The statements that allow what both of these evidently allow.
pub fn intersection(one: &Value, other: &Value) -> Vec<Value> {
    let through_account = |accounts: &Value, users: &Value| common_fields(accounts, &delegated(users, accounts)?);
    [common_fields(one, other), through_account(one, other), through_account(other, one)]
        .into_iter()
        .flatten()
        .collect()
}

fn common_fields(one: &Value, other: &Value) -> Option<Value> {
    let mut extended = one.clone();
    if let Some(resources) = extended.get_mut("Resource").filter(|own| !includes_values(&other["Resource"], own)) {
        add_overlaps(resources, &other["Resource"]);
    }
    if let Some(condition) = extended.get_mut(CONDITION).filter(|own| **own != other[CONDITION]) {
        *condition = conditions::with_overlaps(condition, &other[CONDITION]);
    }

    let mut common = Map::new();
    for (own, other) in [(&extended, other), (other, &extended)] {
        for (name, values) in own.as_object()? {
            if common.contains_key(name) {
                continue;
            }
            let value = match (name.as_str(), other.get(name), opposite(name).and_then(|name| other.get(name))) {
                (CONDITION, ..) => conditions::intersection(values, &other[CONDITION])?,
                ("Action" | "Resource" | PRINCIPAL, Some(theirs), _) => common_values(values, theirs)?,
                ("NotAction" | "NotResource", Some(theirs), _) => all_values(values, theirs),
                // A statement cannot have both `Action` and `NotAction`, or both `Resource` and `NotResource`.
                ("NotAction" | "NotResource", _, Some(theirs)) if includes_values(theirs, &"*".into()) => {
                    values.clone()
                }
                ("Action" | "Resource", _, Some(excluded)) if !includes_values(values, &"*".into()) => {
                    let rest: Vec<_> = items(values).iter().filter(|one| is_outside(one, excluded)).cloned().collect();
                    (!rest.is_empty()).then_some(rest)?.into()
                }
                (_, None, Some(_)) => continue,
                (_, theirs, _) => theirs.filter(|theirs| *theirs == values)?.clone(),
            };
            common.insert(name.clone(), value);
        }
    }
    Some(common.into())
}

/// A grant to an account also needs an identity policy, and a grant to one of its users or roles does not. Their common
/// part is therefore a grant to the account, with a condition on the principal's ARN.
#[expect(clippy::disallowed_methods, reason = "json! unwraps inside")]
fn delegated(users: &Value, accounts: &Value) -> Option<Value> {
    let account_of = |arn: &str| arn.split(':').nth(4).unwrap_or(arn).to_owned();
    let is_account = |name: &&str| name.ends_with(":root") || name.bytes().all(|byte| byte.is_ascii_digit());
    let roots: Vec<_> = principals(&accounts[PRINCIPAL]).filter(is_account).collect();
    let is_member = |arn: &&str| !is_account(arn) && roots.iter().any(|root| account_of(root) == account_of(arn));
    let members: Vec<_> = principals(&users[PRINCIPAL]).filter(is_member).collect();
    if members.is_empty() {
        return None;
    }

    let mut statement = users.clone();
    statement[PRINCIPAL] = json!({ "AWS": roots });
    statement[CONDITION] =
        conditions::intersection(&json!({ "ArnEquals": { PRINCIPAL_ARN: members } }), &users[CONDITION])?;
    Some(statement)
}

/// Whether `statement` is a grant to accounts that only the `named` users and roles can use.
fn names_delegates(named: &Value, statement: &Value) -> bool {
    let delegates = list(&statement[CONDITION]["ArnEquals"][PRINCIPAL_ARN]);
    !delegates.is_empty() && delegates.iter().all(|delegate| principals(named).any(|arn| delegate == arn))
}

/// Whether a statement may apply to another account than `owner`.
pub fn is_for_others(grant: &str, owner: AccountId) -> bool {
    let principal = &parse(grant)[PRINCIPAL];
    principal == "*"
        || principal.get("CanonicalUser").is_some()
        || principals(principal).any(|name| !name.contains(&owner.to_string()))
}

fn principals(principal: &Value) -> impl Iterator<Item = &str> {
    items(&principal["AWS"]).iter().filter_map(|name| name.as_str().or(name[0].as_str()))
}

/// The parts of `statement` whose actions, resources, principals or condition values do not occur in `other`.
pub fn differences(statement: &Value, other: &Value) -> Vec<Value> {
    let lists =
        LISTS.into_iter().filter_map(|name| Some((name, other_values(statement.get(name)?, other.get(name)?)?)));
    let conditions = conditions::differences(&statement[CONDITION], &other[CONDITION]).map(|rest| (CONDITION, rest));

    let with = |(name, rest): (&str, Value)| {
        let mut part = statement.clone();
        part[name] = rest;
        part
    };
    lists.chain(conditions).map(with).collect()
}

/// Drops the actions that apply to none of the statement's resources, which a bucket policy must not have.
#[expect(clippy::disallowed_methods, reason = "json! unwraps inside")]
pub fn fit_to_bucket(mut statement: Value, bucket: &str) -> Option<Value> {
    let Some((actions, resources)) = statement.get("Action").zip(statement.get("Resource")) else {
        return Some(statement);
    };
    let fits = |action: &&Value| {
        let single = json!({ "Effect": "Deny", "Principal": "*", "Action": action, "Resource": resources });
        Policy::of_bucket(&json!({ "Version": VERSION, "Statement": [single] }).to_string(), bucket).is_ok()
    };

    let fitting: Vec<_> = list(actions).iter().filter(fits).cloned().collect();
    if fitting.len() < list(actions).len() {
        statement["Action"] = (!fitting.is_empty()).then_some(fitting)?.into();
    }
    Some(statement)
}
