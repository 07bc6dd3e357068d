//! The status, tests and retries of routes, contact methods and the outside targets of policies.

use crate::context::{OwnedCall, Result, Server, SqlResult, text_reply};
use crate::paging::alerts;
use crate::paging::change::{Draft, change};
use crate::paging::delivery::db::destinations::{self, DestinationId, StoredDestination};
use crate::paging::delivery::db::providers;
use crate::paging::delivery::receipts::Conclusion;
use crate::paging::delivery::{DeliveryTable, Destination, quota};
use futures::channel::oneshot;
use futures::future::join_all;
use hubbub_broker::quota::{QuotaPermit, Resource, Tenant};
use hubbub_broker::{DeliveryScope, Item};
use hubbub_net::rt;
use hubbub_notify::{
    Network, OutboundKind, OutboundMessage, PhoneStatus, QuotaReport, Target, Verdict,
};
use hubbub_shared::encoding::Payload;
use hubbub_shared::protocol::delivery::{TargetState, TargetStatus, TestReply, TestResult};
use hubbub_shared::protocol::error::{Code, ProtocolError};
use hubbub_shared::protocol::limits::{MAX_HUB_PAID_TESTS_PER_DAY, MAX_PAID_TESTS_PER_DAY};
use hubbub_shared::protocol::reply::Reply;
use hubbub_shared::{Timestamp, clock};
use hubbub_store::{Sql, Transaction};
use std::collections::HashMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

/// While tests occupy this many threads of a server, not even an admin can start another. Deliveries
/// need the same pool.
const MAX_TEST_THREADS: usize = 100;

/// How many seconds a test waits to reach a phone, through Twilio or an ntfy app.
const PHONE_WAIT_S: usize = 8;

/// The outcome of a test or a verification code for one target.
#[derive(Clone)]
pub(crate) struct TestAttempt {
    pub result: TestResult,
    /// Whether it shows an outage of the target's service.
    pub is_outage: bool,
    /// Whether it shows neither that the target works nor that it fails, as while it waits in a private
    /// topic or at Twilio.
    pub is_inconclusive: bool,
    /// Whether only some of a gateway's services have it.
    is_partial: bool,
    quota: Option<QuotaReport>,
}

/// Parses a target. Fails with `bad-argument`.
pub(crate) fn parse(text: &str) -> Result<Target> {
    if text.contains('@') && !text.contains(':') {
        let message = "a mail address needs a prefix, as in mailto:ann@example.org";
        return Err(ProtocolError::bad_argument(message));
    }
    if crate::paging::arguments::is_phone_number(text) {
        return Err(ProtocolError::bad_argument(
            "a phone number needs a prefix and its country code, as in sms:+12025550187 for a text \
             message or call:+12025550187 for a call",
        ));
    }
    let target = Target::parse(text).map_err(|error| ProtocolError::bad_argument(error.0))?;
    if target.private_topic().is_some() {
        let message = "the hub chooses the topic of the ntfy app; add a contact method whose target is just ntfy";
        return Err(ProtocolError::bad_argument(message));
    }
    Ok(target)
}

/// Checks that this server can send to a target for the caller. Fails with `bad-argument`.
pub(crate) fn check(call: &OwnedCall, target: &Target) -> Result<()> {
    let network = if call.is_admin() {
        Network::Any
    } else {
        Network::Public
    };
    let delivery = &call.server.delivery;
    let providers = &delivery.table().providers;
    let checked = delivery.sender.check_target(target, providers, network);
    checked.map_err(|error| ProtocolError::bad_argument(error.0))
}

/// Parses and checks a target that belongs to no person. Fails with `bad-argument`.
pub(crate) fn parse_outside(call: &OwnedCall, text: &str) -> Result<Target> {
    let target = parse(text)?;
    if target.is_device() {
        let message = "a device belongs to a person; add it as their contact method";
        return Err(ProtocolError::bad_argument(message));
    }
    check(call, &target).map(|()| target)
}

