//! The verdicts of probes, beside those of Prometheus's blackbox_exporter.

use crate::tls::authority::Authority;
use hubbub_tests::environment::blackbox::Blackbox;
use hubbub_tests::process::program::hubbub_command;
use hubbub_tests::process::third_party::program;
use hubbub_tests::{Client, ClosedPort, Network, Program, hub, wait};
use rcgen::date_time_ymd;
use rustls::crypto::aws_lc_rs::default_provider;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::{ServerConfig, ServerConnection, StreamOwned};
use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::thread;
use std::time::Duration;

/// Makes a host drop all TCP, and the first of every two echo requests. Those of the hub, which have
/// 84 bytes, are counted apart from the exporter's.
const FIREWALL: &str = "
    add table inet lossy;
    add chain inet lossy input { type filter hook input priority 0; };
    add rule inet lossy input meta l4proto tcp drop;
    add rule inet lossy input icmp type echo-request meta length 84 numgen inc mod 2 == 0 drop;
    add rule inet lossy input icmp type echo-request meta length != 84 numgen inc mod 2 == 0 drop
";

const TIMEOUT: &str = "no answer within 10 seconds";

#[derive(Debug, Clone, Copy)]
enum Expected {
    Up,
    /// Down for both, and the hub's alert contains this text.
    Down(&'static str),
    /// Up for the hub, and down for the exporter.
    UpOnlyForHub,
}

struct Case {
    address: String,
    insecure: bool,
    expected: Expected,
}

#[test]
#[ignore = "system test"]
fn verdicts_agree_with_blackbox_exporter() {
    // This thread's own network has no name server, and can allow ping without affecting the host.
    let network = Network::new(1);
    std::fs::write("/proc/sys/net/ipv4/ping_group_range", "0 2147483647").unwrap();
    let mut nft = program("ip");
    nft.args(["netns", "exec", network.namespace(0), "nft", FIREWALL]);
    Program::start(nft).finish().ok();

    let dir = tempfile::tempdir().unwrap();
    let closed = ClosedPort::reserve();
    let mut cases = http_cases(closed.addr());
    cases.extend(certificate_cases(dir.path()));
    cases.extend(network_cases(network.addr(0), closed.addr()));

    let roots = dir.path().join("trusted.pem");
    let exporter = Blackbox::start(dir.path(), &roots);
    let hub = hub::builder()
        .env("SSL_CERT_FILE", roots.to_str().unwrap())
        .start();
    let mut operator = hub.operator();
    let mut mismatches = Vec::new();
    thread::scope(|scope| {
        let mut scrapes = Vec::new();
        for (index, case) in cases.iter().enumerate() {
            scrapes.push(scope.spawn(|| exporter.is_up(&case.address, case.insecure)));
            let command = format!(
                "monitor add site.{index} --probe {} --every 10s --for 0s",
                case.address
            );
            let insecure = case.insecure.then_some("--insecure");
            let mut cli = hubbub_command();
            cli.env("HUBBUB_TOKEN", hub.token())
                .args(["--server", &hub.addr().to_string()])
                .args(command.split(' ').chain(insecure));
            Program::start(cli).finish().ok();
        }

        for (index, (case, scrape)) in cases.iter().zip(scrapes).enumerate() {
            let alert = first_verdict(&mut operator, &format!("site.{index}"));
            let is_up_for_exporter = scrape.join().unwrap();
            let row = format!(
                "{}: exporter up: {is_up_for_exporter}, hub: {alert:?}",
                case.address
            );
            println!("{row}");
            let is_expected = match (case.expected, alert) {
                (Expected::Up, None) => is_up_for_exporter,
                (Expected::UpOnlyForHub, None) => !is_up_for_exporter,
                (Expected::Down(cause), Some(text)) => !is_up_for_exporter && text.contains(cause),
                _ => false,
            };
            if !is_expected {
                mismatches.push(format!("{row}, expected: {:?}", case.expected));
            }
        }
    });
    assert!(mismatches.is_empty(), "{}", mismatches.join("\n"));
}

/// Waits until a probe is up or has an alert, and returns the alert's text.
fn first_verdict(operator: &mut Client, channel: &str) -> Option<String> {
    wait::until(&format!("a verdict for {channel}"), || {
        let alerts = operator.call(&format!("alerts {channel} state=all"));
        if let Some(text) = alerts.json()["alerts"][0]["text"].as_str() {
            return Some(Some(text.to_owned()));
        }
        let monitors = operator.call(&format!("monitors {channel}"));
        (monitors.json()["monitors"][0]["state"] == "up").then_some(None)
    })
}

fn case(address: String, expected: Expected) -> Case {
    Case {
        address,
        insecure: false,
        expected,
    }
}

fn http_cases(closed: SocketAddr) -> Vec<Case> {
    use Expected::{Down, Up, UpOnlyForHub};

    let site = listen(serve);
    let paths = [
        ("status/200", Up),
        ("status/204", Up),
        ("status/304", Down("status 304")),
        ("status/401", Down("status 401")),
        ("status/404", Down("status 404")),
        ("status/502", Down("status 502")),
        ("redirect/redirect/status/200", Up),
        ("redirect/status/503", Down("status 503")),
        ("loop", Down("redirects form a loop")),
        ("late", Up),
        ("silent", Down(TIMEOUT)),
        ("close", Down("closed without an answer")),
        ("large", Up),
        // The exporter reads every body to its end. The hub reads one only for a condition.
        ("truncated", UpOnlyForHub),
        ("slow", UpOnlyForHub),
        ("endless", UpOnlyForHub),
        ("camera", UpOnlyForHub),
    ];
    let mut cases = Vec::from(paths.map(|(path, it)| case(format!("http://{site}/{path}"), it)));

    let reset = listen(|mut stream| {
        read_path(&mut stream)?;
        Ok(rustix::net::sockopt::set_socket_linger(
            &stream,
            Some(Duration::ZERO),
        )?)
    });
    let ssh = listen(|mut stream| {
        stream.write_all(b"SSH-2.0-OpenSSH_9.2\r\n")?;
        io::copy(&mut stream, &mut io::sink()).map(drop)
    });
    cases.extend([
        case(
            "http://shop.invalid".into(),
            Down("shop.invalid does not resolve"),
        ),
        case(format!("http://{closed}"), Down("connection is refused")),
        case(format!("http://{reset}"), Down("connection is reset")),
        case(format!("http://{ssh}"), Down("not valid HTTP")),
        case(format!("https://{ssh}"), Down("not TLS")),
        case(format!("tls://{ssh}"), Down("not TLS")),
        case(format!("tcp://{ssh}"), Up),
    ]);
    cases
}

/// Writes the certificate of the CA that both should trust to `trusted.pem` in `dir`.
fn certificate_cases(dir: &Path) -> Vec<Case> {
    use Expected::{Down, Up};

    let trusted = Authority::new(dir, "trusted");
    let unknown = Authority::new(dir, "unknown");
    let hosts = ["localhost"];
    let expired = trusted.issue_with("expired", &hosts, |it| {
        it.not_after = date_time_ymd(2020, 1, 1)
    });
    let early = trusted.issue_with("early", &hosts, |it| {
        it.not_before = date_time_ymd(2200, 1, 1)
    });
    let mut cases = Vec::new();
    for (identity, expected) in [
        (trusted.issue("good", &hosts), Up),
        (expired, Down("certificate has expired")),
        (early, Down("certificate is not valid yet")),
        (
            trusted.issue("misnamed", &["shop.example"]),
            Down("another name than localhost"),
        ),
        (
            unknown.issue("untrusted", &hosts),
            Down("certificate is not trusted"),
        ),
    ] {
        let port = listen_with_tls(identity).port();
        let page = format!("https://localhost:{port}/status/200");
        cases.push(case(format!("tls://localhost:{port}"), expected));
        cases.push(case(page, expected));
    }

    let appliance = listen_with_tls(unknown.issue("appliance", &["nas.example"]));
    cases.push(Case {
        address: format!("https://{appliance}/status/200"),
        insecure: true,
        expected: Up,
    });
    cases
}

/// `lossy` is the address of the host behind [`FIREWALL`].
fn network_cases(lossy: &str, closed: SocketAddr) -> Vec<Case> {
    use Expected::{Down, Up, UpOnlyForHub};

    // The first is on the bridge's subnet, and there is no route to the second.
    let absent = "198.18.0.99";
    let unrouted = "192.0.2.1";
    vec![
        case(format!("tcp://{closed}"), Down("connection is refused")),
        case(format!("tcp://{lossy}:22"), Down(TIMEOUT)),
        case(format!("tcp://{absent}:22"), Down("unreachable")),
        case("ping://127.0.0.1".into(), Up),
        case("ping://[::1]".into(), Up),
        case("ping://nas.invalid".into(), Down("does not resolve")),
        case(format!("ping://{absent}"), Down(TIMEOUT)),
        case(format!("ping://{unrouted}"), Down("unreachable")),
        // The exporter sends one request. A lost packet is no outage.
        case(format!("ping://{lossy}"), UpOnlyForHub),
    ]
}

/// Runs `serve` on a new thread for each connection.
fn listen(serve: impl Fn(TcpStream) -> io::Result<()> + Clone + Send + 'static) -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let addr = listener.local_addr().unwrap();
    thread::spawn(move || {
        for stream in listener.incoming().flatten() {
            let serve = serve.clone();
            thread::spawn(move || serve(stream));
        }
    });
    addr
}

fn listen_with_tls((certificate, key): (PathBuf, PathBuf)) -> SocketAddr {
    let chain = vec![CertificateDer::from_pem_file(certificate).unwrap()];
    let config = ServerConfig::builder_with_provider(Arc::new(default_provider()))
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_no_client_auth()
        .with_single_cert(chain, PrivateKeyDer::from_pem_file(key).unwrap());
    let config = Arc::new(config.unwrap());
    listen(move |stream| {
        let connection = ServerConnection::new(config.clone()).unwrap();
        serve(StreamOwned::new(connection, stream))
    })
}

/// Reads a request, and returns its path.
fn read_path(stream: &mut impl Read) -> io::Result<String> {
    let lines = BufReader::new(stream).lines().map_while(Result::ok);
    let head: Vec<_> = lines.take_while(|line| !line.is_empty()).collect();
    let path = head.first().and_then(|line| line.split(' ').nth(1));
    Ok(path.ok_or(io::ErrorKind::UnexpectedEof)?.to_owned())
}

/// Answers one request in the way that its path names.
fn serve(mut stream: impl Read + Write) -> io::Result<()> {
    let path = read_path(&mut stream)?;
    let (name, rest) = path[1..].split_once('/').unwrap_or((&path[1..], ""));
    let stream = &mut stream;
    match name {
        "status" => respond(stream, &format!("{rest} Status"), 0, 0),
        "redirect" => respond(stream, &format!("302 Found\r\nLocation: /{rest}"), 0, 0),
        "loop" => respond(stream, "302 Found\r\nLocation: /loop", 0, 0),
        "late" => {
            thread::sleep(Duration::from_secs(2));
            respond(stream, "200 OK", 0, 0)
        }
        "silent" => io::copy(stream, &mut io::sink()).map(drop),
        "large" => respond(stream, "200 OK", 5 << 20, 5 << 20),
        "truncated" => respond(stream, "200 OK", 1000, 500),
        "slow" => respond_forever(stream, "text/html", 1),
        "endless" => respond_forever(stream, "text/html", 256 << 10),
        "camera" => respond_forever(stream, "multipart/x-mixed-replace; boundary=frame", 1000),
        _ => Ok(()),
    }
}

/// Announces a body of `length` bytes, and sends `sent` of them.
fn respond(stream: &mut impl Write, head: &str, length: usize, sent: usize) -> io::Result<()> {
    let head = format!("HTTP/1.1 {head}\r\nConnection: close\r\nContent-Length: {length}\r\n\r\n");
    stream.write_all((head + &"x".repeat(sent)).as_bytes())
}

/// Sends `bytes` of a body ten times a second, until the client disconnects.
fn respond_forever(stream: &mut impl Write, media_type: &str, bytes: usize) -> io::Result<()> {
    write!(
        stream,
        "HTTP/1.1 200 OK\r\nContent-Type: {media_type}\r\n\r\n"
    )?;
    loop {
        stream.write_all(&vec![b'x'; bytes])?;
        thread::sleep(Duration::from_millis(100));
    }
}
