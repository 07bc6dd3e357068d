//! Single sign-on with two real identity providers.

use super::browsers::{AXE, browser_script, collect_lines};
use super::{node, program, python, url, web_script};
use hubbub_tests::{Hub, Program, hub, wait};

/// Starts a hub for the provider that is about to print its issuer, and tells the provider the
/// hub's URL.
fn hub_for(provider: &mut Program) -> Hub {
    let hub = hub::builder()
        .args(["--oidc-issuer", &provider.expect_line()])
        .args(["--oidc-client-id=hubbub", "--oidc-client-secret=hush-hush"])
        .args(["--oidc-admin-group=ops", "--oidc-member-group=staff"])
        .args(["--log-level=debug"])
        .start();
    provider.feed(format!("{}\n", url(&hub, "")));
    hub
}

#[test]
#[ignore = "system test"]
fn browser_logs_in_with_oidc_provider() {
    wait::allow_long_operations();
    let mut provider = node("sso/oidc_provider.js", &[]);
    let hub = hub_for(&mut provider);
    assert_eq!(provider.expect_line(), "ready");

    let mut chromium = browser_script(&web_script("sso.py"));
    chromium.arg(url(&hub, "")).arg(program(AXE).get_program());
    assert_eq!(collect_lines(Program::start(chromium)).len(), 5);

    let log = hub.log();
    let is_audited = |line: &str| line.contains("$sso") && line.contains("#ann, role admin");
    assert!(log.lines().any(is_audited), "{log}");
    assert!(!log.contains("tk_") && !log.contains("hush"), "{log}");
}

#[test]
#[ignore = "system test"]
fn role_follows_groups_in_glewlwyd() {
    wait::allow_long_operations();
    let glewlwyd = program("glewlwyd/usr/bin/glewlwyd");
    let path = glewlwyd.get_program().to_str().unwrap();
    let port = hubbub_tests::port::reserve().port().to_string();
    let mut provider = python("sso/glewlwyd.py", &[path, &port]);
    let _hub = hub_for(&mut provider);
    assert_eq!(collect_lines(provider).len(), 4);
}
