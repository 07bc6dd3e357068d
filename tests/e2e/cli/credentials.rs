//! Which server gets a credential, and whether it is encrypted on the way.

use crate::cli::accounts::{PASSWORD, run_as_user};
use crate::cli::{EXIT_NO_CONNECTION, EXIT_USAGE};
use crate::startup::{rerun_in_network_namespace, start_impostor};
use futures::executor::block_on;
use hubbub_client::{Error, Options};
use hubbub_tests::process::program::hubbub_command;
use hubbub_tests::{Finished, Hub, Program, hub, prerequisite, wait};
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::Mutex;

fn has_seen(captured: &Mutex<Vec<u8>>, text: &str) -> bool {
    String::from_utf8_lossy(&captured.lock().unwrap()).contains(text)
}

fn with_admin(hub: Hub) -> Hub {
    let command = format!("account add ann role=admin {PASSWORD}");
    hub.operator().call(&command).ok();
    hub
}

#[test]
fn operator_token_goes_only_to_the_server_of_its_data_directory() {
    let own = with_admin(Hub::start());
    let other = with_admin(Hub::start());
    let (relay, captured) = start_impostor(other.addr());
    let home = tempfile::tempdir().unwrap();
    let run = |line: &str| {
        let mut command = hubbub_command();
        command.env("HUBBUB_DATA_DIR", own.data_dir());
        command.env("XDG_CONFIG_HOME", home.path());
        command.args(["--timeout", "60s", "--server", &relay.to_string()]);
        command.args(line.split(' '));
        let mut program = Program::start(command);
        program.feed(format!("ann\n{PASSWORD}\n"));
        program.finish()
    };

    let watchdog = "monitor add hubs.main --every 1m --grace 3m";
    for line in [watchdog, "pub ops x", "route list", "persistent shutdown"] {
        run(line);
        assert!(!has_seen(&captured, &own.token()), "{line}");
    }
    let refused = run("account list");
    assert!(refused.failed(EXIT_USAGE).contains("HUBBUB_DATA_DIR"));

    run("login").ok();
    run(watchdog).ok();
    run("account list").ok();
    assert!(has_seen(&captured, "hubs.main") && !has_seen(&captured, &own.token()));
}

#[test]
fn data_directory_works_through_a_published_port() {
    let hub = with_admin(Hub::start());
    let (relay, _) = start_impostor(hub.addr());
    for line in ["account list", "pub ops x"] {
        let mut command = hubbub_command();
        command.env("HUBBUB_DATA_DIR", hub.data_dir());
        command.args(["--server", &relay.to_string()]);
        command.args(line.split(' '));
        Program::start(command).finish().ok();
    }
}

#[test]
fn logout_fails_if_the_session_cannot_be_ended() {
    let hub = with_admin(Hub::start());
    let home = tempfile::tempdir().unwrap();
    run_as_user(home.path(), &hub, &["login"], &format!("ann\n{PASSWORD}\n")).ok();
    let server = hub.addr().to_string();
    hub.kill();

    let logout = || {
        let mut command = hubbub_command();
        command.env("XDG_CONFIG_HOME", home.path().join("config"));
        command.args(["logout", &server]);
        Program::start(command).finish()
    };
    assert!(logout().failed(EXIT_NO_CONNECTION).contains("still valid"));
    assert!(logout().failed(EXIT_USAGE).contains("not logged in"));
}

#[test]
#[ignore = "system test"]
fn address_without_a_scheme_is_encrypted_if_the_hub_has_tls() {
    if !rerun_in_network_namespace() {
        return;
    }
    const HOST: IpAddr = IpAddr::V4(Ipv4Addr::new(192, 0, 2, 7));
    let mut ip = prerequisite::program("ip");
    ip.args(["addr", "add", &HOST.to_string(), "dev", "lo"]);
    assert!(ip.status().unwrap().success());

    for (options, has_tls, is_required) in [
        ("--tls self-signed,required", true, true),
        ("--tls self-signed,required --allow-plaintext", true, false),
        ("--allow-plaintext", false, false),
    ] {
        let builder = hub::builder().listen("0.0.0.0:0");
        let hub = with_admin(builder.args(options.split(' ')).start());
        let created = hub.operator().call("token create ann");
        let token = created.json()["token"].as_str().unwrap();
        let (relay, captured) = start_impostor(SocketAddr::new(HOST, hub.addr().port()));
        let run = |args: &[&str]| -> Finished {
            let mut command = hubbub_command();
            command.env("XDG_CONFIG_HOME", hub.dir());
            command.env("HUBBUB_SERVER", relay.to_string());
            command.env("HUBBUB_TOKEN", token);
            command.args(["--timeout", "60s"]).args(args);
            Program::start(command).finish()
        };

        // A certificate needs to be trusted only if the hub would refuse plaintext.
        let mut library = Options::new(relay.to_string()).command_timeout(wait::DEFAULT_TIMEOUT);
        if is_required {
            let refused = run(&["pub", "ops", "x"]);
            assert!(refused.failed(EXIT_NO_CONNECTION).contains("--fingerprint"));
            let connected = block_on(library.clone().token(token).connect());
            let Err(Error::UntrustedCertificate { fingerprint, .. }) = connected else {
                panic!("{connected:?}");
            };
            run(&["--fingerprint", &fingerprint.to_string(), "channels"]).ok();
            library = library.fingerprint(fingerprint);
        } else {
            let wrong = format!("SHA256:{}", "0".repeat(64));
            run(&["--fingerprint", &wrong, "channels"]).failed(EXIT_NO_CONNECTION);
            assert!(!has_seen(&captured, token));
        }
        run(&["pub", "ops", "x"]).ok();

        // The terminal client logs in on a connection that began anonymously.
        block_on(async {
            let client = library.clone().connect().await.unwrap();
            client.login("ann", PASSWORD).await.unwrap();
            let client = library.token(token).connect().await.unwrap();
            client.upload("ops", "a.txt", b"attached").await.unwrap();
        });
        for secret in [token, PASSWORD, "attached"] {
            assert_eq!(has_seen(&captured, secret), !has_tls, "{options}");
        }
    }
}
