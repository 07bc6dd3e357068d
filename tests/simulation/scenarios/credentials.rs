//! The three rules of credentials: what belongs to a person ends with the person, what belongs to the
//! hub never stops because of a person, and a script's token handles only messages.

use crate::fixture::{Fixture, NOTHING, device, text};
use hubbub_shared::protocol::command::COMMANDS;
use hubbub_simulation::{DAY, HOUR, MINUTE, Receiver, SECOND, World, simulate};
use hubbub_tests::{Client, Encoding};
use serde_json::{Value, json};

simulate!(
    each_kind_of_credential_may_use_exactly_its_commands,
    new_password_ends_what_can_read_and_says_so,
    token_does_not_end_with_the_login_that_created_it,
    person_hears_of_new_tokens_and_contact_methods,
    notices_of_one_member_do_not_fill_the_inboxes,
    overrides_end_with_their_person,
    secrets_of_the_hub_outlast_their_author_and_are_listed,
    deleting_a_token_names_what_it_has_added,
    ended_secret_that_is_still_in_use_opens_one_alert,
    member_cannot_crowd_out_the_alert_about_a_program,
    script_changes_only_its_own_monitors,
    program_cannot_be_on_call,
);

pub(crate) const PASSWORD: &str = "correct-horse";

/// Returns a client that is logged in to `name` as a browser is, and its session token.
pub(crate) fn session(f: &Fixture, name: &str) -> (Client, String) {
    let token = create_token(&mut f.login(&format!("{name} {PASSWORD}")), name);
    (f.login(&token), token)
}

pub(crate) fn create_token(client: &mut Client, arguments: &str) -> String {
    text(&client.call(&format!("token create {arguments}")).json()["token"])
}

pub(crate) fn works(f: &Fixture, token: &str) -> bool {
    let reply = f.hub.client(Encoding::Json).call(&format!("login {token}"));
    reply.raw_json().get("ok").is_some()
}

/// Returns the HTTP status of a request to the ping URL in the reply to `monitor`.
fn ping(f: &Fixture, reply: &Value) -> u32 {
    let url = text(&reply["ping_url"]);
    let path = &url[url.find("/v1/ping").unwrap()..];
    f.hub.http(&format!("POST {path}"), &[], "").status
}

/// Returns the texts of the hub's unresolved alerts, after its next check.
fn hub_alerts(f: &mut Fixture, world: &World) -> Vec<String> {
    world.advance(10 * SECOND);
    let reply = f.run("alerts $sys.alerts");
    let alerts = reply["alerts"].as_array().unwrap().iter();
    let rejections = alerts.filter(|alert| text(&alert["key"]).starts_with("rejected-secret"));
    rejections.map(|alert| text(&alert["text"])).collect()
}

#[track_caller]
pub(crate) fn assert_contains(text: &str, parts: &[&str]) {
    for part in parts {
        assert!(text.contains(part), "{part:?} is not in {text:?}");
    }
}

/// Who may use a command. Each includes those after it.
#[derive(Debug, Clone, Copy, PartialEq, PartialOrd)]
enum Level {
    Anybody,
    Script,
    Person,
    Admin,
}

