//! `hubbub login` and the admin subcommands, with piped input and in a real terminal.

use crate::cli::{EXIT_NO_CONNECTION, EXIT_REJECTED, EXIT_USAGE};
use hubbub_tests::process::program::hubbub_command;
use hubbub_tests::{
    Cluster, Encoding, Finished, Hub, Program, Terminal, hub, isolated_command, wait,
};
use std::io::Write;
use std::path::Path;

pub(crate) const PASSWORD: &str = "horse battery staple";

/// Runs `hubbub` with `home` as the home directory and `input` on standard input.
pub(crate) fn run_as_user(home: &Path, hub: &Hub, args: &[&str], input: &str) -> Finished {
    let mut command = hubbub_command();
    command
        .env("HOME", home)
        .env("XDG_CONFIG_HOME", home.join("config"));
    // Hashing a password can exceed the default timeout on an overloaded machine.
    command.args(["--timeout", "60s"]);
    command
        .arg("--server")
        .arg(hub.addr().to_string())
        .args(args);
    let mut program = Program::start(command);
    program.feed(input);
    program.finish()
}

/// Runs `hubbub` as the operator, who is authenticated by having access to the server's runtime
/// directory.
pub(crate) fn run_as_operator(hub: &Hub, args: &[&str], input: &str) -> Finished {
    let run_dir = hub.run_dir().to_str().unwrap();
    run_as_user(
        hub.dir(),
        hub,
        &[args, &["--run-dir", run_dir]].concat(),
        input,
    )
}

/// Starts a hub that denies anonymous access and has two accounts. `ann` is an admin, and `bob` has
/// read-write access to `team.>`.
fn team_hub() -> Hub {
    let hub = hub::builder().start();
    run_as_operator(&hub, &["account", "add", "ann", "--admin"], PASSWORD).ok();
    run_as_operator(
        &hub,
        &["account", "add", "bob", "--can", "read-write=team.>"],
        PASSWORD,
    )
    .ok();
    run_as_operator(&hub, &["deny", "everyone", ">"], "").ok();
    hub
}

#[test]
fn saved_login_is_used_until_logout() {
    let hub = team_hub();
    let home = tempfile::tempdir().unwrap();
    let ann = |args: &[&str], input: &str| run_as_user(home.path(), &hub, args, input);
    let rejected = ann(&["pub", "team.x", "hi"], "");
    assert!(
        rejected
            .failed(EXIT_REJECTED)
            .contains("to log in, run: hubbub login"),
        "{rejected:?}"
    );
    assert!(
        ann(&["login"], "ann\nwrong password\n")
            .failed(EXIT_REJECTED)
            .contains("wrong name or password")
    );

    let output = ann(&["login"], &format!("ann\n{PASSWORD}\n"));
    assert!(
        output.ok().starts_with("logged in to ") && output.stdout.ends_with(" as ann\n"),
        "{output:?}"
    );
    ann(&["pub", "team.x", "hi"], "").ok();
    assert!(ann(&["whois"], "").ok().contains("account:      ann"));

    // The saved login of an admin also authorizes admin commands.
    ann(&["welcome", "--scope=server", "hello team"], "").ok();
    let listed = ann(&["access"], "").ok().to_owned();
    assert!(
        listed.contains("bob       read-write  team.>") && listed.contains("hubbub on "),
        "{listed}"
    );
    let file = home.path().join("config/hubbub/logins.json");
    let saved = std::fs::read_to_string(&file).unwrap();
    assert!(
        saved.contains("tk_") && !saved.contains(PASSWORD),
        "{saved}"
    );

    // Logging in again reuses the saved login. Tokens that were created under that login therefore
    // stay valid.
    let script_token = ann(&["token", "create", "ann", "--label", "cron"], "")
        .ok()
        .trim()
        .to_owned();
    ann(&["login"], &format!("ann\n{PASSWORD}\n")).ok();
    ann(&["--token", &script_token, "pub", "team.x", "hi"], "").ok();
    assert_eq!(ann(&["access"], "").ok().matches("hubbub on ").count(), 1);

    assert_eq!(ann(&["logout"], "").ok(), "ann is logged out\n");
    ann(&["pub", "team.x", "hi"], "").failed(EXIT_REJECTED);
    assert!(
        !run_as_operator(&hub, &["access"], "")
            .ok()
            .contains("hubbub on ")
    );

    // Restoring the file does not help, because logging out has revoked its token.
    std::fs::write(&file, saved).unwrap();
    let revoked = ann(&["pub", "team.x", "hi"], "");
    assert!(
        revoked
            .failed(EXIT_REJECTED)
            .contains("your saved login is no longer valid; run hubbub login"),
        "{revoked:?}"
    );
}

