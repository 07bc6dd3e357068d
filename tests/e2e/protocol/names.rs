//! Client names: defaults, syntax, ownership and release.

use hubbub_tests::{Encoding, Hub, hub, in_every_encoding};
use serde_json::json;

in_every_encoding!(
    default_name_is_anon_with_hex_suffix,
    names_are_exclusive_and_case_insensitive,
    name_is_released_when_last_connection_closes,
    direct_message_reaches_all_connections_sharing_name,
    client_names_are_validated,
    server_suffix_must_match,
);

fn default_name_is_anon_with_hex_suffix(encoding: Encoding) {
    let hub = Hub::start();
    let mut client = hub.client(encoding);
    let name = client.whoami("name");
    let digits = name
        .strip_prefix("anon-")
        .unwrap_or_else(|| panic!("{name}"));
    assert!(
        digits.len() == 6
            && digits
                .bytes()
                .all(|b| b.is_ascii_digit() || (b'a'..=b'f').contains(&b)),
        "{name}"
    );
    assert_eq!(client.call("name").ok(), format!("name {name}"));
}

fn names_are_exclusive_and_case_insensitive(encoding: Encoding) {
    let hub = hub::builder().allow_remote_clients().start();
    let mut bob = hub.remote_client(encoding, "Bob");
    let mut eve = hub.client(encoding);
    let (code, message) = eve.call("name bOB").error();
    assert!(
        code == "name-taken" && message.contains("taken"),
        "{code}: {message}"
    );
    assert!(
        eve.whoami("name").starts_with("anon-"),
        "a rejected rename has no effect"
    );

    assert_eq!(
        bob.call("name BOB").ok(),
        "name BOB",
        "the owner can change the name's capitalization"
    );
    assert!(eve.call("msg bob hi").ok().starts_with("sent to "));
    assert!(bob.line().ends_with("> hi"));

    assert_eq!(bob.call("name robert").ok(), "name robert");
    assert_eq!(eve.call("name bob").ok(), "name bob");
    assert!(
        eve.call("whois ROBERT")
            .lines()
            .join("\n")
            .contains("name: robert")
            || encoding != Encoding::Text
    );
}

fn name_is_released_when_last_connection_closes(encoding: Encoding) {
    let hub = hub::builder().allow_remote_clients().start();
    let mut bobs = [hub.named(encoding, "bob"), hub.named(encoding, "bob")];
    let mut other = hub.remote_client(encoding, "eve");
    for bob in &mut bobs {
        assert_eq!(other.call("name bob").code(), "name-taken");
        bob.call("close").ok();
        assert_eq!(bob.next_event(), None);
    }
    assert_eq!(
        other.call("name bob").ok(),
        "name bob",
        "the name is released immediately"
    );
}

fn direct_message_reaches_all_connections_sharing_name(encoding: Encoding) {
    let hub = Hub::with(["--name", "alpha"]);
    let mut bobs: Vec<_> = ["bob", "Bob", "BOB"]
        .map(|name| hub.named(encoding, name))
        .into();
    let mut eve = hub.named(encoding, "eve");
    bobs[0].call("welcome back at noon").ok();
    for to in ["bob", "bob@alpha"] {
        eve.call(&format!("msg {to} hi")).ok();
        assert!(bobs.iter_mut().all(|bob| bob.line() == "<eve> hi"));
    }
    assert_eq!(eve.line(), "* welcome from BOB: back at noon");
    eve.assert_no_events();

    let whois = eve.call("whois bob");
    match encoding {
        Encoding::Text => {
            assert!(
                whois
                    .lines()
                    .contains(&"  connections: 3 (showing the latest)".to_owned()),
                "{whois:?}"
            );
        }
        _ => assert_eq!(
            (&whois.json()["name"], &whois.json()["connections"]),
            (&"BOB".into(), &3.into())
        ),
    }

    // Leave a single connection named bob.
    bobs[2].call("name robert").ok();
    bobs.remove(1).call("close").ok();
    eve.call("msg bob you alone").ok();
    assert_eq!(bobs[0].line(), "<eve> you alone");
    for bob in &mut bobs {
        bob.assert_no_events();
    }
    assert!(
        !eve.call("whois bob")
            .lines()
            .join(" ")
            .contains("connections")
    );
}

fn client_names_are_validated(encoding: Encoding) {
    let hub = Hub::start();
    let mut client = hub.client(encoding);
    for good in ["a", "9", "_x", "a.b-c[d]{e}^f|g", &"n".repeat(32)] {
        assert_eq!(
            client.call(&format!("name {good}")).ok(),
            format!("name {good}")
        );
    }
    for bad in [
        "-a",
        ".a",
        "[a",
        "bøb",
        "a@b",
        "a*",
        "a:b",
        "а",
        "a\u{200b}b",
        &"n".repeat(33),
    ] {
        assert_eq!(
            client.call(&format!("name {bad}")).code(),
            "bad-name",
            "{bad}"
        );
    }
    assert_eq!(client.whoami("name"), "n".repeat(32));
}

fn server_suffix_must_match(encoding: Encoding) {
    let hub = Hub::with(["--name", "alpha"]);
    let mut bob = hub.named(encoding, "bob");
    let mut eve = hub.named(encoding, "eve");
    eve.call("msg bob@alpha hi").ok();
    assert_eq!(bob.line(), "<eve> hi");
    assert_eq!(eve.call("msg bob@beta hi").code(), "no-such-client");
    bob.assert_no_events();
    assert!(eve.call("whois bob@alpha").ok().contains("bob"));
}

#[test]
fn names_with_spaces_or_control_characters_are_rejected() {
    let hub = Hub::start();
    let mut client = hub.client(Encoding::Json);
    for bad in ["", "a b", "a\nb", "bob\u{7}", "\u{202e}bob", "a\0"] {
        assert_eq!(
            client.call_json(json!({"op": "name", "name": bad})).code(),
            "bad-name",
            "{bad:?}"
        );
        assert_eq!(
            client.call_json(json!({"op": "hello", "name": bad})).code(),
            "bad-name",
            "{bad:?}"
        );
    }
    assert!(client.whoami("name").starts_with("anon-"));
}

#[test]
fn rename_event_includes_old_and_new_name() {
    let hub = Hub::start();
    let mut watcher = hub.client(Encoding::Json);
    watcher.call("subscribe $sys.client.named").ok();
    let mut bob = hub.named(Encoding::Json, "bob");
    let first = watcher.event();
    assert_eq!(first.get("channel"), "$sys.client.named");
    assert_eq!(first.get("data")["name"], "bob");

    bob.call("name robert").ok();
    let second = watcher.event();
    assert_eq!(second.get("data")["name"], "robert");
    assert!(
        second.get("data").to_string().contains("\"bob\""),
        "{second:?} lacks the previous name"
    );
}
