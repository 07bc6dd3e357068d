//! The commands that say who is paged: their warnings, errors, previews and permissions, and the
//! hub's alert about gaps.

use crate::fixture::{Fixture, NOTHING, device, text};
use hubbub_simulation::{DAY, Receiver, SECOND, World, simulate};
use serde_json::json;

simulate!(
    change_that_reduces_coverage_says_so,
    change_that_keeps_coverage_has_no_warning,
    change_says_what_it_has_kept,
    gap_names_somebody_in_several_steps_once,
    dry_run_of_an_account_change_warns_like_the_change,
    policy_that_leaves_alerts_to_an_unreachable_default_says_so,
    narrowed_policy_says_where_its_alerts_go,
    removing_the_person_on_call_says_that_they_stay,
    unused_rotation_is_flagged_and_offered_to_the_default_policy,
    policy_that_others_shadow_is_flagged,
    repeats_outlast_new_hours_and_notification_levels,
    admins_hear_of_a_gap_two_weeks_ahead,
    contact_method_is_not_paged_about_the_gap_that_it_closes,
    repeated_commands_and_dry_runs_write_nothing,
    unknown_people_zones_and_times_are_rejected_with_an_example,
    members_see_who_is_on_call_but_no_addresses_and_change_nothing,
);

/// Starts a hub in which Ann is on call for `ops`, Bob is next, and the admin is the last resort.
fn team(world: &World) -> Fixture {
    let mut f = Fixture::with_accounts(world.hub());
    f.contact("root", "root", "");
    f.person("ann");
    f.person("bob");
    f.run("account add absent role=member");
    f.run("rotation set ops ann bob tz=UTC");
    f.run("policy set ops channels=ops rotation:ops 10m=admins");
    f
}

fn change_says_what_it_has_kept(world: &World) {
    let mut f = team(world);
    assert_eq!(
        f.run("policy set ops repeat=5m")["summary"],
        "set repeat to 5m; kept channels ops, step rotation:ops and 10m=admins"
    );
    let summary = text(&f.run("rotation set ops every=1d")["summary"]);
    assert!(
        summary.ends_with("; kept people ann and bob, tz UTC"),
        "{summary}"
    );
}

fn gap_names_somebody_in_several_steps_once(world: &World) {
    let mut f = team(world);
    let reply = f.run("policy set web channels=web person:absent 10m=person:absent");
    assert_eq!(
        reply["warning"],
        "policy web pages nobody: absent has no contact method"
    );

    // The gap of a shift does not stand for one that lasts.
    f.run("account add away role=member");
    f.run("rotation set web absent away tz=UTC");
    let reply = f.run("policy set web rotation:web 10m=person:absent");
    assert!(text(&reply["warning"]).contains("pages nobody: absent has no contact method"));
}

fn change_that_reduces_coverage_says_so(world: &World) {
    let mut f = team(world);
    f.run("account add other role=admin");
    let [ann, root] = ["ann", "root"].map(|path| Receiver.url(path));
    for (change, expected, undo) in [
        (
            &*format!("contact delete person=ann {ann}"),
            "ann has no contact method",
            &*format!("contact add person=ann {ann}"),
        ),
        (
            &format!("contact delete person=root {root}"),
            "admins have no contact method",
            &format!("contact add person=root {root}"),
        ),
        (
            "account change root role=member",
            "policy default pages nobody",
            "account change root role=admin",
        ),
        ("ban bob", "bob is banned", "unban bob"),
        (
            "deny ann ops",
            "ann may not read ops",
            "allow ann ops read-write",
        ),
        (
            "rotation override ops absent from=2035-01-05T18:00 for=1d",
            "from Fri 5 Jan at 18:00 UTC until Sat 6 Jan at 18:00 UTC: absent has no",
            "rotation cancel ops 1",
        ),
        (
            "rotation set ops ann absent",
            "absent has no contact method",
            "rotation set ops ann bob",
        ),
        (
            "policy set ops person:absent",
            "policy ops pages nobody",
            "policy set ops rotation:ops",
        ),
        (
            "account delete bob",
            "bob was deleted",
            "rotation set ops ann immediately=on",
        ),
        (
            "private create ops root",
            "ann may not read ops",
            "private add ops ann",
        ),
    ] {
        let reply = f.run(change);
        assert!(
            reply["warning"].to_string().contains(expected),
            "{change}: {reply}"
        );
        assert_ne!(f.run("oncall")["problems"], json!([]), "{change}");

        let reply = f.run(undo);
        assert!(
            !reply["warning"].to_string().contains("policy"),
            "{undo}: {reply}"
        );
        assert_eq!(f.run("oncall")["problems"], json!([]), "{undo}");
    }
}

