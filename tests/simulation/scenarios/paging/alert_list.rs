//! The list of alerts: its order, filters and pages.

use crate::fixture::{Fixture, text};
use hubbub_shared::protocol::limits::DEFAULT_LIST_ROWS;
use hubbub_simulation::{World, simulate};
use hubbub_tests::Client;
use serde_json::Value;

simulate!(
    storm_of_warnings_does_not_push_an_urgent_alert_off_the_list,
    pages_follow_the_ranking_while_alerts_change,
    filters_apply_before_the_limit,
    list_admits_to_hidden_channels_whether_or_not_they_have_alerts,
);

fn list(client: &mut Client, arguments: &str) -> Value {
    client.call(&format!("alerts {arguments}")).json().clone()
}

fn keys(page: &Value) -> String {
    let alerts = page["alerts"].as_array().unwrap().iter();
    Vec::from_iter(alerts.map(|alert| text(&alert["key"]))).join(" ")
}

fn storm_of_warnings_does_not_push_an_urgent_alert_off_the_list(world: &World) {
    let mut f = Fixture::start(world.hub());
    f.run("alert open ops key=smoke priority=5 smoke");
    for number in 0..DEFAULT_LIST_ROWS {
        f.run(&format!("alert open meters key=m{number} priority=2 low"));
    }

    let first = f.run("alerts");
    assert_eq!(first["alerts"][0]["key"], "smoke");
    assert_eq!(first["total"], DEFAULT_LIST_ROWS + 1);
    assert_eq!(first["truncated"], true);
    let second = f.run(&format!("alerts after={}", text(&first["next"])));
    assert_eq!(keys(&second), "m0");
    assert!(second["next"].is_null() && second["truncated"].is_null());
}

fn pages_follow_the_ranking_while_alerts_change(world: &World) {
    let mut f = Fixture::start(world.hub());
    for (key, priority) in [("a", 3), ("b", 5), ("c", 3), ("d", 5), ("e", 4), ("f", 1)] {
        f.run(&format!(
            "alert open ops key={key} priority={priority} down"
        ));
    }
    f.run("alert ack ops d");
    f.run("alert resolve ops f");
    assert_eq!(keys(&f.run("alerts state=all")), "b e c a d f");

    // The cursor outlives the alert at which it points.
    let first = f.run("alerts limit=2");
    f.run("alert resolve ops e");
    let second = f.run(&format!("alerts limit=2 after={}", text(&first["next"])));
    assert_eq!(keys(&second), "c a");
    assert_eq!(second["total"], 4);
    assert_eq!(keys(&f.run("alerts state=resolved")), "f e");
}

fn filters_apply_before_the_limit(world: &World) {
    let mut f = Fixture::with_accounts(world.hub());
    for (name, channel) in [("ann", "db"), ("bob", "web")] {
        f.person(name);
        f.run(&format!(
            "policy set {name}-team channels={channel} person:{name}"
        ));
    }
    f.run("alert open db key=old title=Zürich disk full");
    f.run("alert open web key=shop priority=5 cart");
    f.run("alert open db key=new slow");
    f.run("alert open db key=seen priority=5 disk slow");
    f.run("alert ack db seen");
    let token = f.token("ann");
    let mut ann = f.login(&token);

    assert_eq!(keys(&list(&mut ann, "state=all")), "new old seen shop");
    for (filter, first, total) in [
        ("mine=true", "new", 3),
        ("paged=true", "new", 3),
        ("paged=false", "shop", 1),
        ("mine=false", "shop", 1),
        ("db state=open", "new", 2),
        ("search=disk", "old", 2),
        (r#"search="ZURICH disk""#, "old", 1),
        ("search=bob-team", "shop", 1),
        (r#"search="cart disk""#, "", 0),
    ] {
        let page = list(&mut ann, &format!("{filter} limit=1"));
        assert_eq!(
            (&*keys(&page), &page["total"]),
            (first, &total.into()),
            "{filter}"
        );
    }
    assert_eq!(ann.call("alerts after=x").code(), "bad-argument");
}

fn list_admits_to_hidden_channels_whether_or_not_they_have_alerts(world: &World) {
    let mut f = Fixture::with_accounts(world.hub());
    let mut guest = f.account("guest", "can=read=status");
    let before = list(&mut guest, "state=all");
    f.run("alert open ops disk full");
    assert_eq!(list(&mut guest, "state=all"), before);

    assert_eq!(before["total"], 0);
    assert_eq!(before["restricted"], true);
    assert_eq!(list(&mut guest, "ops")["restricted"], true);
    assert!(list(&mut guest, "status")["restricted"].is_null());
    assert!(f.run("alerts")["restricted"].is_null());
}
