//! The verdicts of probes, beside those of Chromium.

use super::browsers::{browser_script, collect_lines};
use super::script;
use hubbub_tests::process::program::hubbub_command;
use hubbub_tests::{Hub, Program, wait};

#[test]
#[ignore = "system test"]
fn what_chromium_shows_is_up() {
    wait::allow_long_operations();
    let hub = Hub::start();
    let mut comparison = browser_script(&script("odd_sites.py"));
    comparison
        .arg(hubbub_command().get_program())
        .env("HUBBUB_SERVER", hub.addr().to_string())
        .env("HUBBUB_TOKEN", hub.token());
    // The script prints one line for each site.
    assert!(collect_lines(Program::start(comparison)).len() > 50);
}
