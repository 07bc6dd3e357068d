//! `hubbub config export`, `diff` and `apply`.

mod random;
mod secrets;

use crate::cli::{EXIT_DIFFERS, EXIT_REJECTED, EXIT_USAGE};
use crate::docs::Page;
use hubbub_shared::clock;
use hubbub_tests::process::program::hubbub_command;
use hubbub_tests::{Encoding, Finished, Hub, Program, wait};
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::fs;

const UUID: &str = "6f1c0c0e-3f0a-4c57-9d53-1b1f6a7e2c44";
const TOKEN: &str = "tk_AgQdq7mVBoFD37zQVN29RhuMzNIz2";

/// The people of every hub. `ann` is an admin, and the others are members.
const PEOPLE: [&str; 4] = ["ann", "bob", "carol", "dan"];

fn add_people(hub: Hub) -> Hub {
    let mut operator = hub.operator();
    for name in PEOPLE {
        let role = if name == "ann" { "admin" } else { "member" };
        operator
            .call(&format!("account add {name} role={role}"))
            .ok();
    }
    hub
}

fn team_hub(commands: &[&str]) -> Hub {
    let hub = add_people(Hub::start());
    let mut operator = hub.operator();
    for command in commands {
        operator.call(command).ok();
    }
    hub
}

fn call(hub: &Hub, command: &str) -> Value {
    hub.operator().call(command).json().clone()
}

/// Starts `hubbub config` as the operator, unless the `variables` have a token.
fn start(hub: &Hub, args: &str, file: &str, variables: &[(&str, &str)]) -> Program {
    fs::write(hub.dir().join("hub.toml"), file).unwrap();
    let mut command = hubbub_command();
    command
        .current_dir(hub.dir())
        .envs(variables.iter().copied());
    command.args(["--timeout", "60s", "--server", &hub.addr().to_string()]);
    if variables.iter().all(|(name, _)| *name != "HUBBUB_TOKEN") {
        command.arg("--run-dir").arg(hub.run_dir());
    }
    command.arg("config").args(args.split(' '));
    Program::start(command)
}

fn run(hub: &Hub, args: &str, file: &str, variables: &[(&str, &str)]) -> Finished {
    start(hub, args, file, variables).finish()
}

fn export(hub: &Hub) -> String {
    run(hub, "export", "", &[]).ok().to_owned()
}

fn apply(hub: &Hub, file: &str) -> Finished {
    run(hub, "apply hub.toml", file, &[])
}

/// Returns the changes in the audit log so far.
fn changes(hub: &Hub) -> Vec<String> {
    // The log is written asynchronously, but in order.
    let marker = call(hub, "token create dan");
    let log = hub.wait_for_log(marker["id"].as_str().unwrap());
    let mut lines = Vec::from_iter(log.lines().map(str::to_owned));
    lines.retain(|line| line.contains("access changed") && !line.contains("created for dan"));
    lines
}

fn publish(hub: &Hub, token: &str, channel: &str) -> u32 {
    let login = format!("Authorization: Bearer {token}");
    hub.http(&format!("POST /{channel}"), &[&login], "hello")
        .status
}

#[test]
fn file_means_the_same_from_every_zone() {
    let hub = team_hub(&["silence ops forever hours=2-4 tz=Pacific/Chatham"]);
    let file = r#"
        [[rotation]]
        name = "ops"
        people = ["ann"]
        hours = "8-22"

        [[silence]]
        channel = "ops"
        hours = "2-4"
    "#;
    run(&hub, "apply hub.toml", file, &[("TZ", "Pacific/Apia")]).ok();
    run(&hub, "diff hub.toml", file, &[("TZ", "Pacific/Guam")]).ok();
    assert!(!export(&hub).contains("Pacific"));
}

