//! Self-signed, CA-issued and client certificates, including reloads and invalid files.

use crate::tls::authority::Authority;
use crate::tls::{
    certificate_args, exchange, exchange_text, fingerprint, self_signed_hub, session,
};
use futures::executor::block_on;
use hubbub_client::{Error, Options};
use hubbub_tests::{Encoding, hub, wait};
use std::fs;

#[test]
fn self_signed_certificate_persists_across_restarts() {
    let dir = tempfile::tempdir().unwrap();
    let start = || {
        hub::builder()
            .data_dir(dir.path())
            .args(["--tls", "self-signed"])
            .start()
    };
    let first = fingerprint(&start());
    let hub = start();
    assert_eq!(fingerprint(&hub), first);
    let connect = |pinned: &str| {
        Options::new(format!("tls://{}", hub.addr()))
            .fingerprint(pinned.parse().unwrap())
            .connect()
    };
    block_on(block_on(connect(&first)).unwrap().close()).unwrap();
    match block_on(connect(&format!("SHA256:{}", "0".repeat(64)))) {
        Err(Error::UntrustedCertificate { fingerprint, .. }) => {
            assert_eq!(fingerprint.to_string(), first)
        }
        other => panic!("{other:?}"),
    }
}

#[test]
fn pinned_fingerprint_survives_reissue_but_not_key_change() {
    let dir = tempfile::tempdir().unwrap();
    let start = |args: &[&str]| {
        hub::builder()
            .data_dir(dir.path())
            .args(["--tls", "self-signed", "--insecure"])
            .args(args.iter().copied())
            .start()
    };
    let pinned = fingerprint(&start(&[]));
    let connect = |hub: &hubbub_tests::Hub| {
        block_on(
            Options::new(format!("tls://{}", hub.addr()))
                .fingerprint(pinned.parse().unwrap())
                .connect(),
        )
    };

    let reissued = start(&["--base-url", "https://hub.example.org:8443"]);
    assert_ne!(fingerprint(&reissued), pinned);
    connect(&reissued).unwrap();

    // An attacker can append the pinned certificate to their own chain, so the client must not
    // accept it there.
    let (certificate, key) = Authority::new(dir.path(), "other").issue("impostor", &["localhost"]);
    let chain = [
        fs::read(&certificate).unwrap(),
        fs::read(crate::tls::self_signed_certificate(&reissued)).unwrap(),
    ];
    fs::write(&certificate, chain.concat()).unwrap();
    let impostor = hub::builder()
        .args(certificate_args(&certificate, &key))
        .start();
    assert!(matches!(
        connect(&impostor),
        Err(Error::UntrustedCertificate { .. })
    ));
}

#[test]
fn changed_certificate_is_used_for_new_connections() {
    let dir = tempfile::tempdir().unwrap();
    let one = Authority::new(dir.path(), "one");
    let two = Authority::new(dir.path(), "two");
    let (certificate, key) = one.issue("server", &["localhost"]);
    let hub = hub::builder()
        .args(certificate_args(&certificate, &key))
        .start();
    let trusting = |name: &str| session(&dir.path().join(name), None);
    let mut existing_client = hub.client(Encoding::Json);
    assert!(exchange(hub.addr(), trusting("one.pem"), b"close\n").ends_with(b"ok bye\n"));

    fs::write(&key, "not a key").unwrap();
    hub.wait_for_log("cannot reload the TLS certificate; keeping the previous one");
    assert!(exchange(hub.addr(), trusting("one.pem"), b"close\n").ends_with(b"ok bye\n"));

    two.issue("server", &["localhost"]);
    hub.wait_for_log("reloaded the TLS certificate");
    assert!(exchange(hub.addr(), trusting("two.pem"), b"close\n").ends_with(b"ok bye\n"));
    existing_client.call("ping").ok();
}

#[test]
fn mismatched_key_fails_startup_but_expired_certificate_does_not() {
    let dir = tempfile::tempdir().unwrap();
    let authority = Authority::new(dir.path(), "authority");
    let (certificate, _) = authority.issue("server", &["localhost"]);
    let (_, key) = authority.issue("other", &["localhost"]);
    let result = hub::builder()
        .args(certificate_args(&certificate, &key))
        .try_start();
    let error = result
        .err()
        .expect("startup should fail with a mismatched key");
    assert!(
        error.contains("other-key.pem does not match the certificate in"),
        "{error}"
    );

    let expire =
        |params: &mut rcgen::CertificateParams| params.not_after = rcgen::date_time_ymd(2020, 1, 1);
    let (certificate, key) = authority.issue_with("expired", &["localhost"], expire);
    let hub = hub::builder()
        .args(certificate_args(&certificate, &key))
        .start();
    hub.wait_for_log("the certificate expired at 2020-01-01");
}

