//! Inbound mail: addresses, content, monitors, loops and limits.

use crate::fixture::{Fixture, history_texts, text};
use base64::prelude::{BASE64_STANDARD, Engine};
use hubbub_simulation::{DatabaseFault, Hub, MINUTE, Receiver, SECOND, World, simulate};
use hubbub_tests::Socket;
use serde_json::Value;

simulate!(
    open_hub_accepts_only_its_own_addresses,
    address_or_login_carries_the_credentials,
    mail_is_accepted_only_after_the_commit,
    retried_mail_is_one_message,
    retried_queue_of_mails_repeats_none,
    only_a_real_terminator_ends_the_mail,
    dot_with_a_bare_line_feed_ends_the_mail_and_the_connection,
    attachment_is_forwarded_as_a_link,
    image_inside_html_is_attached,
    malformed_mail_is_read_as_far_as_possible,
    no_file_is_lost_silently,
    mail_pings_a_monitor,
    recipients_in_one_channel_are_merged_in_any_order,
    mail_opens_one_alert_for_each_subject,
    responses_and_looped_mail_are_not_forwarded,
    limits_bound_size_nesting_and_time,
);

struct Sender(Socket);

impl Sender {
    fn connect(hub: &Hub) -> Sender {
        let mut sender = Sender(hub.protocol_socket("smtp"));
        assert_eq!(sender.code(), 220);
        assert_eq!(sender.say("EHLO nas"), 250);
        sender
    }

    /// Returns the last line of the next reply.
    fn reply(&mut self) -> String {
        let mut lines = std::iter::repeat_with(|| self.0.expect_line());
        lines.find(|line| &line[3..4] == " ").unwrap()
    }

    fn code(&mut self) -> u16 {
        self.reply()[..3].parse().unwrap()
    }

    fn say(&mut self, line: &str) -> u16 {
        self.0.send(format!("{line}\r\n"));
        self.code()
    }

    fn log_in(&mut self, user: &str, password: &str) -> u16 {
        let response = BASE64_STANDARD.encode(format!("\0{user}\0{password}"));
        self.say(&format!("AUTH PLAIN {response}"))
    }

    /// Returns the reply to a recipient in a mail of its own.
    fn probe(&mut self, recipient: &str) -> String {
        assert_eq!([self.say("RSET"), self.say("MAIL FROM:<a@nas>")], [250; 2]);
        self.0.send(format!("RCPT TO:<{recipient}>\r\n"));
        self.reply()
    }

    #[track_caller]
    fn begin(&mut self, from: &str, recipients: &[&str]) {
        assert_eq!(self.say("RSET"), 250);
        assert_eq!(self.say(&format!("MAIL FROM:<{from}>")), 250);
        for recipient in recipients {
            assert_eq!(self.say(&format!("RCPT TO:<{recipient}>")), 250);
        }
        assert_eq!(self.say("DATA"), 354);
    }

    #[track_caller]
    fn send(&mut self, recipient: &str, mail: &str) -> u16 {
        self.begin("a@nas", &[recipient]);
        self.say(&format!("{mail}\r\n."))
    }
}

fn last_message(fixture: &mut Fixture, channel: &str) -> Value {
    fixture.run(&format!("history {channel} 1"))["messages"][0].clone()
}

fn multipart(subtype: &str, parts: &[&str]) -> String {
    let parts = parts.join("\r\n--b\r\n");
    format!("Content-Type: multipart/{subtype}; boundary=b\r\n\r\n--b\r\n{parts}\r\n--b--")
}