#[test]
fn file_of_the_guide_applies_once() {
    let page = Page::read("docs/guides/configuration-file.md");
    let [file] = page.code_samples("a-teams-file", "toml");
    let hub = team_hub(&[]);
    let variables = [
        ("SLACK_URL", "https://hooks.slack.com/services/T0/B0/s3cret"),
        ("SHOP_KEY", "s3cret-key"),
        ("NAS_TOKEN", TOKEN),
        ("BACKUP_KEY", UUID),
    ];
    let diff = run(&hub, "diff hub.toml", file, &variables);
    assert_eq!(diff.code, Some(EXIT_DIFFERS), "{diff:?}");
    assert!(diff.stdout.contains("add policy ops\n"), "{diff:?}");
    assert!(diff.stdout.contains("has no contact method"), "{diff:?}");
    assert_eq!(export(&hub), "");

    let applied = run(&hub, "apply hub.toml", file, &variables);
    applied.ok();
    let all = format!("{diff:?}{applied:?}{}{}", export(&hub), hub.log());
    for secret in ["s3cret", TOKEN, UUID] {
        assert!(!all.contains(secret), "{secret} in {all}");
    }
    assert_eq!(publish(&hub, TOKEN, "backups.db"), 200);
    assert_eq!(publish(&hub, TOKEN, "ops"), 403);
    assert_eq!(hub.http(&format!("GET /ping/{UUID}"), &[], "").status, 200);

    let before = changes(&hub);
    assert!(before.iter().any(|line| line.contains("policy/ops")));
    for variables in [&variables[..], &[]] {
        let again = run(&hub, "apply hub.toml --prune", file, variables);
        assert_eq!(again.ok(), "nothing to change\n");
    }
    assert_eq!(changes(&hub), before);
}

/// A unit test of the file's tables requires a key for each argument. This one requires its export.
#[test]
fn every_key_survives_an_export() {
    let file = include_str!("every_key.toml");
    let hub = team_hub(&[]);
    let variables = [
        ("TOKEN_NAS", TOKEN),
        ("TOKEN_CI_NIGHTLY", UUID),
        ("POLICY_OPS_SLACK", "https://a.example/s3cret"),
        ("PROBE_WEB_KEY", "s3cret"),
    ];
    run(&hub, "apply hub.toml", file, &variables).ok();
    assert_eq!(export(&hub), file);

    let headers = BTreeSet::from_iter(file.lines().filter(|line| line.starts_with("[[")));
    let choices = |unknown: &str| {
        let failed = apply(&hub, unknown);
        let (_, list) = failed.stderr.split_once("expected one of ").unwrap();
        let list = list.lines().next().unwrap();
        Vec::from_iter(list.split(", ").map(str::to_owned))
    };
    assert_eq!(choices("[[unheard-of]]").len(), headers.len());
    for header in headers {
        let tables = String::from_iter(file.split("\n\n").filter(|it| it.starts_with(header)));
        for key in choices(&format!("{header}\nunheard-of = 1")) {
            assert!(tables.contains(&format!("\n{key} = ")), "{header} {key}");
        }
    }
}

#[test]
fn needs_apply_in_any_order_but_not_in_a_cycle() {
    let hub = team_hub(&[]);
    let file = |a: &str, b: &str| {
        format!(
            "monitor = [{{ channel = 'net.a', every = '1d', needs = [{a}] }},
                {{ channel = 'net.b', every = '1d', needs = [{b}] }}]"
        )
    };
    for (a, b) in [("'net.b'", ""), ("", "'net/a'"), ("'net.b'", "")] {
        let applied = apply(&hub, &file(a, b));
        assert!(!applied.ok().contains("no monitor"), "{applied:?}");
    }

    let before = export(&hub);
    let cycle = apply(&hub, &file("'net.b'", "'net.a'"));
    assert!(cycle.stderr.contains("cycle"), "{cycle:?}");
    assert_eq!(export(&hub), before);

    let typo = run(&hub, "diff hub.toml", &file("'net.c'", ""), &[]);
    assert!(typo.stdout.contains("net.c, which has no monitor"));
}

