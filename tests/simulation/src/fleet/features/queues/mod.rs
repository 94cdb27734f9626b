//! Queues in the fleet simulation: bucket notifications and tenants send messages, and consumers receive them and
//! either delete them or leave them in the queue.
//!
//! ```text
//!  unversioned bucket, SendMessage ─► queue "work" ──► queue "dead"     after two receives
//!                                       ▲
//!  versioned bucket, Publish ───────► topic ─────────► queue "copies"   in SNS envelopes
//! ```

mod checks;

use super::{Action, Actor, Feature, Invariant, accounts, objects};
use crate::{
    fleet::{
        history::DAY_MS,
        programs::ROUTER_HOSTS,
        run::Fleet,
        steps::{ACCOUNT_COUNT, Step},
        tenant::{EntryPoint, Request, xml_elements},
    },
    net::{S3_PORT, host_address},
};
use async_trait::async_trait;
use futures::future::join_all;
use serde_json::Value;
use std::cell::{Cell, OnceCell, RefCell};

const WORK_QUEUE: &str = "work";
const DEAD_LETTER_QUEUE: &str = "dead";
const SNS_ENVELOPE_QUEUE: &str = "copies";
const QUEUE_POLICY: &str = r#"{"Version": "2012-10-17", "Statement": [
    {"Effect": "Allow", "Principal": {"Service": "s3.amazonaws.com"}, "Action": "sqs:SendMessage", "Resource": "*"}]}"#;
const RETENTION_MS: u64 = 14 * DAY_MS;
/// [`Queues::read_all`] reads each queue with at most this many requests.
const RECEIVES_PER_QUEUE_MAX: usize = 50;

#[derive(Default)]
pub struct Queues {
    /// The ARN of each account's topic.
    topic_arns: OnceCell<Vec<String>>,
    /// The index of the first history event after bucket notifications were configured.
    first_event_index: Cell<usize>,
    deliveries: RefCell<Vec<Delivery>>,
}

/// One message in the response to a `ReceiveMessage` request.
#[derive(Clone)]
struct Delivery {
    account: usize,
    queue: &'static str,
    /// The index of the `ReceiveMessage` request in the history.
    receive_event_index: usize,
    /// The message's id and queue name. The history event that records the message's deletion has this text as its
    /// `subject`.
    event_subject: String,
    receipt_handle: String,
    /// The message without its SNS envelope. The body of a tenant's message is the index of its request in the history.
    body: Value,
}

#[async_trait(?Send)]
impl Feature for Queues {
    fn actions(&self) -> Vec<Action> {
        vec![
            Actor::Tenant.action("send", 3).mark_prerequisite(),
            Actor::Tenant.action("publish", 2),
            Actor::Tenant.action("consume", 5),
            Actor::Tenant.action("abandon", 2),
        ]
    }

