//! `--domain` against a real ACME server: issuance, renewal in a cluster, and failures.

use futures::executor::block_on;
use hubbub_client::{Error, Options};
use hubbub_tests::client::http::request_on;
use hubbub_tests::pebble::DOMAIN;
use hubbub_tests::prerequisite::{self, program};
use hubbub_tests::process::binaries;
use hubbub_tests::{
    Backend, Hub, Pebble, Program, Socket, Storage, hub, isolated_command, port, wait,
};
use std::net::SocketAddr;
use std::time::Duration;

const INSTALLED: &str = "installed the certificate";
const ORDERING: &str = "ordering a certificate";
const NEW_DOMAIN: &str = "new.test";
const SETUP: &str = "create the first admin at";
const ALERT: &str = "certificate-renewal";
/// A lifetime that makes a renewal due after four seconds.
const SHORT_LIFETIME: Duration = Duration::from_secs(6);

hubbub_tests::on_every_store!(
    #[ignore = "system test"]
    two_servers_share_the_certificate_and_its_renewal
);

/// Returns the fingerprint of the certificate that a new connection gets.
fn served(hub: &Hub) -> String {
    match block_on(Options::new(format!("tls://{}", hub.addr())).connect()) {
        Err(Error::UntrustedCertificate { fingerprint, .. }) => fingerprint.to_string(),
        other => panic!("{other:?}"),
    }
}

/// Returns the fingerprints of the certificates that the hub has installed, oldest first.
fn installed(hub: &Hub) -> Vec<String> {
    let log = hub.wait_for_log(INSTALLED);
    let lines = log.lines().filter(|line| line.contains(INSTALLED));
    lines
        .filter_map(|line| Some(line[line.find("SHA256:")?..].get(..71)?.to_owned()))
        .collect()
}

fn status(hub: &Hub) -> String {
    let mut command = isolated_command(binaries::hubbubd());
    command.args(["status", "--data-dir"]).arg(hub.data_dir());
    Program::start(command).finish().ok().to_owned()
}

fn has_alert(hub: &Hub) -> bool {
    let alerts = hub.operator().call("alerts");
    alerts.json().to_string().contains(ALERT)
}

#[test]
#[ignore = "system test"]
fn domain_gets_a_trusted_certificate_and_redirects_http() {
    let pebble = Pebble::start();
    let port = port::reserve().port();
    let hub = pebble
        .hub(hub::builder().listen(format!("0.0.0.0:{port}")))
        .start();
    let base_url = format!("https://{DOMAIN}:{port}");
    hub.wait_for_log(&base_url);
    let log = hub.wait_for_log(SETUP);
    assert!(log[..log.find(SETUP).unwrap()].contains(INSTALLED), "{log}");

    // curl follows the redirect, and verifies the chain and the name.
    let http = hub.protocol_addr("http");
    let mut curl = program("curl");
    curl.args(["-fsSL", "--resolve", &format!("{DOMAIN}:{port}:127.0.0.1")])
        .arg("--cacert")
        .arg(pebble.root())
        .arg(format!("http://{http}/v1/health"));
    assert_eq!(Program::start(curl).finish().json()[0]["healthy"], true);

    let page = hub.http("GET /", &[], "");
    assert!(
        page.head.contains("Strict-Transport-Security: max-age="),
        "{page:?}"
    );

    let request = |line, headers| request_on(&mut Socket::connect(http), line, headers, "");
    let authorization = format!("Authorization: Bearer {}", hub.token());
    let headers = ["Host: evil.example", &authorization];
    let publish = request("POST /ops?message=hi", &headers);
    assert_eq!(publish.status, 308);
    let location = format!("Location: {base_url}/ops?message=hi");
    assert!(publish.head.contains(&location), "{publish:?}");
    let challenge = request("GET /.well-known/acme-challenge/unknown", &[]);
    assert_eq!(challenge.status, 404);

    let mut remote = Socket::connect(SocketAddr::new(prerequisite::external_ip(), port));
    remote.send("ping\n");
    assert!(remote.expect_line().contains("requires TLS"));
    assert!(status(&hub).contains(&installed(&hub)[0]));
}

#[test]
#[ignore = "system test"]
fn rekey_orders_a_certificate_with_new_keys() {
    let storage = Backend::Sqlite.storage();
    let pebble = Pebble::start();
    let mut hub = pebble.hub(storage.hub()).start();
    let leaked = installed(&hub).swap_remove(0);
    let account_key = storage.sql("SELECT account_key FROM certificate");
    let reply = hub.operator().call("rekey");
    assert!(
        reply.json()["replace_by_hand"]
            .to_string()
            .contains("TLS certificate")
    );
    assert_ne!(
        storage.sql("SELECT account_key FROM certificate"),
        account_key
    );

    // A running server would take up to a minute to notice.
    hub.terminate();
    hub.wait_exit();
    let hub = pebble.hub(storage.hub()).start();
    wait::until("a new certificate", || {
        (served(&hub) != leaked).then_some(())
    });
}

fn two_servers_share_the_certificate_and_its_renewal(storage: &Storage) {
    let pebble = Pebble::with_lifetime(SHORT_LIFETIME);
    let server = |name| {
        let hub = hub::builder().name(name).default_data_dir(storage.path());
        storage.with_store(hub.run_dir(&storage.path().join("run")))
    };
    // The first server holds the lease, but the challenge reaches only the second.
    pebble.process().pause();
    let one = pebble.unreachable_hub(server("one")).start();
    one.wait_for_log(ORDERING);
    let two = pebble.hub(server("two")).start();
    pebble.process().resume();

    let first = installed(&one).swap_remove(0);
    wait::until("both servers to serve a renewed certificate", || {
        let current = served(&one);
        (current != first && current == served(&two)).then_some(())
    });

    assert_eq!(installed(&two)[0], first);
    // Simultaneous orders would overwrite each other's challenge.
    let logs = one.log() + &two.log();
    assert!(!logs.contains("cannot get a certificate"), "{logs}");
}

