//! Parses and evaluates the SNS `DeliveryPolicy` of a webhook (an HTTP or HTTPS subscription), and the defaults that
//! its topic sets.

use super::{
    attributes::{self, DELIVERY_POLICY_ATTRIBUTE},
    invalid_parameter,
};
use crate::OpError;
use bulkhead_cell_index::queue::topic::{Subscription, Topic};
use bulkhead_cell_limits::sns::{RETRIES_MAX, RETRY_DELAY_SECONDS_MAX};
use bulkhead_service::env::Rng;
use serde::{Deserialize, Serialize};
use std::num::NonZeroU32;

#[derive(Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase", deny_unknown_fields)]
pub struct DeliveryPolicy {
    healthy_retry_policy: Option<RetryPolicy>,
    throttle_policy: Option<Throttle>,
    request_policy: Option<RequestPolicy>,
    /// This field and `guaranteed` are obsolete SNS settings, and have their SNS names. They are ignored, but appear in
    /// policies that were copied from SNS.
    sickly_retry_policy: (),
    guaranteed: bool,
}

#[derive(Default, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct TopicDeliveryPolicy {
    http: HttpDefaults,
}

#[derive(Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase", deny_unknown_fields)]
struct HttpDefaults {
    default_healthy_retry_policy: Option<RetryPolicy>,
    #[serde(skip_serializing_if = "Option::is_none")]
    default_throttle_policy: Option<Throttle>,
    default_request_policy: Option<RequestPolicy>,
    disable_subscription_overrides: bool,
}

/// Retries have four phases: without delay, at the minimum delay, backing off, and at the maximum delay.
#[derive(Clone, Copy, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase", deny_unknown_fields)]
pub struct RetryPolicy {
    min_delay_target: u32,
    max_delay_target: u32,
    pub num_retries: u32,
    num_no_delay_retries: u32,
    num_min_delay_retries: u32,
    num_max_delay_retries: u32,
    backoff_function: Backoff,
}

/// The backoff function. The upper-case aliases exist because the AWS CDK (Cloud Development Kit) writes them.
#[derive(Clone, Copy, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
enum Backoff {
    #[serde(alias = "LINEAR")]
    Linear,
    #[serde(alias = "ARITHMETIC")]
    Arithmetic,
    #[serde(alias = "EXPONENTIAL", alias = "geometric", alias = "GEOMETRIC")]
    Exponential,
}

#[derive(Clone, Copy, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct Throttle {
    max_receives_per_second: Option<NonZeroU32>,
}

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct RequestPolicy {
    header_content_type: String,
}

impl TopicDeliveryPolicy {
    /// Returns the topic's policy as JSON, with defaults in place of the values that it does not set.
    pub fn effective_json(topic: &Topic) -> Result<String, OpError> {
        let json = attributes::attribute_value(&topic.attributes, DELIVERY_POLICY_ATTRIBUTE).unwrap_or("{}");
        let (defaults, may_override) = Self::parse(json)?;
        let http = HttpDefaults {
            default_healthy_retry_policy: Some(defaults.retry_policy()),
            default_throttle_policy: defaults.throttle_policy,
            default_request_policy: Some(RequestPolicy { header_content_type: defaults.content_type().to_owned() }),
            disable_subscription_overrides: !may_override,
        };
        serde_json::to_string(&Self { http }).map_err(|error| OpError::Internal(error.to_string()))
    }

    /// Parses a topic's delivery policy. Returns the default policy for its subscriptions, and whether they may
    /// override it.
    pub fn parse(json: &str) -> Result<(DeliveryPolicy, bool), OpError> {
        let Self { http } = attributes::parse_json_attribute(DELIVERY_POLICY_ATTRIBUTE, json)?;
        let defaults = DeliveryPolicy {
            healthy_retry_policy: http.default_healthy_retry_policy,
            throttle_policy: http.default_throttle_policy,
            request_policy: http.default_request_policy,
            ..DeliveryPolicy::default()
        };
        Ok((defaults.validated()?, !http.disable_subscription_overrides))
    }
}

impl DeliveryPolicy {
    pub fn parse(json: &str) -> Result<Self, OpError> {
        attributes::parse_json_attribute(DELIVERY_POLICY_ATTRIBUTE, json).and_then(Self::validated)
    }

    pub fn effective(topic: &Topic, subscription: &Subscription) -> Result<Self, OpError> {
        let [topic_policy, subscription_policy] = [&topic.attributes, &subscription.attributes].map(|attribute_list| {
            attributes::attribute_value(attribute_list, DELIVERY_POLICY_ATTRIBUTE).unwrap_or("{}")
        });
        let (defaults, may_override) = TopicDeliveryPolicy::parse(topic_policy)?;
        let subscription_policy = if may_override { Self::parse(subscription_policy)? } else { Self::default() };
        Ok(Self {
            healthy_retry_policy: subscription_policy.healthy_retry_policy.or(Some(defaults.retry_policy())),
            throttle_policy: subscription_policy.throttle_policy.or(defaults.throttle_policy),
            request_policy: subscription_policy.request_policy.or(defaults.request_policy),
            ..Self::default()
        })
    }

