//! Planned silences, the limits for members, and announcements.

use crate::fixture::{Fixture, text};
use hubbub_simulation::{HOUR, MINUTE, Receiver, SECOND, World, simulate};
use hubbub_tests::Client;
use serde_json::{Value, json};

simulate!(
    planned_silence_holds_an_open_alert_only_while_it_lasts,
    each_planned_silence_is_changed_by_its_start,
    clock_that_is_set_back_moves_no_planned_silence,
    members_silence_at_most_a_day,
    silence_ends_that_of_another_only_on_purpose,
    recurring_silence_holds_pages_during_its_hours,
    silence_is_announced_to_those_whom_it_affects,
);

/// Returns the day and the time at which each silence begins and ends, as in `01T02:00 01T03:00`.
fn periods(f: &mut Fixture) -> Vec<String> {
    let period = |silence: &Value| {
        ["since", "until"]
            .map(|key| &silence[key].as_str().unwrap()[8..16])
            .join(" ")
    };
    f.run("silences")["silences"]
        .as_array()
        .unwrap()
        .iter()
        .map(period)
        .collect()
}

fn planned_silence_holds_an_open_alert_only_while_it_lasts(world: &World) {
    let mut f = Fixture::new(world.hub().start());
    f.run(&format!(
        "policy set ops channels=ops repeat=10h {}",
        Receiver.url("pager")
    ));
    f.run("silence ops 1h from=02:00 tz=Europe/Berlin");
    f.run("alert open ops key=a fire");
    Receiver.next("pager");
    world.fast_forward(59 * MINUTE);
    assert_eq!(f.alert("ops", "a")["paging"], "active");

    world.fast_forward(2 * MINUTE);
    assert_eq!(f.alert("ops", "a")["paging"], "silenced");
    f.run("alert open ops key=b smoke");
    world.fast_forward(58 * MINUTE);
    assert!(Receiver.take("pager").is_empty());

    // The older alert starts again too, long before its repeat.
    world.fast_forward(2 * MINUTE);
    assert_eq!(Receiver.take("pager").len(), 2);
}

fn each_planned_silence_is_changed_by_its_start(world: &World) {
    let mut f = Fixture::new(world.hub().start());
    for arguments in [
        "1h",
        "1h from=05:00 tz=UTC",
        "2h from=05:00 tz=UTC",
        "1h from=09:00 tz=UTC",
    ] {
        f.run(&format!("silence ops {arguments}"));
        f.run(&format!("silence ops {arguments}"));
    }
    assert_eq!(
        periods(&mut f),
        [
            "01T00:00 01T01:00",
            "01T05:00 01T07:00",
            "01T09:00 01T10:00"
        ]
    );

    for _ in 0..2 {
        let reply = f.run("silence ops off");
        assert!(
            reply["warning"]
                .as_str()
                .unwrap()
                .contains("set from Mon 1 Jan at ")
        );
        f.run("silence ops off from=09:00 tz=UTC");
        assert_eq!(periods(&mut f), ["01T05:00 01T07:00"]);
    }
    for arguments in [
        "1h from=2034-01-01T00:00",
        "1h from=soon",
        "1h from=05:00 tz=Mars",
        "1h tz=UTC",
    ] {
        let reply = f.operator.call(&format!("silence ops {arguments}"));
        assert_eq!(reply.code(), "bad-argument");
    }

    // Nothing is written until it begins. From then on, it is the one in effect.
    let stamp = world.sql("SELECT alive_ms FROM hub");
    world.advance(10 * SECOND);
    assert_eq!(world.sql("SELECT alive_ms FROM hub"), stamp);
    world.fast_forward(6 * HOUR);
    f.run("silence ops off");
    assert!(periods(&mut f).is_empty());
}

fn clock_that_is_set_back_moves_no_planned_silence(world: &World) {
    let mut f = Fixture::new(world.hub().start());
    world.fast_forward(4 * HOUR);
    f.run("silence web 1h");
    f.run("silence ops 2h from=2035-01-01T03:30 tz=UTC");
    f.run("silence ops 1h from=09:00 tz=UTC");
    world.advance(5 * SECOND);
    world.jump_clock(-3 * 3_600);
    world.advance(5 * SECOND);
    assert_eq!(
        periods(&mut f),
        [
            "01T01:00 01T02:00",
            "01T03:30 01T05:30",
            "01T09:00 01T10:00"
        ]
    );
    assert!(f.run("oncall ops")["silenced_until"].is_null());
}

fn members_silence_at_most_a_day(world: &World) {
    let mut f = Fixture::new(world.hub().start());
    let mut root = f.account("root", "role=admin");
    let mut ann = f.account("ann", "can=read-write=>");
    let mut bob = f.account("bob", "can=read-write=>");
    root.call("silence > 30d").ok();
    ann.call("silence ops.db 1d").ok();
    ann.call("silence ops.db 12h from=2035-01-02T02:00Z").ok();
    for arguments in [
        "> 1m",
        "*.db 1m",
        "web 25h",
        "ops.db 10m from=2035-01-02T00:30Z",
        "ops.* 13h from=2035-01-02T14:00Z",
    ] {
        assert_eq!(
            bob.call(&format!("silence {arguments}")).code(),
            "not-allowed"
        );
    }
    bob.call("silence ops.* 12h from=2035-01-02T14:00Z").ok();

    f.run("account delete ann");
    assert_eq!(periods(&mut f), ["02T14:00 03T02:00", "01T00:00 31T00:00"]);

    for day in [3, 5, 7] {
        bob.call(&format!("silence web 1d from=2035-02-0{day}T00:00Z"))
            .ok();
    }
    assert_eq!(bob.call("silence web 1h").code(), "not-allowed");

    // What only an admin may set ends with the role.
    root.call("silence db 1h").ok();
    f.run("account add other role=admin");
    let warning = f.run("account change root role=member")["warning"].to_string();
    assert!(
        warning.contains("silence/> was lifted") && !warning.contains("silence/db"),
        "{warning}"
    );
}