#[test]
fn each_mistake_has_its_line_and_nothing_changes() {
    let hub = team_hub(&[]);
    let valid = "[[monitor]]\nchannel = \"first\"\nevery = \"1d\"\n";
    for (table, line, advice) in [
        ("[[monitors]]", 1, "did you mean monitor?"),
        ("[channel.ops]", 1, "[[channel]]"),
        (
            "[[monitor]]\nchannel = 'a'\nevry = '1d'",
            3,
            "did you mean every?",
        ),
        ("[[monitor]]\nchannel = 'a'\nevery = 1d", 3, "quoted"),
        (
            "[[monitor]]\nchannel = 'a'\nevery = '1d'\ngrace = 'soon'",
            4,
            "such as 90s",
        ),
        (
            "[[monitor]]\nchannel = 'a'\ncron = '* * * * *'\ntz = 'Berlin'",
            4,
            "Europe/Berlin",
        ),
        (
            "[[monitor]]\nchannel = 'a'\ncron = 'often'\ntz = 'UTC'",
            3,
            "cron",
        ),
        (
            "[[monitor]]\nchannel = 'a'\nevery = '1d'\nping-key = 'short'",
            4,
            "such as a UUID",
        ),
        (
            "[[monitor]]\nchannel = '#first'\nevery = '1h'",
            2,
            "repeats an earlier one",
        ),
        (
            "[[monitor]]\nchannel = 'a'\nprobe = 'http://a'\nheader = 'A: ${A}'",
            4,
            "variable A",
        ),
        (
            "[[rotation]]\nname = 'a'\npeople = ['ann', 'bop']",
            3,
            "did you mean bob?",
        ),
        (
            "[[policy]]\nname = 'a'\nchannels = 'a'\nstep = 'rotation:a'",
            4,
            "[[rotation]]",
        ),
        (
            "[[policy]]\nname = 'a'\nchannels = 'a'\nstep = ['admins', 'admins']",
            4,
            "delay",
        ),
        ("[[route]]\nsource = 'a'\ntarget = '${A}'", 3, "variable A"),
        (
            "[[route]]\nsource = 'a'\ntarget = 'mailto:a@b.org'",
            3,
            "provider",
        ),
        (
            "[[route]]\nsource = 'a/+'\ntarget = 'http://a'",
            2,
            "home.*.door",
        ),
        (
            "[[silence]]\nchannel = 'a'\nhours = 'nights'",
            3,
            "such as 8-22",
        ),
        ("[[channel]]\nname = 'a'\nkeep = 'long'", 3, "such as 30d"),
        (
            "[[channel]]\nname = 'a'\nmembers = ['eve']",
            3,
            "no account named",
        ),
        (
            "[[token]]\naccount = 'nas'\nsecret = '${A}'",
            2,
            "add a [[program]]",
        ),
        (
            "[[monitor]]\nchannel = 'a'\nprobe = 'http://a/${A}'",
            3,
            "only in its query",
        ),
        (
            "[[route]]\nsource = 'a'\ntarget = 'http://${HUBBUB_TOKEN}'",
            3,
            "use another variable",
        ),
        ("[[program]]\nname = 'bob'", 2, "is a person"),
        ("[[program]]\nname = 'a'\ncan = 'write=a.+'", 3, "a.*.>"),
    ] {
        let failed = apply(&hub, &format!("{valid}{table}\n"));
        let error = failed.failed(EXIT_USAGE);
        let place = format!("hub.toml:{}: ", line + 3);
        assert!(
            error.contains(&place) && error.contains(advice),
            "{table}\n{error}"
        );
    }
    assert_eq!(export(&hub), "");
}

#[test]
fn repeated_typo_is_reported_briefly() {
    let hub = Hub::start();
    for (option, message) in [
        ("evry = '1d'", "did you mean every?"),
        ("every = '1x'", "every must be"),
    ] {
        let table = |number| format!("[[monitor]]\nchannel = 'site.n{number}'\n{option}\n");
        let file = String::from_iter((0..30_000).map(table));
        let refused = run(&hub, "diff hub.toml", &file, &[]);
        let report = refused.failed(EXIT_USAGE);
        assert!(
            report.contains(message) && report.lines().count() < 25,
            "{report}"
        );
    }
}