#[test]
fn script_token_is_limited_to_account_permissions() {
    let hub = team_hub();
    let home = tempfile::tempdir().unwrap();
    run_as_operator(
        &hub,
        &[
            "account",
            "add",
            "ci",
            "--no-password",
            "--can",
            "publish=builds.>",
        ],
        "",
    )
    .ok();
    let created = run_as_operator(
        &hub,
        &[
            "token",
            "create",
            "ci",
            "--label",
            "builds",
            "--expires",
            "90d",
        ],
        "",
    );
    let token = created.ok().trim().to_owned();
    assert!(
        token.starts_with("tk_") && !token.contains(char::is_whitespace),
        "{created:?}"
    );
    let ci = |args: &[&str]| {
        let mut command = hubbub_command();
        command.env("HOME", home.path()).env("HUBBUB_TOKEN", &token);
        command
            .arg("--server")
            .arg(hub.addr().to_string())
            .args(args);
        Program::start(command).finish()
    };

    ci(&["pub", "builds.shop", "ok"]).ok();
    assert!(
        ci(&["pub", "team.x", "hi"])
            .failed(EXIT_REJECTED)
            .contains("run hubbub access to see your permissions")
    );
    ci(&["history", "builds.shop"]).failed(EXIT_REJECTED);
    // A token must not create further tokens, because those would outlive its revocation.
    assert!(
        ci(&["token", "create", "ci"])
            .failed(EXIT_REJECTED)
            .contains("admin")
    );

    let check =
        |args: [&str; 3]| run_as_operator(&hub, &[&["access", "--check"], &args[..]].concat(), "");
    assert_eq!(
        check(["ci", "publish", "builds.x"]).ok(),
        "yes: ci has write on builds.>\n"
    );
    assert_eq!(check(["ci", "read", "builds.x"]).code, Some(EXIT_REJECTED));

    let listed = run_as_operator(&hub, &["access", "--as", "ci", "--json"], "").json();
    let id = listed[0]["tokens"][0]["id"].as_str().unwrap();
    run_as_operator(&hub, &["token", "delete", id], "").ok();
    assert!(
        ci(&["pub", "builds.shop", "ok"])
            .failed(EXIT_REJECTED)
            .contains("the token was set by --token or HUBBUB_TOKEN")
    );
}

#[test]
fn offline_message_is_not_consumed_by_one_shot_commands() {
    let hub = team_hub();
    let home = tempfile::tempdir().unwrap();
    run_as_user(home.path(), &hub, &["login"], &format!("bob\n{PASSWORD}\n")).ok();
    let ann_home = tempfile::tempdir().unwrap();
    run_as_user(
        ann_home.path(),
        &hub,
        &["login"],
        &format!("ann\n{PASSWORD}\n"),
    )
    .ok();
    let output = run_as_user(ann_home.path(), &hub, &["msg", "bob", "call me"], "");
    assert_eq!(
        output.ok(),
        "bob is offline; the message will be delivered later\n"
    );
    // These commands do not display direct messages, so they must not consume them.
    run_as_user(home.path(), &hub, &["channels"], "").ok();
    run_as_user(home.path(), &hub, &["pub", "team.x", "hi"], "").ok();
    let mut bob = hub.client(Encoding::Text);
    bob.call(&format!("login bob {PASSWORD}")).ok();
    assert!(bob.line().ends_with("> call me"));
}

