//! A topic delivers to two webhooks. One gets every message, and the other none after the tenant has removed it.

use super::{Action, Actor, Feature, Rule, accounts};
use crate::{
    fleet::{
        history::{DAY, Event, MINUTE},
        oracle,
        plan::Step,
        scenario::Fleet,
        tenant::{Request, elements},
    },
    net::{CLIENTS, address},
};
use async_trait::async_trait;
use axum::{Router, extract::Path, routing::post};
use bulkhead_service::http::{Options, serve};
use parking_lot::Mutex;
use serde_json::Value;
use std::{cell::OnceCell, sync::Arc};

const NOTIFY: &str = "notify";
const UNSUBSCRIBE: &str = "unsubscribe";
const DELIVERED: &str = "webhook deliveries required";
const ACCOUNT: usize = 0;
const PORT: u16 = 4_000;
const RETENTION: u64 = 14 * DAY - MINUTE;
const KEPT: &str = "kept";
const REMOVED: &str = "removed";

#[derive(Default)]
pub struct Webhooks {
    /// The path and the body of each request.
    received: Arc<Mutex<Vec<(String, Value)>>>,
    topic: OnceCell<String>,
    /// The ARN of the subscription that the tenant removes.
    removed: OnceCell<String>,
}

fn is_enabled(seed: u64) -> bool {
    seed % 3 == 2
}

async fn call(fleet: &Fleet, action: &str, parameters: &[(&str, &str)], field: &str) -> String {
    let attempt = async || {
        let reply = fleet.send(ACCOUNT, Request::action("sns", action, parameters)).await;
        elements(reply.text(), field).next().map(str::to_owned).ok_or(reply.to_string())
    };
    fleet.eventually(attempt).await.expect(action)
}

impl Webhooks {
    async fn subscribe(&self, fleet: &Fleet, topic: &str, path: &str) -> String {
        let url = format!("http://{}/{path}", address(PORT, CLIENTS));
        call(fleet, "Subscribe", &[("TopicArn", topic), ("Protocol", "http"), ("Endpoint", &url)], "SubscriptionArn")
            .await;
        let token = fleet
            .eventually(async || self.field(path, "Token").pop().ok_or(String::new()))
            .await
            .expect("a confirmation request");
        call(fleet, "ConfirmSubscription", &[("TopicArn", topic), ("Token", &token)], "SubscriptionArn").await
    }

    fn field(&self, path: &str, name: &str) -> Vec<String> {
        let received = self.received.lock();
        received
            .iter()
            .filter(|(to, _)| to == path)
            .filter_map(|(_, body)| Some(body[name].as_str()?.to_owned()))
            .collect()
    }

    async fn publish(&self, fleet: &Fleet, topic: &str) -> String {
        let message = format!("notification {}", fleet.history().events.len());
        let request = Request::action("sns", "Publish", &[("TopicArn", topic), ("Message", &message)]);
        fleet.change(NOTIFY, ACCOUNT, message.clone(), request).await;
        message
    }
}

#[async_trait(?Send)]
impl Feature for Webhooks {
    fn actions(&self) -> Vec<Action> {
        vec![Actor::Tenant.does(NOTIFY, 0), Actor::Tenant.does(UNSUBSCRIBE, 0)]
    }

    fn extra_steps(&self, seed: u64) -> Vec<&'static str> {
        if is_enabled(seed) { vec![NOTIFY, NOTIFY, NOTIFY, NOTIFY, UNSUBSCRIBE] } else { Vec::new() }
    }

    fn required_counts(&self) -> &'static [&'static str] {
        &[DELIVERED, UNSUBSCRIBE]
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
        let listener = address(PORT, CLIENTS);
        serve(&fleet.env, listener, Options::new("outside"), Router::new().route("/{path}", post(receive)))
            .await
            .expect("a simulated port");
        assert!(
            fleet
                .execute(&format!("setting set cell.webhook-hosts http://{listener} --bake-seconds 0"))
                .await
                .is_done()
        );

        let topic = call(fleet, "CreateTopic", &[("Name", "hooks")], "TopicArn").await;
        let (_, removed) = tokio::join!(self.subscribe(fleet, &topic, KEPT), self.subscribe(fleet, &topic, REMOVED));
        self.removed.get_or_init(|| removed);
        self.topic.get_or_init(|| topic);
    }

    async fn act(&self, fleet: &Fleet, step: Step) {
        let (topic, removed) = self.topic.get().zip(self.removed.get()).expect("this seed has webhooks");
        if step.action.name == NOTIFY {
            self.publish(fleet, topic).await;
        } else {
            let id = removed.rsplit(':').next().expect("an ARN");
            fleet
                .change(
                    UNSUBSCRIBE,
                    ACCOUNT,
                    id.into(),
                    Request::action("sns", "Unsubscribe", &[("SubscriptionArn", removed)]),
                )
                .await;
        }
    }

    async fn check(&self, fleet: &Fleet) {
        let is_gone = fleet.history().missing.contains(&ACCOUNT)
            || accounts::may_be_purged(&fleet.history(), ACCOUNT, fleet.now());
        let Some(topic) = self.topic.get().filter(|_| !is_gone) else { return };
        let latest = self.publish(fleet, topic).await;

        let is_due = |one: &&Event| {
            one.is_done()
                && fleet.now() < one.began + RETENTION
                && !oracle::has_no_copy(&fleet.history(), one, &one.message_name())
        };
        let due: Vec<_> = fleet.history().of(ACCOUNT, &[NOTIFY]).filter(is_due).cloned().collect();
        for Event { subject, .. } in due {
            let has_arrived =
                async || self.field(KEPT, "Message").contains(&subject).then_some(()).ok_or(String::new());
            let arrived = fleet.within(2 * MINUTE, has_arrived).await;
            fleet.count(DELIVERED.into());
            fleet.require(arrived.is_ok(), Rule::Delivered, || format!("the webhook lacks {subject}"));
        }

        let removal = fleet.history().of(ACCOUNT, &[UNSUBSCRIBE]).find(|one| one.is_done()).cloned();
        if let Some(removal) = removal
            && !oracle::is_tenant_record_lost(fleet, &removal, &removal.subject).await
        {
            let is_delivered = self.field(REMOVED, "Message").contains(&latest);
            fleet.require(!is_delivered, Rule::StaysRevoked, || "a removed webhook gets new messages".into());
        }
    }
}