fn open_hub_accepts_only_its_own_addresses(world: &World) {
    let builder = world.hub_named("box");
    let hub = builder
        .args(["--base-url", "https://hub.example.org"])
        .start();
    let mut sender = Sender::connect(&hub);
    for own in [
        "ops",
        "ops@localhost",
        "ops@box",
        "ops@hub.example.org.",
        "ops@[IPv6:::1]",
        "ops@HUB.example.org",
        "ops@[10.0.0.1]",
        "ops.db+tk_ignored@hub.lan",
    ] {
        assert!(sender.probe(own).starts_with("250 "), "{own}");
    }
    for foreign in [
        "someone@gmail.com",
        "someone@gmail.com.",
        "someone@box.com",
        "someone@[8.8.8.8]",
        "someone@[IPv6:2001:4860::1]",
        "ops+alert+fail@localhost",
        "someone+tk_guess@gmail.com",
        "someone%gmail.com@localhost",
        "\"someone@gmail.com\"@localhost",
        "gmail.com!someone@localhost",
        "@localhost:someone@gmail.com",
        "$inbox.a@localhost",
        "ops.*@localhost",
        "ops+fial@localhost",
        "ops+fail@localhost",
        "tk_secret@localhost",
        "",
    ] {
        assert!(sender.probe(foreign).starts_with("550 "), "{foreign}");
    }
    assert_eq!(sender.say("DATA"), 554);
    assert_eq!(sender.say("RSET"), 250);
    assert_eq!(sender.log_in("admin@localhost", "password"), 235);
    assert!(sender.probe("someone@gmail.com").starts_with("550 "));

    let mut device = Sender(hub.protocol_socket("smtp"));
    device
        .0
        .send("\r\nEHLO ups\r\nAUTH LOGIN =\r\ncA\r\nAUTH PLAIN AHUAcAA=\r\n");
    let codes = [220, 250, 334, 235, 235];
    assert_eq!(codes.map(|_| device.code()), codes);

    let mut browser = hub.protocol_socket("smtp");
    browser.send("POST / HTTP/1.1\r\n\r\nEHLO page\r\n");
    let replies = browser.read_lines_to_end();
    assert!(
        replies.len() == 2 && replies[1].starts_with("421 "),
        "{replies:?}"
    );
}

fn address_or_login_carries_the_credentials(world: &World) {
    let mut fixture = Fixture::with_accounts(world.hub());
    let [ann, bob] = ["ann", "bob"].map(|name| {
        fixture.run(&format!("account add {name}"));
        fixture.run(&format!("allow {name} {name}.> write"));
        fixture.token(name)
    });
    let mut sender = Sender::connect(&fixture.hub);
    let to_ann = format!("ann.nas+{ann}@example.org");
    let to_bob = format!("bob.nas+{}@example.org", bob.to_uppercase());
    sender.begin("a@nas", &[&to_ann, &to_bob, &to_ann]);
    assert_eq!(
        sender.say(&format!("Subject: {bob}\r\n\r\nto {ann}\r\n.")),
        250
    );
    let stars = "*".repeat(ann.len());
    for name in ["ann", "bob"] {
        let channel = format!("{name}.nas");
        assert_eq!(
            history_texts(&mut fixture.operator, &channel),
            [format!("to {stars}")]
        );
        let message = last_message(&mut fixture, &channel);
        assert_eq!(
            [&message["from"], &message["headers"]["title"]],
            [name, &stars]
        );
    }

    let quoted = format!("\r\n{}", bob.to_uppercase());
    assert_eq!(sender.send(&format!("ann.log+{ann}@hub"), &quoted), 250);
    assert_eq!(last_message(&mut fixture, "ann.log")["data"], stars);
    let mistyped = format!("ann.nas-{ann}+{ann}@hub");
    assert!(sender.probe(&mistyped).starts_with("550 "));

    // The next mail of a relay inherits nothing, and all refusals look the same.
    let refusal = sender.probe("ann.nas@localhost");
    assert!(refusal.starts_with("550 "));
    for address in [
        format!("bob.nas+{ann}@hub"),
        "ann.nas+hb_wrong@hub".to_owned(),
    ] {
        assert_eq!(sender.probe(&address), refusal);
    }
    let mut guesses = (0..10).map(|_| sender.probe("ann.nas+tk_wrong@hub"));
    assert_eq!(guesses.next(), Some(refusal));
    assert!(guesses.any(|reply| reply.starts_with("451 ")));

    let mut device = Sender::connect(&fixture.hub);
    assert_eq!(device.log_in("ann", "wrong"), 535);
    assert_eq!(device.log_in("bob.ups@localhost", &ann), 535);
    assert_eq!(device.log_in("ann.ups@localhost", &ann), 235);
    assert_eq!(device.send("me@gmail.com", "selected"), 250);
    assert_eq!(device.send("root@localhost", "local"), 250);
    assert_eq!(device.log_in("ann.nas@home.lan", &ann), 235);
    assert!(device.probe("ann.ups@gmail.com").contains("does not relay"));
    assert_eq!(device.send("ann.ups@hub.lan", "addressed"), 250);
    assert_eq!(
        history_texts(&mut fixture.operator, "ann.ups"),
        ["selected", "local", "addressed"]
    );

    sender.begin("a@nas", &[&to_ann, &to_bob]);
    fixture.run("account delete ann");
    sender.0.send("late\r\n.\r\n");
    assert!(sender.reply().starts_with("550 5.7.1 reached only 1 of 2"));
    assert_eq!(history_texts(&mut fixture.operator, "ann.nas").len(), 1);
}