#[test]
fn saved_login_fails_over_to_another_server_of_its_hub() {
    let mut cluster = Cluster::joined(2);
    let home = tempfile::tempdir().unwrap();
    let add = ["account", "add", "ann", "--admin"];
    run_as_operator(cluster.hub(0), &add, PASSWORD).ok();
    let without_server = |args: &[&str], input: &str| {
        let mut command = hubbub_command();
        command.env("XDG_CONFIG_HOME", home.path().join("config"));
        command.args(["--timeout", "60s"]).args(args);
        let mut program = Program::start(command);
        program.feed(input);
        program.finish()
    };
    let first = cluster.hub(0).addr().to_string();
    without_server(&["login", &first], &format!("ann\n{PASSWORD}\n")).ok();

    cluster.kill(0);
    cluster.wait_joined();
    for _ in 0..2 {
        let output = without_server(&["whois"], "");
        assert!(output.ok().contains("account:      ann"), "{output:?}");
    }
    without_server(&["--server", &first, "whois"], "").failed(EXIT_NO_CONNECTION);
}

#[test]
fn local_operator_needs_no_login() {
    let hub = team_hub();
    run_as_operator(&hub, &["clients"], "").ok();
    run_as_operator(&hub, &["channels"], "").ok();
    let status = isolated_command(hubbub_tests::process::binaries::hubbubd())
        .args(["status", "--data-dir", hub.data_dir().to_str().unwrap()])
        .output()
        .unwrap();
    let stdout = String::from_utf8_lossy(&status.stdout);
    assert!(
        status.status.success() && stdout.contains("clients   "),
        "{stdout}"
    );
}

#[test]
fn account_errors_are_reported_before_password_prompt() {
    let hub = Hub::start();
    let first = run_as_operator(&hub, &["account", "add", "ann"], "");
    assert!(
        first
            .failed(EXIT_USAGE)
            .contains("hubbub account add NAME --admin"),
        "{first:?}"
    );
    run_as_operator(&hub, &["account", "add", "ann", "--admin"], PASSWORD).ok();
    assert!(
        run_as_operator(&hub, &["account", "add", "Ann", "--admin"], "")
            .failed(EXIT_USAGE)
            .contains("already")
    );
    run_as_operator(&hub, &["account", "change", "ann"], "").failed(EXIT_USAGE);
    run_as_operator(
        &hub,
        &["account", "change", "ann", "--password"],
        "a better password",
    )
    .ok();
    let input = "a better password\nthe best password\n";
    run_as_operator(&hub, &["account", "password", "--name", "ann"], input).ok();

    let mut ann = hub.client(Encoding::Text);
    ann.call("login ann the best password").ok();
    run_as_operator(&hub, &["kick", "ann", "take", "a", "walk"], "").ok();
    assert!(ann.expect_close("not-allowed").contains("take a walk"));
    run_as_operator(&hub, &["ban", "ann", "--for", "1h"], "").ok();
    assert_eq!(
        hub.client(Encoding::Text)
            .call("login ann the best password")
            .code(),
        "not-allowed"
    );
    run_as_operator(&hub, &["unban", "ann"], "").ok();
    hub.client(Encoding::Text)
        .call("login ann the best password")
        .ok();
}

/// Returns the terminal's entire output and the contents of all files in its home directory.
fn output_and_files(terminal: &Terminal) -> String {
    fn read(dir: &Path) -> String {
        let entries = std::fs::read_dir(dir)
            .unwrap()
            .map(|entry| entry.unwrap().path());
        let text = |path: &Path| {
            String::from_utf8_lossy(&std::fs::read(path).unwrap_or_default()).into_owned()
        };
        entries
            .map(|path| {
                if path.is_dir() {
                    read(&path)
                } else {
                    text(&path)
                }
            })
            .collect()
    }
    String::from_utf8_lossy(&terminal.raw_output()).into_owned() + &read(terminal.home())
}

