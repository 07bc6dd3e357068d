//! Tests in Chromium: the web client, and cross-origin attacks on a hub that runs on the visitor's
//! machine.

use super::{PYTHON_ARGS, program, script, url, web_script};
use hubbub_tests::pebble::Pebble;
use hubbub_tests::{Encoding, Hub, Network, Program, hub, port, wait};
use std::path::Path;
use std::process::Command;

pub(super) const AXE: &str = "node/node_modules/axe-core/axe.min.js";

/// Returns a command that runs the Python script at `path`, which drives Chromium's headless shell.
/// That needs half the CPU time of the full browser, but cannot show notifications.
pub(super) fn browser_script(path: &Path) -> Command {
    script_in("chromium-headless-shell", path)
}

pub(super) fn script_in(browser: &str, path: &Path) -> Command {
    let chromium = program(browser);
    let mut python = program("python/bin/python");
    python
        .args(PYTHON_ARGS)
        .arg(path)
        .env("CHROMIUM", chromium.get_program());
    python
}

/// Collects the output of a long-running program. The timeout applies to each line, not to the
/// whole run.
pub(super) fn collect_lines(mut program: Program) -> Vec<String> {
    let lines: Vec<String> = std::iter::from_fn(|| program.line()).collect();
    // Shown if the test fails.
    println!("{}", lines.join("\n"));
    program.finish().ok();
    lines
}

/// Runs the attack page against a hub started with `args`, and returns the page's output and the
/// payloads that it published.
///
/// The page attacks from three origins: another site (`other-site`), another port of localhost
/// (`other-port`), and a DNS rebinding host (`rebinder`). For each origin, it prints the name, and
/// then one line per technique that succeeded in reading a message.
fn run_attack_page<const N: usize>(args: [&str; N]) -> (Vec<String>, Vec<String>) {
    let hub = Hub::with(args);
    let mut chromium = browser_script(&script("evil_page.py"));
    chromium.arg(hub.addr().port().to_string());
    hub.http("PUT /ops", &[], "secret").ok();
    let mut bob = hub.client(Encoding::Json);
    bob.call("subscribe >").ok();

    let output = collect_lines(Program::start(chromium));
    bob.call("publish ops end").ok();
    let texts = std::iter::from_fn(|| {
        Some(
            bob.event()
                .get("data")
                .as_str()?
                .trim()
                .trim_end_matches('=')
                .to_owned(),
        )
    });
    (output, texts.take_while(|text| text != "end").collect())
}

#[test]
#[ignore = "system test"]
fn cross_origin_page_can_neither_read_nor_write() {
    wait::allow_long_operations();
    let (output, published) = run_attack_page([]);
    assert_eq!(
        (output, published),
        (
            ["other-site", "other-port", "rebinder"]
                .map(str::to_owned)
                .into(),
            Vec::new()
        )
    );

    // As a control, the same attacks succeed once the origin is allowed. Requests for images,
    // scripts and frames carry no `Origin` header, so they are still rejected.
    let (output, mut published) = run_attack_page(["--allow-origin", "*,http://evil.example"]);
    // Each of the three attackers prints its name and four successful reads.
    assert_eq!(output.len(), 3 * (1 + 4), "{output:?}");
    published.sort();
    let methods = ["command", "fetch", "form", "json", "no-cors", "websocket"];
    let expected = ["other-port", "other-site", "rebinder"]
        .map(|origin| methods.map(|method| format!("{origin} {method}")));
    assert_eq!(published, expected.concat());
}

#[test]
#[ignore = "system test"]
fn web_client_works_in_browser() {
    wait::allow_long_operations();
    let hub = Hub::start();
    let mut chromium = browser_script(&web_script("browser.py"));
    chromium.arg(url(&hub, ""));
    let steps = collect_lines(Program::start(chromium));
    assert!(!steps.is_empty());
}

#[test]
#[ignore = "system test"]
fn hostile_message_cannot_break_or_control_web_client() {
    wait::allow_long_operations();
    let hub = Hub::start();
    let mut chromium = browser_script(&web_script("hostile.py"));
    chromium.arg(url(&hub, ""));
    // The script prints one line for each step that it completes.
    assert_eq!(collect_lines(Program::start(chromium)).len(), 7);
}

#[test]
#[ignore = "system test"]
fn web_client_opens_from_its_cache_and_notifies_of_own_scripts() {
    wait::allow_long_operations();
    let hub = Hub::start();
    let mut chromium = browser_script(&web_script("notified.py"));
    chromium.args([url(&hub, ""), hub.token()]);
    assert_eq!(collect_lines(Program::start(chromium)).len(), 3);
}

