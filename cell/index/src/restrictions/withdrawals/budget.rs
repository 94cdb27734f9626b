//! Bounds the work of comparing withdrawn statements with those that remain, during which the index applies no other
//! command. All replicas must compute the same results, so the work is estimated from the sizes of the statements.
//!
//! A withdrawal for which the budget does not suffice keeps every related statement. That is safe, because these
//! statements are in force. If their texts are too long even for that, it keeps none, and a recovery removes more.

use crate::{
    restrictions::{
        statements::parse_grant,
        values::{common_prefix, is_literal_or_prefix, literal_prefix},
    },
    upgrade::BOUNDED_COMPARISONS,
};
use bulkhead_cell_limits::restrictions::{
    BYTES_PER_WEIGHT, COMPARISONS_MAX, COMPARISONS_PER_STATEMENT_PAIR, UNCOMPARED_BYTES_MAX, WEIGHT_PER_PATTERN,
};
use serde_json::Value;

/// The groups of fields whose values are compared with each other.
const FIELD_GROUPS: [&[&str]; 3] =
    [&["Action", "NotAction"], &["Resource", "NotResource"], &["Principal", "NotPrincipal", "Condition"]];

/// A grant, prepared for many comparisons.
pub struct ParsedGrant<'g> {
    pub text: &'g str,
    pub value: Value,
    resource_prefix: Vec<u8>,
    weights: [usize; FIELD_GROUPS.len()],
}

impl<'g> ParsedGrant<'g> {
    pub fn new(text: &'g str) -> Self {
        let value = parse_grant(text);
        let weights = FIELD_GROUPS.map(|names| names.iter().filter_map(|name| value.get(name)).map(weight).sum());
        Self { text, resource_prefix: common_prefix(&value["Resource"]), weights, value }
    }

    /// False only if neither grant covers or intersects the other.
    fn may_overlap(&self, other: &Self) -> bool {
        self.resource_prefix.starts_with(&other.resource_prefix)
            || other.resource_prefix.starts_with(&self.resource_prefix)
    }

    fn comparisons_with(&self, other: &Self) -> usize {
        let pairs = self.weights.iter().zip(other.weights);
        COMPARISONS_PER_STATEMENT_PAIR + pairs.map(|(own, other)| (own + 1) * (other + 1)).sum::<usize>()
    }

    /// Whether the grant is an actual statement, and not plain text or a wildcard for all statements.
    fn is_statement(&self) -> bool {
        super::is_concrete_statement(&self.value)
    }
}

/// Comparing two values takes at most about as long as comparing the product of their weights in pairs of short names.
fn weight(value: &Value) -> usize {
    let text_weight = |text: &str| 1 + text.len() / BYTES_PER_WEIGHT;
    match value {
        Value::String(text) if is_literal_or_prefix(text) => text_weight(text),
        Value::String(text) => text_weight(text) + WEIGHT_PER_PATTERN + text.len() - literal_prefix(text).len(),
        Value::Array(values) => values.iter().map(weight).sum(),
        Value::Object(fields) => fields.iter().map(|(name, value)| text_weight(name) + weight(value)).sum(),
        Value::Null | Value::Bool(_) | Value::Number(_) => 1,
    }
}

/// The grants that may overlap a withdrawn one.
pub struct RelatedGrants<'r, 'g> {
    pub grants: Vec<&'r ParsedGrant<'g>>,
    /// If false, the grants must be taken to overlap without comparing them.
    pub may_compare: bool,
}

/// The work that is left for one pass over a change.
pub struct ComparisonBudget {
    comparisons: usize,
    uncompared_bytes: usize,
}

impl ComparisonBudget {
    /// Older formats have no bound.
    pub fn for_format(cell_format: u8) -> Self {
        let comparisons = if BOUNDED_COMPARISONS.is_open_at(cell_format) { COMPARISONS_MAX } else { usize::MAX };
        Self { comparisons, uncompared_bytes: UNCOMPARED_BYTES_MAX }
    }

    /// Selects the grants among `others` that may overlap `withdrawn`, and pays for comparing or recording them.
    pub fn related_grants<'r, 'g>(
        &mut self,
        withdrawn: &ParsedGrant<'_>,
        others: &'r [ParsedGrant<'g>],
    ) -> RelatedGrants<'r, 'g> {
        let mut grants: Vec<_> = others.iter().filter(|other| other.may_overlap(withdrawn)).collect();
        let comparisons = grants.iter().map(|other| other.comparisons_with(withdrawn)).sum();
        let may_compare = !withdrawn.is_statement() || try_spend(&mut self.comparisons, comparisons);

        if !may_compare {
            grants.retain(|other| other.is_statement());
            if !try_spend(&mut self.uncompared_bytes, grants.iter().map(|other| other.text.len()).sum()) {
                grants.clear();
            }
        }
        RelatedGrants { grants, may_compare }
    }
}

fn try_spend(remaining: &mut usize, amount: usize) -> bool {
    let is_affordable = amount <= *remaining;
    if is_affordable {
        *remaining -= amount;
    }
    is_affordable
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::restrictions::statements::{grant_covers, intersection};
    use proptest::{collection::vec, prelude::*};

    fn statement() -> impl Strategy<Value = String> {
        vec(r"(arn:|ARN:|1)?(a|A|b|é|ê|\*|\?|\$\{a\}){0,3}", 1..3).prop_map(|resources| {
            Value::from_iter([("Effect", Value::from("Allow")), ("Resource", resources.into())]).to_string()
        })
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(3_000))]

        #[test]
        fn statements_that_are_not_compared_never_overlap(first in statement(), second in statement()) {
            let [first, second] = [&first, &second].map(|text| ParsedGrant::new(text));
            let overlaps =
                grant_covers(&first.value, &second.value) || !intersection(&first.value, &second.value).is_empty();
            prop_assert!(!overlaps || first.may_overlap(&second));
        }
    }
}