fn mail_is_accepted_only_after_the_commit(world: &World) {
    let start = || world.hub().args(["--keep", "ops=7d"]).start();
    let hub = start();
    let mut sender = Sender::connect(&hub);
    world.set_database_fault(Some(DatabaseFault::RejectsCommits));
    assert_eq!(sender.send("ops@hub", "rejected"), 451);
    world.set_database_fault(None);
    world.advance(10 * SECOND);
    assert_eq!(sender.send("ops@hub", "crash"), 250);
    hub.kill();

    let hub = start();
    let mut sender = Sender::connect(&hub);
    sender.begin("a@nas", &["ops@hub"]);
    hub.stall_database(2 * SECOND);
    sender.0.send("drain\r\n.\r\n");
    world.advance(SECOND);
    hub.stop();
    assert_eq!([sender.code(), sender.code()], [250, 421]);
    assert_eq!(
        history_texts(&mut start().operator(), "ops"),
        ["crash", "drain"]
    );
}

fn retried_mail_is_one_message(world: &World) {
    let hub = world.hub().start();
    world.set_database_fault(Some(DatabaseFault::RejectsCommits));
    let send =
        |id: u32| Sender::connect(&hub).send("ops@hub", &format!("Message-ID: <{id}>\r\n\r\nx"));
    assert_eq!([1, 2].map(send), [451; 2]);
    world.set_database_fault(None);
    world.fast_forward(30 * MINUTE);
    assert_eq!([3, 4].map(send), [250; 2]);
    hub.kill();

    let hub = world.hub().start();
    assert_eq!(history_texts(&mut hub.operator(), "ops"), ["x"; 2]);
}

fn retried_queue_of_mails_repeats_none(world: &World) {
    let hub = world.hub().start();
    let send =
        |id| Sender::connect(&hub).send("ops@hub", &format!("Message-ID: <{id}>\r\n\r\n{id}"));
    world.set_database_fault(Some(DatabaseFault::RejectsCommits));
    assert_eq!(["a", "b", "a", "b"].map(send), [451; 4]);
    world.set_database_fault(None);
    assert_eq!(["a", "b"].map(send), [250; 2]);
    assert_eq!(history_texts(&mut hub.operator(), "ops").len(), 2);
}

fn only_a_real_terminator_ends_the_mail(world: &World) {
    let mut fixture = Fixture::start(world.hub());
    let mut sender = Sender::connect(&fixture.hub);
    let mail = b"..first\r\na\n.\nb\r\n.\nc\n.\r\nQUIT\r\n..\r\n.\r\n";
    for length in [1, 2, 3, 5, mail.len()] {
        sender.begin("a@nas", &["ops@hub"]);
        for chunk in mail.chunks(length) {
            sender.0.send(chunk);
            world.advance(SECOND / 100);
        }
        assert_eq!(sender.code(), 250);
        let message = last_message(&mut fixture, "ops");
        assert_eq!(message["data"], ".first\na\n.\nb\n.\nc\n.\nQUIT\n.");
    }

    let mut device = Sender(fixture.hub.protocol_socket("smtp"));
    device
        .0
        .send("HELO\nmail from: ups\nrcpt to: ups@hub\nDATA\n.\n");
    device
        .0
        .send("MAIL FROM:<ups>\nRCPT TO:<ups>\nDATA\nSubject: a\n\nb\n.\nQUIT\n");
    let codes = [220, 250, 250, 250, 354, 250, 250, 250, 354, 250, 221];
    assert_eq!(codes.map(|_| device.code()), codes);
    assert_eq!(
        history_texts(&mut fixture.operator, "ups"),
        ["(no text)", "b"]
    );
}

