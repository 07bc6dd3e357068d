//! Variables that are set, unset or generated, and secrets on the command line.

use super::{TOKEN, UUID, apply, call, export, publish, run, team_hub};
use crate::cli::{EXIT_DIFFERS, EXIT_USAGE};
use hubbub_tests::Hub;
use hubbub_tests::environment::receiver::Receiver;
use hubbub_tests::process::program::hubbub;
use std::fs;

const PROJECT_KEY: &str = "fqOOd6-F4MMNuCEnzTU01w";

fn ping(hub: &Hub, path: &str) -> u32 {
    hub.http(&format!("GET /ping/{path}"), &[], "").status
}

#[test]
fn command_line_supplies_a_ping_key_and_a_token() {
    let hub = team_hub(&["account add nas can=write=db"]);
    let run_dir = hub.run_dir();
    for line in [
        format!("monitor add db --every 1d --ping-key {UUID}"),
        format!("token create nas --secret {TOKEN}"),
    ] {
        let operator = ["--run-dir", run_dir.to_str().unwrap()];
        hubbub(&hub, operator.into_iter().chain(line.split(' '))).ok();
    }
    assert_eq!(ping(&hub, UUID), 200);
    assert_eq!(publish(&hub, TOKEN, "db"), 200);
}

#[test]
fn generated_secrets_go_only_to_the_named_file() {
    let hub = team_hub(&[]);
    let file = "program = [{ name = 'nas', can = 'write=db', token = '${NAS}' }]
        monitor = [{ channel = 'db', every = '1d' }]
        route = [{ source = 'db', target = 'https://example.org/hook' }]";
    assert!(apply(&hub, file).failed(EXIT_USAGE).contains("--secrets"));
    assert_eq!(export(&hub), "");

    let applied = run(&hub, "apply hub.toml --secrets new.env", file, &[]);
    applied.ok();
    let saved = fs::read_to_string(hub.dir().join("new.env")).unwrap();
    let value = |name| saved.lines().find_map(|it| it.strip_prefix(name)).unwrap();
    assert_eq!(publish(&hub, value("NAS="), "db"), 200);
    let ping = format!("GET /v1/ping/{}/db", value("PING_DB="));
    assert_eq!(hub.http(&ping, &[], "").status, 200);
    assert!(saved.contains("whsec_"));
    for prefix in ["tk_", "hb_", "whsec_"] {
        assert!(!format!("{applied:?}").contains(prefix), "{applied:?}");
    }
}

#[test]
fn password_in_a_variable_reaches_the_site_unchanged() {
    let hub = team_hub(&[]);
    let site = Receiver::start();
    let url = |path| site.url(path).replace("://", "://ann:${PASSWORD}@");
    let file = format!(
        "monitor = [{{ channel = 'nas', probe = '{}' }}]
        route = [{{ source = 'ops', target = '{}' }}]",
        url("probe"),
        url("route"),
    );
    run(
        &hub,
        "apply hub.toml",
        &file,
        &[("PASSWORD", "7/Kq#x?@%41")],
    )
    .ok();
    hub.operator().call("publish ops hello").ok();

    for path in ["probe", "route"] {
        let authorization = &site.next(path).headers["authorization"];
        assert_eq!(authorization, "Basic YW5uOjcvS3EjeD9AJTQx");
    }
    assert!(!export(&hub).contains("Kq"));
}

