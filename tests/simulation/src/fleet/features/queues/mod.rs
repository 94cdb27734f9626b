//! Buckets and tenants send messages to queues, and consumers delete or abandon them.
//!
//! ```text
//!  plain bucket, SendMessage ─► work ──► dead       after two receives
//!                                ▲
//!  versioned bucket, Publish ─► topic ─► copies     in SNS envelopes
//! ```

mod rules;

use super::{Action, Actor, Feature, Rule, accounts, objects};
use crate::{
    fleet::{
        history::DAY,
        plan::{ACCOUNTS, Step},
        programs::ROUTERS,
        scenario::Fleet,
        tenant::{Entrance, Request, elements},
    },
    net::{S3_PORT, address},
};
use async_trait::async_trait;
use futures::future::join_all;
use serde_json::Value;
use std::cell::{Cell, OnceCell, RefCell};

const WORK: &str = "work";
const DEAD: &str = "dead";
const COPIES: &str = "copies";
const POLICY: &str = r#"{"Version": "2012-10-17", "Statement": [
    {"Effect": "Allow", "Principal": {"Service": "s3.amazonaws.com"}, "Action": "sqs:SendMessage", "Resource": "*"}]}"#;
const RETENTION: u64 = 14 * DAY;
/// A check reads each queue with at most this many requests.
const BATCHES_MAX: usize = 50;

#[derive(Default)]
pub struct Queues {
    /// The ARN of each account's topic.
    topics: OnceCell<Vec<String>>,
    /// The position in the history from which buckets send notifications.
    first_event: Cell<usize>,
    deliveries: RefCell<Vec<Delivery>>,
}

/// One message in the response to a receive.
#[derive(Clone)]
struct Delivery {
    account: usize,
    queue: &'static str,
    /// The position of the receive in the history.
    receive: usize,
    /// The message's id and queue, which are the subject of its deletion.
    name: String,
    receipt: String,
    /// Without the envelope. A tenant sends the position of its request in the history.
    body: Value,
}

#[async_trait(?Send)]
impl Feature for Queues {
    fn actions(&self) -> Vec<Action> {
        vec![
            Actor::Tenant.does("send", 3).early(),
            Actor::Tenant.does("publish", 2),
            Actor::Tenant.does("consume", 5),
            Actor::Tenant.does("abandon", 2),
        ]
    }