fn dot_with_a_bare_line_feed_ends_the_mail_and_the_connection(world: &World) {
    let mut fixture = Fixture::start(world.hub());
    for (text, end) in [("a", "\n.\r\n"), ("b", "\r\n.\n"), ("c", "\n.\nQUIT\r\n")] {
        for hangs_up in [false, true] {
            let mut sender = Sender::connect(&fixture.hub);
            sender.begin("a@nas", &["ops@hub"]);
            sender.0.send(format!("\r\n{text} {hangs_up}{end}"));
            if hangs_up {
                drop(sender);
                world.advance(SECOND);
            } else {
                world.advance(3 * SECOND);
                assert_eq!([sender.code(), sender.code()], [250, 221]);
                assert_eq!(sender.0.line(), None);
            }
            let message = last_message(&mut fixture, "ops");
            assert_eq!(message["data"], format!("{text} {hangs_up}"));
        }
    }

    // A relay has stuffed this dot, so a pause after it means nothing.
    let mut relay = Sender::connect(&fixture.hub);
    relay.begin("a@nas", &["ops@hub"]);
    relay.0.send("\r\na\n..\r\n");
    world.advance(3 * SECOND);
    assert_eq!(relay.say("b\r\n."), 250);
    assert_eq!(last_message(&mut fixture, "ops")["data"], "a\n.\nb");
}

fn attachment_is_forwarded_as_a_link(world: &World) {
    let mut fixture = Fixture::start(world.hub().args(["--base-url", "https://hub.example.org"]));
    fixture.run(&format!("route add ops discord:{}", Receiver.url("chat")));
    let name = "=?utf-8?q?T=C3?=\r\n =?utf-8?q?=BCr.jpg?=";
    let picture = format!("Content-Type: image/jpeg; name=\"{name}\"\r\n\r\npixels");
    let text = format!("\r\n{}", "motion\r\n".repeat(1000));
    let mail = multipart("mixed", &[&text, &picture]);
    assert_eq!(Sender::connect(&fixture.hub).send("ops@hub", &mail), 250);

    let content = Receiver.next("chat").json()["content"].to_string();
    let link = r"\nAttachment: Tür.jpg\nhttps://hub.example.org/file/";
    assert!(content.contains(link), "{content}");
}

fn image_inside_html_is_attached(world: &World) {
    let mut fixture = Fixture::start(world.hub());
    let mail =
        "Content-Type: text/html\r\n\r\nMotion<img src='data:image/png;base64,cGl4\r\nZWxz'>";
    assert_eq!(Sender::connect(&fixture.hub).send("ops@hub", mail), 250);

    let message = last_message(&mut fixture, "ops");
    let attachment: Value = serde_json::from_str(&text(&message["headers"]["attachment"])).unwrap();
    assert_eq!(message["data"], "Motion");
    assert_eq!(attachment["size"], "pixels".len());
}

