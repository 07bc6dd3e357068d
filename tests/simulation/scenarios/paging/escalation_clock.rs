//! When an alert escalates: the clock of its steps, "Escalate now", and what follows an acknowledgment.

use crate::fixture::{Fixture, NOTHING, Webhook, summary, text};
use hubbub_simulation::{DAY, DatabaseFault, HOUR, MINUTE, Receiver, SECOND, World, simulate};
use hubbub_tests::environment::receiver::Response;
use serde_json::{Value, json};

simulate!(
    warning_that_turns_critical_begins_at_the_first_step,
    rise_that_adds_calls_begins_at_the_first_step,
    priority_that_flaps_between_two_policies_still_escalates,
    clock_pauses_while_nobody_may_be_paged,
    wait_for_the_first_step_passes_during_quiet_hours,
    other_policy_or_other_steps_begin_at_the_first_step,
    failed_page_of_a_later_step_is_not_retried_under_other_steps,
    person_whose_page_never_arrived_is_paged_when_back_on_call,
    outage_of_the_hub_starts_only_the_step_that_it_has_delayed,
    clock_that_is_corrected_after_the_opening_postpones_nothing,
    escalate_starts_the_next_step_which_gets_its_full_time,
    escalate_reopens_an_acknowledged_alert_at_the_next_step,
    acknowledgment_expires_after_the_timeout_of_its_policy,
    #[ignore = "slow system test"]
    lasting_acknowledgments_get_one_quiet_reminder_a_day,
    admins_are_reminded_of_what_a_program_has_acknowledged,
);

const STEPS: &str = "repeat=1d person:ann 10m=person:bob 30m=person:eve";

struct Team {
    f: Fixture,
    phones: [Webhook; 3],
}

impl Team {
    /// Starts a hub with Ann, Bob and Eve, whose phones have these options.
    fn start(world: &World, options: &str) -> Team {
        let mut f = Fixture::with_accounts(world.hub());
        let phones = ["ann", "bob", "eve"].map(|name| {
            f.run(&format!("account add {name} role=member"));
            f.contact(name, name, options)
        });
        f.run(&format!("policy set ops channels=ops {STEPS}"));
        Team { f, phones }
    }

    /// Lets `minutes` pass, and returns who has been paged since the last call.
    fn paged_after(&mut self, world: &World, minutes: u32) -> String {
        world.fast_forward(minutes * MINUTE);
        world.advance(2 * SECOND);
        let phones = self.phones.iter();
        let paged = phones.filter(|phone| !self.f.pages(phone).is_empty());
        Vec::from_iter(paged.map(|phone| &*phone.path)).join(" ")
    }

    /// Checks that the alert has just begun at the first step, and that each step gets its time.
    #[track_caller]
    fn assert_full_escalation(&mut self, world: &World) {
        let paged = [0, 9, 1, 19, 1].map(|minutes| self.paged_after(world, minutes));
        assert_eq!(paged, ["ann", "", "bob", "", "eve"]);
    }
}

fn warning_that_turns_critical_begins_at_the_first_step(world: &World) {
    let mut team = Team::start(world, "priority=3");
    team.f.run("policy set default priority=4");
    // The policy ignores the warning, or the phones do, or it has paged everybody.
    for (lowest, priority, warned) in [(4, 3, ""), (1, 2, ""), (1, 3, "ann bob eve")] {
        team.f.run(&format!("policy set ops priority={lowest}"));
        team.f
            .run(&format!("alert open ops key=a priority={priority} hot"));
        assert_eq!(team.paged_after(world, 240), warned);
        team.f.run("alert open ops key=a priority=5 fire");
        team.assert_full_escalation(world);
        team.f.run("alert resolve ops");
        team.paged_after(world, 0);
    }
}