/// Returns a destination's state, backlog, latest success and latest error.
pub(crate) fn status(
    sql: &mut dyn Sql,
    table: &DeliveryTable,
    stored: &StoredDestination,
    job_counts: &HashMap<DestinationId, u64>,
) -> SqlResult<TargetStatus> {
    let definition = &stored.definition;
    let status = &stored.status;
    let destination = table.get(stored.id);
    let missing_provider = destination.and_then(|it| table.providers.check(&it.target).err());
    let mut waiting = job_counts.get(&stored.id).copied().unwrap_or(0);
    if destination.is_some_and(|it| it.target.private_topic().is_some()) {
        waiting += alerts::db::count_waiting(sql, stored.id)?;
    }
    Ok(TargetStatus {
        state: if !definition.is_verified {
            TargetState::Unverified
        } else if definition.is_ended {
            TargetState::Ended
        } else if status.is_failing || status.is_partial || missing_provider.is_some() {
            TargetState::Failing
        } else if status.success_at.is_some() {
            TargetState::Ok
        } else {
            TargetState::Untested
        },
        waiting,
        dropped: status.dropped,
        last_dropped_at: status.dropped_at,
        last_success_at: status.success_at,
        last_error: missing_provider.map(|it| it.0).or(status.error.clone()),
        last_error_at: status.error_at,
    })
}

/// Sends a test notification to each of `targets`. Conditions and silences are ignored. One that has
/// ended is enabled again if it accepts the test.
pub(crate) async fn test(call: &Arc<OwnedCall>, targets: Vec<Arc<Destination>>) -> Result<Reply> {
    let name = &call.caller.name;
    let text = format!("It works: Hubbub can reach you here. This test is from {name}.");
    let ended = targets.iter().filter(|target| target.definition.is_ended);
    let mut revived = Vec::from_iter(ended.map(|target| target.id));
    let sent = send_now(call, targets, OutboundKind::Test, &text);
    let tests = call.in_background(sent).await?;
    let results = Vec::from_iter(tests.into_iter().map(|test| test.result));

    revived.retain(|id| {
        results
            .iter()
            .any(|result| result.accepted && result.id == *id as u64)
    });
    if !revived.is_empty() {
        resend(call, revived).await?;
    }
    Ok(Reply::Test(TestReply { results }))
}

/// Admits `count` sends. Each of their threads must hold a clone of the returned tenant.
fn reserve_threads(call: &OwnedCall, count: usize) -> Result<(Arc<Tenant>, QuotaPermit)> {
    let tenant = Arc::new(call.tenant());
    let quota = call.server.quotas.for_tenant(*tenant, clock::now());
    let mut running = call.server.paging.test_threads.lock();
    running.retain(|it| it.strong_count() > 0);
    if running.iter().map(Weak::strong_count).sum::<usize>() >= MAX_TEST_THREADS {
        let message = "too many tests are in progress; try again when they have ended";
        return Err(ProtocolError::new(Code::TooMany, message));
    }

    let is_busy = running
        .iter()
        .any(|it| it.upgrade().as_ref() == Some(&tenant));
    let permit = match quota.acquire(Resource::ContactTests, count) {
        // The stalled tests of others must not hold up a verification code.
        Err(_) if count == 1 && !is_busy => QuotaPermit::default(),
        permit => permit?,
    };
    running.push(Arc::downgrade(&tenant));
    Ok((tenant, permit))
}

