//! `hubbub login` and the commands of admins, as a new team uses them: with standard input, and in a real terminal.

use hubbub_tests::program::hubbub_command;
use hubbub_tests::{hub, Encoding, Finished, Hub, Program, Terminal};
use std::path::Path;

const PASSWORD: &str = "horse battery staple";

/// Runs `hubbub` for somebody with this home folder, who types these lines.
fn at(home: &Path, hub: &Hub, args: &[&str], typed: &str) -> Finished {
    let mut command = hubbub_command();
    command.env("HOME", home).env("XDG_CONFIG_HOME", home.join("config"));
    command.arg("--server").arg(hub.addr().to_string()).args(args);
    let mut program = Program::start(command);
    program.feed(typed);
    program.finish()
}

/// Runs `hubbub` as whoever runs the server.
fn on_the_server(hub: &Hub, args: &[&str], typed: &str) -> Finished {
    let run_dir = hub.run_dir().to_str().unwrap();
    at(hub.dir(), hub, &[args, &["--run-dir", run_dir]].concat(), typed)
}

/// A hub for Ann, who is an admin, and Bob, who may do everything with `team.>`. It is closed to strangers.
fn team() -> Hub {
    let hub = hub::builder().start();
    on_the_server(&hub, &["account", "add", "ann", "--admin"], PASSWORD).ok();
    on_the_server(&hub, &["account", "add", "bob", "--can", "read-write=team.>"], PASSWORD).ok();
    on_the_server(&hub, &["deny", "everyone", ">"], "").ok();
    hub
}

#[test]
fn a_login_is_used_by_all_later_commands_until_the_logout() {
    let (hub, home) = (team(), tempfile::tempdir().unwrap());
    let ann = |args: &[&str], typed: &str| at(home.path(), &hub, args, typed);
    let refused = ann(&["pub", "team.x", "hi"], "");
    assert!(refused.failed(1).contains("to log in: hubbub login"), "{refused:?}");
    assert!(ann(&["login"], "ann\nwrong password\n").failed(1).contains("wrong name or password"));
    let said = ann(&["login"], &format!("ann\n{PASSWORD}\n"));
    assert!(said.ok().starts_with("logged in to ") && said.stdout.ends_with(" as ann\n"), "{said:?}");
    ann(&["pub", "team.x", "hi"], "").ok();
    assert!(ann(&["whois"], "").ok().contains("account:      ann"));
    // An admin needs no other token.
    ann(&["welcome", "--scope=server", "hello team"], "").ok();
    let listed = ann(&["access"], "").ok().to_owned();
    assert!(listed.contains("bob       read-write  team.>") && listed.contains("hubbub on "), "{listed}");
    let file = home.path().join("config/hubbub/logins.json");
    let saved = std::fs::read_to_string(&file).unwrap();
    assert!(saved.contains("tk_") && !saved.contains(PASSWORD), "{saved}");
    // Logging in again keeps the login, and with it the tokens that it has created.
    let script = ann(&["token", "create", "ann", "--label", "cron"], "").ok().trim().to_owned();
    ann(&["login"], &format!("ann\n{PASSWORD}\n")).ok();
    ann(&["--token", &script, "pub", "team.x", "hi"], "").ok();
    assert_eq!(ann(&["access"], "").ok().matches("hubbub on ").count(), 1);
    assert_eq!(ann(&["logout"], "").ok(), "ann is logged out\n");
    ann(&["pub", "team.x", "hi"], "").failed(1);
    assert!(!on_the_server(&hub, &["access"], "").ok().contains("hubbub on "));
    std::fs::write(&file, saved).unwrap();
    let ended = ann(&["pub", "team.x", "hi"], "");
    assert!(ended.failed(1).contains("your saved login has ended: hubbub login"), "{ended:?}");
}

