//! Mail through a scripted relay.

use super::server::{accept_tls, drip, listen};
use super::*;
use crate::smtp::MAX_CONNECTIONS;
use crate::{Provider, Verdict};
use hubbub_shared::protocol::error::FaultySetting;
use parking_lot::Mutex;
use std::io::{self, BufRead, BufReader, Read, Write};
use std::sync::Arc;

fn send_mail(sender: &Sender, relay: &str, notification: &OutboundMessage) -> SendOutcome {
    let mail = Provider::parse("mail", relay, Some("Hubbub <hub@example.org>")).expect(relay);
    let context = Context {
        providers: &Providers([("mail".into(), mail)].into()),
        ..context(Network::Any)
    };
    sender.send(&target("mailto:ann@example.org"), notification, context)
}

/// Sends a notification to a relay that gives `reply` to the line `trigger`. Returns the outcome
/// and what the relay received. In `url`, `RELAY` stands for the address.
fn submit(
    url: &str,
    (trigger, reply): (&'static str, &'static str),
    notification: &OutboundMessage,
) -> (SendOutcome, String) {
    let transcript = Arc::new(Mutex::new(String::new()));
    let log = transcript.clone();
    let is_implicit_tls = url.starts_with("smtps");
    let address = listen(move |mut stream| {
        if is_implicit_tls {
            let mut stream = accept_tls(stream);
            stream.write_all(b"220 ready\r\n")?;
            return converse(&mut stream, trigger, reply, &log);
        }
        stream.write_all(b"220 ready\r\n")?;
        converse(&mut stream, trigger, reply, &log)?;
        converse(&mut accept_tls(stream), trigger, reply, &log)
    });

    let sender = sender();
    let outcome = send_mail(&sender, &url.replace("RELAY", &address), notification);
    (outcome, transcript.lock().clone())
}

/// Answers commands until the client sends STARTTLS or disconnects.
fn converse(
    stream: &mut (impl Read + Write),
    trigger: &str,
    reply: &str,
    log: &Mutex<String>,
) -> io::Result<()> {
    let mut reader = BufReader::new(stream);
    let mut is_in_data = false;
    loop {
        let line = (&mut reader)
            .lines()
            .next()
            .ok_or(io::ErrorKind::UnexpectedEof)??;
        *log.lock() += &format!("{line}\n");
        if is_in_data && line != "." {
            continue;
        }

        is_in_data = line == "DATA";
        let reply = match line.split(' ').next().unwrap_or_default() {
            verb if verb == trigger => reply,
            "EHLO" => "250-relay\r\n250-STARTTLS\r\n250 AUTH PLAIN",
            "STARTTLS" => "220 go ahead",
            "AUTH" => "235 welcome",
            "DATA" => "354 go ahead",
            _ => "250 fine",
        };
        reader
            .get_mut()
            .write_all(format!("{reply}\r\n").as_bytes())?;
        if line == "STARTTLS" {
            return Ok(());
        }
    }
}

#[test]
fn link_to_an_attachment_shows_where_it_leads() {
    let mut notification = message("hi");
    let file = r#"{"name": "a.jpg", "url": "https://cam/a"}"#;
    notification.message.headers.set("attachment", file);
    let (_, mail) = submit("smtp://RELAY", (".", "250 queued"), &notification);
    let mail = mail.replace("=\n", "");
    assert!(mail.contains(">https://cam/a</a>"), "{mail}");
}

#[test]
fn page_has_an_acknowledgment_link_and_a_thread() {
    let mut page = alert(DeliveryReason::Opened);
    page.message = message("<b>full</b>").message;
    page.message
        .headers
        .set("title", "Disk\r\nBcc: eve@example.org");
    let (outcome, mail) = submit("smtp://RELAY", (".", "250 queued"), &page);
    assert_eq!(outcome, SendOutcome::new(Verdict::Accepted, "250 queued"));
    for expected in [
        "\nRCPT TO:<ann@example.org>\n",
        "\nSubject: Alert: Disk (ops)\n",
        "\nMessage-ID: <n_1.hubbub@example.org>\n",
        "\nhubbub-hops: 2\n",
        "\nAuto-Submitted: auto-generated\n",
        "\nhttps://hub.example.org/v1/ack/ACKTOKEN\n",
        "&lt;b&gt;full",
    ] {
        assert!(mail.contains(expected), "{expected} is missing from {mail}");
    }
    assert!(!mail.contains("eve@") && !mail.contains("STARTTLS"));

    let (_, resolution) = submit(
        "smtp://RELAY",
        (".", "250 queued"),
        &alert(DeliveryReason::Resolved),
    );
    let parent = mail
        .lines()
        .find(|line| line.starts_with("References: <alert.7."));
    assert!(resolution.contains(parent.expect("the mail has a parent")));
    assert!(!resolution.contains("ACKTOKEN"));
}

