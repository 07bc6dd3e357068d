//! The pages of probes that could not be sent at once, as when the hub has lost its uplink.

use crate::fixture::{Fixture, NOTHING, Webhook, text};
use hubbub_simulation::{MINUTE, Receiver, SECOND, World, simulate};
use hubbub_tests::environment::receiver::Response;
use serde_json::Value;

simulate!(
    what_has_ended_is_told_once,
    site_that_is_still_down_pages,
    site_that_is_back_when_its_silence_ends_pages_nobody,
    route_to_a_program_gets_every_event,
    failure_of_a_job_that_has_ended_meanwhile_is_told,
    site_that_is_recovering_does_not_page_again,
    target_that_works_again_is_not_reported_while_pages_wait_for_checks,
);

const SITES: [&str; 6] = ["s1", "s2", "s3", "s4", "s5", "s6"];

/// Makes all sites and the `hook` fail for four minutes. They are checked at different times.
fn lose_uplink(world: &World, f: &mut Fixture, hook: &Webhook, failure: Response) {
    for site in SITES {
        f.run(&format!("monitor add {site} probe={}", Receiver.url(site)));
        world.advance(9 * SECOND);
    }
    for path in SITES.into_iter().chain([&*hook.path]) {
        Receiver.respond(path, failure);
    }
    world.advance(4 * MINUTE);
    assert_eq!(f.unresolved().len(), SITES.len());
}

/// Makes the `hook` and these `sites` work again. Returns the events about sites that follow.
fn regain_uplink(world: &World, hook: &Webhook, sites: &[&str]) -> Vec<Value> {
    Receiver.take(&hook.path);
    for path in sites.iter().chain([&&*hook.path]) {
        Receiver.respond(path, Response::OK);
    }
    world.advance(4 * MINUTE);
    let events = Receiver.take(&hook.path).into_iter().map(|it| it.json());
    Vec::from_iter(events.filter(|event| SITES.iter().any(|site| event["channel"] == *site)))
}

fn what_has_ended_is_told_once(world: &World) {
    let mut f = Fixture::with_accounts(world.hub());
    let hook = f.person("ann");
    f.run("policy set all channels=> person:ann");
    lose_uplink(world, &mut f, &hook, Response::Refuse);
    let events = regain_uplink(world, &hook, &SITES);
    let [summary] = &events[..] else {
        panic!("{events:#?}");
    };
    assert_eq!(summary["type"], "alert.resolved");
    assert_eq!(summary["more"], 5);
    assert!(text(&summary["data"]).contains("could not be reached"));

    // If packets are dropped, a page that is on its way when the link returns arrives, and is resolved.
    lose_uplink(world, &mut f, &hook, Response::Hold);
    let events = regain_uplink(world, &hook, &SITES);
    let pages = events
        .iter()
        .filter(|event| event["type"] == "alert.opened");
    let pages = pages.count();
    assert!(pages <= 1 && events.len() == 1 + 2 * pages, "{events:#?}");
    assert_eq!(f.unresolved(), NOTHING);
}

fn site_that_is_still_down_pages(world: &World) {
    let mut f = Fixture::start(world.hub());
    let hook = f.pager(">", "hook", "repeat=1d");
    lose_uplink(world, &mut f, &hook, Response::Refuse);
    let events = regain_uplink(world, &hook, &SITES[1..]);
    let [page, summary] = &events[..] else {
        panic!("{events:#?}");
    };
    assert_eq!([&page["type"], &page["channel"]], ["alert.opened", "s1"]);
    assert_eq!(summary["type"], "alert.resolved");
    assert_eq!(summary["more"], 4);
}

fn site_that_is_back_when_its_silence_ends_pages_nobody(world: &World) {
    let mut f = Fixture::start(world.hub());
    let hook = f.pager(">", "hook", "");
    f.run("silence > 330s");
    for site in ["back", "dead"] {
        Receiver.respond(site, Response::Refuse);
        f.run(&format!("monitor add {site} probe={}", Receiver.url(site)));
    }
    world.advance(320 * SECOND);
    Receiver.respond("back", Response::OK);
    world.advance(3 * MINUTE);
    let pages = f.pages(&hook);
    assert!(pages.len() == 1 && pages[0].ends_with("/dead"), "{pages:?}");
}

fn route_to_a_program_gets_every_event(world: &World) {
    let mut f = Fixture::start(world.hub());
    let hook = f.webhook(">", "hook", "");
    lose_uplink(world, &mut f, &hook, Response::Refuse);
    let events = regain_uplink(world, &hook, &SITES);
    assert_eq!(events.len(), 2 * SITES.len());
}

fn failure_of_a_job_that_has_ended_meanwhile_is_told(world: &World) {
    let mut f = Fixture::start(world.hub());
    let hook = f.pager("backup", "hook", "");
    let url = text(&f.run("monitor add backup every=1d")["ping_url"]);
    let path = &url[url.find("/v1/").unwrap()..];
    Receiver.respond(&hook.path, Response::Refuse);
    f.hub.http(&format!("POST {path}/fail"), &[], "disk full");
    world.advance(2 * MINUTE);
    f.hub.http(&format!("POST {path}"), &[], "");
    world.advance(MINUTE);

    Receiver.take(&hook.path);
    Receiver.respond(&hook.path, Response::OK);
    world.fast_forward(20 * MINUTE);
    let requests = Receiver.take(&hook.path);
    let [summary] = &requests[..] else {
        panic!("{} requests", requests.len());
    };
    let summary = text(&summary.json()["data"]);
    assert!(summary.contains("could not be reached") && summary.contains("disk full"));
}

fn site_that_is_recovering_does_not_page_again(world: &World) {
    let mut f = Fixture::start(world.hub());
    let hook = f.pager("site", "hook", "repeat=5m");
    Receiver.respond("site", Response::Refuse);
    let probe = Receiver.url("site");
    f.run(&format!("monitor add site probe={probe} every=45s for=0s"));
    f.next(&hook);

    // The first good check precedes the repeat, and the alert resolves after it.
    world.advance(4 * MINUTE + 25 * SECOND);
    Receiver.respond("site", Response::OK);
    world.advance(40 * SECOND);
    assert_eq!(f.unresolved().len(), 1);
    world.advance(2 * MINUTE);
    let events = Receiver.take(&hook.path).into_iter();
    let types = Vec::from_iter(events.map(|event| text(&event.json()["type"])));
    assert_eq!(types, ["alert.resolved"]);
}

fn target_that_works_again_is_not_reported_while_pages_wait_for_checks(world: &World) {
    let mut f = Fixture::with_accounts(world.hub());
    let hook = f.person("ann");
    f.run("policy set all channels=> person:ann");
    lose_uplink(world, &mut f, &hook, Response::Refuse);
    let hub_alerts = |f: &mut Fixture| f.run("alerts $sys.alerts search=arrive")["total"].clone();
    assert_eq!(hub_alerts(&mut f), 1);

    for path in SITES.into_iter().chain([&*hook.path]) {
        Receiver.respond(path, Response::OK);
    }
    f.run(&format!("contact test {} person=ann", hook.id));
    world.advance(15 * SECOND);
    assert_ne!(f.unresolved(), NOTHING);
    assert_eq!(hub_alerts(&mut f), 0);
}