/// One use of each command. It need not succeed, but it must get past authorization.
const USES: &[(Level, &[&str])] = &[
    (
        Level::Anybody,
        &[
            "help",
            "parse ping",
            "hello",
            "name",
            "whoami",
            "ip",
            "connected",
            "ping",
            "unsubscribe ops",
            "ack 1",
            "nack 1",
            "working 1",
            "release 1",
            "unserve deploy",
            "respond 1",
            "quiet on",
            "close",
        ],
    ),
    (
        Level::Script,
        &[
            "publish ops x",
            "whois root",
            "watch alerts",
            "clients",
            "servers",
            "channels",
            "create ops",
            "topic ops",
            "lookup home/door",
            "delete unused",
            "subscribe ops",
            "groups",
            "group retry none ops",
            "who ops",
            "msg root x",
            "history ops",
            "search x",
            "edit ops 1 x",
            "redact ops 1",
            "conversations",
            "people",
            "members ops",
            "schedule ops 1h x",
            "schedules",
            "cancel 1",
            "rotations",
            "policies",
            "oncall",
            "alert open ops x",
            "ask",
            "await",
            "alerts",
            "report",
            "silence ops off",
            "silences",
            "monitor delete ops",
            "monitors",
            "request deploy x",
            "serve other",
            "services",
            "reverse x",
            "welcome",
            "stats",
            "retained",
            "access",
        ],
    ),
    (
        Level::Person,
        &[
            "answer 1 yes",
            "profile",
            "private add none root",
            "routes",
            "contact test",
            "contacts",
            "rotation override none",
            "calendar create",
            "pushkey",
            "qr x",
            "token delete none",
            "totp setup",
        ],
    ),
    (
        Level::Admin,
        &[
            "route delete 99",
            "provider delete mail",
            "providers",
            "policy delete none",
            "account delete none",
            "invite delete none",
            "invites",
            "rekey dry_run=on",
            "allow none ops read",
            "deny none ops",
            "kick none",
            "ban none",
            "unban none",
            "unretain ops",
            "sessions",
            "discard 1",
            "import",
            "drain never",
            "shutdown never",
        ],
    ),
];

/// These depend on more than a level, and the test checks them separately.
const SPECIAL: [&str; 5] = ["login", "signup", "password", "conversation", "read"];

fn each_kind_of_credential_may_use_exactly_its_commands(world: &World) {
    let lines = USES.iter().flat_map(|(_, lines)| *lines);
    let mut tried = Vec::from_iter(
        lines
            .map(|line| line.split(' ').next().unwrap())
            .chain(SPECIAL),
    );
    let mut all = Vec::from_iter(COMMANDS.iter().map(|spec| spec.name));
    tried.sort_unstable();
    all.sort_unstable();
    assert_eq!(tried, all, "decide who may use a new command");

    let mut f = Fixture::with_accounts(world.hub());
    f.run(&format!("account add ann role=admin {PASSWORD}"));
    f.run(&format!(
        "account add bob role=member can=read-write=> {PASSWORD}"
    ));
    f.run("account add ci can=read-write=>");
    let ping_url = text(&f.run("monitor add backups")["ping_url"]);
    let ping_key = ping_url.split('/').rev().nth(1).unwrap();
    assert!(!works(&f, ping_key));

    // Each has its level, and whether it may create its own tokens and has conversations.
    let credentials = [
        ("anonymous", String::new(), Level::Anybody, [false, false]),
        ("ci", f.token("ci"), Level::Script, [false, true]),
        (
            "ci",
            f.token("ci can=read-write=>"),
            Level::Script,
            [false, false],
        ),
        (
            "bob",
            f.token("bob can=read-write=>"),
            Level::Script,
            [false, false],
        ),
        (
            "ann",
            f.token("ann can=read-write=>"),
            Level::Script,
            [false, false],
        ),
        ("bob", f.token("bob"), Level::Person, [false, true]),
        ("bob", session(&f, "bob").1, Level::Person, [true, true]),
        ("ann", f.token("ann"), Level::Admin, [false, true]),
        ("ann", session(&f, "ann").1, Level::Admin, [true, true]),
        ("ann", format!("ann {PASSWORD}"), Level::Admin, [true, true]),
    ];
    for (name, secret, level, [creates_tokens, has_conversations]) in credentials {
        let is_allowed = |line: &str| {
            let encoding = if line == "quiet on" {
                Encoding::Text
            } else {
                Encoding::Json
            };
            let mut client = f.hub.client(encoding);
            if !secret.is_empty() {
                client.call(&format!("login {secret}")).ok();
            }
            let reply = match line {
                "import" => client.call_json(json!({"op": "import", "messages": []})),
                "ask" => client
                    .call_json(json!({"op": "ask", "channel": "ops", "text": "?", "once": ""})),
                "await" => client.call_json(json!({"op": "await", "channel": "ops", "key": "k"})),
                _ => client.call(line),
            };
            if encoding == Encoding::Text {
                return reply.lines().iter().all(|line| line.starts_with("ok"));
            }
            reply.raw_json()["error"]["code"] != "not-allowed"
        };
        let mut expected = vec![
            (format!("token create {name}"), creates_tokens),
            ("token create root".to_owned(), level == Level::Admin),
            ("conversation add ops".to_owned(), has_conversations),
            ("read ops".to_owned(), has_conversations),
            ("totp off".to_owned(), secret.contains(' ')),
            ("totp off account=root".to_owned(), level == Level::Admin),
            ("password short".to_owned(), secret.contains(' ')),
            (format!("login bob {PASSWORD}"), true),
            ("signup unknown".to_owned(), false),
        ];
        for (required, lines) in USES {
            expected.extend(
                lines
                    .iter()
                    .map(|line| ((*line).to_owned(), level >= *required)),
            );
        }
        expected.retain(|(line, may)| is_allowed(line) != *may);
        assert_eq!(expected, [], "{name} as {level:?}");
        // Unknown invitations are throttled.
        world.fast_forward(HOUR);
    }
}