#[test]
fn both_parts_link_to_the_attachment() {
    let mut notification = message("motion");
    let file = r#"{"name":"door.jpg","url":"https://camera/a.jpg"}"#;
    notification.message.headers.set("attachment", file);
    let (_, mail) = submit("smtp://RELAY", (".", "250 queued"), &notification);
    let mail = mail.replace("=\n", "").replace("=3D", "=");
    assert!(mail.contains("door.jpg\nhttps://camera/a.jpg\n"), "{mail}");
    assert!(
        mail.contains(r#"<a href="https://camera/a.jpg">"#),
        "{mail}"
    );
}

#[test]
fn login_follows_encryption() {
    for (url, start) in [
        (
            "smtp://u:hunter2@RELAY?tls=required",
            "EHLO example.org\nSTARTTLS\nEHLO example.org\nAUTH",
        ),
        (
            "smtp://u:hunter2@RELAY?tls=opportunistic",
            "EHLO example.org\nSTARTTLS\n",
        ),
        ("smtps://u:hunter2@RELAY", "EHLO example.org\nAUTH"),
    ] {
        let (outcome, transcript) = submit(url, (".", "250 queued"), &message("grüße"));
        assert_eq!(outcome.verdict, Verdict::Accepted, "{outcome:?}");
        assert!(
            transcript.starts_with(start) && transcript.is_ascii(),
            "{transcript}"
        );
    }

    let stripped = ("EHLO", "250-relay\r\n250 AUTH PLAIN");
    let (outcome, transcript) = submit(
        "smtp://u:hunter2@RELAY?tls=required",
        stripped,
        &message("hi"),
    );
    assert_eq!(outcome.verdict, Verdict::Retry(None));
    assert_eq!(outcome.setting, Some(FaultySetting::Security));
    assert!(!transcript.contains("AUTH") && !transcript.contains("MAIL"));
}

#[test]
fn replies_that_precede_the_handshake_are_discarded() {
    let injected = ("STARTTLS", "220 go ahead\r\n554 injected");
    let (outcome, _) = submit("smtp://RELAY?tls=required", injected, &message("hi"));
    assert_eq!(outcome, SendOutcome::new(Verdict::Accepted, "250 fine"));
}

#[test]
fn only_refusals_of_the_recipient_or_the_message_are_permanent() {
    for (script, verdict) in [
        (("EHLO", "554 go away"), Verdict::Retry(None)),
        (("AUTH", "535 wrong password hunter2"), Verdict::Retry(None)),
        (("MAIL", "550 unknown sender"), Verdict::Retry(None)),
        (("RCPT", "450 greylisted"), Verdict::Retry(None)),
        (("RCPT", "530 log in first"), Verdict::Retry(None)),
        (("RCPT", "550 unknown user"), Verdict::Rejected),
        (
            (".", "554 5.2.0 SubmissionQuotaExceededException"),
            Verdict::Retry(None),
        ),
        ((".", "554 spam"), Verdict::Rejected),
    ] {
        let (outcome, _) = submit("smtp://u:hunter2@RELAY", script, &message("hi"));
        assert_eq!(outcome.verdict, verdict, "{outcome:?}");
        assert!(outcome.response.contains(&script.1[..3]) && !outcome.response.contains("hunter2"));
    }
}

#[test]
fn refusal_names_its_setting() {
    for (command, setting) in [
        ("EHLO", Some(FaultySetting::Server)),
        ("AUTH", Some(FaultySetting::Secret)),
        ("MAIL", Some(FaultySetting::From)),
        ("RCPT", Some(FaultySetting::To)),
        (".", None),
    ] {
        let script = (command, "554 no");
        let (outcome, _) = submit("smtp://u:hunter2@RELAY", script, &message("hi"));
        assert_eq!(outcome.setting, setting, "{outcome:?}");
    }
}

#[test]
fn dripping_session_is_closed_at_its_deadline() {
    for start in ["220 ", "220 ready\r\n250 relay\r\n250 "] {
        let (report, closed) = std::sync::mpsc::channel();
        let address = listen(move |stream| {
            let result = drip(stream, start);
            let _ = report.send(());
            result
        });
        let sender = sender_with(SHORT_TIMEOUT);

        // The last attempt needs the connection of an earlier one.
        for _ in 0..=MAX_CONNECTIONS {
            let outcome = send_mail(&sender, &format!("smtp://{address}"), &message("hi"));
            assert_eq!(outcome.response, "the mail relay timed out after 300ms");
            assert_eq!(outcome.setting, Some(FaultySetting::Server));
        }
        closed
            .recv_timeout(LONG_TIMEOUT)
            .expect("the socket is closed");
    }
}