fn silence_ends_that_of_another_only_on_purpose(world: &World) {
    let mut f = Fixture::new(world.hub().start());
    let mut ann = f.account("ann", "role=admin");
    let mut bob = f.account("bob", "role=member");
    ann.call("silence backups 7d away for repair").ok();
    let week = "01T00:00 08T00:00";
    world.advance(SECOND);

    for length in ["2h", "30m"] {
        let reply = bob.call(&format!("silence backups {length}"));
        assert!(reply.json().to_string().contains("that ann set until"));
    }
    assert_eq!(periods(&mut f), ["01T00:00 01T00:30", week]);
    assert_eq!(
        f.operator.call("silence backups off").code(),
        "bad-argument"
    );
    let reply = bob.call("silence backups off");
    assert!(reply.json().to_string().contains("that ann set until"));
    assert_eq!(bob.call("silence backups off").code(), "bad-argument");
    assert_eq!(periods(&mut f), [week]);

    let shortened = ann.call("silence backups 1h");
    assert_eq!(shortened.json()["silences"][0]["reason"], "away for repair");
    assert!(text(&shortened.json()["summary"]).ends_with("; kept its reason"));
    assert_eq!(periods(&mut f), ["01T00:00 01T01:00"]);
    bob.call("silence backups off by=ann").ok();
    assert!(periods(&mut f).is_empty());

    // Two people may plan the same start.
    ann.call("silence backups 4h from=05:00 tz=UTC").ok();
    bob.call("silence backups 1h from=05:00 tz=UTC").ok();
    assert_eq!(periods(&mut f), ["01T05:00 01T06:00", "01T05:00 01T09:00"]);
    bob.call("silence backups off from=05:00 tz=UTC").ok();
    assert_eq!(periods(&mut f), ["01T05:00 01T09:00"]);
    f.run("silence backups off from=05:00 tz=UTC");
    assert!(periods(&mut f).is_empty());
}

fn silence_is_announced_to_those_whom_it_affects(world: &World) {
    let mut f = Fixture::new(world.hub().start());
    let mut root = f.account("root", "role=admin");
    let mut ann = f.account("ann", "can=read-write=>");
    let mut bob = f.account("bob", "can=read=ops.>");
    let mut eve = f.account("eve", "can=read=web");
    root.call("private create ops.secret ann").ok();
    for (client, channel) in [
        (&mut root, "ops.db"),
        (&mut bob, "ops.>"),
        (&mut eve, "web"),
    ] {
        let reply = client.call(&format!("conversation add {channel}"));
        let changes = reply.json()["changes"].as_str().unwrap().to_owned();
        client.call(&format!("subscribe {changes}")).ok();
    }
    let changes = |client: &mut Client| -> Vec<Value> {
        let events = client.drain_events();
        let changes = events.iter().map(|event| event.json["data"].clone());
        changes
            .filter(|change| change["change"] == "silence")
            .collect()
    };

    ann.call("silence ops.secret 1h").ok();
    assert_eq!(changes(&mut root).len(), 1);
    for _ in 0..2 {
        ann.call("silence ops.db 1h from=05:00 tz=UTC upgrade").ok();
    }
    let silence = f.run("silences")["silences"][1].clone();
    let mut expected = json!({
        "change": "silence", "channel": "ops.db", "by": "ann", "reason": "upgrade",
        "since": silence["since"], "until": silence["until"],
    });
    assert_eq!(changes(&mut root), [expected.clone()]);
    expected["by"] = "(hidden)".into();
    assert_eq!(changes(&mut bob), [expected.clone()]);

    f.run("ban ann");
    expected["by"] = "the operator".into();
    expected.as_object_mut().unwrap().remove("until");
    assert_eq!(changes(&mut bob), [expected]);
    assert!(changes(&mut eve).is_empty());
    assert_eq!(f.operator.call("history ops.db").code(), "no-such-channel");
}

fn recurring_silence_holds_pages_during_its_hours(world: &World) {
    let mut f = Fixture::with_accounts(world.hub());
    let pager = f.pager("ops", "pager", "repeat=1d");
    let silence = r#"silence ops forever hours="Mon,Wed 2-4" tz=Europe/Berlin"#;
    let mut ann = f.account("ann", "role=member");
    ann.call("create ops").ok();
    assert_eq!(ann.call(silence).code(), "not-allowed");
    f.run(silence);
    assert_eq!(periods(&mut f), ["01T01:00 01T03:00"]);

    world.fast_forward(2 * HOUR);
    for (day, is_held) in [("mon", true), ("tue", false), ("wed", true)] {
        f.run(&format!("alert open ops key={day} backup runs"));
        assert_eq!(f.pages(&pager).len(), usize::from(!is_held), "{day}");
        world.fast_forward(HOUR + MINUTE);
        assert_eq!(f.pages(&pager).len(), usize::from(is_held), "{day}");
        f.run(&format!("alert ack ops {day}"));
        world.fast_forward(23 * HOUR - MINUTE);
    }
    assert_eq!(periods(&mut f), ["08T01:00 08T03:00"]);
    f.run(r#"silence ops off hours="Mon,Wed 2-4""#);
    assert!(periods(&mut f).is_empty());
}