#[test]
fn password_is_not_echoed() {
    let hub = team_hub();
    let terminal = Terminal::builder().hub(&hub).args(["login"]).start();
    terminal.wait_for_text("Name:");
    terminal.type_line("ann");
    terminal.wait_for_text("Password for ann:");
    terminal.type_line(PASSWORD);
    terminal.wait_for_text("logged in to ");
    assert_eq!(terminal.exit_code(), 0);
    terminal.assert_restored();
    assert!(!output_and_files(&terminal).contains(PASSWORD));

    let terminal = Terminal::builder()
        .hub(&hub)
        .args(["login", "--name", "ann"])
        .start();
    terminal.wait_for_text("Password for ann:");
    // Ctrl-C aborts the prompt.
    terminal.type_text("half a pass\x03");
    assert_eq!(terminal.exit_code(), EXIT_USAGE);
    terminal.assert_restored();
}

#[test]
fn login_works_in_line_mode() {
    let hub = team_hub();
    let terminal = Terminal::builder()
        .hub(&hub)
        .args(["--plain", "--join", "team.x"])
        .size(24, 120)
        .start();
    terminal.wait_for_text("log in first (use /login NAME)");
    terminal.type_line("/login bob");
    terminal.wait_for_text("Password for bob:");
    terminal.type_line(PASSWORD);
    terminal.wait_for_text("logged in as bob");
    terminal.wait_for_text("bob@team.x>");
    terminal.type_line("hello from bob");
    let mut operator = hub.operator();
    hubbub_tests::wait::until("bob's message", || {
        (operator.call("history team.x 1").json()["messages"][0]["data"] == "hello from bob")
            .then_some(())
    });
    // The Up key recalls the previous input.
    terminal.type_text("\x1b[A");
    terminal.wait_for_input("bob@team.x> hello from bob");
    assert!(!output_and_files(&terminal).contains(PASSWORD));
}

#[test]
fn tui_handles_login_and_revoked_access() {
    let hub = team_hub();
    let terminal = Terminal::builder()
        .hub(&hub)
        .args(["--join", "team.x"])
        .start();
    terminal.wait_for_text("permission denied: reading");
    terminal.type_line("/login bob");
    terminal.wait_for_text("password for bob: hidden; Enter to log in, Esc to cancel");
    terminal.type_line("a wrong one");
    terminal.wait_for_text("wrong name or password");
    terminal.type_line("/login bob");
    terminal.wait_for_text("password for bob:");
    terminal.type_line(PASSWORD);
    terminal.wait_for_text(" bob@");
    terminal.wait_for_text("2 team.x");
    terminal.type_line("hello from bob");
    terminal.wait_for_text("bob │ hello from bob");

    hub.operator().call("deny bob team.x").ok();
    terminal.wait_for_text("subscription to team.x was revoked");
    terminal.wait_until_absent("2 team.x");
    // The reason for the disconnect is printed after the full-screen UI has closed.
    hub.operator().call("account delete bob").ok();
    assert_eq!(terminal.exit_code(), EXIT_NO_CONNECTION);
    terminal.wait_for_text("connection closed: not-allowed: ");
    assert!(!output_and_files(&terminal).contains(PASSWORD));
}

#[test]
fn saved_login_takes_precedence_over_operator_token() {
    let hub = team_hub();
    run_as_operator(&hub, &["login"], &format!("bob\n{PASSWORD}\n")).ok();
    let add = ["account", "add", "dan", "--no-password"];
    let rejected = run_as_operator(&hub, &add, "");
    assert!(
        rejected
            .failed(EXIT_REJECTED)
            .contains("you are not logged in as an admin"),
        "{rejected:?}"
    );

    run_as_operator(&hub, &["logout"], "").ok();
    run_as_operator(&hub, &add, "").ok();
}