#[test]
fn a_script_catches_a_token_and_may_do_no_more_than_it_says() {
    let (hub, home) = (team(), tempfile::tempdir().unwrap());
    on_the_server(&hub, &["account", "add", "ci", "--no-password", "--can", "publish=builds.>"], "").ok();
    let created =
        on_the_server(&hub, &["token", "create", "ci", "--label", "builds", "--expires", "90d"], "");
    let token = created.ok().trim().to_owned();
    assert!(token.starts_with("tk_") && !token.contains(char::is_whitespace), "{created:?}");
    let ci = |args: &[&str]| {
        let mut command = hubbub_command();
        command.env("HOME", home.path()).env("HUBBUB_TOKEN", &token);
        Program::start({
            command.arg("--server").arg(hub.addr().to_string()).args(args);
            command
        })
        .finish()
    };
    ci(&["pub", "builds.shop", "ok"]).ok();
    assert!(ci(&["pub", "team.x", "hi"]).failed(1).contains("hubbub access shows what you may do"));
    ci(&["history", "builds.shop"]).failed(1);
    // Else a revoked token would have left another one behind.
    assert!(ci(&["token", "create", "ci"]).failed(1).contains("admin"));
    let check = |args: [&str; 3]| on_the_server(&hub, &[&["access", "--check"], &args[..]].concat(), "");
    assert_eq!(check(["ci", "publish", "builds.x"]).ok(), "yes: ci has write on builds.>\n");
    assert_eq!(check(["ci", "read", "builds.x"]).code, Some(1));
    let listed = on_the_server(&hub, &["access", "--as", "ci", "--json"], "").json();
    let id = listed[0]["tokens"][0]["id"].as_str().unwrap();
    on_the_server(&hub, &["token", "delete", id], "").ok();
    assert!(ci(&["pub", "builds.shop", "ok"]).failed(1).contains("it came from --token or HUBBUB_TOKEN"));
}

#[test]
fn a_message_waits_for_somebody_who_reads_it() {
    let (hub, home) = (team(), tempfile::tempdir().unwrap());
    at(home.path(), &hub, &["login"], &format!("bob\n{PASSWORD}\n")).ok();
    let ann = tempfile::tempdir().unwrap();
    at(ann.path(), &hub, &["login"], &format!("ann\n{PASSWORD}\n")).ok();
    let said = at(ann.path(), &hub, &["msg", "bob", "call me"], "");
    assert_eq!(said.ok(), "bob is away and will get it later\n");
    // Nobody reads the output of these.
    at(home.path(), &hub, &["channels"], "").ok();
    at(home.path(), &hub, &["pub", "team.x", "hi"], "").ok();
    let mut bob = hub.client(Encoding::Text);
    bob.ask(&format!("login bob {PASSWORD}")).ok();
    assert!(bob.line().ends_with("> call me"));
}

#[test]
fn whoever_runs_the_server_needs_no_login_there() {
    let hub = team();
    on_the_server(&hub, &["clients"], "").ok();
    on_the_server(&hub, &["channels"], "").ok();
    let status = std::process::Command::new(hubbub_tests::binaries::hubbubd())
        .args(["status", "--data-dir", hub.data_dir().to_str().unwrap()])
        .output()
        .unwrap();
    let told = String::from_utf8_lossy(&status.stdout);
    assert!(status.status.success() && told.contains("clients   "), "{told}");
}

#[test]
fn mistakes_are_told_before_a_password_is_typed() {
    let hub = Hub::start();
    let first = on_the_server(&hub, &["account", "add", "ann"], "");
    assert!(first.failed(2).contains("hubbub account add ann --admin"), "{first:?}");
    on_the_server(&hub, &["account", "add", "ann", "--admin"], PASSWORD).ok();
    assert!(on_the_server(&hub, &["account", "add", "Ann", "--admin"], "").failed(2).contains("already"));
    on_the_server(&hub, &["account", "change", "ann"], "").failed(2);
    on_the_server(&hub, &["account", "change", "ann", "--password"], "a better password").ok();
    let typed = "a better password\nthe best password\n";
    on_the_server(&hub, &["account", "password", "--name", "ann"], typed).ok();
    let mut ann = hub.client(Encoding::Text);
    ann.ask("login ann the best password").ok();
    on_the_server(&hub, &["kick", "ann", "take", "a", "walk"], "").ok();
    assert!(ann.closed_with("not-allowed").contains("take a walk"));
    on_the_server(&hub, &["ban", "ann", "--for", "1h"], "").ok();
    assert_eq!(hub.client(Encoding::Text).ask("login ann the best password").code(), "not-allowed");
    on_the_server(&hub, &["unban", "ann"], "").ok();
    hub.client(Encoding::Text).ask("login ann the best password").ok();
}