    pub fn retry_policy(&self) -> RetryPolicy {
        self.healthy_retry_policy.unwrap_or_default()
    }

    pub fn max_deliveries_per_second(&self) -> u32 {
        self.throttle_policy.and_then(|throttle| throttle.max_receives_per_second).map_or(u32::MAX, NonZeroU32::get)
    }

    pub fn content_type(&self) -> &str {
        self.request_policy.as_ref().map_or("text/plain; charset=UTF-8", |policy| &policy.header_content_type)
    }

    fn validated(self) -> Result<Self, OpError> {
        let retry_policy = self.retry_policy();
        let content_type = self.content_type();
        let reason = if ![1, retry_policy.min_delay_target, retry_policy.max_delay_target, RETRY_DELAY_SECONDS_MAX]
            .is_sorted()
        {
            format!(
                "minDelayTarget must be at least 1, and maxDelayTarget from minDelayTarget to {RETRY_DELAY_SECONDS_MAX}"
            )
        } else if retry_policy.num_retries > RETRIES_MAX || retry_policy.backoff_retry_count().is_none() {
            format!("numRetries must be at most {RETRIES_MAX}, and at least the sum of the other numbers of retries")
        } else if !content_type.contains('/') || !content_type.bytes().all(|byte| matches!(byte, b' '..=b'~')) {
            "headerContentType must be a media type".to_owned()
        } else {
            return Ok(self);
        };

        Err(invalid_parameter(format!("DeliveryPolicy is not valid: {reason}.")))
    }
}

impl Default for RetryPolicy {
    fn default() -> Self {
        Self {
            min_delay_target: 1,
            max_delay_target: 600,
            num_retries: 20,
            num_no_delay_retries: 0,
            num_min_delay_retries: 0,
            num_max_delay_retries: 0,
            backoff_function: Backoff::Exponential,
        }
    }
}

impl RetryPolicy {
    /// Returns the delay before a retry, reduced by a random amount of up to half.
    pub fn jittered_delay_seconds(self, retry_number: u32, rng: &Rng) -> u32 {
        let delay = self.delay_seconds(retry_number);
        delay - u32::try_from(rng.below((delay / 2 + 1).into())).unwrap_or(0)
    }

    /// The delay before a retry, without jitter. The first retry is number 1. After `num_retries`, the delay stays at
    /// its maximum.
    pub fn delay_seconds(self, retry_number: u32) -> u32 {
        let min = self.min_delay_target;
        let max = self.max_delay_target;
        let backoff_step_count = self.backoff_retry_count().unwrap_or(0);
        let Some(delayed_retry_index) = retry_number.checked_sub(self.num_no_delay_retries + 1) else { return 0 };
        let Some(step) = delayed_retry_index.checked_sub(self.num_min_delay_retries) else { return min };
        if step >= backoff_step_count {
            return max;
        }

        let last_step = (backoff_step_count - 1).max(1);
        match self.backoff_function {
            Backoff::Linear => min + (max - min) * step / last_step,
            Backoff::Arithmetic => min + (max - min) * step.pow(2) / last_step.pow(2),
            Backoff::Exponential => min.saturating_mul(2_u32.saturating_pow(step)).min(max),
        }
    }

    fn backoff_retry_count(self) -> Option<u32> {
        [self.num_no_delay_retries, self.num_min_delay_retries, self.num_max_delay_retries]
            .into_iter()
            .try_fold(self.num_retries, u32::checked_sub)
    }
}

#[cfg(test)]
mod tests {
    use super::{DeliveryPolicy, RetryPolicy, Rng};
    use std::collections::BTreeSet;

    #[test]
    fn jitter_spreads_retries_over_the_second_half_of_the_delay() {
        let rng = Rng::from_seed(1);
        for (retry_number, expected) in [(1, 1..=1), (5, 8..=16)] {
            let delays: BTreeSet<_> =
                (0..500).map(|_| RetryPolicy::default().jittered_delay_seconds(retry_number, &rng)).collect();
            assert_eq!(delays, BTreeSet::from_iter(expected));
        }
    }

    #[test]
    fn retries_pass_through_four_phases_and_stay_at_the_maximum_delay() {
        let phase_fields = r#""minDelayTarget":2,"maxDelayTarget":20,"numRetries":7,"numNoDelayRetries":1,"numMinDelayRetries":1,"numMaxDelayRetries":1"#;
        for (function, expected) in [
            ("linear", [0, 2, 2, 8, 14, 20, 20, 20]),
            ("arithmetic", [0, 2, 2, 4, 10, 20, 20, 20]),
            ("exponential", [0, 2, 2, 4, 8, 16, 20, 20]),
        ] {
            let json = format!(r#"{{"healthyRetryPolicy":{{{phase_fields},"backoffFunction":"{function}"}}}}"#);
            let retry_policy = DeliveryPolicy::parse(&json).expect("valid").retry_policy();
            assert_eq!(
                Vec::from_iter((1..=8).map(|retry_number| retry_policy.delay_seconds(retry_number))),
                expected,
                "{function}"
            );
        }
    }
}