#[test]
fn account_and_token_lists_respect_permissions() {
    let hub = team_hub();
    let home = tempfile::tempdir().unwrap();
    let admin = |args: &[&str]| run_as_operator(&hub, args, "");
    admin(&["token", "create", "ann", "--label", "cron"]).ok();
    let token = admin(&["token", "create", "bob", "--label", "phone"])
        .ok()
        .trim()
        .to_owned();

    assert_eq!(
        admin(&["account", "list"]).ok(),
        "ACCOUNT  ROLE   PASSWORD  2FA\nann      admin  yes\nbob      user   yes\n"
    );
    assert_eq!(
        admin(&["token", "list", "--json"]).json()[0]["tokens"]
            .as_array()
            .unwrap()
            .len(),
        2
    );
    assert!(
        admin(&["token", "list", "nobody"])
            .failed(EXIT_REJECTED)
            .contains("nobody")
    );
    for listed in [
        admin(&["token", "list", "Bob"]),
        run_as_user(home.path(), &hub, &["token", "list", "--token", &token], ""),
    ] {
        let listed = listed.ok();
        assert!(
            listed.contains("phone") && !listed.contains("cron") && !listed.contains(&token),
            "{listed}"
        );
    }
}

#[test]
fn https_login_sets_default_server_until_logout() {
    let hub = hub::builder()
        .args(["--tls", "self-signed", "--http", "127.0.0.1:0"])
        .start();
    run_as_operator(&hub, &["account", "add", "ann", "--admin"], PASSWORD).ok();
    let home = tempfile::tempdir().unwrap();
    let ann = |args: &[&str]| {
        let mut command = hubbub_command();
        command
            .env("HOME", home.path())
            .env("XDG_CONFIG_HOME", home.path().join("config"))
            .args(args);
        Program::start(command)
    };
    let url = format!("https://{}", hub.protocol_addr("http"));

    let untrusted = ann(&["login", &url]).finish();
    let (_, suggestion) = untrusted
        .failed(EXIT_NO_CONNECTION)
        .split_once(&format!("--server {url} --fingerprint "))
        .unwrap();
    let mut login = ann(&[
        "login",
        &format!("{url}/"),
        "--fingerprint",
        suggestion.split(' ').next().unwrap(),
    ]);
    login.feed(format!("ann\n{PASSWORD}\n"));
    login.finish().ok();

    let whois = ann(&["whois"]).finish();
    assert!(
        whois.ok().contains("account:      ann") && whois.stdout.contains("websocket"),
        "{whois:?}"
    );
    // The message is longer than the read and write buffers.
    let long = "é".repeat(30_000);
    ann(&["pub", "ops", &long, "--count", "5"]).finish().ok();
    assert_eq!(
        ann(&["history", "ops", "--json"])
            .finish()
            .ok()
            .matches(&long)
            .count(),
        5
    );
    let file = home.path().join("config/hubbub/default_server");
    ann(&["pub", "ops", "--file", file.to_str().unwrap()])
        .finish()
        .ok();
    assert!(
        ann(&["whois", "--server", "127.0.0.1:1"])
            .finish()
            .failed(EXIT_NO_CONNECTION)
            .contains("127.0.0.1:1")
    );

    ann(&["logout"]).finish().ok();
    assert!(!file.exists());
}

#[test]
fn pub_attaches_file_if_channel_is_writable() {
    let hub = team_hub();
    let home = tempfile::tempdir().unwrap();
    let path = home.path().join("tür & tor.txt");
    std::fs::write(&path, "knock ".repeat(200_000)).unwrap();
    let publish = |channel| ["pub", channel, "--file", path.to_str().unwrap()];
    run_as_user(home.path(), &hub, &["login"], &format!("bob\n{PASSWORD}\n")).ok();

    assert!(
        run_as_user(home.path(), &hub, &publish("secret"), "")
            .failed(EXIT_REJECTED)
            .contains("not-allowed")
    );
    run_as_operator(&hub, &publish("secret"), "").ok();
    run_as_user(home.path(), &hub, &publish("team.door"), "").ok();

    run_as_operator(&hub, &["allow", "everyone", "team.door", "read"], "").ok();
    let message = hub.stream("/team.door/json?poll=1", &[]).line().unwrap();
    let message: serde_json::Value = serde_json::from_str(&message).unwrap();
    assert_eq!(message["message"], "tür & tor.txt");
    assert_eq!(message["attachment"]["name"], "tür & tor.txt");
    let (_, name) = message["attachment"]["url"]
        .as_str()
        .unwrap()
        .rsplit_once('/')
        .unwrap();
    assert!(
        hub.http(&format!("GET /file/{name}"), &[], "").body
            == std::fs::read_to_string(&path).unwrap()
    );
}