fn dry_run_of_an_account_change_warns_like_the_change(world: &World) {
    let mut f = team(world);
    f.run("account add other role=admin");
    f.run("account add cat role=member correct-horse");
    let phone = device("https://push.example.org/cat");
    let mut cat = f.login("cat correct-horse");
    cat.call(&format!("contact add {phone}")).ok();
    f.run("policy set db channels=db person:cat");
    let refused = f.hub.operator().call("account delete nobody dry_run=on");
    assert!(refused.error().1.contains("does not exist"));
    assert!(f.run("account delete absent dry_run=on")["warning"].is_null());

    for (change, expected) in [
        (
            "account change cat DRY battery-staple",
            "cat has no contact",
        ),
        ("account change root role=member DRY", "pages nobody"),
        ("ban bob DRY", "bob is banned"),
        ("account delete ann DRY", "ann was deleted"),
    ] {
        let state = |f: &mut Fixture| {
            let accounts = f.run("access")["accounts"].take();
            let contacts = f.run("contacts")["contacts"].as_array().map(Vec::len);
            (accounts, contacts, f.run("oncall")["problems"].take())
        };
        let before = state(&mut f);
        let preview = text(&f.run(&change.replace("DRY", "dry_run=on"))["warning"]);
        assert!(preview.contains(expected), "{change}: {preview}");
        assert_eq!(state(&mut f), before, "{change}");

        let warning = text(&f.run(&change.replace(" DRY", ""))["warning"]);
        assert!(warning.contains(&preview), "{warning}, not {preview}");
    }
}

fn change_that_keeps_coverage_has_no_warning(world: &World) {
    let mut f = team(world);
    f.person("cat");
    let spare = f.contact("ann", "spare", "");
    // A problem that exists already is not repeated.
    f.run("policy set broken channels=web person:absent");
    for change in [
        &*format!("contact delete {}", spare.id),
        "rotation override ops cat for=1d",
        "rotation cancel ops 1",
        "rotation set ops bob ann",
        "policy set ops repeat=5m",
        "private create lunch cat",
        "deny cat ops",
        "ban cat",
        "account delete cat",
        "policy set ops channels=ops,db",
    ] {
        let reply = f.run(change);
        assert!(reply["warning"].is_null(), "{change}: {reply}");
    }
}

fn policy_that_leaves_alerts_to_an_unreachable_default_says_so(world: &World) {
    let mut f = Fixture::with_accounts(world.hub());
    f.person("ann");
    f.run("policy set ops channels=db,web person:ann");
    for (change, leaves_alerts) in [
        ("set ops channels=db,web,mail", false),
        ("set ops channels=db,web", true),
        ("set ops priority=5", true),
        ("set ops priority=4", true),
        ("set ops priority=1", false),
        ("set ops hours=8-22 tz=UTC", true),
        ("set ops hours=off", false),
        ("delete ops", true),
    ] {
        let warning = f.run(&format!("policy {change}"))["warning"].to_string();
        let is_warned = warning.contains("policy default pages nobody");
        assert_eq!(is_warned, leaves_alerts, "{change}: {warning}");
    }
}