fn malformed_mail_is_read_as_far_as_possible(world: &World) {
    let mut fixture = Fixture::start(world.hub());
    let mut sender = Sender::connect(&fixture.hub);
    let html = "Content-Type: text/html\r\n\r\n<ul><li>a<li>b</ul><pre>c\r\n  d</pre>e<br>f";
    let deep_html = format!(
        "Content-Type: text/html\r\n\r\n{}x",
        "<div><a>".repeat(10_000)
    );
    for (mail, expected) in [
        ("error: disk full", "error: disk full"),
        (
            "gtk_0123456789abcdef0123456789abcdef",
            "gtk_0123456789abcdef0123456789abcdef",
        ),
        ("Subject: only a subject", "only a subject"),
        ("on battery\0", "on battery"),
        ("Subject: =?utf-8?q?磁盘故障?=", "磁盘故障"),
        ("Subject: =?utf-8?Q?=C3=A4?_b?=", "ä? b"),
        (
            "Subject: [NAS]=?UTF-8?B?w6Q=?==?utf-8?q?=C3=B6?=\r\n =?utf-8?q?_b?=: c",
            "[NAS]äö b: c",
        ),
        (
            "Content-Transfer-Encoding: quoted-printable\r\n\r\nДиск=202=отказал",
            "Диск 2=отказал",
        ),
        ("Subject: =?utf-8?B?VMM=?=\r\n =?UTF-8?Q?=BCr?=", "Tür"),
        ("Subject: =?gbk?B?tMXF?= =?gbk?B?zA?=", "磁盘"),
        (
            "Subject: =?iso-2022-jp?B?GyRCRnwbKEI=?= =?iso-2022-jp?B?GyRCS1wbKEI=?=",
            "日本",
        ),
        ("Subject: =?utf-8?B?w6TDt?= =?utf-8?B?sO8?=", "äöü"),
        ("Subject: =?utf-8?B?w6Q?= =?utf-8?B?w7Y?=", "äö"),
        ("Subject: =?utf-8?B?w6R=w7Y=?=", "äö"),
        ("Subject: =?CP932?B?k/qWew==?=", "日本"),
        ("Subject: =?iso-8859-2*cs?Q?=E8?=", "č"),
        ("Subject: =?latin1?q?=E4?= =?utf-8?q?=C3=B6?=", "äö"),
        ("Subject: a\r\nno empty line", "no empty line"),
        (
            "Content-Type: text/plain; charset=ANSI_X3.4-1968\r\n\r\nGrüße",
            "Grüße",
        ),
        (
            "Content-Type: text/plain; charset=iso-2022-jp\r\n\r\n\x1b$BF|K\\\x1b(B",
            "日本",
        ),
        (
            "Content-Transfer-Encoding: base64\r\n\r\nnot Base64!",
            "not Base64!",
        ),
        (
            "Content-Type: multipart/mixed; boundary=b\r\n\r\nno parts",
            "no parts",
        ),
        (
            "Content-Type: multipart/mixed; boundary=b\r\n\r\n--b\r\n\r\nno end",
            "no end",
        ),
        (
            &multipart("alternative", &["\r\n ", html]),
            "- a\n- b\n\nc\n  d\n\ne\nf",
        ),
        (&deep_html, "x"),
        ("From: a@nas\r\nERROR: disk full", "ERROR: disk full"),
        ("Subject: a\r\nERROR: b\r\n", "ERROR: b"),
        ("Subject: a\r\nERROR: b\r\nc", "ERROR: b\nc"),
        ("Date: today\r\nERROR: b\r\n\r\nc", "ERROR: b\nc"),
        ("Subject: a\r\nOrganization: b\r\n\r\nc", "c"),
        (
            "Subject: a\r\n12:00:01 failed\r\n\r\nb",
            "12:00:01 failed\n\nb",
        ),
        ("From the NAS\r\nhello", "From the NAS\nhello"),
        ("From root Thu Dec 31 02:00:00\r\nSubject: a\r\n\r\nb", "b"),
        ("Content-Transfer-Encoding: base64\r\n\r\nZnVsbA", "full"),
        (
            "Content-Transfer-Encoding: base64\r\n\r\nZnVsbA==\r\n-- footer",
            "full\n-- footer",
        ),
        (
            "Content-Type: text/html\r\n\r\n<title/>a<title>b<p>c",
            "a\n\nc",
        ),
        (
            &multipart("alternative", &["\r\nUse HTML", "\r\nRAID failed"]),
            "Use HTML\n\nRAID failed",
        ),
        (
            &multipart("alternative", &["\r\nRAID failed", "\r\nRAID has failed"]),
            "RAID failed",
        ),
        (
            &multipart("mixed", &["\r\na --b\r\n--bb", "\r\nc"]),
            "a --b\n--bb\n\nc",
        ),
    ] {
        assert_eq!(sender.send("ops@hub", mail), 250);
        assert_eq!(last_message(&mut fixture, "ops")["data"], expected);
    }

    sender.begin("a@nas", &["ops@hub"]);
    sender
        .0
        .send(b"Subject: \xe4\xc9\xd3\xcb\r\nContent-Type: text/plain; charset=koi8-r\r\n");
    assert_eq!(sender.say("."), 250);
    assert_eq!(last_message(&mut fixture, "ops")["data"], "Диск");

    for (header, priority) in [
        ("X-Priority: 1 (Highest)", Some("5")),
        ("X-Priority: 1\r\nImportance: High", Some("4")),
        ("Importance: low", Some("2")),
        ("X-Priority: 0", None),
    ] {
        assert_eq!(sender.send("ops@hub", &format!("{header}\r\n\r\nx")), 250);
        let message = last_message(&mut fixture, "ops");
        assert_eq!(message["headers"]["priority"].as_str(), priority);
    }
}