#[test]
fn one_bad_condition_is_found_without_checking_every_monitor() {
    let hub = Hub::start();
    let table = |name: &str, condition| {
        format!("[[monitor]]\nchannel = '{name}'\nexpect = '{condition}'\n")
    };
    let mut file = String::from_iter((0..30_000).map(|n| table(&format!("site.n{n}"), "temp < 8")));
    file += &table("site.last", "temp <");
    let refused = run(&hub, "diff hub.toml", &file, &[]);
    assert!(
        refused.failed(EXIT_USAGE).contains("hub.toml:90003: "),
        "{refused:?}"
    );
    assert!(call(&hub, "stats")["bytes_in"].as_u64() < Some(100_000));
}

#[test]
fn removed_option_returns_to_its_default() {
    let hub = team_hub(&[
        "create ops keep=90d Builds",
        "private create ops bob",
        "publish ops hello",
        "monitor add db every=1d grace=2h kind=activity priority=max",
        "rotation set ops ann every=1d from=07:00 hours=8-20 tz=Asia/Tokyo",
        "policy set ops channels=ops repeat=5m priority=max ack_timeout=1h hours=8-20 admins",
    ]);
    let file = "channel = [{ name = 'ops' }]
        monitor = [{ channel = 'db', every = '1d' }]
        rotation = [{ name = 'ops', people = ['ann'] }]
        policy = [{ name = 'ops', channels = 'ops', step = 'admins' }]";
    let before = export(&hub);
    let refused = apply(&hub, file);
    assert!(refused.failed(EXIT_USAGE).contains("--yes"));
    assert!(
        refused.stdout.contains("ops would become public"),
        "{refused:?}"
    );
    assert!(
        refused.stdout.contains("ops would keep less history"),
        "{refused:?}"
    );
    assert_eq!(export(&hub), before);

    run(&hub, "apply hub.toml --yes", file, &[]).ok();
    let fresh = team_hub(&[]);
    apply(&fresh, file).ok();
    let without_start = |hub: &Hub| {
        let text = export(hub);
        Vec::from_iter(
            text.lines()
                .filter(|it| !it.starts_with("start"))
                .map(str::to_owned),
        )
    };
    assert_eq!(without_start(&hub), without_start(&fresh));
}

#[test]
fn only_a_shorter_retention_needs_a_confirmation() {
    let hub = team_hub(&["create ops keep=30d/1GB"]);
    let file = |keep| format!("[[channel]]\nname = 'ops'\nkeep = '{keep}'");
    apply(&hub, &file("29d/2GB")).failed(EXIT_USAGE);
    apply(&hub, &file("60d/999MB")).failed(EXIT_USAGE);
    apply(&hub, &file("8weeks")).ok();
    assert!(export(&hub).contains("keep = \"56d\""));
}

#[test]
fn prune_asks_and_spares_people_messages_and_the_caller() {
    let hub = team_hub(&[
        "account add deploy role=admin",
        "account add nas can=write=db",
        "token create nas",
        "monitor add db every=1d",
        "create archive keep=forever",
        "private create archive bob",
        "publish archive hello",
        "create empty keep=1d",
        "silence db forever hours=2-4",
        "silence db 1h",
    ]);
    let mut bob = hub.client(Encoding::Json);
    let token = call(&hub, "token create bob");
    bob.call(&format!("login {}", token["token"].as_str().unwrap()))
        .ok();
    bob.call("private create gossip carol").ok();
    bob.call("monitor add gossip every=1d").ok();
    let token = call(&hub, "token create deploy");
    let login = [("HUBBUB_TOKEN", token["token"].as_str().unwrap())];

    let before = export(&hub);
    let kept = run(&hub, "apply hub.toml", "", &login);
    assert!(kept.stderr.contains("monitor db"), "{kept:?}");
    let refused = run(&hub, "apply hub.toml --prune", "monitor = []", &login);
    refused.failed(EXIT_USAGE);
    assert!(
        refused.stdout.contains("delete program nas\n"),
        "{refused:?}"
    );
    assert_eq!(export(&hub), before);

    for blank in ["", "\n# generated\n"] {
        let refused = run(&hub, "apply hub.toml --prune --yes", blank, &login);
        assert!(refused.failed(EXIT_USAGE).contains("hub.toml is empty"));
        assert_eq!(export(&hub), before);
    }

    run(&hub, "apply hub.toml --prune --yes", "monitor = []", &login).ok();
    let archive = "[[channel]]\nname = \"archive\"\nkeep = \"forever\"\nmembers = [\"bob\"]\n";
    assert_eq!(run(&hub, "export", "", &login).ok(), archive);
    assert_eq!(
        call(&hub, "history archive")["messages"][0]["data"],
        "hello"
    );
    assert_eq!(call(&hub, "members gossip")["private"], true);
    assert_eq!(call(&hub, "monitors")["monitors"][0]["channel"], "gossip");
    assert_eq!(
        call(&hub, "access")["accounts"].as_array().unwrap().len(),
        5
    );
    assert_eq!(
        call(&hub, "silences")["silences"].as_array().unwrap().len(),
        1
    );
}