fn rise_that_adds_calls_begins_at_the_first_step(world: &World) {
    let mut team = Team::start(world, "priority=5");
    for name in ["ann", "bob", "eve"] {
        team.f.contact(name, &format!("{name}-mail"), "");
    }
    team.f.run("alert open ops key=a priority=4 hot");
    assert_eq!(team.paged_after(world, 240), "");
    team.f.run("alert open ops key=a priority=5 fire");
    team.assert_full_escalation(world);
}

fn priority_that_flaps_between_two_policies_still_escalates(world: &World) {
    let mut team = Team::start(world, "");
    team.f.run("policy set ops priority=5");
    team.f.run("policy set default repeat=1d person:ann");
    let mut paged = Vec::new();
    for priority in [5, 3].repeat(4) {
        team.f
            .run(&format!("alert open ops key=a priority={priority} fire"));
        paged.push(team.paged_after(world, 3));
    }
    assert_eq!(paged, ["ann", "ann", "", "", "bob", "", "", ""]);
    team.f.run("alert resolve ops");

    // The time under the other policy starts only one step.
    for (priority, minutes) in [(5, 2), (3, 40)] {
        team.f
            .run(&format!("alert open ops key=b priority={priority} fire"));
        team.paged_after(world, minutes);
    }
    team.f.run("alert open ops key=b priority=5 fire");
    let paged = [0, 19, 1].map(|minutes| team.paged_after(world, minutes));
    assert_eq!(paged, ["bob", "", "eve"]);
}

fn clock_pauses_while_nobody_may_be_paged(world: &World) {
    let mut team = Team::start(world, "hours=08:00-00:04 tz=UTC");
    team.f.run("alert open ops key=a fire");
    assert_eq!(team.paged_after(world, 0), "ann");
    // Four minutes have counted, so Bob's turn comes at 08:06.
    let paged = [485, 1, 19, 1].map(|minutes| team.paged_after(world, minutes));
    assert_eq!(paged, ["", "bob", "", "eve"]);
}

fn wait_for_the_first_step_passes_during_quiet_hours(world: &World) {
    let mut team = Team::start(world, "hours=8-22 tz=UTC");
    team.f
        .run("policy set ops 5m=person:ann 15m=person:bob 35m=person:eve");
    let reply = team.f.run("alert open ops key=a fire");
    assert!(text(&reply["alert"]["next_page_at"]).contains("T08:00"));
    assert_eq!(team.paged_after(world, 479), "");
    world.fast_forward(MINUTE);
    team.assert_full_escalation(world);
}

fn other_policy_or_other_steps_begin_at_the_first_step(world: &World) {
    let mut team = Team::start(world, "");
    let route = team.f.webhook("ops", "route", "");
    team.f.run(&format!(
        "policy set day channels=ops hours=8-20 tz=UTC {STEPS}"
    ));
    team.f.run("alert open ops key=a fire");
    assert_eq!(team.paged_after(world, 479), "ann bob eve");
    world.fast_forward(MINUTE);
    team.assert_full_escalation(world);

    team.f.run("policy set day repeat=23h");
    assert_eq!(team.paged_after(world, 1), "");
    team.f
        .run("policy set day person:ann 10m=person:bob 30m=person:eve 1h=admins");
    team.assert_full_escalation(world);
    assert_eq!(team.f.sent(&route), ["alert.opened fire"]);
}

fn failed_page_of_a_later_step_is_not_retried_under_other_steps(world: &World) {
    let mut team = Team::start(world, "");
    Receiver.respond("bob", Response::Status(503));
    team.f.run("policy set ops person:bob");
    team.f.run("alert open ops key=a fire");
    Receiver.next("bob");
    world.advance(SECOND);
    team.f.run(&format!("policy set ops {STEPS}"));
    world.advance(MINUTE);
    assert_eq!(team.paged_after(world, 0), "ann");
}