/// Charges the caller and the hub for the calls and text messages to `targets`. Fails with
/// `rate-limited` or `storage`.
async fn charge_paid(call: &OwnedCall, targets: &[Arc<Destination>]) -> Result<()> {
    let count = targets.iter().filter(|it| it.target.is_paid()).count() as u64;
    if count == 0 {
        return Ok(());
    }
    let server = &call.server;
    let account = call.caller.principal().namespace();
    let charge_hub = move |sql: &mut dyn Transaction| {
        providers::charge_tests(sql, count, MAX_HUB_PAID_TESTS_PER_DAY)
    };
    let quota = &server.paging.paid_test_quota;
    let (payer, limit) = if !call.is_admin() && !quota.consume(&account, count, clock::now()) {
        ("an account", MAX_PAID_TESTS_PER_DAY)
    } else if !server.store.transact(charge_hub).await? {
        ("the hub", MAX_HUB_PAID_TESTS_PER_DAY)
    } else {
        return Ok(());
    };
    let message = format!(
        "{payer} may send at most {limit} tests and codes per day by call or text message; pages \
         are not affected"
    );
    Err(ProtocolError::new(Code::RateLimited, message))
}

/// Makes one attempt to send a notification to each of `targets`, and records the responses.
///
/// # Errors
/// `too-many` if the caller, or all callers together, occupy too many threads. Otherwise like
/// [`charge_paid`].
pub(crate) async fn send_now(
    call: &OwnedCall,
    targets: Vec<Arc<Destination>>,
    kind: OutboundKind,
    text: &str,
) -> Result<Vec<TestAttempt>> {
    let OwnedCall { server, caller, .. } = call;
    let (tenant, permit) = reserve_threads(call, targets.len())?;
    let permit = Arc::new(permit);
    charge_paid(call, &targets).await?;

    let sends = targets.into_iter().map(|destination| {
        let notification = OutboundMessage {
            id: format!("test_{}", uuid::Uuid::now_v7().simple()),
            message_id: None,
            channel: destination
                .source()
                .map(|source| source.as_str().replace(['*', '>'], "test")),
            from: caller.name.to_string(),
            at: clock::timestamp(),
            message: Item::new(Payload::Text(text)).to_message(),
            kind: kind.clone(),
            more: 0,
            hops: 1,
        };
        let server = server.clone();
        let thread = (tenant.clone(), permit.clone());
        // A task holds the reservation for as long as the thread runs, even if the caller leaves.
        let (result, received) = oneshot::channel();
        rt::spawn(async move {
            let attempt = send_test(&server, destination, notification).await;
            drop(thread);
            let _ = result.send(attempt);
        });
        received
    });
    let sends = join_all(sends);
    drop((tenant, permit));
    let results = Vec::from_iter(sends.await.into_iter().flatten());

    let stored = results.clone();
    let table = server.delivery.table();
    let record = server.store.transact_without_fsync(move |sql| {
        let sql = sql.lock_hub()?;
        for test in stored.iter().filter(|test| !test.is_inconclusive) {
            let id = test.result.id as i64;
            if let (Some(report), Some(destination)) = (test.quota, table.get(id)) {
                let quotas = destination.target.quotas(&table.providers);
                let now = hubbub_store::now(sql)?;
                quota::correct(sql, &quotas, report, now)?;
            }
            if test.result.accepted {
                destinations::record_success(sql, &[id])?;
                // The backlog must not wait behind a target that is shown as working.
                destinations::retry_now(sql, id)?;
            } else if test.is_partial {
                destinations::record_partial_success(sql, id, &test.result.response)?;
            } else {
                let error = &test.result.response;
                destinations::record_error(sql, id, error, test.is_outage, Duration::ZERO)?;
            }
        }
        Ok(())
    });
    // Return the responses even if they cannot be stored.
    let _ = record.await;
    Ok(results)
}