#[test]
fn access_shows_what_an_account_can_really_do() {
    let hub = Hub::start();
    let mut operator = hub.operator();
    operator.call("account add ann role=admin").ok();
    operator.call("account add bob role=member").ok();
    operator.call("allow everyone status read").ok();
    let access = |args: &[&str]| run_as_operator(&hub, &[&["access"], args].concat(), "");

    let list = access(&[]);
    let bob = list.ok().lines().find(|line| line.starts_with("bob"));
    assert!(bob.unwrap().contains("read-write"), "{list:?}");
    assert!(!access(&["--as", "bob"]).ok().contains("login required"));

    let denial = access(&["--check", "ann", "write", "$sys.clients"]);
    assert!(denial.stdout.starts_with("no: "), "{denial:?}");
    operator.call("ban bob").ok();
    assert_eq!(
        access(&["--check", "bob", "read", "ops"]).stdout,
        "no: bob is banned\n"
    );

    operator.call("ban bob for=1ms").ok();
    wait::until("the expired ban to leave the list", || {
        operator.call("access").json()["bans"]
            .is_null()
            .then_some(())
    });
}

#[test]
fn logout_spares_a_given_token_and_what_it_has_created() {
    let hub = team_hub();
    let mut operator = hub.operator();
    let reply = operator.call("token create ann");
    let token = reply.json()["token"].as_str().unwrap();
    let home = tempfile::tempdir().unwrap();
    let ann = |args: &[&str], input: &str| run_as_user(home.path(), &hub, args, input);
    ann(&["login", "--with-token"], token).ok();
    ann(&["pub", "team.x", "reminder", "--in", "1h"], "").ok();
    let issued = ann(&["token", "create", "bob"], "");

    let output = ann(&["logout"], "");
    ann(&["pub", "team.x", "hi"], "").failed(EXIT_REJECTED);
    // Another login also logs out.
    ann(&["login", "--with-token"], token).ok();
    ann(&["login"], &format!("ann\n{PASSWORD}\n")).ok();

    assert!(ann(&["schedules"], "").ok().contains("reminder"));
    ann(&["--token", issued.ok().trim(), "pub", "team.x", "hi"], "").ok();
    assert!(output.stderr.contains("not revoked"), "{output:?}");
}

#[test]
fn login_accepts_a_token_that_the_previous_login_has_created() {
    let hub = team_hub();
    let home = tempfile::tempdir().unwrap();
    let ann = |args: &[&str], input: &str| run_as_user(home.path(), &hub, args, input);
    ann(&["login"], &format!("ann\n{PASSWORD}\n")).ok();
    let token = ann(&["token", "create", "ann"], "");

    ann(&["login", "--with-token"], token.ok()).ok();
    ann(&["pub", "team.x", "hi"], "").ok();
    let access = hub.operator().call("access ann");
    assert_eq!(access.json()["tokens"].as_array().unwrap().len(), 1);
}

#[test]
fn login_accepts_a_token_as_the_password() {
    let hub = team_hub();
    let ann = |args: &[&str], input: &str| run_as_user(hub.dir(), &hub, args, input);
    let token = run_as_operator(&hub, &["token", "create", "ann"], "");

    ann(&["login"], &format!("ann\n{}", token.ok())).ok();
    ann(&["pub", "team.x", "hi"], "").ok();
    let output = ann(&["logout"], "");
    assert!(output.stderr.contains("not revoked"), "{output:?}");
}

