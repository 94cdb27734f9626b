//! Webhooks in the fleet simulation: an SNS topic delivers to two webhooks. One must get every message. The other must
//! get none after the tenant has unsubscribed it.

use super::{Action, Actor, Feature, Invariant, accounts};
use crate::{
    fleet::{
        history::{DAY_MS, Event, MINUTE_MS},
        oracle,
        run::Fleet,
        steps::Step,
        tenant::{Request, xml_elements},
    },
    net::{CLIENT_HOST, host_address},
};
use async_trait::async_trait;
use axum::{Router, extract::Path, routing::post};
use bulkhead_service::http::{ListenerOptions, serve};
use parking_lot::Mutex;
use serde_json::Value;
use std::{cell::OnceCell, sync::Arc};

const NOTIFY: &str = "notify";
const UNSUBSCRIBE: &str = "unsubscribe";
const DELIVERIES_CHECKED_COUNTER: &str = "webhook deliveries required";
const ACCOUNT: usize = 0;
const PORT: u16 = 4_000;
const RETENTION_MS: u64 = 14 * DAY_MS - MINUTE_MS;
const KEPT_WEBHOOK_PATH: &str = "kept";
const REMOVED_WEBHOOK_PATH: &str = "removed";

#[derive(Default)]
pub struct Webhooks {
    /// The path and the body of each request that the webhooks have received.
    received: Arc<Mutex<Vec<(String, Value)>>>,
    topic_arn: OnceCell<String>,
    /// The ARN of the subscription that the tenant removes.
    removed_subscription_arn: OnceCell<String>,
}

fn is_enabled(seed: u64) -> bool {
    seed % 3 == 2
}

async fn call_sns(fleet: &Fleet, action: &str, parameters: &[(&str, &str)], response_field: &str) -> String {
    let attempt = async || {
        let reply = fleet.send(ACCOUNT, Request::query_action("sns", action, parameters)).await;
        xml_elements(reply.text(), response_field).next().map(str::to_owned).ok_or(reply.to_string())
    };
    fleet.eventually(attempt).await.expect(action)
}

impl Webhooks {
    async fn subscribe(&self, fleet: &Fleet, topic_arn: &str, path: &str) -> String {
        let url = format!("http://{}/{path}", host_address(PORT, CLIENT_HOST));
        call_sns(
            fleet,
            "Subscribe",
            &[("TopicArn", topic_arn), ("Protocol", "http"), ("Endpoint", &url)],
            "SubscriptionArn",
        )
        .await;

        let token = fleet
            .eventually(async || self.received_fields(path, "Token").pop().ok_or(String::new()))
            .await
            .expect("a confirmation request");
        call_sns(fleet, "ConfirmSubscription", &[("TopicArn", topic_arn), ("Token", &token)], "SubscriptionArn").await
    }

    fn received_fields(&self, path: &str, name: &str) -> Vec<String> {
        let received = self.received.lock();
        received
            .iter()
            .filter(|(request_path, _)| request_path == path)
            .filter_map(|(_, body)| Some(body[name].as_str()?.to_owned()))
            .collect()
    }

    async fn publish(&self, fleet: &Fleet, topic_arn: &str) -> String {
        let message = format!("notification {}", fleet.history().events.len());
        let request = Request::query_action("sns", "Publish", &[("TopicArn", topic_arn), ("Message", &message)]);
        fleet.send_and_record(NOTIFY, ACCOUNT, message.clone(), request).await;
        message
    }
}

#[async_trait(?Send)]
impl Feature for Webhooks {
    fn actions(&self) -> Vec<Action> {
        vec![Actor::Tenant.action(NOTIFY, 0), Actor::Tenant.action(UNSUBSCRIBE, 0)]
    }