    fn incidents(&self) -> &'static [&'static str] {
        &["send publish upload 100 consume 100 move 100 send put 100 publish 1500 abandon"]
    }

    fn required_counts(&self) -> &'static [&'static str] {
        &rules::COUNTS
    }

    async fn set_up(&self, fleet: &Fleet) {
        let topics = join_all((0..ACCOUNTS).map(|account| create(fleet, account))).await;
        self.topics.get_or_init(|| topics);
        self.first_event.set(fleet.history().events.len());
    }

    async fn act(&self, fleet: &Fleet, step: Step) {
        let name = step.action.name;
        let account = step.account;
        let via = objects::entrance(fleet, step);
        let body = fleet.history().events.len();
        let request = match name {
            "consume" => return self.consume(fleet, step).await,
            "abandon" => {
                for _ in 0..step.pick("receives", &[1, 3, 3, 3]) {
                    self.receive(fleet, (account, WORK), via, r#""MaxNumberOfMessages": 10, "VisibilityTimeout": 0"#)
                        .await;
                }
                return;
            }
            "send" => {
                let fields = format!(r#""MessageBody": "{body}", "DelaySeconds": {}"#, step.pick("delay", &[0, 0, 1]));
                on_queue(fleet, (account, WORK), "SendMessage", &fields)
            }
            _ => {
                let topic = &self.topics.get().expect("the topics are set up")[account];
                sns("Publish", &format!("TopicArn={topic}&Message={body}"))
            }
        };
        fleet.change(name, account, format!("message {body}"), request.via(via)).await;
    }

    /// Deletes nothing, so that the next check needs the same messages again.
    async fn check(&self, fleet: &Fleet) {
        for account in (0..ACCOUNTS).filter(|account| !fleet.history().missing.contains(account)) {
            // These messages become dead letters by the next check.
            self.receive(fleet, (account, WORK), ROUTERS[0], r#""MaxNumberOfMessages": 4, "VisibilityTimeout": 0"#)
                .await;
            let first = self.deliveries.borrow().len();
            // Some messages may still be delayed or in flight.
            let complete = fleet.eventually(async || {
                let read = self.read_all(fleet, account).await;
                if accounts::may_be_purged(&fleet.history(), account, fleet.now()) {
                    return Ok(());
                }
                read?;
                let all = self.deliveries.borrow();
                rules::find_acknowledged(fleet, account, self.first_event.get(), all.split_at(first))
            });
            if let Err(why) = complete.await {
                fleet.require(false, Rule::Delivered, || format!("account {}: {why}", fleet.id(account)));
            }
        }
        let all = self.deliveries.borrow();
        for delivery in all.iter() {
            rules::check_cause(fleet, delivery);
        }
        rules::check_deletions(fleet, &all);
        rules::check_sequencers(fleet, &all);
    }
}

impl Queues {
    /// Keeps the receipts for a while, so that they have to follow their account.
    async fn consume(&self, fleet: &Fleet, step: Step) {
        let queue = if step.is_aimed() { WORK } else { step.pick("queue", &[WORK, WORK, WORK, COPIES, DEAD]) };
        let from = (step.account, queue);
        let options = format!(
            r#""MaxNumberOfMessages": {}, "VisibilityTimeout": 2, "WaitTimeSeconds": {}"#,
            step.pick("batch", &[2, 4]),
            step.pick("wait", &[0, 2])
        );
        let Some(received) = self.receive(fleet, from, objects::entrance(fleet, step), &options).await else { return };
        fleet.sleep(if step.is_aimed() { 1_500 } else { step.pick("work", &[10, 1_000, 4_000]) }).await;
        for Delivery { name, receipt, .. } in received {
            let request = on_queue(fleet, from, "DeleteMessage", &format!(r#""ReceiptHandle": "{receipt}""#));
            let request = request.via(objects::public_entrance(fleet, step));
            let reply = fleet.change("delete-message", step.account, name.clone(), request).await;
            fleet.require(!reply.text().contains("ReceiptHandleIsInvalid"), Rule::Delivered, || {
                format!("the receipt of {name} is rejected: {reply}")
            });
        }
    }

    /// Receives every visible message. Reading [`WORK`] moves messages to [`DEAD`], which therefore comes later.
    async fn read_all(&self, fleet: &Fleet, account: usize) -> Result<(), String> {
        for queue in [WORK, COPIES, DEAD] {
            for _ in 0..BATCHES_MAX {
                let options = r#""MaxNumberOfMessages": 10, "VisibilityTimeout": 5"#;
                let received = self.receive(fleet, (account, queue), ROUTERS[0], options).await;
                if received.ok_or_else(|| format!("queue {queue} cannot be read"))?.len() < 10 {
                    break;
                }
            }
        }
        Ok(())
    }

    /// Records and returns the deliveries, or `None` if the request fails.
    async fn receive(
        &self,
        fleet: &Fleet,
        (account, queue): (usize, &'static str),
        via: impl Into<Entrance>,
        options: &str,
    ) -> Option<Vec<Delivery>> {
        let receive = fleet.history().events.len();
        let request = on_queue(fleet, (account, queue), "ReceiveMessage", options).via(via);
        let reply = fleet.change("receive", account, format!("from {queue}"), request).await;
        let response = reply.is_done().then(|| parse(reply.text()))?;
        let delivery = |message: &Value| {
            let body = parse(text(&message["Body"]));
            let body = if queue == COPIES { parse(text(&body["Message"])) } else { body };
            let name = format!("{} in {queue}", text(&message["MessageId"]));
            Delivery { account, queue, receive, name, receipt: text(&message["ReceiptHandle"]).into(), body }
        };
        let received: Vec<_> = response["Messages"].as_array().into_iter().flatten().map(delivery).collect();
        self.deliveries.borrow_mut().extend_from_slice(&received);
        Some(received)
    }
}

/// Creates and connects an account's queues and topic, and returns the topic's ARN.
async fn create(fleet: &Fleet, account: usize) -> String {
    let call = async |request: Request| {
        let reply = fleet.insist(account, request).await;
        assert!(reply.is_done(), "the queues cannot be set up: {reply}");
        reply
    };
    let created = call(sns("CreateTopic", "Name=topic")).await;
    let topic = elements(created.text(), "TopicArn").next().expect("an ARN").to_owned();
    let arn = |queue: &str| topic.replace(":sns:", ":sqs:").replace("topic", queue);
    let redrive = Value::from(format!(r#"{{"deadLetterTargetArn": "{}", "maxReceiveCount": 2}}"#, arn(DEAD)));
    for queue in [DEAD, WORK, COPIES] {
        let mut attributes = format!(r#""MessageRetentionPeriod": "{}""#, RETENTION / 1_000);
        if queue == WORK {
            attributes = format!(r#"{attributes}, "RedrivePolicy": {redrive}, "Policy": {}"#, Value::from(POLICY));
        }
        call(sqs("CreateQueue", &format!(r#""QueueName": "{queue}", "Attributes": {{{attributes}}}"#))).await;
    }
    for queue in [WORK, COPIES] {
        let raw = format!("Attributes.entry.1.key=RawMessageDelivery&Attributes.entry.1.value={}", queue == WORK);
        call(sns("Subscribe", &format!("TopicArn={topic}&Protocol=sqs&Endpoint={}&{raw}", arn(queue)))).await;
    }
    for (bucket, kind, to) in
        [(objects::plain(account), "Queue", &arn(WORK)), (objects::versioned(account), "Topic", &topic)]
    {
        let rule = format!(
            "<NotificationConfiguration><{kind}Configuration><{kind}>{to}</{kind}><Event>s3:ObjectCreated:*</Event>\
             <Event>s3:ObjectRemoved:*</Event></{kind}Configuration></NotificationConfiguration>"
        );
        call(Request::new("PUT", format!("{bucket}?notification=")).body(rule)).await;
    }
    topic
}

fn sqs(action: &str, fields: &str) -> Request {
    let mut request = Request::new("POST", "").header("content-type", "application/x-amz-json-1.0");
    request.service = "sqs";
    request.header("x-amz-target", format!("AmazonSQS.{action}")).body(format!("{{{fields}}}"))
}

fn on_queue(fleet: &Fleet, (account, queue): (usize, &str), action: &str, fields: &str) -> Request {
    let url = format!("http://{}/{}/{queue}", address(S3_PORT, ROUTERS[0]), fleet.id(account));
    sqs(action, &format!(r#""QueueUrl": "{url}", {fields}"#))
}

fn sns(action: &str, parameters: &str) -> Request {
    let mut request = Request::new("POST", "").header("content-type", "application/x-www-form-urlencoded");
    request.service = "sns";
    request.body(format!("Action={action}&Version=2010-03-31&{parameters}"))
}

fn parse(json: &str) -> Value {
    serde_json::from_str(json).unwrap_or_else(|error| panic!("{json:?} is not JSON: {error}"))
}

#[track_caller]
fn text(field: &Value) -> &str {
    field.as_str().expect("the response has this field")
}
