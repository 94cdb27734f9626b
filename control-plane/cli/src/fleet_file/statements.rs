//! Merges a declared policy into the current one, statement by statement. A declaration edits only its own statements.
//!
//! A statement's item is named after the digest of its meaning, and has its [`Trace`] as the value.

use super::{
    plan::ACCOUNT_PLACEHOLDER,
    planner::{Planner, Presence},
};
use bulkhead_model::{
    AccountId,
    api::declarations::{Decision, digest},
};
use serde::{Deserialize, Serialize};
use serde_json::Value as Json;

pub struct Policy<'a> {
    /// The prefix of the policy's items.
    pub prefix: String,
    /// Such as `the policy of bucket photos`.
    pub subject: String,
    pub owner: Presence,
    /// `None` if the declaration omits the policy.
    pub declared: Option<&'a str>,
    pub current: Option<&'a str>,
}

pub enum PolicyChange {
    Set(String),
    Delete,
}

#[derive(Clone, PartialEq)]
struct Statement {
    json: Json,
    meaning: String,
}

impl Statement {
    fn new(json: Json, account: Option<AccountId>) -> Self {
        let mut fields = json.as_object().cloned().unwrap_or_default();
        fields.remove("Sid");
        Self { meaning: part_digest(Json::Object(fields), "", account), json }
    }

    fn sid(&self) -> &str {
        self.json["Sid"].as_str().unwrap_or_default()
    }

    fn is_denial(&self) -> bool {
        self.json["Effect"] == "Deny"
    }

    fn has_sid(&self, sid: &str) -> bool {
        !sid.is_empty() && self.sid() == sid
    }
}

/// What the record keeps of a statement, so that its grants can be found after somebody has edited it. `mc anonymous
/// set`, for example, adds resources and actions to existing statements. All but the `Sid` are digests.
#[derive(Default, Serialize, Deserialize)]
struct Trace {
    sid: String,
    principal: String,
    actions: Vec<String>,
    resources: Vec<String>,
}

impl Trace {
    fn new(statement: &Statement, account: Option<AccountId>) -> Self {
        let digests =
            |field| values(statement, field).into_iter().map(|item| part_digest(item, field, account)).collect();
        let mut trace = Self { sid: statement.sid().into(), ..Self::default() };
        if !statement.is_denial() {
            trace.principal = part_digest(statement.json["Principal"].clone(), "Principal", account);
            (trace.actions, trace.resources) = (digests("Action"), digests("Resource"));
            trace.actions.sort_unstable();
            trace.resources.sort_unstable();
        }
        trace
    }

    /// Returns the parts of an `Allow` statement that remain without the traced grants.
    fn subtract_from(&self, statement: Statement, account: Option<AccountId>) -> Vec<Statement> {
        let split = |field, traced: &[String]| -> (Vec<Json>, Vec<Json>) {
            let is_traced = |item: &Json| traced.contains(&part_digest(item.clone(), field, account));
            values(&statement, field).into_iter().partition(is_traced)
        };
        let (traced_actions, other_actions) = split("Action", &self.actions);
        let (traced_resources, other_resources) = split("Resource", &self.resources);
        let has_principal = part_digest(statement.json["Principal"].clone(), "Principal", account) == self.principal;
        if !has_principal || traced_actions.is_empty() || traced_resources.is_empty() {
            return vec![statement];
        }

        let mut parts = Vec::new();
        for (actions, resources) in [(values(&statement, "Action"), other_resources), (other_actions, traced_resources)]
        {
            let mut fields = statement.json.as_object().cloned().unwrap_or_default();
            if !actions.is_empty() && !resources.is_empty() {
                fields.extend([("Action".into(), actions.into()), ("Resource".into(), resources.into())]);
                fields.retain(|name, _| name != "Sid" || parts.is_empty());
                parts.push(Statement::new(Json::Object(fields), account));
            }
        }
        parts
    }
}

fn values(statement: &Statement, field: &str) -> Vec<Json> {
    to_list(&statement.json[field])
}

fn to_list(value: &Json) -> Vec<Json> {
    match value {
        Json::Null => Vec::new(),
        Json::Array(items) => items.clone(),
        item => vec![item.clone()],
    }
}

fn part_digest(value: Json, field: &str, account: Option<AccountId>) -> String {
    digest(&normalise(value, field, account))
}