fn narrowed_policy_says_where_its_alerts_go(world: &World) {
    let mut f = team(world);
    f.run("policy set wide channels=web.> person:bob");
    f.run("policy set shop channels=db,web.* person:ann");
    let to_default =
        |which| format!("alerts in db {which} follow policy default, which pages the admins");
    let to_wide = |which| format!("alerts in web.* {which} follow policy wide, which pages bob");
    let to_both = |which| format!("{}; {}", to_default(which), to_wide(which));
    let dropped = "that policy shop no longer covers now";
    for (change, expected) in [
        ("set shop channels=web.*", to_default(dropped)),
        ("set shop channels=db,web.eu", to_wide(dropped)),
        (
            "set shop priority=5",
            to_both("below the priority of policy shop"),
        ),
        (
            r#"set shop hours="Mon-Sat 0-24" tz=UTC"#,
            to_both("outside the hours of policy shop"),
        ),
        ("delete shop", to_both(dropped)),
        (
            "set default priority=4",
            "alerts in any channel below the priority of policy default page nobody".to_owned(),
        ),
    ] {
        let reply = f.run(&format!("policy {change} dry_run=on"));
        assert_eq!(reply["warning"], expected, "{change}");
    }
}

fn removing_the_person_on_call_says_that_they_stay(world: &World) {
    let mut f = team(world);
    assert!(f.run("rotation set ops ann dry_run=on")["warning"].is_null());
    assert!(f.run("rotation set ops bob immediately=on dry_run=on")["warning"].is_null());

    let warning = text(&f.run("rotation set ops bob")["warning"]);
    let start = "ann leaves the rotation, but stays on call until";
    assert!(warning.starts_with(start), "{warning}");
    assert!(
        warning.ends_with("rotation override ops PERSON"),
        "{warning}"
    );
    f.run("rotation override ops bob");
    assert!(f.run("rotation set ops bob")["warning"].is_null());
}

fn unused_rotation_is_flagged_and_offered_to_the_default_policy(world: &World) {
    let mut f = team(world);
    let unused = "rotation web pages nobody, because no policy uses it";
    let warning = text(&f.run("rotation set web bob")["warning"]);
    assert!(warning.starts_with(unused), "{warning}");
    let offer = "hubbub policy set default --step rotation:web --step 15m=admins";
    assert!(warning.ends_with(offer), "{warning}");
    assert_eq!(f.run("rotation override web ann")["warning"], unused);
    for list in ["oncall", "rotations"] {
        let rotations = &f.run(list)["rotations"];
        assert!(rotations[0]["unused"].is_null() && rotations[1]["unused"] == true);
    }

    f.run("policy set default rotation:web 15m=admins");
    assert!(f.run("rotation set web bob")["warning"].is_null());
    // The offer keeps the steps that there are.
    let warning = text(&f.run("rotation set db ann")["warning"]);
    let steps = "--step rotation:db --step 15m=rotation:web --step 30m=admins";
    assert!(warning.ends_with(steps), "{warning}");
    assert_eq!(f.run("policy delete default")["warning"], unused);
}

fn policy_that_others_shadow_is_flagged(world: &World) {
    let mut f = team(world);
    let unused =
        |name| format!("policy {name} pages nobody, because other policies take all of its alerts");
    assert_eq!(
        f.run("policy set twin channels=ops admins")["warning"],
        unused("twin")
    );
    assert_eq!(f.run("oncall")["policies"][1]["unused"], true);
    assert!(f.run("policy delete twin")["warning"].is_null());

    let day = f.run("policy set day channels=ops hours=8-20 tz=UTC admins");
    assert!(
        text(&day["warning"])
            .starts_with("alerts in ops outside the hours of policy day follow policy ops")
    );
    let night = f.run("policy set night channels=ops hours=20-8 tz=UTC admins");
    assert!(text(&night["warning"]).ends_with(&unused("ops")));
}

fn repeats_outlast_new_hours_and_notification_levels(world: &World) {
    let mut f = Fixture::with_accounts(world.hub());
    let mut ann = f.account("ann", "role=member");
    let phone = f.contact("ann", "phone", "");
    f.run("policy set ops channels=ops repeat=2m person:ann");
    f.run("policy set ops hours=0-22 tz=UTC");
    ann.call("conversation add ops notify=all").ok();

    f.run("alert open ops disk");
    assert_eq!(f.sent(&phone).len(), 1);
    world.fast_forward(130 * SECOND);
    assert_eq!(f.sent(&phone).len(), 1);
}

