//! Escalation policies: which one an alert follows, whom it pages, and whom it skips.

use crate::fixture::{Fixture, NOTHING, device, summary, text};
use hubbub_simulation::{HOUR, MINUTE, Receiver, SECOND, World, simulate};
use hubbub_tests::environment::receiver::Response;
use serde_json::json;

simulate!(
    default_policy_pages_whoever_is_an_admin,
    alert_follows_the_most_specific_policy_that_matches,
    open_alert_changes_its_policy_with_the_hours_and_its_priority,
    unreachable_steps_are_skipped_at_once_and_named,
    step_whose_methods_fail_or_are_gone_escalates_at_once,
    step_that_started_early_says_why_and_keeps_repeating,
    silence_only_pauses_an_escalation,
    hanging_test_delays_no_other_command,
    tests_of_an_admin_cannot_occupy_every_thread,
    delay_of_a_method_applies_only_while_an_earlier_one_works,
    step_escalates_when_its_quiet_hours_begin,
    everybody_is_paged_again_after_the_last_step,
    repeat_that_coincides_with_a_step_pages_once,
    alert_escalates_when_its_person_loses_access,
    new_account_inherits_nothing_from_its_name,
    paging_outlives_the_admin_who_set_it_up,
    private_channel_pages_its_members_and_tells_outsiders_nothing,
    paged_reader_may_acknowledge_but_a_follower_may_not,
    page_rings_in_open_clients_on_any_server,
);

const OPENED: [&str; 1] = ["alert.opened fire"];
const ESCALATED: [&str; 1] = ["alert.escalated fire"];

fn default_policy_pages_whoever_is_an_admin(world: &World) {
    let mut f = Fixture::with_accounts(world.hub());
    let root = f.contact("root", "root", "");
    let ann = f.person("ann");
    assert_eq!(f.run("alert open ops fire")["alert"]["policy"], "default");
    assert_eq!(f.pages(&root), OPENED);
    assert_eq!(f.pages(&ann), NOTHING);

    f.run("account change ann role=admin");
    f.run("account change root role=member");
    world.advance(6 * SECOND);
    assert_eq!(f.pages(&ann), OPENED);
    world.fast_forward(6 * MINUTE);
    assert_eq!(f.pages(&ann), ["alert.repeated fire"]);
    assert_eq!(f.pages(&root), NOTHING);
    f.run("alert ack ops");

    f.run("policy set default priority=4 person:root");
    let minor = f.run("alert open web priority=3 smoke");
    assert_eq!(minor["alert"]["paging"], "below-priority");
    f.run("alert open db fire");
    assert_eq!(f.pages(&root), OPENED);
    assert_eq!(f.pages(&ann), NOTHING);

    f.run("policy delete default");
    world.advance(2 * SECOND);
    assert_eq!(f.pages(&ann), ["alert.opened fire", "alert.opened smoke"]);
}