/// Returns the change, if there is one. The caller must add it next.
pub fn merge(planner: &mut Planner<'_>, policy: &Policy<'_>) -> Option<PolicyChange> {
    let account = planner.account_id();
    let (declared_document, declared) = parse(policy.declared, account);
    let (current_document, current) = parse(policy.current, account);
    let is_declared = |statement: &Statement| declared.iter().any(|other| other.meaning == statement.meaning);

    let mut merged = current.clone();
    let mut lacks_statement = false;
    for statement in &declared {
        let item = format!("{}{}", policy.prefix, statement.meaning);
        let is_current = current.iter().any(|other| other.meaning == statement.meaning);
        let trace = serde_json::to_string(&Trace::new(statement, account)).expect("plain data");
        match planner.decide(policy.owner, &item, &trace, is_current) {
            Decision::Matches => {}
            Decision::Keep => lacks_statement = true,
            Decision::Apply => {
                merged.retain(|other| !other.has_sid(statement.sid()) || is_declared(other));
                merged.push(statement.clone());
            }
        }
    }

    let mut has_untraced_statement = false;
    for (item, value) in planner.merge.omitted(&policy.prefix) {
        let meaning = &item[policy.prefix.len()..];
        // The value of a statement whose change was interrupted is empty.
        let trace: Trace = serde_json::from_str(&value).unwrap_or_default();
        let sid = trace.sid.as_str();
        if !current.iter().any(|other| other.meaning == meaning || other.has_sid(sid)) {
            let subtract = |other: Statement| match other.is_denial() || is_declared(&other) {
                true => vec![other],
                false => trace.subtract_from(other, account),
            };
            let remaining: Vec<_> = merged.iter().cloned().flat_map(subtract).collect();
            has_untraced_statement |= remaining == merged;
            merged = remaining;
        }

        // Omitting a whole policy only takes access away, so its denials stay.
        merged.retain(|other| match other.is_denial() {
            true => other.meaning != meaning || policy.declared.is_none(),
            false => is_declared(other) || (other.meaning != meaning && !other.has_sid(sid)),
        });
        planner.merge.stage(&item, None);
    }

    // A recovery adds denials without marking them, but they never have a `Sid`.
    let may_be_from_recovery = |statement: &Statement| statement.is_denial() && statement.sid().is_empty();
    let is_foreign = |statement: &Statement| !is_declared(statement) && !may_be_from_recovery(statement);
    let is_whole_policy = planner.declares_whole_policies && policy.declared.is_some();
    if is_whole_policy && planner.merge.should_overwrite() {
        merged.retain(|statement| !is_foreign(statement));
    }

    let subject = &policy.subject;
    if lacks_statement {
        planner.add_difference(&format!("{subject} lacks a declared statement"));
    }
    if is_whole_policy && merged.iter().any(is_foreign) {
        planner.add_difference(&format!("{subject} has a statement that is not declared"));
    } else if has_untraced_statement && merged.iter().any(|other| !other.is_denial() && !is_declared(other)) {
        planner.add_warning(&format!("{subject} was edited by hand, and may still allow what is no longer declared"));
    } else if is_whole_policy && !merged.iter().all(is_declared) {
        planner.add_warning(&format!(
            "{subject} keeps Deny statements that are not in the file, because a recovery may have added them"
        ));
    }

    let version = &declared_document["Version"];
    let has_new_version = policy.declared.is_some()
        && planner.should_set(
            policy.owner,
            &format!("policy-versions/{}", policy.prefix),
            &format!("the Version of {subject}"),
            version,
            if current.is_empty() { version } else { &current_document["Version"] },
        );
    if merged == current && !has_new_version {
        for (item, value) in planner.merge.take_staged() {
            planner.merge.settle(&item, value.as_deref());
        }
        return None;
    }

    Some(match policy.declared {
        _ if merged.is_empty() => PolicyChange::Delete,
        Some(text) if merged.len() == declared.len() && merged.iter().all(is_declared) => {
            PolicyChange::Set(text.to_owned())
        }
        Some(_) | None => {
            let mut document = if has_new_version || current.is_empty() { declared_document } else { current_document };
            document["Statement"] = merged.into_iter().map(|statement| statement.json).collect();
            PolicyChange::Set(document.to_string())
        }
    })
}

/// Returns the document and its statements. The file's policies were checked when it was read, and the cell's when they
/// were stored.
fn parse(text: Option<&str>, account: Option<AccountId>) -> (Json, Vec<Statement>) {
    let document: Json = text.and_then(|text| serde_json::from_str(text).ok()).unwrap_or_default();
    let statements = to_list(&document["Statement"]).into_iter().map(|json| Statement::new(json, account)).collect();
    (document, statements)
}

/// Returns a digest of a whole policy that does not depend on its formatting.
pub fn meaning(text: &str, account: Option<AccountId>) -> String {
    digest(&normalise(parse(Some(text), account).0, "", account))
}

/// Writes equivalent values in the same way. `field` is the name of the field that has the value.
fn normalise(value: Json, field: &str, account: Option<AccountId>) -> Json {
    match value {
        Json::Array(items) => {
            let mut items: Vec<Json> = items.into_iter().map(|item| normalise(item, field, account)).collect();
            items.sort_by_cached_key(Json::to_string);
            items.dedup();
            if items.len() == 1 { items.remove(0) } else { Json::Array(items) }
        }
        Json::Object(fields) => {
            let mut fields: Vec<_> = fields.into_iter().collect();
            fields.sort_by(|(name, _), (other_name, _)| name.cmp(other_name));
            fields.into_iter().map(|(name, item)| (name.clone(), normalise(item, &name, account))).collect()
        }
        Json::String(text) if field == "Principal" && text == "*" => Json::from_iter([("AWS", "*")]),
        Json::String(text) => {
            let is_account = field == "AWS" && (text == ACCOUNT_PLACEHOLDER || text.parse::<AccountId>().is_ok());
            let text = if is_account { format!("arn:aws:iam::{text}:root") } else { text };
            account.map_or_else(|| text.clone(), |id| text.replace(&id.to_string(), ACCOUNT_PLACEHOLDER)).into()
        }
        other => other,
    }
}