fn no_file_is_lost_silently(world: &World) {
    let args = ["--files", "2MiB", "--user-bytes", "100KiB"];
    let mut fixture = Fixture::with_accounts(world.hub().args(args));
    fixture.run("account add nas");
    fixture.run("allow nas ops write");
    let address = format!("ops+{}@hub", fixture.token("nas"));
    let file =
        |name: &str, content: &str| format!("Content-Type: a/b; name={name}\r\n\r\n{content}");
    let long_text = "line\n".repeat(60_000) + "end";
    let parts: [&str; 4] = [
        &format!("Content-ID: <1>\r\n{}", file("logo", "L")),
        &file("huge", &"x".repeat(2 << 20)),
        &file("report", "R"),
        &format!("\r\n{long_text}"),
    ];
    let mut sender = Sender::connect(&fixture.hub);
    assert_eq!(sender.send(&address, &multipart("mixed", &parts)), 250);

    let message = last_message(&mut fixture, "ops");
    let download = |url: &str| {
        let path = &url[url.find("/file/").unwrap()..];
        fixture.hub.http(&format!("GET {path}"), &[], "").body
    };
    let attachment: Value = serde_json::from_str(&text(&message["headers"]["attachment"])).unwrap();
    assert_eq!(download(&text(&attachment["url"])), "R");
    let data = text(&message["data"]);
    let (short, notes) = data.split_once("end\n\n").unwrap();
    assert!(short.len() < 32 << 10 && short.contains("[…]"));
    let notes = Vec::from_iter(notes.lines());
    assert!(notes[0].starts_with("huge: not stored: "), "{notes:?}");
    assert!(notes[1].starts_with("message.txt: ") && download(notes[1]) == long_text);
    assert!(notes[2].starts_with("logo: ") && download(notes[2]) == "L");

    // The files count toward the rate limit of the token's account.
    assert_eq!(sender.send(&address, "too soon"), 451);

    for (count, size, stored) in [(4, 300_000, 2), (98, 1, 10)] {
        world.fast_forward(MINUTE / 2);
        let part = file("f", &"x".repeat(size));
        let mail = multipart("mixed", &vec![part.as_str(); count]);
        assert_eq!(sender.send(&address, &mail), 250);
        let message = last_message(&mut fixture, "ops");
        let refusals = text(&message["data"]).matches("f: not stored").count();
        assert_eq!(refusals, count - stored);
        let first: Value = serde_json::from_str(&text(&message["headers"]["attachment"])).unwrap();
        let url = text(&first["url"]);
        let request = format!("GET {}", &url[url.find("/file/").unwrap()..]);
        assert_eq!(fixture.hub.http(&request, &[], "").body.len(), size);
    }
}