fn admins_hear_of_a_gap_two_weeks_ahead(world: &World) {
    let mut f = team(world);
    let gap_after = |f: &mut Fixture, duration| {
        world.fast_forward(duration);
        world.advance(12 * SECOND);
        f.alert("$sys.alerts", "coverage-gaps")
    };
    f.run("rotation override ops absent from=2035-01-17T12:00 for=1d");
    assert_eq!(gap_after(&mut f, 2 * DAY), json!(null));

    Receiver.take("root");
    let gap = gap_after(&mut f, DAY);
    let expected = "step 1 of policy ops reaches nobody from Wed 17 Jan at 12:00 UTC";
    assert!(text(&gap["text"]).contains(expected), "{gap}");
    assert_eq!(
        Receiver.next("root").json()["alert"]["key"],
        "coverage-gaps"
    );

    // The same gap is no news as it comes nearer, but a worse one is.
    f.run("alert ack $sys.alerts coverage-gaps");
    assert_eq!(gap_after(&mut f, 2 * DAY)["state"], "acked");
    f.run("policy set ops rotation:ops");
    assert_eq!(gap_after(&mut f, SECOND)["state"], "open");

    f.contact("absent", "absent", "");
    assert_eq!(gap_after(&mut f, SECOND)["state"], "resolved");
}

fn contact_method_is_not_paged_about_the_gap_that_it_closes(world: &World) {
    let mut f = Fixture::with_accounts(world.hub());
    f.run("policy set ops channels=ops admins");
    let url = Receiver.url("root");
    // Each round adds the contact method at another point between two self-checks.
    for _ in 0..5 {
        world.advance(11 * SECOND);
        assert_eq!(f.alert("$sys.alerts", "coverage-gaps")["state"], "open");
        f.run(&format!("contact add person=root {url}"));
        world.advance(20 * SECOND);
        assert_eq!(f.alert("$sys.alerts", "coverage-gaps")["state"], "resolved");
        assert_eq!(Receiver.take("root").len(), 0);
        f.run(&format!("contact delete person=root {url}"));
        assert_eq!(Receiver.next("root").json()["type"], "direct");
    }
}

fn repeated_commands_and_dry_runs_write_nothing(world: &World) {
    let mut f = team(world);
    let stored = || {
        ["escalation_policy", "rotation"]
            .map(|table| format!("SELECT definition FROM {table} ORDER BY definition"))
            .into_iter()
            .chain(["SELECT target || after_s FROM destination ORDER BY queue".to_owned()])
            .flat_map(|select| world.sql(&select))
            .collect::<Vec<_>>()
    };
    let [ann, pager] = ["ann", "pager"].map(|path| Receiver.url(path));

    for command in [
        "rotation set web bob ann every=1d from=09:00 tz=Europe/Berlin",
        "rotation set web bob ann absent",
        "rotation override web ann from=2035-01-03T18:00 for=2d",
        "rotation cancel web 1",
        &format!("policy set web channels=web repeat=5m rotation:web 10m={pager}"),
        "policy set web priority=4",
        "policy delete web",
        "rotation delete web",
        &format!("contact delete person=ann {ann}"),
    ] {
        let before = stored();
        let preview = f.run(&format!("{command} dry_run=on"));
        assert_eq!(stored(), before, "{command}");

        let reply = f.run(command);
        for field in ["changes", "warning"] {
            assert_eq!(preview[field], reply[field], "{command}");
        }
        let after = stored();
        assert_ne!(after, before, "{command}");

        world.advance(SECOND);
        let again = f.run(command);
        assert!(again["changes"][0].is_null(), "{command}: {again}");
        assert_eq!(stored(), after, "{command}");
    }
    assert!(Receiver.take("pager").is_empty());

    let ids = [(); 2].map(|()| f.contact("bob", "spare", "after=5m").id);
    assert_eq!(ids[0], ids[1]);
}