fn new_password_ends_what_can_read_and_says_so(world: &World) {
    for is_reset in [false, true] {
        let mut f = Fixture::start(world.hub());
        let name = if is_reset { "bob" } else { "ann" };
        f.run(&format!("account add {name} role=admin {PASSWORD}"));
        let (mut browser, login) = session(&f, name);
        let reader = f.token(&format!("{name} can=read=ops dashboard"));
        let personal = create_token(&mut browser, &format!("{name} laptop"));
        let writer = create_token(&mut browser, &format!("{name} can=write=ops backup"));
        let phone = device(&Receiver.url(&format!("push/{name}")));
        browser
            .call(&format!("contact add {phone} label=Pocket"))
            .ok();
        browser.call("invite create").ok();
        f.login(&writer)
            .call(&format!("schedule ops 1h {name}"))
            .ok();
        f.login(&personal).call("schedule ops 1h canceled").ok();
        let mail = f.contact(name, name, "");
        f.notices(&mail);

        let reply = if is_reset {
            f.run(&format!("account change {name} battery-staple"))
        } else {
            let mut owner = f.login(&format!("{name} {PASSWORD}"));
            owner.call("password battery-staple").json().clone()
        };
        let tokens = [&login, &reader, &personal, &writer];
        assert_eq!(tokens.map(|it| works(&f, it)), [false, false, false, true]);
        assert_eq!(
            f.run(&format!("contacts {name}"))["contacts"]
                .as_array()
                .unwrap()
                .len(),
            1
        );
        assert_eq!(f.run("invites")["invites"], json!([]));

        let [message] = &f.notices(&mail)[..] else {
            panic!("expected one message");
        };
        for told in [message, &text(&reply["warning"])] {
            let (ended, remaining) = told.split_once("keep working").unwrap();
            assert_contains(
                ended,
                &["Pocket", "dashboard", "laptop", "1 login", "1 invitation"],
            );
            assert_contains(remaining, &["backup", "webhook"]);
        }
        assert_contains(
            &text(&reply["warning"]),
            &[&format!("contact delete {}", mail.id)],
        );
        let mut subscriber = f.subscriber("ops");
        world.fast_forward(2 * HOUR);
        assert_eq!(subscriber.message().get("data"), name);
        subscriber.assert_no_events();
    }
}