#[test]
fn password_change_replaces_a_given_token() {
    let hub = team_hub();
    let home = tempfile::tempdir().unwrap();
    let ann = |args: &[&str], input: &str| run_as_user(home.path(), &hub, args, input);
    let saved = || std::fs::read_to_string(home.path().join("config/hubbub/logins.json")).unwrap();
    let token = run_as_operator(&hub, &["token", "create", "ann"], "");
    ann(&["login", "--with-token"], token.ok()).ok();
    ann(
        &["account", "password"],
        &format!("{PASSWORD}\n{PASSWORD} 2\n"),
    )
    .ok();
    assert!(!saved().contains(token.ok().trim()));
    ann(&["pub", "team.x", "hi"], "").ok();
}

#[test]
fn saved_login_is_used_if_the_data_directory_has_no_operator_token() {
    let hub = team_hub();
    let home = tempfile::tempdir().unwrap();
    let ann = |args: &[&str], input: &str| run_as_user(home.path(), &hub, args, input);
    let data_dir = home.path().to_str().unwrap();
    let create = ["token", "create", "bob", "--data-dir", data_dir];
    assert!(ann(&create, "").failed(EXIT_USAGE).contains(data_dir));

    ann(&["login"], &format!("ann\n{PASSWORD}\n")).ok();
    let output = ann(&create, "");
    assert!(output.ok().starts_with("tk_"));
    assert!(output.stderr.contains("continuing as ann"), "{output:?}");
}

#[test]
fn saved_login_is_not_blamed_for_another_token() {
    let hub = team_hub();
    let home = tempfile::tempdir().unwrap();
    let ann = |args: &[&str], input: &str| run_as_user(home.path(), &hub, args, input);
    std::fs::write(home.path().join("operator.token"), "stale").unwrap();
    std::fs::write(home.path().join("server.json"), hub.ready().to_string()).unwrap();
    let create = [
        "token",
        "create",
        "bob",
        "--data-dir",
        home.path().to_str().unwrap(),
    ];
    let anonymous = ann(&create, "");
    ann(&["login"], &format!("ann\n{PASSWORD}\n")).ok();

    for (output, source) in [
        (anonymous, "--data-dir"),
        (ann(&["signup", "unknown"], ""), "came from the invitation"),
        (ann(&create, ""), "--data-dir"),
        (
            ann(&["login", "--with-token"], "tk_wrong"),
            "standard input",
        ),
    ] {
        let error = output.failed(EXIT_REJECTED);
        assert!(
            error.contains(source) && !error.contains("saved login"),
            "{error}"
        );
    }
}

#[test]
fn logout_during_a_ban_ends_the_session() {
    let hub = team_hub();
    let ann = |args: &[&str], input: &str| run_as_user(hub.dir(), &hub, args, input);
    ann(&["login"], &format!("ann\n{PASSWORD}\n")).ok();
    let saved = std::fs::read(hub.dir().join("config/hubbub/logins.json")).unwrap();
    let saved: serde_json::Value = serde_json::from_slice(&saved).unwrap();
    let session = saved[hub.addr().to_string()]["token"].as_str().unwrap();

    // Without a login, only a session can be ended.
    let token = run_as_operator(
        &hub,
        &["token", "create", "bob", "--token", &hub.token()],
        "",
    );
    let mut stranger = hub.client(Encoding::Json);
    for secret in [token.ok().trim(), "tk_unknown"] {
        let refused = stranger.call(&format!("token delete {secret}"));
        assert_eq!(refused.error().0, "not-allowed");
    }

    hub.operator().call("ban ann").ok();
    ann(&["logout"], "").ok();
    hub.operator().call("unban ann").ok();
    let refused = stranger.call(&format!("login {session}"));
    assert_eq!(refused.error().0, "not-allowed");
}

#[test]
fn member_role_is_granted_and_its_loss_reported() {
    let hub = team_hub();
    let run = |args: &[&str]| run_as_operator(&hub, args, "");
    run(&["account", "add", "dan", "--member", "--no-password"]).ok();
    run(&["account", "change", "bob", "--member"]).ok();
    assert_eq!(run(&["account", "list"]).ok().matches("member").count(), 2);

    let mut bob = hub.client(Encoding::Json);
    bob.call(&format!("login bob {PASSWORD}")).ok();
    bob.call("silence ops 1h").ok();
    let demoted = run(&["account", "change", "bob", "--user"]);
    assert!(
        demoted.stderr.contains("silence/ops was lifted"),
        "{demoted:?}"
    );
}