fn person_whose_page_never_arrived_is_paged_when_back_on_call(world: &World) {
    let mut team = Team::start(world, "");
    team.f.run("rotation set ops ann tz=UTC");
    team.f.run("policy set ops rotation:ops 1h=rotation:ops");
    Receiver.respond("ann", Response::Status(503));
    // Her page of the second step replaces the first, and is dropped when Bob takes over.
    team.f.run("alert open ops key=a fire");
    world.advance(10 * SECOND);
    team.f.run("rotation override ops bob for=5m");
    world.advance(MINUTE);
    Receiver.respond("ann", Response::OK);
    team.f.run("contact test person=ann");
    Receiver.take("ann");
    world.fast_forward(5 * MINUTE);
    let sent = Vec::from_iter(Receiver.take("ann").iter().map(summary));
    assert!(sent.contains(&"alert.opened fire".to_owned()), "{sent:?}");
}

fn outage_of_the_hub_starts_only_the_step_that_it_has_delayed(world: &World) {
    let mut team = Team::start(world, "");
    for is_restart in [true, false] {
        team.f.run("alert open ops key=a fire");
        assert_eq!(team.paged_after(world, 1), "ann");
        if is_restart {
            team.f.hub.kill();
            world.suspend(3 * HOUR);
            team.f = Fixture::start(world.hub());
        } else {
            world.set_database_fault(Some(DatabaseFault::Down));
            world.advance(10 * SECOND);
            world.suspend(3 * HOUR);
            world.set_database_fault(None);
            world.advance(15 * SECOND);
        }
        let paged = [0, 19, 1].map(|minutes| team.paged_after(world, minutes));
        assert_eq!(paged, ["bob", "", "eve"]);
        team.f.run("alert resolve ops");
        team.paged_after(world, 0);
    }
}

fn clock_that_is_corrected_after_the_opening_postpones_nothing(world: &World) {
    let mut team = Team::start(world, "");
    world.jump_clock(86_400);
    team.f.run("alert open ops key=a fire");
    Receiver.next("ann");
    world.jump_clock(-86_400);
    world.advance(5 * SECOND);
    assert!(team.paged_after(world, 10).ends_with("bob"));
}

fn escalate_starts_the_next_step_which_gets_its_full_time(world: &World) {
    let mut team = Team::start(world, "");
    let mut stranger = team.f.account("stranger", "can=read=ops");
    let reply = team.f.run("alert open ops key=a fire");
    assert_eq!(reply["alert"]["can_escalate"], true);
    assert_eq!(team.paged_after(world, 1), "ann");
    let mut sender = team.f.account("sender", "can=write=ops");
    for client in [&mut stranger, &mut sender] {
        assert_eq!(client.call("alert escalate ops").code(), "not-allowed");
    }

    team.f.run("silence ops 1h");
    assert_eq!(
        team.f.operator.call("alert escalate ops").code(),
        "bad-argument"
    );
    team.f.run("silence ops off");
    team.paged_after(world, 0);

    team.f.run("alert escalate ops");
    let paged = [0, 19, 1].map(|minutes| team.paged_after(world, minutes));
    assert_eq!(paged, ["bob", "", "eve"]);
    assert_eq!(team.f.alert("ops", "a")["can_escalate"], Value::Null);
    assert_eq!(
        team.f.operator.call("alert escalate ops").code(),
        "bad-argument"
    );
}

fn escalate_reopens_an_acknowledged_alert_at_the_next_step(world: &World) {
    let mut team = Team::start(world, "");
    team.f.run("alert open ops key=a fire");
    assert_eq!(team.paged_after(world, 1), "ann");
    team.f.run("alert ack ops");
    assert_eq!(team.paged_after(world, 60), "");

    let alert = team.f.run("alert escalate ops")["alert"].clone();
    assert_eq!(
        [&alert["state"], &alert["escalated_by"]],
        ["open", "the operator"]
    );
    assert_eq!(team.paged_after(world, 1), "bob");
    team.f.run("alert ack ops");
    team.f.run("alert escalate ops");
    // The earlier steps follow only if Eve does not respond.
    let paged = [0, 4, 1].map(|minutes| team.paged_after(world, minutes));
    assert_eq!(paged, ["eve", "", "ann bob"]);

    team.f.run("alert ack ops");
    assert_eq!(
        team.f.operator.call("alert escalate ops").code(),
        "bad-argument"
    );
    assert_eq!(team.f.alert("ops", "a")["state"], "acked");
}