/// Everything that a terminal and the files of its home folder have shown or kept.
fn traces(terminal: &Terminal) -> String {
    fn read(folder: &Path) -> String {
        let entries = std::fs::read_dir(folder).unwrap().map(|entry| entry.unwrap().path());
        let text =
            |path: &Path| String::from_utf8_lossy(&std::fs::read(path).unwrap_or_default()).into_owned();
        entries.map(|path| if path.is_dir() { read(&path) } else { text(&path) }).collect()
    }
    String::from_utf8_lossy(&terminal.bytes()).into_owned() + &read(terminal.home())
}

#[test]
fn a_password_is_not_shown_in_a_terminal() {
    let hub = team();
    let terminal = Terminal::builder().hub(&hub).args(["login"]).start();
    terminal.sees("Name:");
    terminal.enters("ann");
    terminal.sees("Password of ann:");
    terminal.enters(PASSWORD);
    terminal.sees("logged in to ");
    assert_eq!(terminal.exit_code(), 0);
    terminal.is_restored();
    assert!(!traces(&terminal).contains(PASSWORD));
    let terminal = Terminal::builder().hub(&hub).args(["login", "--name", "ann"]).start();
    terminal.sees("Password of ann:");
    terminal.types("half a pass\x03");
    assert_eq!(terminal.exit_code(), 2);
    terminal.is_restored();
}

#[test]
fn a_person_logs_in_while_talking_line_by_line() {
    let hub = team();
    let terminal = Terminal::builder().hub(&hub).args(["--plain", "--join", "team.x"]).start();
    terminal.sees("log in first: /login NAME");
    terminal.enters("/login bob");
    terminal.sees("Password of bob:");
    terminal.enters(PASSWORD);
    terminal.sees("you are bob");
    terminal.sees("bob@team.x>");
    terminal.enters("hello from bob");
    let mut ann = hub.operator();
    hubbub_tests::wait::until("his word", || {
        (ann.ask("history team.x 1").json()["messages"][0]["data"] == "hello from bob").then_some(())
    });
    terminal.types("\x1b[A");
    terminal.input_is("bob@team.x> hello from bob");
    assert!(!traces(&terminal).contains(PASSWORD));
}

#[test]
fn a_person_logs_in_on_the_full_screen_and_sees_a_channel_being_closed() {
    let hub = team();
    let terminal = Terminal::builder().hub(&hub).args(["--join", "team.x"]).start();
    terminal.sees("you may not read");
    terminal.enters("/login bob");
    terminal.sees("password of bob: not shown; Enter logs in, Esc leaves");
    terminal.enters("a wrong one");
    terminal.sees("wrong name or password");
    terminal.enters("/login bob");
    terminal.sees("password of bob:");
    terminal.enters(PASSWORD);
    terminal.sees(" bob@");
    terminal.sees("2 team.x");
    terminal.enters("hello from bob");
    terminal.sees("bob │ hello from bob");
    hub.operator().ask("deny bob team.x").ok();
    terminal.sees("team.x is closed to you now");
    terminal.sees_not("2 team.x");
    // What is over is told after the screen is gone.
    hub.operator().ask("account delete bob").ok();
    assert_eq!(terminal.exit_code(), 3);
    terminal.sees("the connection ended: not-allowed: ");
    assert!(!traces(&terminal).contains(PASSWORD));
}

#[test]
fn the_operator_learns_that_a_saved_login_limits_its_rights() {
    let hub = team();
    on_the_server(&hub, &["login"], &format!("bob\n{PASSWORD}\n")).ok();
    let add = ["account", "add", "dan", "--no-password"];
    let refused = on_the_server(&hub, &add, "");
    assert!(refused.failed(1).contains("your saved login is not an admin's"), "{refused:?}");

    on_the_server(&hub, &["logout"], "").ok();
    on_the_server(&hub, &add, "").ok();
}