fn unknown_people_zones_and_times_are_rejected_with_an_example(world: &World) {
    let mut f = team(world);
    // The notice of the first shift changes the state of a contact method.
    world.advance(SECOND);
    let before = [f.run("policies"), f.run("rotations"), f.run("contacts")];
    let url = Receiver.url("new");
    for (command, example) in [
        ("rotation set ops ann nemo", "such as ann"),
        ("rotation override ops nemo", "such as ann"),
        (
            &format!("policy set ops {url} 5m=person:nemo"),
            "such as ann",
        ),
        (&format!("contact add person=nemo {url}"), "such as ann"),
        ("policy set ops rotation:nemo", "no rotation named"),
        ("policy set ops ann", "person:ann"),
        ("policy set ops ops", "rotation:ops"),
        ("policy set ops 5m=ops+1", "rotation:ops+1"),
        ("policy set ops nobody", "person:NAME"),
        ("rotation set ops tz=Mars/Olympus", "Europe/Berlin"),
        ("policy set ops hours=8-22 tz=Mars/Olympus", "Europe/Berlin"),
        ("rotation set ops from=25:00", "such as 9:30"),
        ("rotation override ops bob from=someday", "such as 9:30"),
        (
            "rotation override ops bob from=2020-01-01T00:00 for=1d",
            "Fri 18:00",
        ),
        ("oncall ops at=someday", "such as 9:30"),
        ("rotation set ops every=5m", "such as 12h"),
        ("policy set ops hours=late tz=UTC", "such as 8-22"),
        ("policy set ops soon=admins", "such as 90s"),
        (
            &format!("policy set ops 10m={url} 5m=admins"),
            "as in 10m=person:ann",
        ),
        ("rotation delete ops", "change that policy first"),
    ] {
        let (_, message) = f.operator.call(command).error();
        assert!(message.contains(example), "{command}: {message}");
    }
    assert_eq!(
        [f.run("policies"), f.run("rotations"), f.run("contacts")],
        before
    );
    assert_eq!(world.sql("SELECT count(*) FROM destination"), ["3"]);
}

fn members_see_who_is_on_call_but_no_addresses_and_change_nothing(world: &World) {
    let mut f = team(world);
    let mut eve = f.account("eve", "role=member");
    let phone = f.contact("ann", "spare", "");
    let url = Receiver.url("pager");
    f.run(&format!("policy set ops rotation:ops 10m={url}"));
    f.run("rotation override ops bob from=2035-01-05T18:00 for=1d");
    f.webhook("ops", "chat", "");

    let oncall = eve.call("oncall ops").json().clone();
    assert_eq!(
        oncall["policies"][0]["steps"][0]["recipients"][0]["person"],
        "ann"
    );
    assert!(f.run("policies").to_string().contains("127.0.0.1"));
    for command in [
        "oncall",
        "oncall ops",
        "policies",
        "rotations",
        "contacts",
        "routes",
    ] {
        let reply = eve.call(command).json().to_string();
        assert!(!reply.contains("127.0.0.1"), "{command}: {reply}");
    }

    for command in [
        "policy set ops person:eve",
        "policy set ops dry_run=on person:eve",
        "policy delete ops",
        "policy test ops",
        "rotation set ops eve",
        "rotation delete ops",
        "rotation override ops",
        "rotation cancel ops 1",
        "contacts ann",
        "contact test person=ann",
        "contact add person=ann telegram:1:secret/42",
        "contact add https://example.org/hook",
        "route add ops https://example.org/hook",
    ] {
        assert_eq!(eve.call(command).code(), "not-allowed", "{command}");
    }

    // The ids of others look like unused ones.
    for action in ["add", "test", "retry", "verify"] {
        let reply = eve.call(&format!("contact {action} {}", phone.id));
        assert!(
            reply.error().1.contains("no such contact method"),
            "{action}"
        );
    }
    eve.call(&format!("contact delete {}", phone.id)).ok();
    assert!(f.contact_method(phone.id).is_some());
    assert_eq!(f.sent(&phone), NOTHING);
}
