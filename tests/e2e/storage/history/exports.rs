//! Exporting and importing history with `hubbub history --export` and `hubbub import`.

use hubbub_tests::{Encoding, Finished, Hub, Program, Storage, hub, hubbub, on_every_store};
use std::path::Path;

on_every_store!(
    export_and_import_preserve_durable_message_ids,
    import_into_non_durable_channel_keeps_all_or_fails,
    invalid_import_is_rejected_with_line_numbers,
);

fn export(hub: &Hub, channel: &str) -> String {
    hubbub(hub, ["history", channel, "--export"])
        .ok()
        .to_owned()
}

fn import(hub: &Hub, path: &Path) -> String {
    try_import(hub, path).ok().to_owned()
}

fn try_import(hub: &Hub, path: &Path) -> Finished {
    let data_dir = hub.data_dir().as_os_str();
    hubbub(
        hub,
        [
            "import".as_ref(),
            path.as_os_str(),
            "--data-dir".as_ref(),
            data_dir,
        ],
    )
}

fn export_and_import_preserve_durable_message_ids(storage: &Storage) {
    let other = storage.new_with_same_backend();
    let old = storage.hub().start();
    let new = other.hub().start();
    for hub in [&old, &new] {
        hub.client(Encoding::Text)
            .call("create alerts keep=forever")
            .ok();
    }

    // The export spans several pages.
    let mut publisher = Program::hubbub(&old, ["pub", "alerts", "-", "--header", "a=b"]);
    publisher.feed(
        (1..=2500)
            .map(|n| format!("message {n}\n"))
            .collect::<String>(),
    );
    publisher.finish().ok();
    let exported = export(&old, "alerts");
    let lines: Vec<&str> = exported.lines().collect();
    assert_eq!(lines.len(), 2500);
    assert!(
        lines[0].contains("\"message 1\"") && lines[2499].contains("\"message 2500\""),
        "{}",
        lines[0]
    );

    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("alerts.jsonl");
    std::fs::write(&file, &exported).unwrap();
    assert_eq!(import(&new, &file), "imported 2500 messages\n");
    assert!(
        export(&new, "alerts") == exported,
        "the import altered the messages"
    );
    assert!(import(&new, &file).starts_with("imported 0 messages; skipped 2500 already present"));
    // The source hub recognizes the duplicates too.
    assert!(import(&old, &file).starts_with("imported 0 messages; skipped 2500 already present"));
    // New messages are ordered after the imported ones.
    new.client(Encoding::Text).call("publish alerts newer").ok();
    assert!(
        export(&new, "alerts")
            .lines()
            .last()
            .unwrap()
            .contains("\"newer\"")
    );
}

fn import_into_non_durable_channel_keeps_all_or_fails(storage: &Storage) {
    let hub = storage
        .hub()
        .args(["--history-messages=100", "--history-age=100y"])
        .start();
    let message = |n: u64| {
        let at = format!("2026-05-01T09:{:02}:{:02}.000Z", n / 60, n % 60);
        format!(
            r#"{{"channel":"ops","from":"bob","seq":{n},"origin":"old-1","at":"{at}","data":{n}}}"#
        ) + "\n"
    };
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("ops.jsonl");
    std::fs::write(&file, (1..=300).map(message).collect::<String>()).unwrap();
    let refusal = try_import(&hub, &file);
    assert_eq!(refusal.code, Some(1));
    assert!(refusal.stderr.contains("create ops keep=forever"));

    std::fs::write(&file, (1..=100).map(message).collect::<String>()).unwrap();
    let other = storage.new_with_same_backend();
    let with_default_age = other.hub().start();
    assert_eq!(try_import(&with_default_age, &file).code, Some(1));
    assert_eq!(import(&hub, &file), "imported 100 messages\n");
    assert!(import(&hub, &file).starts_with("imported 0 messages"));
    let history = hubbub(&hub, ["history", "ops", "--raw"]).ok().to_owned();
    let expected: Vec<String> = (1..=100).map(|n| n.to_string()).collect();
    assert_eq!(history.lines().collect::<Vec<_>>(), expected);
}

fn invalid_import_is_rejected_with_line_numbers(storage: &Storage) {
    let hub = storage.hub().start();
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("wrong.jsonl");
    let valid = concat!(
        r#"{"channel":"ops","from":"bob","seq":1,"origin":"a-1","#,
        r#""at":"2026-05-01T09:30:00.000Z","data":1}"#,
    );
    for (from, to, code, expected) in [
        ("{", "", 2, "line 1 of "),
        ("2026-05", "2081-01", 1, "in the future"),
        ("\"ops\"", "\"a..b\"", 1, "bad-channel"),
        (
            "\"ops\"",
            "\"$sys.x\"",
            1,
            "invalid channel in an imported message",
        ),
        ("\"seq\":1,", "", 1, "lines 1 to 1: bad-argument"),
        (":1,", ":9223372036854775807,", 1, "invalid seq"),
    ] {
        std::fs::write(&file, valid.replacen(from, to, 1)).unwrap();
        let args = [
            "import".as_ref(),
            file.as_os_str(),
            "--data-dir".as_ref(),
            hub.data_dir().as_os_str(),
        ];
        let failed = hubbub(&hub, args);
        assert!(failed.failed(code).contains(expected), "{to}: {failed:?}");
    }
    assert_eq!(hub.client(Encoding::Text).call("channels").rows().len(), 0);

    let memory_hub = hub::builder()
        .args(["--store=memory", "--cluster-secret=0123456789abcdef"])
        .start();
    std::fs::write(&file, valid).unwrap();
    let args = [
        "import".as_ref(),
        file.as_os_str(),
        "--data-dir".as_ref(),
        memory_hub.data_dir().as_os_str(),
    ];
    assert!(
        hubbub(&memory_hub, args)
            .failed(1)
            .contains("requires a shared database")
    );
}

#[test]
fn export_and_import_say_that_files_stay_behind() {
    let [old, new] = [(); 2].map(|()| hub::builder().start());
    old.http("POST /ops", &[], "see /file/a").ok();
    old.http("PUT /ops", &["Filename: a.txt"], "report").ok();
    let exported = hubbub(&old, ["history", "ops", "--export"]);
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("ops.jsonl");
    std::fs::write(&file, exported.ok()).unwrap();

    for stderr in [exported.stderr, try_import(&new, &file).stderr] {
        assert!(
            stderr.contains("files or long texts of 1 message."),
            "{stderr}"
        );
    }
}