fn token_does_not_end_with_the_login_that_created_it(world: &World) {
    let mut f = Fixture::with_accounts(world.hub());
    f.run(&format!("account add bob role=member {PASSWORD}"));
    let short = create_token(&mut f.login(&format!("bob {PASSWORD}")), "bob expires=1d");
    let (mut browser, logged_out) = session(&f, "bob");
    let (mut lost, deleted) = session(&f, "bob");
    let tokens = [&mut f.login(&short), &mut browser, &mut lost].map(|it| create_token(it, "bob"));

    browser.send(&format!("token delete {logged_out}"));
    browser.expect_close("not-allowed");
    f.run(&format!("token delete {deleted}"));
    world.suspend(2 * DAY);
    assert_eq!(
        [short, logged_out, deleted].map(|it| works(&f, &it)),
        [false; 3]
    );
    assert_eq!(tokens.map(|it| works(&f, &it)), [true; 3]);
}

fn person_hears_of_new_tokens_and_contact_methods(world: &World) {
    let mut f = Fixture::with_accounts(world.hub());
    f.run(&format!("account add bob role=member {PASSWORD}"));
    let phone = f.contact("bob", "phone", "");
    let (mut bob, _) = session(&f, "bob");
    f.contact("bob", "phone", "label=mine");
    assert_eq!(f.notices(&phone), NOTHING);

    create_token(&mut bob, "bob laptop");
    assert_contains(
        &f.notices(&phone).concat(),
        &["laptop", "created for your account."],
    );
    let other = f.contact("bob", "other", "");
    assert_contains(
        &f.notices(&phone).concat(),
        &["added to your account by the operator"],
    );
    assert_eq!(f.notices(&other), NOTHING);

    // A bot would take the message for a command.
    let mut bot = f.account("bot", "can=read=ops");
    f.token("bot");
    world.advance(SECOND);
    bot.assert_no_events();
}

fn notices_of_one_member_do_not_fill_the_inboxes(world: &World) {
    let mut f = Fixture::with_accounts(world.hub());
    f.run(&format!("account add bob role=member {PASSWORD}"));
    for _ in 0..150 {
        f.token("bob");
    }
    world.advance(SECOND);
    assert_eq!(
        world.sql("SELECT count(*) FROM job JOIN inbox USING (queue)"),
        ["100"]
    );
}

fn overrides_end_with_their_person(world: &World) {
    let mut f = Fixture::with_accounts(world.hub());
    let ann = f.person("ann");
    f.run("rotation set ops ann");
    f.run("policy set ops channels=ops rotation:ops");
    for (name, removal) in [("bob", "account delete bob"), ("cat", "ban cat for=2d")] {
        f.person(name);
        f.run(&format!("rotation override ops {name} for=1d"));
        assert_contains(&text(&f.run(removal)["warning"]), &["loses override"]);
        f.run(&format!("alert open ops key={name} {name}"));
        assert_eq!(f.pages(&ann), [format!("alert.opened {name}")]);
    }
}

fn secrets_of_the_hub_outlast_their_author_and_are_listed(world: &World) {
    let mut f = Fixture::with_accounts(world.hub());
    f.run("account add ci can=write=builds");
    for (name, change) in [
        ("ann", "account change ann battery-staple"),
        ("bob", "account change bob role=user"),
        ("cat", "ban cat"),
        ("dan", "account delete dan"),
    ] {
        f.run(&format!("account add {name} role=admin {PASSWORD}"));
        let (mut admin, _) = session(&f, name);
        let token = admin.call("token create ci").json().clone();
        let monitor = admin
            .call(&format!("monitor add jobs.{name}"))
            .json()
            .clone();
        let invitation = text(&admin.call("invite create").json()["token"]);
        let mut sender = f.login(&text(&token["token"]));

        let warning = text(&f.run(change)["warning"]);
        let delete = format!("hubbub token delete {}", text(&token["id"]));
        let regenerate = format!("monitor regenerate jobs.{name}");
        assert_contains(&warning, &[&delete, &regenerate]);
        assert_eq!(warning.matches("token delete").count(), 1, "{warning}");
        sender.call("publish builds passed").ok();
        assert_eq!(ping(&f, &monitor), 200, "{change}");
        let signup = format!("signup {invitation} guest {PASSWORD}");
        assert_eq!(
            f.hub.client(Encoding::Json).call(&signup).code(),
            "not-allowed"
        );

        let replaced = f.run(&regenerate);
        assert_eq!([ping(&f, &monitor), ping(&f, &replaced)], [404, 200]);
        assert_eq!(replaced["monitor"]["owner"], Value::Null);
    }
}

