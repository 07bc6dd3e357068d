//! Inbound mail from msmtp and Python's smtplib. The mails are the seeds of the fuzz target.

use hubbub_tests::process::third_party::{program, python};
use hubbub_tests::{Hub, Program, hub};
use serde_json::{Value, json};

/// Each mail's file name, title and text.
const MAILS: [[&str; 3]; 5] = [
    [
        "plain",
        "Cron <root@nas> backup",
        "tar: disk full\n.\n..snapshot is in use",
    ],
    [
        "html",
        "UPS on battery",
        "Power failure\n\nLoad < 40 %\nBattery 35 °C\n\nSee the log (http://ups/log)",
    ],
    ["base64", "ディスク障害", "Volume 1 is degraded ⚠"],
    ["latin1", "Lüfter gestört", "Gehäuse: 61 °C"],
    [
        "nested",
        "SMART report",
        "3 sectors — reallocated\n\nEarlier report\n1 sector",
    ],
];

/// A hub with the account `nas`, and how to reach it.
struct Setup {
    hub: Hub,
    port: String,
    certificate: String,
}

fn start() -> Setup {
    let args = ["--smtp", "127.0.0.1:0", "--tls", "self-signed"];
    let hub = hub::builder().args(args).start();
    let mut operator = hub.operator();
    operator.call("account add root role=admin").ok();
    let account =
        json!({"op": "account", "action": "add", "name": "nas", "password": "pass-word-9"});
    operator.call_json(account).ok();
    operator.call("allow nas ops write").ok();
    Setup {
        port: hub.protocol_addr("smtp").port().to_string(),
        certificate: hub.data_dir().join("tls-cert.pem").display().to_string(),
        hub,
    }
}

fn path(name: &str) -> String {
    format!("{}/fuzz/seeds/mail/{name}", env!("CARGO_MANIFEST_DIR"))
}

fn assert_all_arrived(hub: &Hub) {
    let history = hub.operator().call("history ops");
    let messages = history.json()["messages"].as_array().unwrap();
    assert_eq!(messages.len(), MAILS.len());
    for (message, [_, title, text]) in messages.iter().zip(MAILS) {
        let headers = &message["headers"];
        assert_eq!(
            [&message["from"], &headers["title"], &message["data"]],
            ["nas", title, text]
        );
    }

    let attachment = messages[4]["headers"]["attachment"].as_str().unwrap();
    let attachment: Value = serde_json::from_str(attachment).unwrap();
    assert_eq!(attachment["name"], "prüfung.log");
    let url = attachment["url"].as_str().unwrap();
    let file = url
        .strip_prefix(&format!("https://{}", hub.addr()))
        .unwrap();
    assert_eq!(
        hub.http(&format!("GET {file}"), &[], "").body,
        "sda: FAILED"
    );
}

#[test]
#[ignore = "system test"]
fn msmtp_delivers_with_a_token_or_a_login() {
    let setup = start();
    let reply = setup.hub.operator().call("token create nas");
    let token = reply.json()["token"].as_str().unwrap();
    let send = |name: &str, args: &[&str]| {
        let mut msmtp = program("msmtp");
        msmtp.args(["--host=localhost", "--from=root", "--tls=on"]);
        msmtp.arg(format!("--port={}", setup.port));
        msmtp.arg(format!("--tls-trust-file={}", setup.certificate));
        msmtp.args(args);
        let mut msmtp = Program::start(msmtp);
        msmtp.feed(std::fs::read(path(name)).unwrap());
        msmtp.finish()
    };

    let refused = send("plain", &["ops@localhost"]);
    assert!(refused.stderr.contains("550 5.7.1"), "{}", refused.stderr);
    let login = [
        "--auth=login",
        "--user=nas",
        "--passwordeval=echo pass-word-9",
        "ops",
    ];
    send("plain", &login).ok();
    for [name, ..] in &MAILS[1..] {
        send(name, &[&format!("ops+{token}@hub.example.org")]).ok();
    }
    assert_all_arrived(&setup.hub);
    assert!(!setup.hub.log().contains(token));
}

#[test]
#[ignore = "system test"]
fn smtplib_delivers_over_one_connection() {
    let setup = start();
    let files = MAILS.map(|[name, ..]| path(name));
    let mut args = vec![
        &*setup.port,
        &setup.certificate,
        "nas",
        "pass-word-9",
        "ops@localhost",
    ];
    args.extend(files.iter().map(String::as_str));
    python("send_mail.py", &args).finish().ok();
    assert_all_arrived(&setup.hub);
}