#[test]
#[ignore = "system test"]
fn old_certificate_is_served_while_the_authority_is_down() {
    let storage = Backend::Sqlite.storage();
    let mut pebble = Pebble::with_lifetime(SHORT_LIFETIME);
    let hub = pebble.hub(storage.hub()).start();
    hub.wait_for_log(INSTALLED);
    pebble.stop();

    let advice = "is up, and that this machine can reach it";
    hub.wait_for_log(advice);
    wait::until("the status", || status(&hub).contains(advice).then_some(()));
    wait::until("the alert", || has_alert(&hub).then_some(()));
    let old = served(&hub);
    assert_eq!(installed(&hub).last(), Some(&old));

    // A crash loses neither the certificate nor the rate limit.
    hub.kill();
    storage.sql("UPDATE job SET due_ms = due_ms + 3600000 WHERE key = 'renewal'");
    storage.sql("UPDATE certificate SET allowed_ms = retry_ms + 3600000");
    let attempts = || storage.sql("SELECT attempts FROM job WHERE key = 'renewal'");
    let before = attempts();
    let hub = pebble.hub(storage.hub()).start();
    assert_eq!(served(&hub), old);
    pebble.restart();
    assert_eq!(attempts(), before);

    // The restart has ended the backoff.
    storage.sql("UPDATE certificate SET allowed_ms = 0");
    hub.wait_for_log(INSTALLED);
    assert_ne!(served(&hub), old);
    assert!(!status(&hub).contains(advice));
    wait::until("the resolution", || (!has_alert(&hub)).then_some(()));
}

#[test]
#[ignore = "system test"]
fn restarts_order_at_once_within_the_rate_limit() {
    let storage = Backend::Sqlite.storage();
    let mut pebble = Pebble::start();
    pebble.stop();
    for attempt in 1..=5 {
        let hub = pebble.hub(storage.hub()).start();
        let log = hub.wait_for_log("The next attempt is at");
        let advice = if attempt < 5 {
            "to try at once"
        } else {
            "even after a restart"
        };
        assert!(log.contains(advice), "{log}");
        let stored = format!("SELECT 1 FROM job WHERE attempts = {attempt} AND NOT is_leased");
        wait::until("the stored failure", || {
            (!storage.sql(&stored).is_empty()).then_some(())
        });
        hub.kill();
    }
}

#[test]
#[ignore = "system test"]
fn order_survives_a_failure_of_each_step() {
    let mut pebble = Pebble::start();
    let _proxy = pebble.start_flaky_proxy();
    let hub = pebble.hub(hub::builder()).start();
    let log = hub.wait_for_log(INSTALLED);
    assert_eq!(log.matches(ORDERING).count(), 1, "{log}");
}

#[test]
#[ignore = "system test"]
fn former_name_keeps_working() {
    let storage = Backend::Sqlite.storage();
    let pebble = Pebble::start();
    let hub = pebble.hub(storage.hub()).start();
    let old = installed(&hub).remove(0);
    hub.kill();

    pebble.process().pause();
    let hub = pebble
        .hub(storage.hub().args(["--domain", NEW_DOMAIN]))
        .start();
    assert_eq!(served(&hub), old);
    pebble.process().resume();
    hub.wait_for_log(INSTALLED);

    // Clients drop their credentials if a redirect changes the host.
    hub.operator().call("account add root role=admin").ok();
    for name in [NEW_DOMAIN, DOMAIN] {
        let http = hub.protocol_addr("http");
        let mut curl = program("curl");
        curl.args(["-fsSL", "--location-trusted", "-d", "hi"])
            .args(["--connect-to", &format!(":80:{http}")])
            .args(["--connect-to", &format!("::{}", hub.addr())])
            .args(["-H", &format!("Authorization: Bearer {}", hub.token())])
            .args(["-o", "/dev/null", "-w", "%{url_effective}", "--cacert"])
            .arg(pebble.root())
            .arg(format!("http://{name}/ops"));
        let finished = Program::start(curl).finish();
        let url = finished.ok();
        assert!(url.starts_with(&format!("https://{name}")), "{url}");
    }
}

#[test]
#[ignore = "system test"]
fn lost_former_name_is_reported_and_leaves_the_hub_a_certificate() {
    let pebble = Pebble::start();
    pebble.remove_from_dns(DOMAIN);
    let hub = pebble
        .hub(hub::builder().args(["--domain", NEW_DOMAIN]))
        .start();
    let log = hub.wait_for_log("remove it from --domain");
    assert!(
        log.contains(&format!("a certificate for {DOMAIN}:")),
        "{log}"
    );
    assert_eq!(installed(&hub), [served(&hub)]);
    wait::until("the alert", || has_alert(&hub).then_some(()));
}

#[test]
#[ignore = "system test"]
fn closed_http_port_is_named_as_the_cause() {
    let pebble = Pebble::start();
    let hub = pebble.unreachable_hub(hub::builder()).start();
    hub.wait_for_log("Check that port 80 is open");
}

#[test]
#[ignore = "system test"]
fn privileged_port_says_how_to_get_the_capability() {
    // A new network namespace has the kernel's default range of privileged ports.
    let unprivileged = "unshare --net setpriv --bounding-set=-net_bind_service";
    let hub = hub::builder()
        .wrapper(unprivileged.split(' '))
        .listen("0.0.0.0:7411")
        .args(["--domain", DOMAIN]);
    let error = hub.try_start().err().expect("port 80 is privileged");
    assert!(error.contains("setcap cap_net_bind_service"), "{error}");
}