#[test]
fn prune_names_the_backlog_of_a_route() {
    let route = format!(
        "route add ops http://{}/down",
        hubbub_tests::port::reserve()
    );
    let hub = team_hub(&[&route, "publish ops hello"]);
    let refused = run(&hub, "apply hub.toml --prune", "route = []", &[]);
    assert!(
        refused
            .stdout
            .contains("1 waiting notification would not be sent"),
        "{refused:?}"
    );

    let applied = run(&hub, "apply hub.toml --prune --yes", "route = []", &[]);
    assert!(
        applied
            .stderr
            .contains("did not send 1 waiting notification"),
        "{applied:?}"
    );
}

#[test]
fn prune_refuses_to_delete_what_the_file_refers_to() {
    let hub = team_hub(&[
        "account add nas",
        "token create nas nightly",
        "rotation set ops ann",
        "policy set ops channels=ops rotation:ops",
    ]);
    let file = export(&hub);
    for (header, advice) in [
        ("[[program]]", "no account"),
        ("[[rotation]]", "no rotation"),
    ] {
        let tables = file.split_inclusive("\n\n");
        let edited = String::from_iter(tables.filter(|it| !it.starts_with(header)));
        let refused = run(&hub, "apply hub.toml --prune --yes", &edited, &[]);
        assert!(refused.failed(EXIT_USAGE).contains(advice), "{refused:?}");
    }
    assert_eq!(export(&hub), file);
}

#[test]
fn channel_is_private_before_the_rules_change() {
    let hub = team_hub(&["publish hr salaries", "deny everyone hr"]);
    let seen = changes(&hub).len();
    let file = "access = [{ who = 'everyone', can = 'read=*' }]
        program = [{ name = 'payroll', can = 'read=hr' }, { name = 'spy', can = 'none=hr' }]
        channel = [{ name = 'hr', members = ['bob', 'payroll', 'spy'] }]";
    let applied = run(&hub, "apply hub.toml --prune --yes", file, &[]);
    applied.ok();
    let warning = "the rules do not let spy read hr";
    assert!(applied.stderr.contains(warning), "{applied:?}");

    let changes = changes(&hub).split_off(seen);
    let position = |text| changes.iter().position(|it| it.contains(text)).unwrap();
    assert!(position("private") < position("rule/"), "{changes:?}");
    let members = call(&hub, "members hr");
    assert_eq!(members["members"], json!(["bob", "payroll", "spy"]));

    let token = call(&hub, "token create bob");
    let login = format!("Authorization: Bearer {}", token["token"].as_str().unwrap());
    let replace = r#"{"action":"create","channel":"hr","replace":true,"members":["bob"]}"#;
    assert_eq!(hub.http("POST /v1/private", &[&login], replace).status, 403);
}