    fn scripted_scenarios(&self) -> &'static [&'static str] {
        &["send publish upload 100 consume 100 move 100 send put 100 publish 1500 abandon"]
    }

    fn required_coverage_counters(&self) -> &'static [&'static str] {
        &checks::COVERAGE_COUNTERS
    }

    async fn set_up(&self, fleet: &Fleet) {
        let topic_arns = join_all((0..ACCOUNT_COUNT).map(|account| create_queues_and_topic(fleet, account))).await;
        self.topic_arns.get_or_init(|| topic_arns);
        self.first_event_index.set(fleet.history().events.len());
    }

    async fn perform_action(&self, fleet: &Fleet, step: Step) {
        let name = step.action.name;
        let account = step.account;
        let entry_point = objects::choose_any_entry_point(fleet, step);
        let send_event_index = fleet.history().events.len();
        let request = match name {
            "consume" => return self.consume(fleet, step).await,
            "abandon" => {
                for _ in 0..step.pick("receives", &[1, 3, 3, 3]) {
                    self.receive(
                        fleet,
                        (account, WORK_QUEUE),
                        entry_point,
                        r#""MaxNumberOfMessages": 10, "VisibilityTimeout": 0"#,
                    )
                    .await;
                }

                return;
            }
            "send" => {
                let fields = format!(
                    r#""MessageBody": "{send_event_index}", "DelaySeconds": {}"#,
                    step.pick("delay", &[0, 0, 1])
                );
                queue_request(fleet, (account, WORK_QUEUE), "SendMessage", &fields)
            }
            _ => {
                let topic = &self.topic_arns.get().expect("the topics are set up")[account];
                sns_request("Publish", &format!("TopicArn={topic}&Message={send_event_index}"))
            }
        };

        fleet.send_and_record(name, account, format!("message {send_event_index}"), request.via(entry_point)).await;
    }

    /// Reads all queues and checks their messages. It deletes none, so that a later check can require the same messages
    /// again.
    async fn check_invariants(&self, fleet: &Fleet) {
        for account in (0..ACCOUNT_COUNT).filter(|account| !fleet.history().missing_accounts.contains(account)) {
            // Receive some messages without deleting them, so that they have moved to the dead-letter queue by the next
            // check.
            self.receive(
                fleet,
                (account, WORK_QUEUE),
                ROUTER_HOSTS[0],
                r#""MaxNumberOfMessages": 4, "VisibilityTimeout": 0"#,
            )
            .await;

            let first_new_delivery = self.deliveries.borrow().len();
            // Retry the check, because some messages may still be delayed or in flight.
            let delivery_check = fleet.eventually(async || {
                let read_result = self.read_all(fleet, account).await;
                if accounts::may_be_purged(&fleet.history(), account, fleet.now_ms()) {
                    return Ok(());
                }

                read_result?;
                let deliveries = self.deliveries.borrow();
                checks::check_acknowledged_delivered(
                    fleet,
                    account,
                    self.first_event_index.get(),
                    deliveries.split_at(first_new_delivery),
                )
            });

            if let Err(reason) = delivery_check.await {
                fleet.require(false, Invariant::MessagesDelivered, || {
                    format!("account {}: {reason}", fleet.account_id(account))
                });
            }
        }

        let deliveries = self.deliveries.borrow();
        for delivery in deliveries.iter() {
            checks::check_has_causing_request(fleet, delivery);
        }

        checks::check_deletions(fleet, &deliveries);
        checks::check_sequencers(fleet, &deliveries);
    }
}