#[test]
#[ignore = "system test"]
fn inbox_shows_notifications_and_is_emptied_on_all_devices() {
    wait::allow_long_operations();
    let hub = Hub::start();
    let mut chromium = browser_script(&web_script("inbox.py"));
    chromium
        .args([url(&hub, ""), hub.token()])
        .arg(program(AXE).get_program());
    assert_eq!(collect_lines(Program::start(chromium)).len(), 14);
}

#[test]
#[ignore = "system test"]
fn web_client_keeps_drafts_and_sends_each_message_once() {
    wait::allow_long_operations();
    let hub = Hub::start();
    let mut chromium = browser_script(&web_script("drafts.py"));
    chromium
        .args([url(&hub, ""), hub.token()])
        .arg(program(AXE).get_program());
    assert_eq!(collect_lines(Program::start(chromium)).len(), 14);
}

#[test]
#[ignore = "system test"]
fn web_client_handles_login_and_revocation() {
    wait::allow_long_operations();
    let hub = Hub::start();
    let mut chromium = browser_script(&web_script("sessions.py"));
    chromium.args([url(&hub, ""), hub.token()]);
    assert_eq!(collect_lines(Program::start(chromium)).len(), 16);
}

#[test]
#[ignore = "system test"]
fn second_factor_is_turned_on_used_and_removed() {
    wait::allow_long_operations();
    let hub = Hub::start();
    let mut chromium = browser_script(&web_script("second_factor.py"));
    chromium
        .args([url(&hub, ""), hub.token()])
        .arg(program(AXE).get_program());
    assert_eq!(collect_lines(Program::start(chromium)).len(), 6);
}

#[test]
#[ignore = "system test"]
fn web_client_and_links_answer_questions() {
    wait::allow_long_operations();
    let hub = Hub::start();
    let mut chromium = script_in("chromium", &web_script("questions.py"));
    let axe = program(AXE);
    chromium
        .args([url(&hub, ""), hub.token()])
        .arg(axe.get_program());
    assert_eq!(collect_lines(Program::start(chromium)).len(), 4);
}

#[test]
#[ignore = "system test"]
fn web_client_shows_monitors_at_a_glance() {
    wait::allow_long_operations();
    let hub = Hub::start();
    let mut chromium = browser_script(&web_script("monitors.py"));
    let axe = program(AXE);
    chromium
        .args([url(&hub, ""), hub.token()])
        .arg(axe.get_program());
    assert_eq!(collect_lines(Program::start(chromium)).len(), 7);
}

#[test]
#[ignore = "system test"]
fn web_client_manages_alerts_monitors_routes_and_devices() {
    wait::allow_long_operations();
    let hub = Hub::start();
    let mut chromium = script_in("chromium", &web_script("alerts.py"));
    let axe = program(AXE);
    chromium
        .args([url(&hub, ""), hub.token()])
        .arg(axe.get_program());
    assert_eq!(collect_lines(Program::start(chromium)).len(), 14);
}

#[test]
#[ignore = "system test"]
fn admin_manages_people_tokens_and_channels() {
    wait::allow_long_operations();
    let hub = Hub::start();
    let mut chromium = browser_script(&web_script("admin.py"));
    chromium
        .args([url(&hub, ""), hub.token()])
        .arg(program(AXE).get_program());
    assert_eq!(collect_lines(Program::start(chromium)).len(), 8);
}

#[test]
#[ignore = "system test"]
fn open_form_does_not_overwrite_a_newer_change() {
    wait::allow_long_operations();
    let hub = Hub::start();
    let mut chromium = browser_script(&web_script("forms.py"));
    chromium
        .args([url(&hub, ""), hub.token()])
        .arg(program(AXE).get_program());
    assert_eq!(collect_lines(Program::start(chromium)).len(), 17);
}

#[test]
#[ignore = "system test"]
fn teams_share_the_list_of_alerts_and_read_the_report() {
    wait::allow_long_operations();
    let hub = Hub::start();
    let mut chromium = browser_script(&web_script("teams.py"));
    chromium
        .args([url(&hub, ""), hub.token()])
        .arg(program(AXE).get_program());
    assert_eq!(collect_lines(Program::start(chromium)).len(), 6);
}

#[test]
#[ignore = "slow system test"]
fn web_client_shows_only_what_it_knows_about_alerts() {
    wait::allow_long_operations();
    let hub = Hub::start();
    let mut chromium = browser_script(&web_script("storm.py"));
    chromium
        .args([url(&hub, ""), hub.token()])
        .arg(program(AXE).get_program());
    assert_eq!(collect_lines(Program::start(chromium)).len(), 7);
}