#[test]
fn accounts_and_tokens_are_listed_as_far_as_the_login_allows() {
    let (hub, home) = (team(), tempfile::tempdir().unwrap());
    let admin = |args: &[&str]| on_the_server(&hub, args, "");
    admin(&["token", "create", "ann", "--label", "cron"]).ok();
    let token = admin(&["token", "create", "bob", "--label", "phone"]).ok().trim().to_owned();

    assert_eq!(
        admin(&["account", "list"]).ok(),
        "ACCOUNT  ROLE   PASSWORD\nann      admin  yes\nbob      user   yes\n"
    );
    assert_eq!(admin(&["token", "list", "--json"]).json()[0]["tokens"].as_array().unwrap().len(), 2);
    assert!(admin(&["token", "list", "nobody"]).failed(1).contains("nobody"));
    for listed in
        [admin(&["token", "list", "Bob"]), at(home.path(), &hub, &["token", "list", "--token", &token], "")]
    {
        let listed = listed.ok();
        assert!(listed.contains("phone") && !listed.contains("cron") && !listed.contains(&token), "{listed}");
    }
}

#[test]
fn a_login_at_an_https_address_becomes_the_default_until_the_logout() {
    let hub = hub::builder().args(["--tls", "self-signed", "--http", "127.0.0.1:0"]).start();
    on_the_server(&hub, &["account", "add", "ann", "--admin"], PASSWORD).ok();
    let home = tempfile::tempdir().unwrap();
    let ann = |args: &[&str]| {
        let mut command = hubbub_command();
        command.env("HOME", home.path()).env("XDG_CONFIG_HOME", home.path().join("config")).args(args);
        Program::start(command)
    };
    let url = format!("https://{}", hub.port("http"));

    let untrusted = ann(&["login", &url]).finish();
    let (_, advice) = untrusted.failed(3).split_once(&format!("--server {url} --fingerprint ")).unwrap();
    let mut login = ann(&["login", &format!("{url}/"), "--fingerprint", advice.split(' ').next().unwrap()]);
    login.feed(format!("ann\n{PASSWORD}\n"));
    login.finish().ok();

    let whois = ann(&["whois"]).finish();
    assert!(whois.ok().contains("account:      ann") && whois.stdout.contains("websocket"), "{whois:?}");
    // Longer than the buffers for reading and writing.
    let long = "é".repeat(30_000);
    ann(&["pub", "ops", &long, "--count", "5"]).finish().ok();
    assert_eq!(ann(&["history", "ops", "--json"]).finish().ok().matches(&long).count(), 5);
    let file = home.path().join("config/hubbub/default_server");
    ann(&["pub", "ops", "--file", file.to_str().unwrap()]).finish().ok();
    assert!(ann(&["whois", "--server", "127.0.0.1:1"]).finish().failed(3).contains("127.0.0.1:1"));

    ann(&["logout"]).finish().ok();
    assert!(!file.exists());
}

#[test]
fn pub_attaches_a_file_if_the_channel_is_writable() {
    let (hub, home) = (team(), tempfile::tempdir().unwrap());
    let path = home.path().join("tür & tor.txt");
    std::fs::write(&path, "knock ".repeat(200_000)).unwrap();
    let publish = |channel| ["pub", channel, "--file", path.to_str().unwrap()];
    at(home.path(), &hub, &["login"], &format!("bob\n{PASSWORD}\n")).ok();

    assert!(at(home.path(), &hub, &publish("secret"), "").failed(1).contains("not-allowed"));
    on_the_server(&hub, &publish("secret"), "").ok();
    at(home.path(), &hub, &publish("team.door"), "").ok();

    on_the_server(&hub, &["allow", "everyone", "team.door", "read"], "").ok();
    let message = hub.stream("/team.door/json?poll=1", &[]).line().unwrap();
    let message: serde_json::Value = serde_json::from_str(&message).unwrap();
    assert_eq!(message["message"], "tür & tor.txt");
    assert_eq!(message["attachment"]["name"], "tür & tor.txt");
    let (_, name) = message["attachment"]["url"].as_str().unwrap().rsplit_once('/').unwrap();
    assert!(hub.http(&format!("GET /file/{name}"), &[], "").body == std::fs::read_to_string(&path).unwrap());
}
