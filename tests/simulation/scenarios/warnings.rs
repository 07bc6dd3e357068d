//! What the hub says about tokens and bans agrees with what they do.

use crate::fixture::{Fixture, text};
use hubbub_broker::Rfc3339;
use hubbub_shared::{Timestamp, clock};
use hubbub_simulation::{DAY, World, simulate};
use serde_json::Value;

simulate!(
    token_that_cannot_publish_says_so,
    gap_of_a_ban_ends_with_the_ban,
);

/// Returns the warning of the entry in one of the lists of `access` whose `field` is `value`.
fn listed_warning(f: &mut Fixture, list: &str, field: &str, value: &Value) -> Value {
    let access = f.run("access");
    let mut entries = access[list].as_array().unwrap().iter();
    entries.find(|entry| entry[field] == *value).unwrap()["warning"].clone()
}

fn token_that_cannot_publish_says_so(world: &World) {
    let mut f = Fixture::with_accounts(world.hub());
    f.run("private create board root");
    f.run("account add bot can=read-write=board,write=builds.main");

    let private = "because it is private, and bot is not one of its members";
    for (options, warning) in [
        (
            "",
            Some(format!("cannot read or publish to board, {private}")),
        ),
        (
            "can=write=board",
            Some(format!("cannot publish to board, {private}")),
        ),
        (
            "can=write=ops",
            Some("cannot publish to ops, because the account bot lacks that permission".to_owned()),
        ),
        ("can=write=builds.main", None),
        ("can=write=builds.>", None),
    ] {
        let created = f.run(&format!("token create bot {options}"));
        let sentence = warning.as_ref().map(|lack| format!("the token {lack}"));
        assert_eq!(
            created["warning"].as_str(),
            sentence.as_deref(),
            "{options}"
        );
        let listed = listed_warning(&mut f, "tokens", "id", &created["id"]);
        assert_eq!(listed.as_str(), warning.as_deref());
    }
    assert!(listed_warning(&mut f, "rules", "subject", &"board".into()).is_string());
    assert!(f.run("token create root can=write=board")["warning"].is_null());

    let created = f.run("token create bot can=write=board");
    let mut bot = f.login(&text(&created["token"]));
    assert_eq!(bot.call("publish board hello").code(), "not-allowed");
    f.run("private add board bot");
    bot.call("publish board hello").ok();
    assert!(listed_warning(&mut f, "tokens", "id", &created["id"]).is_null());
    assert!(listed_warning(&mut f, "rules", "subject", &"board".into()).is_null());
}

fn gap_of_a_ban_ends_with_the_ban(world: &World) {
    let mut f = Fixture::with_accounts(world.hub());
    for name in ["ann", "bob"] {
        f.person(name);
    }
    f.run("rotation set weekly every=1w ann bob");
    f.run("policy set rotating channels=ops rotation:weekly");
    f.run("policy set fixed channels=shop person:ann");

    let minute = |at: Timestamp| Rfc3339::new(at).to_string()[..16].to_owned();
    let end = minute(clock::timestamp() + DAY / 4);
    f.run("ban ann for=6h");
    let oncall = f.run("oncall");
    let problems = oncall["problems"].as_array().unwrap().iter();
    let gaps = Vec::from_iter(problems.filter(|problem| problem["obstacle"] == "banned"));
    assert_eq!(gaps.len(), 2, "{oncall}");
    for gap in gaps {
        assert!(text(&gap["until"]).starts_with(&end), "{gap}");
    }
}