#[test]
fn client_certificate_is_optional_but_verified() {
    let dir = tempfile::tempdir().unwrap();
    let trusted_ca = Authority::new(dir.path(), "ours");
    let unknown_ca = Authority::new(dir.path(), "theirs");
    let roots = dir.path().join("ours.pem");
    let hub = self_signed_hub(["--tls-client-ca", roots.to_str().unwrap()]);
    let server_certificate = crate::tls::self_signed_certificate(&hub);
    let (certificate, key) = trusted_ca.issue("ann", &[]);
    let trusted_session = session(&server_certificate, Some((&certificate, &key)));
    assert!(exchange(hub.addr(), trusted_session, b"close\n").ends_with(b"ok bye\n"));
    assert!(
        exchange_text(&hub, "close\n").ends_with("ok bye\n"),
        "a client certificate is optional"
    );

    // A certificate from an unknown CA is rejected.
    let options = |(certificate, key)| {
        let read = |path| fs::read(path).unwrap();
        let options = Options::new(format!("tls://{}", hub.addr()))
            .fingerprint(fingerprint(&hub).parse().unwrap());
        options
            .client_certificate(&read(certificate), &read(key))
            .unwrap()
    };
    block_on(options((certificate, key)).connect()).unwrap();
    let rejected = block_on(options(unknown_ca.issue("eve", &[])).connect());
    assert!(
        matches!(rejected, Err(Error::Connect { .. })),
        "{rejected:?}"
    );
    wait::until("the rejected client to be closed", || {
        (hub.stat("clients") <= 2).then_some(())
    });
}

#[test]
fn other_website_cannot_use_the_certificate_of_its_visitor() {
    let dir = tempfile::tempdir().unwrap();
    let authority = Authority::new(dir.path(), "ours");
    let roots = dir.path().join("ours.pem");
    let hub = self_signed_hub(["--tls-client-ca", roots.to_str().unwrap()]);
    let mut operator = hub.operator();
    operator.call("account add root role=admin").ok();
    operator.call("account add eve can=read=news").ok();
    let token = operator.call("token create eve").json()["token"].clone();
    let token = token.as_str().unwrap();

    let (certificate, key) = authority.issue("root", &[]);
    let publish = |headers: &str| {
        let mut request = format!(
            "GET /nats HTTP/1.1\r\nHost: localhost\r\nUpgrade: websocket\r\nConnection: Upgrade\r\n\
             Sec-WebSocket-Key: AAAAAAAAAAAAAAAAAAAAAA==\r\n{headers}\r\n\r\n"
        )
        .into_bytes();
        // A binary frame and a close frame, both masked with zeros.
        let commands = b"CONNECT {}\r\nPUB ops 1\r\nx\r\n";
        request.extend([0x82, 0x80 | commands.len() as u8, 0, 0, 0, 0]);
        request.extend(commands);
        request.extend([0x88, 0x80, 0, 0, 0, 0]);

        let server_certificate = crate::tls::self_signed_certificate(&hub);
        let session = session(&server_certificate, Some((&certificate, &key)));
        String::from_utf8_lossy(&exchange(hub.addr(), session, &request)).into_owned()
    };

    let own = publish("Origin: https://localhost");
    assert_eq!(own.matches("+OK").count(), 2, "{own}");
    let foreign = publish(&format!(
        "Origin: https://evil.example\r\nAuthorization: Bearer {token}"
    ));
    assert!(foreign.contains("Permissions Violation"), "{foreign}");
}

#[test]
fn client_certificate_cannot_set_password_or_access_recreated_account() {
    let dir = tempfile::tempdir().unwrap();
    let authority = Authority::new(dir.path(), "ours");
    let hub = self_signed_hub([
        "--tls-client-ca",
        dir.path().join("ours.pem").to_str().unwrap(),
    ]);
    let mut operator = hub.operator();
    operator.call("account add root role=admin").ok();
    operator
        .call("account add ann can=write=ops correct-horse")
        .ok();

    let (certificate, key) = authority.issue("ann", &[]);
    let replies = || {
        let session = session(
            &crate::tls::self_signed_certificate(&hub),
            Some((&certificate, &key)),
        );
        String::from_utf8(exchange(
            hub.addr(),
            session,
            b"publish ops x\npassword battery-staple\nclose\n",
        ))
        .unwrap()
    };
    let before = replies();
    assert!(
        before.contains("ok published") && before.contains("log in with your password"),
        "{before}"
    );

    operator.call("account delete ann").ok();
    operator.call("account add ann can=write=ops").ok();
    let after = replies();
    assert!(after.contains("permission denied: publishing"), "{after}");
}