    fn extra_actions(&self, seed: u64) -> Vec<&'static str> {
        if is_enabled(seed) { vec![NOTIFY, NOTIFY, NOTIFY, NOTIFY, UNSUBSCRIBE] } else { Vec::new() }
    }

    fn required_coverage_counters(&self) -> &'static [&'static str] {
        &[DELIVERIES_CHECKED_COUNTER, UNSUBSCRIBE]
    }

    async fn set_up(&self, fleet: &Fleet) {
        if !is_enabled(fleet.seed) {
            return;
        }

        let received = Arc::clone(&self.received);
        let receive = move |Path(path): Path<String>, body: String| {
            received.lock().push((path, serde_json::from_str(&body).expect("an envelope")));
            std::future::ready(())
        };

        let listen_address = host_address(PORT, CLIENT_HOST);
        serve(
            &fleet.env,
            listen_address,
            ListenerOptions::new("outside"),
            Router::new().route("/{path}", post(receive)),
        )
        .await
        .expect("a simulated port");

        assert!(
            fleet
                .run_cli(&format!("setting set cell.webhook-hosts http://{listen_address} --bake-seconds 0"))
                .await
                .is_success()
        );

        let topic_arn = call_sns(fleet, "CreateTopic", &[("Name", "hooks")], "TopicArn").await;
        let (_, removed_subscription_arn) = tokio::join!(
            self.subscribe(fleet, &topic_arn, KEPT_WEBHOOK_PATH),
            self.subscribe(fleet, &topic_arn, REMOVED_WEBHOOK_PATH)
        );
        self.removed_subscription_arn.get_or_init(|| removed_subscription_arn);
        self.topic_arn.get_or_init(|| topic_arn);
    }

    async fn perform_action(&self, fleet: &Fleet, step: Step) {
        let (topic_arn, removed_subscription_arn) =
            self.topic_arn.get().zip(self.removed_subscription_arn.get()).expect("this seed has webhooks");
        if step.action.name == NOTIFY {
            self.publish(fleet, topic_arn).await;
        } else {
            let id = removed_subscription_arn.rsplit(':').next().expect("an ARN");
            fleet
                .send_and_record(
                    UNSUBSCRIBE,
                    ACCOUNT,
                    id.into(),
                    Request::query_action("sns", "Unsubscribe", &[("SubscriptionArn", removed_subscription_arn)]),
                )
                .await;
        }
    }

    async fn check_invariants(&self, fleet: &Fleet) {
        let is_account_missing = fleet.history().missing_accounts.contains(&ACCOUNT)
            || accounts::may_be_purged(&fleet.history(), ACCOUNT, fleet.now_ms());
        let Some(topic_arn) = self.topic_arn.get().filter(|_| !is_account_missing) else { return };
        let latest_message = self.publish(fleet, topic_arn).await;

        let must_be_delivered = |event: &&Event| {
            event.is_success()
                && fleet.now_ms() < event.started_at + RETENTION_MS
                && !oracle::may_have_lost_all_copies(&fleet.history(), event, &event.message_inventory_entry())
        };

        let events_to_deliver: Vec<_> =
            fleet.history().events_of_kinds(ACCOUNT, &[NOTIFY]).filter(must_be_delivered).cloned().collect();
        for Event { subject, .. } in events_to_deliver {
            let has_arrived = async || {
                self.received_fields(KEPT_WEBHOOK_PATH, "Message").contains(&subject).then_some(()).ok_or(String::new())
            };
            let result = fleet.retry_for(2 * MINUTE_MS, has_arrived).await;
            fleet.increment_counter(DELIVERIES_CHECKED_COUNTER.into());
            fleet.require(result.is_ok(), Invariant::MessagesDelivered, || format!("the webhook lacks {subject}"));
        }

        let removal =
            fleet.history().events_of_kinds(ACCOUNT, &[UNSUBSCRIBE]).find(|event| event.is_success()).cloned();
        if let Some(removal) = removal
            && !oracle::is_tenant_revocation_lost(fleet, &removal, &removal.subject).await
        {
            let is_delivered = self.received_fields(REMOVED_WEBHOOK_PATH, "Message").contains(&latest_message);
            fleet.require(!is_delivered, Invariant::RevokedStaysRevoked, || {
                "a removed webhook gets new messages".into()
            });
        }
    }
}