async fn send_test(
    server: &Server,
    destination: Arc<Destination>,
    notification: OutboundMessage,
) -> TestAttempt {
    let sent_at = notification.at;
    let sent = server.send_notification(destination.clone(), notification, DeliveryScope::Cluster);
    let mut outcome = sent.await;
    let mut is_sent = outcome.verdict == Verdict::Accepted;
    let mut is_waiting = false;
    if is_sent && destination.target.private_topic().is_some() {
        is_waiting = !await_app(server, &destination, sent_at).await;
        if is_waiting {
            "it is waiting, because no ntfy app has taken it".clone_into(&mut outcome.response);
        }
    } else if let Some(receipt) = outcome.receipt.filter(|_| destination.target.is_paid()) {
        let conclusion = await_phone(server, receipt).await;
        is_sent = !matches!(conclusion, Some(Conclusion::Failed(_)));
        is_waiting = is_sent && !conclusion.as_ref().is_some_and(Conclusion::is_success);
        let response = match &conclusion {
            Some(conclusion) => conclusion
                .explanation()
                .unwrap_or("it has reached the phone"),
            None => "it is waiting, because Twilio has not reported its result yet",
        };
        response.clone_into(&mut outcome.response);
    }

    TestAttempt {
        result: TestResult {
            id: destination.id as u64,
            target: destination.target.masked(),
            accepted: is_sent && !is_waiting && !outcome.is_partial,
            response: outcome.response,
            setting: outcome.setting,
        },
        is_outage: outcome.is_outage,
        is_inconclusive: is_waiting,
        is_partial: outcome.is_partial,
        quota: outcome.quota,
    }
}

/// Follows a call or a text message for up to [`PHONE_WAIT_S`]. Returns `None` if Twilio still has it
/// then, or cannot be asked for the moment.
async fn await_phone(server: &Server, receipt: String) -> Option<Conclusion> {
    for second in 1..=PHONE_WAIT_S {
        rt::sleep(Duration::from_secs(1)).await;
        let poll = server.poll_receipt(receipt.clone()).await;
        if poll == Ok(PhoneStatus::Queued) {
            continue;
        }
        // A poll that fails may have taken long, so none follows.
        if poll.is_err() {
            return Conclusion::new(poll, false);
        }
        if let Some(conclusion) = Conclusion::new(poll, second == PHONE_WAIT_S) {
            return Some(conclusion);
        }
    }
    None
}

/// Returns `true` once an app has taken what was published to a private topic at `sent_at`, and
/// `false` after [`PHONE_WAIT_S`].
async fn await_app(server: &Server, topic: &Arc<Destination>, sent_at: Timestamp) -> bool {
    for _ in 0..PHONE_WAIT_S {
        let (service, topic) = (server.delivery.clone(), topic.clone());
        let is_waiting = server.store.query(Tenant::default().id, move |sql| {
            service.is_waiting(sql, &topic, sent_at)
        });
        if matches!(is_waiting.await, Ok(false)) {
            return true;
        }
        rt::sleep(Duration::from_secs(1)).await;
    }
    false
}

/// Runs [`resend`] for one destination, and returns the command's reply.
pub(crate) async fn retry(call: &Arc<OwnedCall>, destination: &Destination) -> Result<Reply> {
    let waiting = resend(call, vec![destination.id]).await?;
    let text = format!("retrying {destination}: {waiting} waiting");
    Ok(text_reply(text))
}

/// Sends the waiting deliveries of destinations now, along with the open alerts that they have failed
/// to send, and enables those that have ended. Returns the number of waiting deliveries.
pub(crate) async fn resend(call: &Arc<OwnedCall>, ids: Vec<DestinationId>) -> Result<u64> {
    let retried = change(call, false, move |draft| {
        let mut waiting = 0;
        for &id in &ids {
            if let Some(current) = draft.table.get(id).cloned() {
                draft.enable(&current)?;
                draft.audit_destination("retried", &current);
            }
            resend_in(draft, id)?;
            waiting += destinations::count_jobs(draft.sql, id)?;
        }
        Ok(waiting)
    });
    Ok(retried.await?.value)
}

/// Makes a destination's waiting deliveries due, and lets open alerts repeat those that have failed.
pub(super) fn resend_in(draft: &mut Draft<'_>, id: DestinationId) -> SqlResult<()> {
    draft.wakeups.add_destination(id, 0, false);
    destinations::retry_now(draft.sql, id)?;
    alerts::db::reset_failed_deliveries(draft.sql, id)
}