fn deleting_a_token_names_what_it_has_added(world: &World) {
    let mut f = Fixture::with_accounts(world.hub());
    let [stolen, own] = [f.token("root"), f.token("root")];
    let hook = Receiver.url("thief");
    for line in [
        "account add backdoor role=admin",
        "token create backdoor spare",
        "allow everyone ops read",
        "monitor add jobs.fake",
        &format!("contact add {hook}"),
        &format!("route add ops {hook}"),
    ] {
        f.login(&stolen).call(line).ok();
    }
    f.login(&own).call("monitor add jobs.real").ok();
    f.run("account add ci");
    f.login(&stolen).call("account change ci role=admin").ok();
    let invitation = text(&f.login(&stolen).call("invite create").json()["token"]);
    f.hub
        .client(Encoding::Json)
        .call(&format!("signup {invitation} mallory {PASSWORD}"))
        .ok();

    let warning = text(&f.run(&format!("token delete {stolen}"))["warning"]);
    let parts = [
        "account backdoor",
        "password of ci",
        "account mallory",
        "spare",
        "rule for everyone on ops",
        "jobs.fake",
        "contact delete",
        "route delete",
    ];
    assert_contains(&warning, &parts);
    assert!(!warning.contains("jobs.real"), "{warning}");
}

fn ended_secret_that_is_still_in_use_opens_one_alert(world: &World) {
    let mut f = Fixture::with_accounts(world.hub());
    let beta = Fixture::start(world.hub_named("beta"));
    f.run(&format!("account add bob role=member {PASSWORD}"));
    f.run("account add ci can=write=ops");
    let [deleted, expiring, unused] =
        ["ci deleted", "ci expires=1h expiring", "ci"].map(|it| f.token(it));
    let banned = f.token("bob can=write=ops banned");
    let (_, login) = session(&f, "bob");
    let monitor = f.run("monitor add jobs.backup every=30d");
    assert!(
        [&deleted, &expiring, &banned]
            .iter()
            .all(|it| works(&f, it))
    );
    assert_eq!(ping(&f, &monitor), 200);

    for token in [&deleted, &unused, &login] {
        f.run(&format!("token delete {token}"));
    }
    f.run("ban bob");
    let live = f.run("monitor regenerate jobs.backup");
    assert_eq!(ping(&f, &live), 200);
    world.fast_forward(HOUR + MINUTE);
    for secret in [&unused, &login, "tk_guessedguessedguessedguessedg"] {
        assert!(!works(&f, secret));
    }
    f.hub.http(
        "POST /v1/ping/hb_guessedguessedguessedguessedg/jobs.backup",
        &[],
        "",
    );
    let url = text(&live["ping_url"]);
    let typo = &url[url.find("/v1/ping").unwrap()..url.len() - 1];
    assert_eq!(f.hub.http(&format!("POST {typo}"), &[], "").status, 404);
    assert_eq!(hub_alerts(&mut f, world), NOTHING);

    let present = |f: &Fixture| {
        assert!(![&deleted, &expiring, &banned].iter().any(|it| works(f, it)));
        assert_ne!(ping(f, &monitor), 200);
    };
    present(&f);
    present(&beta);
    let alerts = hub_alerts(&mut f, world);
    assert_eq!(alerts.len(), 4);
    assert_contains(
        &alerts.concat(),
        &["deleted", "expiring", "banned", "jobs.backup"],
    );

    for alert in f.run("alerts $sys.alerts")["alerts"].as_array().unwrap() {
        f.run(&format!(
            "alert resolve $sys.alerts {}",
            text(&alert["key"])
        ));
    }
    for _ in 0..3 {
        present(&f);
        assert_eq!(hub_alerts(&mut f, world), NOTHING);
        world.fast_forward(20 * HOUR);
    }

    // After a pause, a rejection is news. Its alert lasts while they continue.
    world.fast_forward(6 * HOUR);
    for _ in 0..3 {
        assert!(!works(&f, &deleted));
        assert_eq!(hub_alerts(&mut f, world).len(), 1);
        world.fast_forward(20 * HOUR);
        assert_eq!(hub_alerts(&mut f, world).len(), 1);
    }
    world.fast_forward(6 * HOUR);
    assert_eq!(hub_alerts(&mut f, world), NOTHING);
}

