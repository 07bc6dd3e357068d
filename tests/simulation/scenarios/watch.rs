//! The `watch` command.

use crate::fixture::{Fixture, NOTHING, text};
use hubbub_simulation::{DatabaseFault, MINUTE, SECOND, World, simulate};
use hubbub_tests::Client;
use std::collections::BTreeSet;

simulate!(
    changes_on_any_server_are_announced,
    only_watched_kinds_are_announced,
    clients_are_announced_without_the_database,
);

/// Returns the kinds that are announced within three seconds.
fn changes(world: &World, client: &mut Client) -> Vec<String> {
    world.advance(3 * SECOND);
    let mut kinds = BTreeSet::new();
    for event in client.drain_events() {
        if event.json["code"] == "changed" {
            kinds.extend(text(&event.json["message"]).split(' ').map(str::to_owned));
        }
    }
    kinds.into_iter().collect()
}

fn changes_on_any_server_are_announced(world: &World) {
    let mut f = Fixture::with_accounts(world.hub());
    let mut ann = f.account("ann", "role=member");
    let mut beta = Fixture::start(world.hub_named("beta"));
    ann.call("watch accounts alerts channels clients edits monitors paging schedules")
        .ok();
    beta.run("create notes");
    let id = text(&beta.run("publish notes tpyo")["id"]);
    changes(world, &mut ann);

    for (command, kind) in [
        ("subscribe ops", "clients"),
        ("unsubscribe ops", "clients"),
        ("create ops Release day", "channels"),
        ("account add bob", "accounts"),
        (&format!("edit notes {id} typo"), "edits"),
        ("schedule ops 10s stand-up", "schedules"),
        ("alert open ops key=a fire", "alerts"),
        ("alert ack ops key=a", "alerts"),
        ("alert resolve ops key=a", "alerts"),
        ("silence ops 1h", "paging"),
        ("silence ops off", "paging"),
        ("monitor add backup every=5s grace=1s", "monitors"),
    ] {
        beta.run(command);
        let kinds = changes(world, &mut ann);
        assert!(kinds.contains(&kind.to_owned()), "{command}: {kinds:?}");
    }
    world.advance(3 * SECOND);
    assert!(changes(world, &mut ann).contains(&"monitors".to_owned()));

    world.advance(MINUTE);
    changes(world, &mut ann);
    beta.run("publish ops just a message");
    assert_eq!(changes(world, &mut ann), NOTHING);
    beta.hub.kill();
    world.advance(10 * SECOND);
    assert!(changes(world, &mut ann).contains(&"clients".to_owned()));
}

fn only_watched_kinds_are_announced(world: &World) {
    let mut f = Fixture::with_accounts(world.hub());
    let mut ann = f.account("ann", "role=member");
    assert_eq!(ann.call("watch alarms").code(), "bad-argument");
    ann.call("watch alerts").ok();
    f.run("alert open ops key=a fire");
    assert_eq!(changes(world, &mut ann), ["alerts"]);
    f.run("topic ops Release day");
    assert_eq!(changes(world, &mut ann), NOTHING);
    ann.call("watch").ok();
    f.run("alert resolve ops key=a");
    assert_eq!(changes(world, &mut ann), NOTHING);
}

fn clients_are_announced_without_the_database(world: &World) {
    let mut f = Fixture::with_accounts(world.hub());
    let mut ann = f.account("ann", "role=member");
    ann.call("watch alerts clients").ok();
    f.run("alert open ops key=a fire");
    changes(world, &mut ann);

    world.set_database_fault(Some(DatabaseFault::Down));
    assert_eq!(changes(world, &mut ann), NOTHING);
    f.run("subscribe builds");
    assert_eq!(changes(world, &mut ann), ["clients"]);
}
