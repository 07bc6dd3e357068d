//! The calendar feed: its URL, and what it shows to whom.

use crate::fixture::Fixture;
use hubbub_simulation::{DAY, World, simulate};
use hubbub_tests::Client;

simulate!(
    feed_ends_when_it_is_revoked,
    feed_shows_what_its_account_may_see,
);

/// Returns the path of the feed of a client's account.
fn create(client: &mut Client) -> String {
    let reply = client.call("calendar create");
    let url = reply.json()["url"].as_str().unwrap();
    url[url.find("/v1/calendar/").unwrap()..].to_owned()
}

fn status(f: &Fixture, path: &str) -> u32 {
    f.hub.http(&format!("GET {path}"), &[], "").status
}

/// Returns the values of a property in a feed.
fn values(f: &Fixture, path: &str, property: &str) -> Vec<String> {
    let response = f.hub.http(&format!("GET {path}"), &[], "");
    assert_eq!(response.status, 200, "{}", response.body);
    let values = response
        .body
        .lines()
        .filter_map(|line| line.strip_prefix(property)?.strip_prefix(':'));
    values.map(str::to_owned).collect()
}

fn feed_ends_when_it_is_revoked(world: &World) {
    let mut f = Fixture::new(world.hub().start());
    f.run("account add root role=admin");
    let mut ann = f.account("ann", "can=read=> correct-horse");
    let token = f.run("token create ann can=read=ops")["token"].clone();
    let mut restricted = f.login(token.as_str().unwrap());
    assert_eq!(restricted.call("calendar create").code(), "not-allowed");

    let first = create(&mut ann);
    assert_eq!(create(&mut ann), first);
    assert_eq!(restricted.call("calendar delete").code(), "not-allowed");
    assert_eq!(status(&f, &first), 200);
    ann.call("calendar delete").ok();
    ann.call("calendar delete").ok();
    assert_ne!(create(&mut ann), first);
    assert_eq!(status(&f, &first), 404);

    for commands in [
        &["ban ann", "unban ann"][..],
        &["account change ann battery-staple"],
        &["account delete ann", "account add ann can=read=>"],
    ] {
        let token = f.run("token create ann")["token"].clone();
        let path = create(&mut f.login(token.as_str().unwrap()));
        assert_eq!(status(&f, &path), 200);
        for command in commands {
            f.run(command);
            assert_eq!(status(&f, &path), 404, "{command}");
        }
    }
}

fn feed_shows_what_its_account_may_see(world: &World) {
    let mut f = Fixture::new(world.hub().start());
    let all = create(&mut f.account("root", "role=admin"));
    let limited = create(&mut f.account("ann", "can=read=ops correct-horse"));
    f.run("rotation set ops from=00:00 tz=UTC ann root");
    f.run("rotation set hourly every=1h from=00:00 tz=UTC root");

    let ops = format!("{all}?rotation=OPS");
    assert_eq!(
        values(&f, &ops, "SUMMARY")[..2],
        ["ann on call for ops", "root on call for ops"]
    );
    assert_eq!(
        values(&f, &format!("{limited}?rotation=ops"), "SUMMARY")[1],
        "(hidden) on call for ops"
    );
    assert_eq!(
        values(&f, &format!("{limited}?person=ann"), "SUMMARY"),
        ["ann on call for ops"; 27]
    );
    assert_eq!(status(&f, &format!("{limited}?person=root")), 404);
    assert_eq!(status(&f, &format!("{all}?rotation=web")), 400);
    assert_eq!(
        values(&f, &format!("{all}?rotation=hourly"), "UID").len(),
        1_101
    );

    // The past leaves the feed, and the other shifts keep their identity.
    let uids = values(&f, &ops, "UID");
    world.suspend(40 * DAY);
    assert_eq!(values(&f, &ops, "DTSTART")[0], "20350108T000000Z");
    assert_eq!(values(&f, &ops, "UID")[..uids.len() - 1], uids[1..]);
}