fn member_cannot_crowd_out_the_alert_about_a_program(world: &World) {
    let mut f = Fixture::with_accounts(world.hub());
    let mut eve = f.account("eve", "role=member");
    let mut monitor = eve.call("monitor add noise").json().clone();
    for _ in 0..12 {
        assert_eq!(ping(&f, &monitor), 200);
        let next = eve.call("monitor regenerate noise").json().clone();
        assert_eq!(ping(&f, &std::mem::replace(&mut monitor, next)), 404);
    }
    let alerts = hub_alerts(&mut f, world);
    assert_eq!(
        alerts
            .iter()
            .filter(|it| it.contains("eve created"))
            .count(),
        10
    );

    f.run("account add ci can=write=ops");
    let token = f.token("ci");
    assert!(works(&f, &token));
    f.run(&format!("token delete {token}"));
    assert!(!works(&f, &token));
    assert_contains(&hub_alerts(&mut f, world).concat(), &["of ci"]);
}

fn script_changes_only_its_own_monitors(world: &World) {
    let mut f = Fixture::with_accounts(world.hub());
    let mut bob = f.account("bob", "role=member");
    f.run("account add ci can=write=jobs.>");
    let tokens = ["bob can=write=jobs.>", "ci", "ci"].map(|it| f.token(it));
    let [mut script, mut first, mut second] = tokens.each_ref().map(|it| f.login(it));
    bob.call("monitor add jobs.bob").ok();
    script.call("monitor add jobs.script").ok();
    first.call("monitor add jobs.ci").ok();

    for change in [
        "add CHANNEL every=300d",
        "regenerate CHANNEL",
        "delete CHANNEL",
    ] {
        let on = |channel| format!("monitor {}", change.replace("CHANNEL", channel));
        assert_eq!(script.call(&on("jobs.bob")).code(), "not-allowed");
        assert_eq!(second.call(&on("jobs.ci")).code(), "not-allowed");
        script.call(&on("jobs.script")).ok();
    }
    // Configuration management adds the same monitor again, and learns no key that way.
    let same = script.call("monitor add jobs.bob");
    assert_contains(&text(&same.json()["ping_url"]), &["/TOKEN/"]);

    f.run(&format!("token delete {}", tokens[1]));
    second.call("monitor add jobs.ci every=2d").ok();
}

fn program_cannot_be_on_call(world: &World) {
    let mut f = Fixture::with_accounts(world.hub());
    let mut ann = f.account("ann", "can=read=ops");
    f.run("rotation set ops root");
    let lines = [
        "rotation override ops ann",
        "rotation set ops ann",
        "policy set ops channels=ops person:ann",
    ];
    for line in lines {
        assert_contains(&f.operator.call(line).error().1, &["ann is a program"]);
    }

    f.contact("ann", "ann", "");
    for line in lines {
        f.run(line);
    }
    ann.call("contacts").ok();
}