#[test]
fn unset_variable_keeps_the_secret_and_a_new_value_replaces_it() {
    let hub = team_hub(&[
        "route add ops https://one.example/s3cret",
        "route add ops https://two.example/s3cret priority=max",
        "policy set ops channels=ops slack:https://three.example/s3cret",
        "monitor add web probe=http://127.0.0.1:1/?s3cret header=Key:s3cret",
        &format!("monitor add db every=1d ping_key={UUID}"),
    ]);
    let edited = export(&hub)
        .replace("\"max\"", "\"high\"")
        .replace("step = [\"", "step = [\"admins\", \"5m=")
        .replace("header =", "every = \"5m\"\nheader =")
        .replace("\"1d\"", "\"2d\"");
    assert!(
        apply(&hub, &edited)
            .ok()
            .ends_with("0 to add, 4 to change, 0 to delete\n")
    );
    let routes = call(&hub, "routes");
    assert_eq!(routes["routes"][1]["target"], "https://two.example/…");
    assert_eq!(routes["routes"][1]["priority"], 4);

    let mut variables = [
        ("POLICY_OPS_SLACK", "https://three.example/s3cret"),
        ("PROBE_WEB_QUERY", "s3cret"),
        ("PROBE_WEB_KEY", "s3cret"),
        ("PING_DB", UUID),
    ];
    run(&hub, "diff hub.toml", &edited, &variables).ok();
    for index in 0..variables.len() {
        let new = variables[index]
            .1
            .replace("s3cret", "s3cret2")
            .replace("6f", "7f");
        let old = std::mem::replace(&mut variables[index].1, new.leak());
        let diff = run(&hub, "diff hub.toml", &edited, &variables);
        assert_eq!(diff.code, Some(EXIT_DIFFERS), "{diff:?}");
        assert!(
            !diff.stdout.contains("s3cret") && !diff.stdout.contains(&UUID[2..]),
            "{diff:?}"
        );
        variables[index].1 = old;
    }

    let vague = "route = [{ source = 'ops', target = '${HOOK}', priority = 'low' }]";
    let vague = apply(&hub, vague);
    assert!(vague.failed(EXIT_USAGE).contains("several"));
}

#[test]
fn own_variables_of_an_unchanged_file_need_not_be_set() {
    let file = "program = [{ name = 'nas' }]
        token = [{ account = 'nas', secret = '${T1}' }, { account = 'nas', secret = '${T2}' }]
        policy = [{ name = 'ops', channels = 'ops', step = ['slack:${A}', '5m=${B},slack:${C}'] }]
        route = [
            { source = 'ops', target = 'slack:${C}', priority = 'max' },
            { source = 'ops', target = 'slack:${A}' },
            { source = 'ops', target = 'slack:${B}' },
        ]
        monitor = [
            { channel = 'a', probe = 'http://ann@a.example:${PASSWORD}@127.0.0.1:1' },
            { channel = 'b', probe = 'http://127.0.0.1:1/?key=${PASSWORD}' },
        ]";
    let variables = [
        ("T1", TOKEN),
        ("T2", UUID),
        ("A", "https://a.example/s3cret"),
        ("B", "https://b.example/s3cret"),
        ("C", "https://c.example/s3cret"),
        ("PASSWORD", "s3cret"),
    ];
    let hub = team_hub(&[]);
    run(&hub, "apply hub.toml", file, &variables).ok();
    for set in [&[][..], &variables[..3], &variables[3..]] {
        let diff = run(&hub, "diff hub.toml --prune", file, set);
        assert_eq!(diff.ok(), "nothing to change\n");
    }

    // After these edits, the hub cannot tell which secret is which.
    for (old, new) in [
        ("{ source = 'ops', target = 'slack:${B}' },", ""),
        ("'slack:${B}' }", "'slack:${B}', priority = 'low' }"),
        ("5m=", "9m="),
    ] {
        let refused = run(&hub, "diff hub.toml --prune", &file.replace(old, new), &[]);
        assert!(refused.failed(EXIT_USAGE).contains("several"), "{old}");
    }
}