fn mail_pings_a_monitor(world: &World) {
    let mut fixture = Fixture::with_accounts(world.hub());
    let url = text(&fixture.run("monitor add job every=1h")["ping_url"]);
    let key = url.rsplit('/').nth(1).unwrap();
    let token = fixture.token("root");
    fixture.run("monitor add ups every=1h kind=activity");

    let mut sender = Sender::connect(&fixture.hub);
    for (from, channel, suffix, state) in [
        ("a@nas", "job", token.clone(), "new"),
        ("", "job", key.to_owned(), "new"),
        ("a@nas", "job", key.to_owned(), "up"),
        ("a@nas", "job", format!("{key}+start"), "running"),
        ("a@nas", "job", format!("{key}+FAIL"), "down"),
        ("a@nas", "job", format!("{token}+ping"), "up"),
        ("a@nas", "job", format!("{key}+3"), "down"),
        ("", "ups", token.clone(), "new"),
        ("a@nas", "ups", token.clone(), "up"),
    ] {
        sender.begin(from, &[&format!("{channel}+{suffix}@example.org")]);
        assert_eq!(
            sender.say("From: postmaster\r\nSubject: backup\r\n\r\nno space\r\n."),
            250
        );
        world.advance(SECOND);
        assert_eq!(fixture.monitor(channel)["state"], state, "{from} {suffix}");
    }
    let texts = history_texts(&mut fixture.operator, "job");
    assert!(texts.contains(&"exit status 3\nbackup\nno space".to_owned()));
    for address in [format!("ups+{key}@hub"), format!("job+{key}+alert@hub")] {
        assert!(sender.probe(&address).starts_with("550 "));
    }

    for login in ["job@localhost", "job+ping@localhost"] {
        let mut device = Sender::connect(&fixture.hub);
        assert_eq!(device.log_in(login, key), 235);
        for (recipient, state) in [
            ("me+1@gmail.com", "up"),
            ("job+fail@localhost", "down"),
            ("job@localhost", "up"),
            ("JOB+FAIL@LOCALHOST", "down"),
        ] {
            assert_eq!(device.send(recipient, "done"), 250);
            world.advance(SECOND);
            assert_eq!(fixture.monitor("job")["state"], state, "{recipient}");
        }
        for typo in [
            "job+fial@localhost",
            "job+fial@example.org",
            "jbo+fail@hub.lan",
            "job+alert@localhost",
        ] {
            assert!(device.probe(typo).starts_with("550 "), "{typo}");
            assert_eq!(device.say("RCPT TO:<me@gmail.com>"), 503);
        }
        device.begin("a@nas", &["#job+fail@localhost", "me@gmail.com"]);
        assert_eq!(device.say("failed\r\n."), 250);
        world.advance(SECOND);
        assert_eq!(fixture.monitor("job")["state"], "down");
    }

    sender.begin("a@nas", &[&format!("job+{key}@hub")]);
    fixture.run("monitor delete job");
    fixture.run("monitor add job every=1h");
    assert_eq!(sender.say("revoked\r\n."), 550);
}

fn recipients_in_one_channel_are_merged_in_any_order(world: &World) {
    let mut fixture = Fixture::with_accounts(world.hub());
    let token = fixture.token("root");
    // The login has a suffix if it selects the channel. A recipient without one is a copy to a person.
    let cases = [
        ("", None, ["+fail", "+ping"], "down", 1),
        ("", Some("+fail"), ["", "+log"], "down", 1),
        ("", Some("+ping"), ["", "+3"], "down", 1),
        ("", Some("+ping"), ["", "+start"], "running", 1),
        ("", Some("+ping"), ["", "+log"], "new", 1),
        ("", Some(""), ["", "+ping"], "up", 2),
        ("", Some(""), ["", "+alert"], "new", 1),
        ("kind=activity", Some(""), ["", "+fail"], "down", 2),
        ("kind=activity", Some(""), ["", "+log"], "new", 2),
        ("", Some("+ping"), ["", "+alert"], "new", 1),
    ];
    for (index, (kind, login, suffixes, state, copies)) in cases.into_iter().enumerate() {
        for first in [0, 1] {
            let channel = format!("job{index}-{first}");
            fixture.run(&format!("monitor add {channel} every=1h {kind}"));
            let address = |suffix| format!("{channel}{suffix}@localhost");
            let user = login.map_or("nas".to_owned(), address);
            let recipients = suffixes.map(|suffix| match suffix {
                "" => "boss@example.com".to_owned(),
                _ => address(suffix),
            });

            let mut device = Sender::connect(&fixture.hub);
            assert_eq!(device.log_in(&user, &token), 235);
            device.begin("a@nas", &[&recipients[first], &recipients[1 - first]]);
            assert_eq!(device.say("report\r\n."), 250);
            world.advance(SECOND);

            assert_eq!(fixture.monitor(&channel)["state"], state, "{channel}");
            let alerts = fixture.run(&format!("alerts {channel}"));
            let pages = state == "down" || suffixes.contains(&"+alert");
            assert_eq!(alerts["alerts"][0].is_object(), pages, "{channel}");
            let texts = history_texts(&mut fixture.operator, &channel);
            let is_copy = |text: &&String| text.trim_start_matches("exit status 3\n") == "report";
            assert_eq!(texts.iter().filter(is_copy).count(), copies, "{texts:?}");
        }
    }
}