#[test]
#[ignore = "system test"]
fn team_sets_up_on_call_and_is_paged() {
    wait::allow_long_operations();
    let mut chromium = browser_script(&web_script("oncall.py"));
    chromium.arg(program(AXE).get_program());
    let mut browser = Program::start(chromium);
    // The script's stand-ins for the mail relay, Twilio and Pushover choose their own ports.
    let options = browser.expect_line();
    let hub = hub::builder().args(options.split(' ')).start();
    browser.feed(format!("{} {}\n", url(&hub, ""), hub.token()));
    assert_eq!(collect_lines(browser).len(), 11);
}

#[test]
#[ignore = "system test"]
fn new_user_selects_channel_and_changes_password() {
    wait::allow_long_operations();
    let hub = Hub::start();
    for line in [
        "account add root role=admin",
        "account add ann can=read-write=> correct-horse",
        "deny everyone >",
        "create ops Release day",
    ] {
        hub.operator().call(line).ok();
    }
    let mut chromium = browser_script(&web_script("member.py"));
    chromium.args([&url(&hub, ""), "ann", "correct-horse"]);
    assert_eq!(collect_lines(Program::start(chromium)).len(), 3);
    hub.client(Encoding::Json)
        .call("login ann battery-staple")
        .ok();
}

#[test]
#[ignore = "system test"]
fn invited_colleague_signs_up_and_every_view_is_accessible() {
    wait::allow_long_operations();
    let hub = Hub::start();
    let mut chromium = browser_script(&web_script("onboarding.py"));
    let axe = program(AXE);
    chromium
        .args([url(&hub, ""), hub.token()])
        .arg(axe.get_program());
    assert_eq!(collect_lines(Program::start(chromium)).len(), 8);
}

#[test]
#[ignore = "system test"]
fn useless_token_and_harmful_logout_are_pointed_out() {
    wait::allow_long_operations();
    let hub = Hub::start();
    let mut chromium = script_in("chromium", &web_script("consequences.py"));
    chromium.args([url(&hub, ""), hub.token()]);
    assert_eq!(collect_lines(Program::start(chromium)).len(), 3);
}

#[test]
#[ignore = "system test"]
fn script_is_connected_in_one_step() {
    wait::allow_long_operations();
    let smtp = port::reserve().to_string();
    let hub = Hub::with(["--smtp", &smtp]);
    let mut chromium = script_in("chromium", &web_script("scripts.py"));
    chromium
        .args([url(&hub, ""), hub.token(), smtp])
        .arg(program(AXE).get_program());
    assert_eq!(collect_lines(Program::start(chromium)).len(), 7);
}

#[test]
#[ignore = "system test"]
fn new_public_hub_pages_an_invited_member_without_a_shell() {
    wait::allow_long_operations();
    // A member's device must have a push service with HTTPS and a public address.
    let network = Network::new(1);
    let push_address = network.add_public_address();
    let pebble = Pebble::start();
    let dir = tempfile::tempdir().unwrap();
    let [certificate, key, roots] =
        ["push.pem", "push.key", "roots.pem"].map(|it| dir.path().join(it));
    let generated = rcgen::generate_simple_self_signed([push_address.to_owned()]).unwrap();
    let pebble_pem = std::fs::read_to_string(pebble.api_certificate()).unwrap();
    std::fs::write(&certificate, generated.cert.pem()).unwrap();
    std::fs::write(&key, generated.signing_key.serialize_pem()).unwrap();
    std::fs::write(&roots, generated.cert.pem() + &pebble_pem).unwrap();

    let hub = pebble
        .hub(hub::builder())
        .env("SSL_CERT_FILE", roots.to_str().unwrap())
        .start();
    hub.wait_for_log("installed the certificate");
    hub.wait_for_log("create the first admin at");
    let log = hub.log();
    let link = log
        .split([' ', '"'])
        .find(|word| word.contains("/?invite#"));

    let mut chromium = script_in("chromium", &web_script("first_visit.py"));
    chromium
        .arg(link.unwrap())
        .arg(pebble.root())
        .arg(push_address)
        .args([certificate, key])
        .arg(program(AXE).get_program());
    assert_eq!(collect_lines(Program::start(chromium)).len(), 8);
}

#[test]
#[ignore = "system test"]
fn web_client_unit_tests_pass() {
    let mut node = program("node");
    let tests = std::fs::read_dir(web_script(""))
        .unwrap()
        .map(|file| file.unwrap().path());
    node.arg("--test")
        .args(tests.filter(|path| path.extension().is_some_and(|extension| extension == "js")));
    Program::start(node).finish().ok();
}