#[test]
fn missing_secret_of_a_step_is_not_replaced_by_another() {
    let file = |steps| format!("policy = [{{ name = 'ops', channels = 'ops', step = {steps} }}]");
    let hub = team_hub(&["policy set ops channels=ops https://chat.example/s3cret"]);
    let two_steps = file("['${CHAT}', '10m=${PAGER}']");
    for set in [&[("CHAT", "https://chat.example/s3cret")][..], &[]] {
        let refused = run(&hub, "apply hub.toml", &two_steps, set);
        assert!(refused.failed(EXIT_USAGE).contains("variable PAGER"));
    }

    let pager = [("PAGER", "https://pager.example/s3cret")];
    run(&hub, "apply hub.toml", &two_steps, &pager).ok();
    let steps = &call(&hub, "policies")["policies"][0]["steps"];
    assert_eq!(
        steps[0]["recipients"][0]["target"],
        "https://chat.example/…"
    );
    assert_eq!(
        steps[1]["recipients"][0]["target"],
        "https://pager.example/…"
    );
}

#[test]
fn new_monitor_shares_the_key_of_an_unset_variable() {
    let file = |channels: &[&str]| {
        let table =
            |it| format!("[[monitor]]\nchannel = '{it}'\nevery = '1d'\nping-key = '${{K}}'\n");
        String::from_iter(channels.iter().map(table))
    };
    let hub = team_hub(&[]);
    run(
        &hub,
        "apply hub.toml",
        &file(&["db"]),
        &[("K", PROJECT_KEY)],
    )
    .ok();
    apply(&hub, &file(&["app", "db"])).ok();
    for channel in ["app", "db"] {
        assert_eq!(ping(&hub, &format!("{PROJECT_KEY}/{channel}")), 200);
    }
}

#[test]
fn monitor_of_a_program_is_compared_but_its_key_is_not_reused() {
    let secret = format!("token create nas secret={TOKEN}");
    let hub = team_hub(&["account add nas can=write=db", &secret]);
    let create = format!("GET /v1/ping/{TOKEN}/db?create=1");
    assert_eq!(hub.http(&create, &[], "").status, 201);
    let file = export(&hub);
    assert_eq!(apply(&hub, &file).ok(), "nothing to change\n");

    let copy = "[[monitor]]\nchannel = 'web'\nevery = '1d'\nping-key = '${PING_DB}'";
    run(&hub, "apply hub.toml --secrets new.env", copy, &[]).ok();
    let saved = fs::read_to_string(hub.dir().join("new.env")).unwrap();
    assert!(saved.contains("PING_DB=hb_"), "{saved}");
}

#[test]
fn expired_token_does_not_block_the_file() {
    let file = "program = [{ name = 'nas' }]
        token = [{ account = 'nas', secret = '${T}', expires = 2020-01-01T00:00:00Z }]";
    let applied = apply(&team_hub(&[]), file);
    assert!(applied.ok().contains("has expired"), "{applied:?}");
}

#[test]
fn renamed_monitor_keeps_its_uuid() {
    let hub = team_hub(&[&format!("monitor add db every=1d ping_key={UUID}")]);
    let original = export(&hub);
    for (channel, set) in [("mysql", &[][..]), ("postgres", &[("PING_DB", UUID)])] {
        let renamed = original.replace("\"db\"", &format!("'{channel}'"));
        let refused = run(&hub, "apply hub.toml", &renamed, set);
        assert!(refused.failed(EXIT_USAGE).contains("--prune"));

        run(&hub, "apply hub.toml --prune --yes", &renamed, set).ok();
        assert_eq!(ping(&hub, UUID), 200);
        let monitors = &call(&hub, "monitors")["monitors"];
        assert_eq!(monitors.as_array().unwrap().len(), 1);
        assert_eq!(monitors[0]["channel"], channel);
    }
}

#[test]
fn two_monitors_with_one_uuid_change_nothing() {
    let hub = team_hub(&[]);
    let file = "[[monitor]]\nchannel = 'a'\nevery = '1d'\nping-key = '${K}'\n";
    let file = file.to_owned() + &file.replace("'a'", "'b'");
    let refused = run(&hub, "apply hub.toml", &file, &[("K", UUID)]);
    assert!(refused.failed(EXIT_USAGE).contains("hub.toml:8: "));
    assert_eq!(export(&hub), "");
}