#[test]
fn text_stats_omit_withheld_counters() {
    let hub = team_hub();
    let mut bob = hub.client(Encoding::Text);
    bob.call(&format!("login bob {PASSWORD}")).ok();
    let stats = bob.call("stats").rows().concat();
    assert!(
        stats.contains("only admins") && !stats.contains("bytes_in"),
        "{stats}"
    );
}

#[test]
fn login_asks_for_the_code_of_a_second_factor() {
    let hub = team_hub();
    let home = tempfile::tempdir().unwrap();
    let bob = |args: &[&str], input: &str| run_as_user(home.path(), &hub, args, input);
    let credentials = format!("bob\n{PASSWORD}\n");
    bob(&["login"], &credentials).ok();
    hub.wait_for_log("password used from a new address");
    let mut script = hub.client(Encoding::Text);
    script.call(&format!("login bob {PASSWORD}")).ok();

    let mut command = hubbub_command();
    command
        .env("XDG_CONFIG_HOME", home.path().join("config"))
        .args(["--server", &hub.addr().to_string(), "account", "2fa", "on"]);
    let mut program = Program::start(command);
    let mut stdin = program.stdin();
    writeln!(stdin, "{PASSWORD}").unwrap();
    let shown = program.wait_for_stderr("enter this key");
    let key = shown.trim_end().rsplit(' ').next().unwrap();
    let key = totp_rs::Secret::try_from_base32(key).unwrap();
    let totp = totp_rs::Builder::new().with_secret(key).build().unwrap();
    let now_s = hubbub_shared::clock::timestamp().unix_ms() as u64 / 1000;
    writeln!(stdin, "{}", totp.generate(now_s)).unwrap();
    let finished = program.finish();
    let recovery_codes = Vec::from_iter(finished.ok().lines());
    assert_eq!(
        finished.stderr.matches("will stop working").count(),
        1,
        "{finished:?}"
    );
    assert!(
        finished.stderr.contains("text from 127.0.0.1"),
        "{finished:?}"
    );

    let refused = bob(&["login"], &format!("{credentials}wrong\n"));
    assert!(refused.failed(EXIT_REJECTED).contains("wrong code"));
    for code in [&totp.generate(now_s + 30).to_string(), recovery_codes[0]] {
        bob(&["logout"], "").ok();
        bob(&["login"], &format!("{credentials}{code}\n")).ok();
    }
    bob(&["token", "logout", "bob"], "").ok();
    let tokens = bob(&["token", "list"], "");
    assert!(tokens.ok().contains("this session"), "{tokens:?}");
    wait::until("the notices", || {
        let history = bob(&["history", "@$hub"], "");
        history
            .stdout
            .contains("A recovery code was used")
            .then_some(())
    });

    // The saved session takes the place of a code.
    bob(&["account", "2fa", "off"], PASSWORD).ok();
    let log = hub.wait_for_log("second factor removed");
    assert_eq!(log.matches("password used from a new address").count(), 1);
    for (change, credential) in [
        ("second factor removed", "password"),
        ("bob logged out", "token/"),
    ] {
        let line = log.lines().find(|line| line.contains(change)).unwrap();
        assert!(
            line.contains(&format!(r#""credential":"{credential}"#)),
            "{line}"
        );
    }
}

#[test]
fn rekey_changes_nothing_without_a_confirmation() {
    let hub = team_hub();
    let push_key = || hub.operator().call("pushkey").json()["key"].clone();
    let old = push_key();
    let unconfirmed = run_as_operator(&hub, &["rekey"], "");
    assert!(unconfirmed.failed(EXIT_USAGE).contains("--yes"));
    assert!(unconfirmed.stdout.contains("stop working"));
    assert_eq!(push_key(), old);
    run_as_operator(&hub, &["rekey", "--yes"], "").ok();
    assert_ne!(push_key(), old);
}