#[test]
fn diff_names_the_start_that_continues_a_rotation() {
    let hub = team_hub(&[]);
    // The first shift began yesterday, so no hand-over falls into the test.
    let days = clock::timestamp().unix_ms() as usize / 86_400_000;
    let yesterday = ["Wed", "Thu", "Fri", "Sat", "Sun", "Mon", "Tue"][days % 7];
    let file = |people, start| {
        format!(
            "[[rotation]]\nname = 'ops'\npeople = {people}\nfrom = '{yesterday} 09:00'\ntz = 'UTC'\n{start}"
        )
    };
    let advice = |diff: Finished| {
        let (_, rest) = diff.stdout.rsplit_once(" start = ").unwrap();
        format!("start = {}", rest.split_whitespace().next().unwrap())
    };
    let start = advice(apply(&hub, &file("['ann', 'bob']", "")));
    let pinned = apply(&hub, &file("['ann', 'bob']", &start));
    assert_eq!(pinned.ok(), "nothing to change\n");

    let people = "['dan', 'ann', 'bob']";
    let start = advice(run(&hub, "diff hub.toml", &file(people, &start), &[]));
    let fresh = team_hub(&[]);
    for hub in [&hub, &fresh] {
        apply(hub, &file(people, &start)).ok();
        let list = call(hub, "rotations for=4w");
        let shifts = list["rotations"][0]["shifts"].as_array().unwrap().iter();
        let people = Vec::from_iter(shifts.take(3).map(|it| it["person"].as_str().unwrap()));
        assert_eq!(people, ["ann", "bob", "dan"]);
    }
}

#[test]
fn diff_warns_of_two_policies_for_one_channel() {
    let hub = team_hub(&["policy set ops channels=ops,backups admins"]);
    let file = "policy = [{ name = 'db', channels = ['db', 'backups'], step = 'admins' }]";
    let diff = run(&hub, "diff hub.toml", file, &[]);
    let warning = "db and ops both name backups, and only db gets its alerts";
    assert!(diff.stdout.contains(warning), "{diff:?}");
}

#[test]
fn member_gets_no_partial_export() {
    let hub = team_hub(&["monitor add db every=1d"]);
    let token = call(&hub, "token create bob");
    let login = [("HUBBUB_TOKEN", token["token"].as_str().unwrap())];
    let refused = run(&hub, "export", "", &login);
    refused.failed(EXIT_REJECTED);
    assert_eq!(refused.stdout, "");
}

#[test]
fn export_of_a_hub_without_accounts_opens_no_other_hub() {
    assert_eq!(export(&Hub::start()), "");
}

#[test]
fn channels_swap_policies_without_being_left_to_the_default() {
    let hub = team_hub(&[
        "policy set a channels=x person:bob",
        "policy set b channels=y person:carol",
    ]);
    let seen = changes(&hub).len();
    let file = "policy = [{ name = 'a', channels = 'y', step = 'person:bob' },
        { name = 'b', channels = 'x', step = 'person:carol' }]";
    let applied = apply(&hub, file);
    assert!(!applied.ok().contains("default"), "{applied:?}");

    let changes = changes(&hub).split_off(seen);
    let expected = [
        "from x to y and x;",
        "from y to x and y;",
        "from y and x to y;",
        "from x and y to x;",
    ];
    assert_eq!(changes.len(), expected.len(), "{changes:?}");
    for (change, expected) in changes.iter().zip(expected) {
        assert!(change.contains(expected), "{changes:?}");
    }
}

#[test]
#[ignore = "slow system test"]
fn thousand_monitors_outlast_an_interruption_and_the_rate_limit() {
    wait::allow_long_operations();
    let hub = add_people(Hub::with(["--user-messages", "300"]));
    let token = call(&hub, "token create ann");
    let login = [("HUBBUB_TOKEN", token["token"].as_str().unwrap())];
    // One more than a list has.
    let monitors = (0..1001).map(|it| format!("[[monitor]]\nchannel = 'job.{it}'\nevery = '1d'\n"));
    let file = String::from_iter(monitors);

    let mut first = start(&hub, "apply hub.toml", &file, &login);
    first.wait_for_stderr("sent 100 of 1001");
    drop(first);
    run(&hub, "apply hub.toml", &file, &login).ok();
    assert_eq!(export(&hub).matches("[[monitor]]").count(), 1001);
}