fn alert_follows_the_most_specific_policy_that_matches(world: &World) {
    let mut f = Fixture::start(world.hub());
    let pagers = [
        f.pager("ops.>", "deep", ""),
        f.pager("ops.*", "hosts", ""),
        f.pager("ops.db", "urgent", "priority=5"),
        f.pager("ops.web", "monday", r#"hours="Mon 0-1" tz=UTC"#),
        // The simulation starts on Sunday evening in New York.
        f.pager(
            "ops.mail",
            "later",
            r#"hours="Mon 0-1" tz=America/New_York"#,
        ),
    ];
    for (channel, priority, expected) in [
        ("ops.db.disk", 5, "deep"),
        ("ops.db", 4, "hosts"),
        ("ops.db", 5, "urgent"),
        ("ops.web", 4, "monday"),
        ("ops.mail", 4, "hosts"),
    ] {
        let preview = f.run(&format!("oncall {channel} priority={priority}"));
        assert_eq!(preview["policies"][0]["name"], expected);
        f.run(&format!(
            "alert open {channel} key={priority} priority={priority} fire"
        ));
        for pager in &pagers {
            let count = usize::from(pager.path == expected);
            assert_eq!(f.sent(pager).len(), count, "{channel}: {}", pager.path);
        }
    }
}

fn open_alert_changes_its_policy_with_the_hours_and_its_priority(world: &World) {
    let mut f = Fixture::start(world.hub());
    let night = f.pager("ops", "night", "repeat=1d");
    let day = f.pager("ops", "day", "repeat=25m hours=1-2 tz=UTC");
    let urgent = f.pager("ops", "urgent", "priority=5");
    f.run("alert open ops key=a fire");
    assert_eq!(f.sent(&night), OPENED);

    world.fast_forward(HOUR - MINUTE);
    assert_eq!(f.sent(&day), NOTHING);
    world.fast_forward(MINUTE + 2 * SECOND);
    assert_eq!(f.sent(&day), OPENED);
    world.fast_forward(2 * HOUR);
    assert_eq!(f.sent(&day), ["alert.repeated fire"; 2]);
    assert_eq!(f.alert("ops", "a")["policy"], "night");
    assert_eq!(f.sent(&night), OPENED);

    f.run("alert open ops key=a priority=5 fire");
    assert_eq!(f.sent(&urgent), OPENED);
    f.run("alert resolve ops");
    for pager in [&night, &day, &urgent] {
        assert_eq!(f.sent(pager), ["alert.resolved fire"]);
    }
}

fn unreachable_steps_are_skipped_at_once_and_named(world: &World) {
    let mut f = Fixture::with_accounts(world.hub());
    let [ann, bob, denied] = ["ann", "bob", "denied"].map(|name| f.person(name));
    f.run("deny denied ops");
    for name in ["absent", "asleep", "picky"] {
        f.run(&format!("account add {name} role=member"));
    }
    f.contact("asleep", "asleep", "hours=8-22 tz=UTC");
    f.contact("picky", "picky", "priority=5");
    f.run("rotation set future ann from=2036-01-01T09:00 tz=UTC");
    f.run("rotation set office ann hours=9-17 tz=UTC");
    f.run(
        "policy set ops channels=ops repeat=1h person:absent,person:denied \
         5m=person:asleep,person:picky 10m=rotation:future,rotation:office 15m=person:ann \
         20m=person:bob",
    );

    let steps = &f.run("oncall ops")["policies"][0]["steps"];
    let starts = [0, 1, 2, 3, 4].map(|index| steps[index]["starts_s"].clone());
    assert_eq!(starts, [0, 0, 0, 0, 1200]);
    f.run("alert open ops key=a fire");
    assert_eq!(f.pages(&ann), ESCALATED);
    assert_eq!(
        f.skipped("ops", "a"),
        [
            "absent no-contact-method",
            "denied cannot-read",
            "asleep quiet-hours",
            "picky below-priority",
            "rotation:future nobody-on-call",
            "rotation:office off-hours",
        ]
    );

    world.fast_forward(19 * MINUTE);
    assert_eq!(f.pages(&bob), NOTHING);
    world.fast_forward(2 * MINUTE);
    assert_eq!(f.pages(&bob), ESCALATED);
    assert_eq!(f.pages(&denied), NOTHING);
}

fn step_whose_methods_fail_or_are_gone_escalates_at_once(world: &World) {
    let mut f = Fixture::with_accounts(world.hub());
    let backup = f.person("backup");
    for (name, response, patience) in [
        ("error", Response::Status(500), 2 * SECOND),
        ("busy", Response::RetryAfter(3_600), 2 * SECOND),
        ("hanging", Response::Hold, 17 * SECOND),
        ("ended", Response::Status(410), 2 * SECOND),
        ("expired", Response::Status(404), 2 * SECOND),
    ] {
        f.run(&format!("account add {name} role=member"));
        let mut target = Receiver.url(name);
        if name == "expired" {
            target = device(&target);
        }
        f.run(&format!("contact add person={name} {target}"));
        Receiver.respond(name, response);
        f.run(&format!(
            "policy set {name} channels={name} person:{name} 30m=person:backup"
        ));

        f.run(&format!("alert open {name} key=a fire"));
        world.advance(patience);
        assert_eq!(f.pages(&backup), ESCALATED, "{name}");
        let first = &f.alert(name, "a")["deliveries"][0];
        assert!(
            first["person"] == name && first["error"].is_string(),
            "{first}"
        );
    }
    for name in ["ended", "expired"] {
        assert_eq!(f.skipped(name, "a"), [format!("{name} no-contact-method")]);
    }
}

fn step_that_started_early_says_why_and_keeps_repeating(world: &World) {
    let mut f = Fixture::start(world.hub());
    Receiver.respond("first", Response::Status(500));
    let [first, second] = ["first", "second"].map(|path| Receiver.url(path));
    f.run(&format!(
        "policy set ops channels=ops repeat=5m {first} 1h=slack:{second}"
    ));
    f.run("alert open ops key=a fire");
    let page = Receiver.next("second").json();
    assert!(
        text(&page["text"]).contains("those before you cannot be reached"),
        "{page}"
    );
    let policies = f.run("oncall ops");
    let error = &policies["policies"][0]["steps"][0]["recipients"][0]["last_error"];
    assert!(text(error).contains("500"), "{policies}");

    Receiver.respond("first", Response::OK);
    world.fast_forward(11 * MINUTE);
    assert_eq!(Receiver.take("second").len(), 2);
}

fn silence_only_pauses_an_escalation(world: &World) {
    let mut f = Fixture::with_accounts(world.hub());
    let [ann, bob] = ["ann", "bob"].map(|name| f.person(name));
    let token = f.token("ann");
    f.run("policy set ops channels=ops repeat=1d person:ann 10m=person:bob");
    f.run("alert open ops key=a fire");
    for (length, is_lifted) in [("2s", false), ("1h", false), ("5h", true)] {
        assert_eq!(f.pages(&ann), OPENED);
        world.fast_forward(2 * MINUTE);
        f.login(&token).call(&format!("silence ops {length}")).ok();
        world.advance(3 * SECOND);
        assert_eq!(f.skipped("ops", "a").last().unwrap(), "ann silenced");
        if length != "2s" {
            world.fast_forward(HOUR);
        }
        if is_lifted {
            f.run("silence ops off");
        }
    }
    world.fast_forward(3 * MINUTE);
    assert_eq!(f.pages(&bob), NOTHING);
    world.fast_forward(2 * MINUTE);
    assert_eq!(f.pages(&bob), ESCALATED);
}

fn hanging_test_delays_no_other_command(world: &World) {
    let mut f = Fixture::start(world.hub());
    f.pager("ops", "hanging", "");
    Receiver.respond("hanging", Response::Hold);
    let socket = f.operator.socket();
    socket.send(r#"{"op":"policy","action":"test","name":"hanging","id":1}"#.to_owned() + "\n");
    socket.send(r#"{"op":"ping","id":2}"#.to_owned() + "\n");
    for expected in ["pong", "timed out"] {
        let line = socket.line_within(MINUTE).flatten().unwrap();
        assert!(line.contains(expected), "{line}");
    }
}

fn tests_of_an_admin_cannot_occupy_every_thread(world: &World) {
    let mut f = Fixture::start(world.hub());
    f.pager("ops", "hanging", "");
    Receiver.respond("hanging", Response::Hold);
    let socket = f.operator.socket();
    for id in 0..=100 {
        let test = json!({"op": "policy", "action": "test", "name": "hanging", "id": id});
        socket.send(format!("{test}\n"));
    }
    for expected in std::iter::once("too-many").chain(["timed out"; 100]) {
        let line = socket.line_within(MINUTE).flatten().unwrap();
        assert!(line.contains(expected), "{line}");
    }
    f.run("policy test hanging");
}

fn delay_of_a_method_applies_only_while_an_earlier_one_works(world: &World) {
    let mut f = Fixture::with_accounts(world.hub());
    let [phone, backup] = ["ann", "backup"].map(|name| f.person(name));
    let pager = f.contact("ann", "pager", "after=3m");
    f.run("policy set ops channels=ops repeat=1h 1m=person:ann 30m=person:backup");
    f.run("alert open ops key=a fire");
    world.fast_forward(4 * MINUTE - 5 * SECOND);
    assert_eq!(f.pages(&phone), ESCALATED);
    assert_eq!(f.pages(&pager), NOTHING);
    world.advance(10 * SECOND);
    assert_eq!(f.pages(&pager), ESCALATED);

    f.respond(&phone, Response::Status(500));
    f.run("alert open ops key=b fire");
    world.fast_forward(MINUTE + 3 * SECOND);
    assert_eq!(f.pages(&pager), ESCALATED);

    f.run(&format!("contact delete {}", phone.id));
    f.run("alert open ops key=c fire");
    world.fast_forward(MINUTE + 3 * SECOND);
    assert_eq!(f.pages(&pager), ESCALATED);
    assert_eq!(f.pages(&backup), NOTHING);
}

fn step_escalates_when_its_quiet_hours_begin(world: &World) {
    let mut f = Fixture::with_accounts(world.hub());
    let root = f.contact("root", "root", "hours=20:00-00:10 tz=UTC");
    let backup = f.person("backup");
    f.run("policy set ops channels=ops repeat=1h admins 30m=person:backup");
    f.run("alert open ops key=a fire");
    assert_eq!(f.pages(&root), OPENED);
    world.fast_forward(11 * MINUTE);
    assert_eq!(f.pages(&backup), ESCALATED);
    assert_eq!(f.skipped("ops", "a"), ["root quiet-hours"]);
}

fn everybody_is_paged_again_after_the_last_step(world: &World) {
    let mut f = Fixture::start(world.hub());
    let steps = [("0s", "first"), ("3m", "second"), ("6m", "last")];
    let pagers = f.escalation("ops", "repeat=10m", steps);
    f.run("alert open ops fire");
    world.fast_forward(7 * MINUTE);
    for (pager, expected) in pagers.iter().zip([OPENED, ESCALATED, ESCALATED]) {
        assert_eq!(f.sent(pager), expected);
    }

    world.fast_forward(20 * MINUTE);
    f.run("alert ack ops");
    world.fast_forward(HOUR);
    for pager in &pagers {
        assert_eq!(f.sent(pager), ["alert.repeated fire"; 2]);
    }
}

fn repeat_that_coincides_with_a_step_pages_once(world: &World) {
    let mut f = Fixture::with_accounts(world.hub());
    let ann = f.person("ann");
    f.run("policy set ops channels=ops repeat=10m person:ann 10m=person:ann");
    f.run("alert open ops fire");
    assert_eq!(f.pages(&ann), OPENED);
    for _ in 0..2 {
        world.fast_forward(10 * MINUTE + 5 * SECOND);
        assert_eq!(f.pages(&ann).len(), 1);
    }
}

fn alert_escalates_when_its_person_loses_access(world: &World) {
    let mut f = Fixture::with_accounts(world.hub());
    for (name, change, obstacle) in [
        ("ann", "account delete ann", "deleted"),
        ("bob", "deny bob bob", "cannot-read"),
        ("dan", "ban dan for=10m", "banned"),
    ] {
        let phone = f.person(name);
        let url = Receiver.url(&format!("{name}-backup"));
        f.run(&format!(
            "policy set {name} channels={name} repeat=2m person:{name} 1h={url}"
        ));
        f.run(&format!("alert open {name} key=a fire"));
        assert_eq!(f.pages(&phone), OPENED);

        f.run(change);
        world.advance(7 * SECOND);
        assert_eq!(
            Receiver.take(&format!("{name}-backup")).len(),
            1,
            "{change}"
        );
        assert_eq!(f.skipped(name, "a"), [format!("{name} {obstacle}")]);
        world.fast_forward(3 * MINUTE);
        assert_eq!(f.pages(&phone), NOTHING);
    }

    // The ban expires.
    world.fast_forward(8 * MINUTE);
    assert_eq!(summary(&Receiver.next("dan")), "alert.repeated fire");
}

fn new_account_inherits_nothing_from_its_name(world: &World) {
    let mut f = Fixture::with_accounts(world.hub());
    let old = f.person("ann");
    f.run("rotation set ops ann tz=UTC");
    f.run("policy set ops channels=ops person:ann,rotation:ops");
    f.run("alert open ops key=a fire");
    assert_eq!(f.pages(&old), OPENED);

    f.run("account delete ann");
    let mut ann = f.account("ann", "can=read=ops correct-horse");
    assert_eq!(ann.call("contacts").json()["contacts"], json!([]));
    let new = f.contact("ann", "new", "");
    world.fast_forward(6 * MINUTE);
    assert_eq!([f.pages(&old), f.pages(&new)], [NOTHING; 2]);
    assert_eq!(f.alert("ops", "a")["paging"], "nobody");
    for command in ["alert ack ops a", "rotation override ops"] {
        assert_eq!(ann.call(command).code(), "not-allowed", "{command}");
    }

    f.run("policy set ops person:ann");
    world.advance(2 * SECOND);
    assert_eq!(f.pages(&new), OPENED);
    ann.call("alert ack ops a").ok();
}

fn paging_outlives_the_admin_who_set_it_up(world: &World) {
    let mut f = Fixture::with_accounts(world.hub());
    let mut eve = f.account("eve", "role=admin");
    f.run("account add ann role=member");
    let [phone, pager, chat] = ["phone", "pager", "chat"].map(|path| Receiver.url(path));
    for command in [
        &format!("contact add person=ann {phone}"),
        "rotation set ops ann tz=UTC",
        &format!("policy set ops channels=ops rotation:ops,{pager}"),
        &format!("route add ops {chat}"),
    ] {
        eve.call(command).ok();
    }

    for change in ["account change eve role=member", "account delete eve"] {
        for command in [&*format!("{change} dry_run=on"), change] {
            let warning = text(&f.run(command)["warning"]);
            assert!(warning.contains("keeps working"), "{warning}");
        }
        f.run(&format!("alert open ops {change}"));
        world.advance(SECOND);
        for path in ["phone", "pager", "chat"] {
            let last = Receiver.take(path).pop().unwrap();
            assert_eq!(summary(&last), format!("alert.opened {change}"));
        }
    }
}

fn private_channel_pages_its_members_and_tells_outsiders_nothing(world: &World) {
    let mut f = Fixture::with_accounts(world.hub());
    let [ann, bob] = ["ann", "bob"].map(|name| f.person(name));
    let mut owner = f.account("owner", "role=member");
    owner.call("private create hr.merger ann").ok();
    let url = Receiver.url("outside");
    f.run(&format!(
        "policy set hr channels=hr.> person:bob 10m=person:ann,{url}"
    ));

    owner
        .call("alert open hr.merger key=acme title=takeover fire")
        .ok();
    assert_eq!(f.pages(&ann), ESCALATED);
    owner.call("alert resolve hr.merger acme").ok();
    for _ in ["page", "resolution"] {
        let body = Receiver.next("outside").json().to_string();
        assert!(body.contains("An alert in a private channel"), "{body}");
        for secret in ["merger", "acme", "takeover", "fire", "owner"] {
            assert!(!body.contains(secret), "{body}");
        }
    }
    assert_eq!(f.pages(&bob), NOTHING);
    let alert = owner.call("alerts hr.merger acme").json()["alerts"][0].clone();
    assert_eq!(alert["skipped"][0]["recipient"], "bob");

    f.run("policy set hr channels=hr.>,hr.merger");
    owner.call("alert open hr.merger fire").ok();
    assert_eq!([summary(&Receiver.next("outside"))], ESCALATED);
}

fn paged_reader_may_acknowledge_but_a_follower_may_not(world: &World) {
    let mut f = Fixture::with_accounts(world.hub());
    let [mut paged, mut later, mut follower] =
        ["paged", "later", "follower"].map(|name| f.account(name, "can=read=ops"));
    let phones = ["paged", "later", "follower"].map(|name| f.contact(name, name, ""));
    follower.call("conversation add ops notify=all").ok();
    f.run("policy set ops channels=ops person:paged 10m=person:later");
    f.run("alert open ops key=a fire");
    assert_eq!(f.pages(&phones[2]), OPENED);

    for reader in [&mut follower, &mut later] {
        assert_eq!(reader.call("alert ack ops a").code(), "not-allowed");
    }
    assert_eq!(paged.call("alert resolve ops a").code(), "not-allowed");
    let acked = paged.call("alert ack ops a");
    assert_eq!(acked.json()["alert"]["acked_by"], "paged");
}

fn page_rings_in_open_clients_on_any_server(world: &World) {
    let mut f = Fixture::with_accounts(world.hub());
    let mut beta = Fixture::start(world.hub_named("beta"));
    f.person("ann");
    f.person("later");
    f.run("account add deviceless can=read=ops correct-horse");
    f.run("account add denied can=read=other correct-horse");
    let mut clients = ["ann", "deviceless", "denied", "later"].map(|name| {
        let token = beta.token(name);
        let mut client = beta.login(&token);
        let changes = text(&client.call("conversations").json()["changes"]);
        client.call(&format!("subscribe {changes}")).ok();
        client
    });
    f.run("policy set ops channels=ops person:ann,person:deviceless,person:denied 3m=person:later");
    world.advance(SECOND);
    let id = f.run("alert open ops key=a fire")["alert"]["id"].clone();

    for (wait, expected) in [(3 * SECOND, [1, 1, 0, 0]), (3 * MINUTE, [0, 0, 0, 1])] {
        world.advance(wait);
        let counts = clients.each_mut().map(|client| {
            let events = client.drain_events();
            for page in events.iter().map(|event| event.get("data")) {
                let shown = json!([page["change"], page["alert_id"], page["summary"]]);
                assert_eq!(shown, json!(["paged", id, "fire"]));
            }
            events.len()
        });
        assert_eq!(counts, expected);
    }

    // Having rung there is having been paged.
    clients[1].call("alert ack ops a").ok();
}
