//! A restore drill sends nothing, and says so.

use crate::fixture::Fixture;
use hubbub_simulation::{DatabaseFault, MINUTE, Receiver, World, simulate};

simulate!(
    drill_sends_nothing_and_keeps_its_pages,
    every_page_shows_the_drill,
);

fn drill_sends_nothing_and_keeps_its_pages(world: &World) {
    let mut f = Fixture::with_accounts(world.hub());
    f.contact("root", "root", "");
    f.webhook("logs", "route", "");
    let pager = f.pager("ops", "pager", "");
    world.advance(MINUTE);
    f.hub.stop();
    Receiver.take("root");

    let args = ["--drill", "--watchdog", &Receiver.url("dog")];
    let mut f = Fixture::start(world.hub().args(args));
    f.run("alert open ops key=db priority=5 down");
    f.run("publish logs hello");
    let test = f.run("contact test person=root").to_string();
    assert!(test.contains("not sent, because this is a drill"), "{test}");
    world.advance(5 * MINUTE);
    world.set_database_fault(Some(DatabaseFault::Down));
    world.advance(MINUTE);
    world.set_database_fault(None);
    world.advance(MINUTE);

    for path in ["root", "route", "pager", "dog"] {
        assert!(Receiver.take(path).is_empty(), "{path}");
    }
    let health = f.hub.http("GET /v1/health/paging", &[], "");
    assert_eq!(health.status, 503);
    assert!(health.body.contains("this is a drill"));
    f.hub.stop();

    let f = Fixture::start(world.hub());
    assert_eq!(f.next(&pager).json()["alert"]["key"], "db");
    Receiver.next("route");
}

fn every_page_shows_the_drill(world: &World) {
    let mut f = Fixture::with_accounts(world.hub().args(["--base-url", "https://hub.example.org"]));
    f.run("provider set twilio http://AC1:secret@127.0.0.1:8080 from=+12025550100");
    f.run("contact add person=root sms:+12025550142");
    f.run("policy set ops channels=ops person:root");
    f.run("alert open ops key=db priority=5 down");
    world.advance(MINUTE);
    let texts = Receiver.take("2010-04-01/Accounts/AC1/Messages.json");
    let mut fields = texts.iter().flat_map(|it| form_urlencoded::parse(&it.body));
    let (_, page) = fields
        .find(|(_, value)| value.contains("/v1/ack/"))
        .unwrap();
    let link = &page[page.find("/v1/ack/").unwrap()..];
    assert_eq!(f.hub.http(&format!("GET {link}"), &[], "").status, 200);

    let shows_drill = |f: &Fixture| {
        ["/", "/ops", link, "/v1/ack/unknown"].map(|path| {
            let page = f
                .hub
                .http(&format!("GET {path}"), &["Accept: text/html"], "");
            page.body.contains("This is a drill.")
        })
    };
    assert_eq!(shows_drill(&f), [false; 4]);

    f.hub.stop();
    let f = Fixture::start(world.hub().args(["--drill"]));
    assert_eq!(shows_drill(&f), [true; 4]);
}
