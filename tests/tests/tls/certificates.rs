//! The server's certificates: its own, those of an authority, and what becomes of wrong files.

use crate::authority::Authority;
use crate::{answered, encrypted, fingerprint, lines, serving, session};
use futures::executor::block_on;
use hubbub_client::{Error, Options};
use hubbub_tests::{hub, wait, Encoding};
use std::fs;

#[test]
fn a_server_keeps_the_certificate_that_it_made() {
    let folder = tempfile::tempdir().unwrap();
    let start = || hub::builder().data_dir(folder.path()).args(["--tls", "self-signed"]).start();
    let first = fingerprint(&start());
    let hub = start();
    assert_eq!(fingerprint(&hub), first);
    let client = |text: &str| {
        Options::new(format!("tls://{}", hub.addr())).fingerprint(text.parse().unwrap()).connect()
    };
    block_on(block_on(client(&first)).unwrap().close()).unwrap();
    match block_on(client(&format!("SHA256:{}", "0".repeat(64)))) {
        Err(Error::Untrusted { fingerprint, .. }) => assert_eq!(fingerprint.to_string(), first),
        other => panic!("{other:?}"),
    }
}

#[test]
fn a_pinned_fingerprint_survives_reissuing_but_not_another_key() {
    let folder = tempfile::tempdir().unwrap();
    let start = |args: &[&str]| {
        hub::builder()
            .data_dir(folder.path())
            .args(["--tls", "self-signed", "--insecure"])
            .args(args.iter().copied())
            .start()
    };
    let pinned = fingerprint(&start(&[]));
    let connect = |hub: &hubbub_tests::Hub| {
        block_on(Options::new(format!("tls://{}", hub.addr())).fingerprint(pinned.parse().unwrap()).connect())
    };

    let reissued = start(&["--base-url", "https://hub.example.org:8443"]);
    assert_ne!(fingerprint(&reissued), pinned);
    connect(&reissued).unwrap();

    // Anybody can append the pinned certificate to their own.
    let (certificate, key) = Authority::new(folder.path(), "other").issue("impostor", &["localhost"]);
    let chain = [fs::read(&certificate).unwrap(), fs::read(crate::own_certificate(&reissued)).unwrap()];
    fs::write(&certificate, chain.concat()).unwrap();
    let impostor = hub::builder().args(serving(&certificate, &key)).start();
    assert!(matches!(connect(&impostor), Err(Error::Untrusted { .. })));
}

#[test]
fn a_changed_certificate_is_used_for_new_connections() {
    let folder = tempfile::tempdir().unwrap();
    let (one, two) = (Authority::new(folder.path(), "one"), Authority::new(folder.path(), "two"));
    let (certificate, key) = one.issue("server", &["localhost"]);
    let hub = hub::builder().args(serving(&certificate, &key)).start();
    let trusts = |name: &str| session(&folder.path().join(name), None);
    let mut old = hub.client(Encoding::Json);
    assert!(answered(hub.addr(), trusts("one.pem"), b"close\n").ends_with(b"ok bye\n"));

    fs::write(&key, "not a key").unwrap();
    hub.logged("the old TLS certificate stays in use");
    assert!(answered(hub.addr(), trusts("one.pem"), b"close\n").ends_with(b"ok bye\n"));

    two.issue("server", &["localhost"]);
    hub.logged("new connections get the changed TLS certificate");
    assert!(answered(hub.addr(), trusts("two.pem"), b"close\n").ends_with(b"ok bye\n"));
    old.ask("ping").ok();
}

#[test]
fn wrong_files_stop_the_start_and_an_expired_certificate_does_not() {
    let folder = tempfile::tempdir().unwrap();
    let authority = Authority::new(folder.path(), "authority");
    let (certificate, _) = authority.issue("server", &["localhost"]);
    let (_, key) = authority.issue("other", &["localhost"]);
    let wrong = hub::builder().args(serving(&certificate, &key)).try_start();
    let told = wrong.err().expect("the key is of another certificate");
    assert!(told.contains("other-key.pem does not belong to the certificate in"), "{told}");

    let expire = |params: &mut rcgen::CertificateParams| params.not_after = rcgen::date_time_ymd(2020, 1, 1);
    let (certificate, key) = authority.issue_with("late", &["localhost"], expire);
    let hub = hub::builder().args(serving(&certificate, &key)).start();
    hub.logged("the certificate expired at 2020-01-01");
}

#[test]
fn a_client_may_show_a_certificate() {
    let folder = tempfile::tempdir().unwrap();
    let (ours, theirs) = (Authority::new(folder.path(), "ours"), Authority::new(folder.path(), "theirs"));
    let roots = folder.path().join("ours.pem");
    let hub = encrypted(["--tls-client-ca", roots.to_str().unwrap()]);
    let own = crate::own_certificate(&hub);
    let (certificate, key) = ours.issue("ann", &[]);
    let known = session(&own, Some((&certificate, &key)));
    assert!(answered(hub.addr(), known, b"close\n").ends_with(b"ok bye\n"));
    assert!(lines(&hub, "close\n").ends_with("ok bye\n"), "it is not required");

    // One of another authority is refused.
    let options = |(certificate, key)| {
        let read = |path| fs::read(path).unwrap();
        let options =
            Options::new(format!("tls://{}", hub.addr())).fingerprint(fingerprint(&hub).parse().unwrap());
        options.certificate(&read(certificate), &read(key)).unwrap()
    };
    block_on(options((certificate, key)).connect()).unwrap();
    let stranger = block_on(options(theirs.issue("eve", &[])).connect());
    assert!(matches!(stranger, Err(Error::Connect { .. })), "{stranger:?}");
    wait::until("the refused one to be gone", || (hub.stat("clients") <= 2).then_some(()));
}

#[test]
fn a_certificate_ends_with_its_account_and_cannot_set_a_password() {
    let folder = tempfile::tempdir().unwrap();
    let authority = Authority::new(folder.path(), "ours");
    let hub = encrypted(["--tls-client-ca", folder.path().join("ours.pem").to_str().unwrap()]);
    let mut operator = hub.operator();
    operator.ask("account add root role=admin").ok();
    operator.ask("account add ann can=write=ops correct-horse").ok();

    let (certificate, key) = authority.issue("ann", &[]);
    let replies = || {
        let session = session(&crate::own_certificate(&hub), Some((&certificate, &key)));
        String::from_utf8(answered(hub.addr(), session, b"publish ops x\npassword battery-staple\nclose\n"))
            .unwrap()
    };
    let before = replies();
    assert!(before.contains("ok published") && before.contains("log in with your password"), "{before}");

    operator.ask("account delete ann").ok();
    operator.ask("account add ann can=write=ops").ok();
    let after = replies();
    assert!(after.contains("you may not publish"), "{after}");
}