fn mail_opens_one_alert_for_each_subject(world: &World) {
    let mut fixture = Fixture::start(world.hub());
    let route = fixture.webhook("ups", "out", "");
    let mut sender = Sender::connect(&fixture.hub);
    for (subject, body) in [("on battery", 90), ("on battery", 80), ("overload", 80)] {
        let mail = format!("Subject: {subject}\r\n\r\n{body}");
        assert_eq!(sender.send("ups+alert@hub", &mail), 250);
    }
    assert_eq!(
        fixture.run("alerts ups")["alerts"]
            .as_array()
            .unwrap()
            .len(),
        2
    );
    assert_eq!(fixture.pages(&route).len(), 2);
}

fn responses_and_looped_mail_are_not_forwarded(world: &World) {
    let mut fixture = Fixture::start(world.hub());
    let route = fixture.webhook("ops", "out", "");
    fixture.run("provider set mail smtp://relay.example.org from=hub@example.org");
    fixture.run("route add tickets mailto:desk@example.org");
    fixture.run("route add tickets mailto:hub@example.org");
    let mut sender = Sender::connect(&fixture.hub);
    for (from, header, is_forwarded) in [
        ("a@nas", "Auto-Submitted: auto-generated", true),
        ("a@nas", "In-Reply-To: <1@example.org>", true),
        ("a@nas", "Hubbub-Hops: 2", true),
        ("a@nas", "Hubbub-Hops: 3", false),
        ("", "Subject: on battery", true),
        ("postmaster", "From: postmaster", true),
        ("a@nas", "Auto-Submitted: yes", true),
        ("a@nas", "To: hub@example.org", true),
        ("a@nas", "From: <desk@example.org>", true),
        ("a@nas", "From: hub@example.org\nTo: hub@example.org", true),
        (
            "a@nas",
            "From: <Desk@example.org>\nTo: hub@example.org",
            false,
        ),
        ("", "To: Hub <HUB@example.org>", false),
        ("", "From: MAILER-DAEMON@example.org", false),
        ("", "Message-ID: <n_1.hubbub@example.org>", false),
        ("a@nas", "Content-Type: multipart/report", false),
        ("a@nas", "Auto-Submitted: Auto-Replied (vacation)", false),
        ("a@nas", "X-Autoreply: yes", false),
        ("a@nas", "In-Reply-To: <n_1.hubbub@example.org>", false),
    ] {
        sender.begin(from, &["ops@hub"]);
        sender.0.send(format!("{header}\r\n\r\n{header}\r\n.\r\n"));
        let reply = sender.reply();
        assert!(reply.starts_with("250 "), "{reply}");
        assert_eq!(reply.contains("not forwarded"), !is_forwarded, "{header}");
        assert_eq!(last_message(&mut fixture, "ops")["data"], header);
        assert_eq!(
            fixture.sent(&route).len(),
            usize::from(is_forwarded),
            "{header}"
        );
    }
}

fn limits_bound_size_nesting_and_time(world: &World) {
    let mut fixture = Fixture::start(world.hub());
    let mut sender = Sender::connect(&fixture.hub);
    assert_eq!(sender.say("MAIL FROM:<a@nas> SIZE=99000000"), 552);
    for mail in [
        "x".repeat(25 << 20),
        "a:\r\n".repeat(70_000),
        "Content-Type: message/rfc822\r\n\r\n".repeat(10_000),
        multipart("mixed", &[""; 1_000]),
    ] {
        assert_eq!(sender.send("ops@hub", &mail), 552);
    }
    assert_eq!(sender.send("ops@hub", "small"), 250);
    assert_eq!(history_texts(&mut fixture.operator, "ops"), ["small"]);

    assert_eq!(sender.say("MAIL FROM:<a@nas>"), 250);
    for number in 0..=20 {
        let expected = if number < 20 { 250 } else { 452 };
        assert_eq!(sender.say(&format!("RCPT TO:<c{number}@hub>")), expected);
    }
    assert_eq!(sender.say("DATA"), 354);
    for _ in 0..19 {
        world.fast_forward(MINUTE / 2);
        sender.0.send("x\r\n");
    }
    world.fast_forward(MINUTE / 2 + SECOND);
    assert!(
        sender
            .0
            .line_within(SECOND)
            .flatten()
            .unwrap()
            .starts_with("421 ")
    );
    assert_eq!(Sender::connect(&fixture.hub).say(&"x".repeat(5_000)), 421);
}