fn acknowledgment_expires_after_the_timeout_of_its_policy(world: &World) {
    let mut team = Team::start(world, "");
    let reply = team.f.run("policy set ops ack_timeout=4h");
    assert_eq!(reply["policy"]["ack_timeout_s"], 14_400);
    team.f.run("alert open ops key=a fire");
    for (ack, minutes) in [("alert ack ops", 240), ("alert ack ops for=8h", 480)] {
        team.paged_after(world, 0);
        assert!(team.f.run(ack)["alert"]["acked_until"].is_string());
        assert_eq!(team.paged_after(world, minutes - 1), "");
        world.fast_forward(MINUTE);
        team.assert_full_escalation(world);
    }

    team.f.run("policy set ops ack_timeout=off");
    assert!(team.f.run("alert ack ops")["alert"]["acked_until"].is_null());
    let refused = team.f.operator.call("policy set ops ack_timeout=1s");
    assert_eq!(refused.code(), "bad-argument");
}

/// Returns the priority and the text of the reminders that `path` has received after `duration`.
fn reminders(world: &World, duration: std::time::Duration, path: &str) -> Vec<Value> {
    world.fast_forward(duration);
    world.advance(2 * SECOND);
    let events = Receiver.take(path).into_iter().map(|it| it.json());
    let reminders = events.filter(|event| event["data"].to_string().contains("still unresolved"));
    reminders
        .map(|event| json!([event["headers"]["priority"], event["data"]]))
        .collect()
}

fn lasting_acknowledgments_get_one_quiet_reminder_a_day(world: &World) {
    let mut team = Team::start(world, "hours=8-22 tz=UTC");
    let token = team.f.token("ann");
    for (key, options) in [("backup", ""), ("disk", ""), ("snoozed", "for=7d")] {
        team.f
            .run(&format!("alert open ops key={key} priority=5 {key}"));
        let mut ann = team.f.login(&token);
        ann.call(&format!("alert ack ops {options} {key}")).ok();
        world.fast_forward(HOUR - MINUTE);
    }

    // It is due at midnight, and waits for the end of her quiet hours.
    assert_eq!(reminders(world, 28 * HOUR, "ann").len(), 0);
    let expected = "Acknowledged by ann, but still unresolved:\n- backup (ops), open for 24 hours\n\
        - disk (ops), open for 23 hours\n\nResolve what is over, under \"Alerts\".";
    assert_eq!(reminders(world, 2 * HOUR, "ann"), [json!(["2", expected])]);
    let notice = team.f.login(&token).event();
    assert_eq!(notice.get("data"), expected);
    assert_eq!(notice.get("quiet"), true);

    team.f.run("alert resolve ops backup");
    let [next] = &reminders(world, DAY, "ann")[..] else {
        panic!("expected one reminder");
    };
    assert!(!text(&next[1]).contains("backup"), "{next}");
    team.f.run("alert resolve ops disk");
    assert_eq!(reminders(world, 2 * DAY, "ann").len(), 0);
    assert_eq!(team.f.sent(&team.phones[1]), NOTHING);
}

fn admins_are_reminded_of_what_a_program_has_acknowledged(world: &World) {
    let mut f = Fixture::with_accounts(world.hub());
    f.contact("root", "root", "");
    let mut bot = f.account("bot", "can=read-write=ops");
    bot.call("alert open ops fire").ok();
    bot.call("alert ack ops").ok();
    assert_eq!(reminders(world, DAY, "root").len(), 1);
}