impl Queues {
    /// Receives messages and deletes them after a delay, so that the receipt handles must survive a move of their
    /// account.
    async fn consume(&self, fleet: &Fleet, step: Step) {
        let queue = if step.is_scripted() {
            WORK_QUEUE
        } else {
            step.pick("queue", &[WORK_QUEUE, WORK_QUEUE, WORK_QUEUE, SNS_ENVELOPE_QUEUE, DEAD_LETTER_QUEUE])
        };

        let source_queue = (step.account, queue);
        let options = format!(
            r#""MaxNumberOfMessages": {}, "VisibilityTimeout": 2, "WaitTimeSeconds": {}"#,
            step.pick("batch", &[2, 4]),
            step.pick("wait", &[0, 2])
        );

        let Some(received) =
            self.receive(fleet, source_queue, objects::choose_any_entry_point(fleet, step), &options).await
        else {
            return;
        };

        fleet.sleep_ms(if step.is_scripted() { 1_500 } else { step.pick("work", &[10, 1_000, 4_000]) }).await;
        for Delivery { event_subject, receipt_handle, .. } in received {
            let request =
                queue_request(fleet, source_queue, "DeleteMessage", &format!(r#""ReceiptHandle": "{receipt_handle}""#));
            let request = request.via(objects::choose_public_entry_point(fleet, step));
            let reply = fleet.send_and_record("delete-message", step.account, event_subject.clone(), request).await;
            fleet.require(!reply.text().contains("ReceiptHandleIsInvalid"), Invariant::MessagesDelivered, || {
                format!("the receipt of {event_subject} is rejected: {reply}")
            });
        }
    }

    /// Receives every visible message. Reading [`WORK_QUEUE`] moves messages to [`DEAD_LETTER_QUEUE`], which is
    /// therefore read later.
    async fn read_all(&self, fleet: &Fleet, account: usize) -> Result<(), String> {
        for queue in [WORK_QUEUE, SNS_ENVELOPE_QUEUE, DEAD_LETTER_QUEUE] {
            for _ in 0..RECEIVES_PER_QUEUE_MAX {
                let options = r#""MaxNumberOfMessages": 10, "VisibilityTimeout": 5"#;
                let received = self.receive(fleet, (account, queue), ROUTER_HOSTS[0], options).await;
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
        entry_point: impl Into<EntryPoint>,
        options: &str,
    ) -> Option<Vec<Delivery>> {
        let receive_event_index = fleet.history().events.len();
        let request = queue_request(fleet, (account, queue), "ReceiveMessage", options).via(entry_point);
        let reply = fleet.send_and_record("receive", account, format!("from {queue}"), request).await;
        let response = reply.is_success().then(|| parse_json(reply.text()))?;
        let parse_delivery = |message: &Value| {
            let body = parse_json(expect_str(&message["Body"]));
            let body = if queue == SNS_ENVELOPE_QUEUE { parse_json(expect_str(&body["Message"])) } else { body };
            let event_subject = format!("{} in {queue}", expect_str(&message["MessageId"]));
            Delivery {
                account,
                queue,
                receive_event_index,
                event_subject,
                receipt_handle: expect_str(&message["ReceiptHandle"]).into(),
                body,
            }
        };

        let received: Vec<_> = response["Messages"].as_array().into_iter().flatten().map(parse_delivery).collect();
        self.deliveries.borrow_mut().extend_from_slice(&received);
        Some(received)
    }
}

/// Creates and connects an account's queues and topic, and returns the topic's ARN.
async fn create_queues_and_topic(fleet: &Fleet, account: usize) -> String {
    let send_expecting_success = async |request: Request| {
        let reply = fleet.send_with_retries(account, request).await;
        assert!(reply.is_success(), "the queues cannot be set up: {reply}");
        reply
    };

    let create_reply = send_expecting_success(sns_request("CreateTopic", "Name=topic")).await;
    let topic = xml_elements(create_reply.text(), "TopicArn").next().expect("an ARN").to_owned();
    let arn = |queue: &str| topic.replace(":sns:", ":sqs:").replace("topic", queue);
    let redrive =
        Value::from(format!(r#"{{"deadLetterTargetArn": "{}", "maxReceiveCount": 2}}"#, arn(DEAD_LETTER_QUEUE)));

    for queue in [DEAD_LETTER_QUEUE, WORK_QUEUE, SNS_ENVELOPE_QUEUE] {
        let mut attributes = format!(r#""MessageRetentionPeriod": "{}""#, RETENTION_MS / 1_000);
        if queue == WORK_QUEUE {
            attributes =
                format!(r#"{attributes}, "RedrivePolicy": {redrive}, "Policy": {}"#, Value::from(QUEUE_POLICY));
        }
        send_expecting_success(sqs_request(
            "CreateQueue",
            &format!(r#""QueueName": "{queue}", "Attributes": {{{attributes}}}"#),
        ))
        .await;
    }

    for queue in [WORK_QUEUE, SNS_ENVELOPE_QUEUE] {
        let raw_delivery =
            format!("Attributes.entry.1.key=RawMessageDelivery&Attributes.entry.1.value={}", queue == WORK_QUEUE);
        send_expecting_success(sns_request(
            "Subscribe",
            &format!("TopicArn={topic}&Protocol=sqs&Endpoint={}&{raw_delivery}", arn(queue)),
        ))
        .await;
    }

    for (bucket, kind, destination_arn) in [
        (objects::unversioned_bucket(account), "Queue", &arn(WORK_QUEUE)),
        (objects::versioned_bucket(account), "Topic", &topic),
    ] {
        let rule = format!(
            "<NotificationConfiguration><{kind}Configuration><{kind}>{destination_arn}</{kind}><Event>s3:ObjectCreated:*</Event>\
             <Event>s3:ObjectRemoved:*</Event></{kind}Configuration></NotificationConfiguration>"
        );
        send_expecting_success(Request::new("PUT", format!("{bucket}?notification=")).body(rule)).await;
    }

    topic
}

fn sqs_request(action: &str, fields: &str) -> Request {
    let mut request = Request::new("POST", "").header("content-type", "application/x-amz-json-1.0");
    request.service = "sqs";
    request.header("x-amz-target", format!("AmazonSQS.{action}")).body(format!("{{{fields}}}"))
}

fn queue_request(fleet: &Fleet, (account, queue): (usize, &str), action: &str, fields: &str) -> Request {
    let url = format!("http://{}/{}/{queue}", host_address(S3_PORT, ROUTER_HOSTS[0]), fleet.account_id(account));
    sqs_request(action, &format!(r#""QueueUrl": "{url}", {fields}"#))
}

fn sns_request(action: &str, parameters: &str) -> Request {
    let mut request = Request::new("POST", "").header("content-type", "application/x-www-form-urlencoded");
    request.service = "sns";
    request.body(format!("Action={action}&Version=2010-03-31&{parameters}"))
}

fn parse_json(json: &str) -> Value {
    serde_json::from_str(json).unwrap_or_else(|error| panic!("{json:?} is not JSON: {error}"))
}

#[track_caller]
fn expect_str(field: &Value) -> &str {
    field.as_str().expect("the response has this field")
}
