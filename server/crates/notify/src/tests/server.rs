//! Scripted TCP, TLS and HTTP servers on loopback.

use rcgen::{CertifiedKey, KeyPair};
use rustls::pki_types::{CertificateDer, PrivatePkcs8KeyDer};
use rustls::{ServerConfig, ServerConnection, StreamOwned};
use std::collections::HashMap;
use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::sync::{Arc, LazyLock, mpsc};
use std::thread;
use std::time::Duration;

static IDENTITY: LazyLock<CertifiedKey<KeyPair>> = LazyLock::new(|| {
    rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()]).expect("the name is valid")
});

pub(super) struct Request {
    pub(super) path: String,
    /// The names are in lowercase.
    pub(super) headers: HashMap<String, String>,
    pub(super) body: Vec<u8>,
}

impl Request {
    pub(super) fn json(&self) -> serde_json::Value {
        serde_json::from_slice(&self.body).expect("the body is JSON")
    }
}

/// An HTTP server that gives the same response to every request.
pub(super) struct HttpServer {
    pub(super) url: String,
    requests: mpsc::Receiver<Request>,
}

impl HttpServer {
    /// Starts a server. `head` is the status, optionally followed by header lines.
    pub(super) fn start(head: &str, body: &str) -> HttpServer {
        let response = response(head, body);
        let (record, requests) = mpsc::channel();
        let address = listen(move |mut stream| {
            loop {
                let _ = record.send(read_request(&mut stream)?);
                stream.write_all(response.as_bytes())?;
            }
        });
        HttpServer {
            url: format!("http://{address}"),
            requests,
        }
    }

    /// Returns the next request that has been answered.
    pub(super) fn request(&self) -> Request {
        self.requests.try_recv().expect("a request has arrived")
    }
}

/// Runs `serve` on a new thread for each connection. Returns the address.
pub(super) fn listen(
    serve: impl Fn(TcpStream) -> io::Result<()> + Send + Sync + 'static,
) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port is free");
    let address = listener.local_addr().expect("the socket is bound");
    let serve = Arc::new(serve);
    thread::spawn(move || {
        for stream in listener.incoming().flatten() {
            let serve = serve.clone();
            thread::spawn(move || serve(stream));
        }
    });
    address.to_string()
}

pub(super) fn response(head: &str, body: &str) -> String {
    format!(
        "HTTP/1.1 {head}\r\ncontent-length: {}\r\n\r\n{body}",
        body.len()
    )
}

pub(super) fn read_request(stream: &mut impl Read) -> io::Result<Request> {
    let mut reader = BufReader::new(stream);
    let mut lines = (&mut reader).lines();
    let first = lines.next().ok_or(io::ErrorKind::UnexpectedEof)??;
    let path = first.split(' ').nth(1).unwrap_or_default().to_owned();
    let headers: HashMap<_, _> = lines
        .map_while(|line| {
            let line = line.ok()?;
            let (name, value) = line.split_once(": ")?;
            Some((name.to_ascii_lowercase(), value.to_owned()))
        })
        .collect();

    let length = headers.get("content-length").map_or(Ok(0), |it| it.parse());
    let mut body = vec![0; length.map_err(io::Error::other)?];
    reader.read_exact(&mut body)?;
    Ok(Request {
        path,
        headers,
        body,
    })
}

/// Writes `start`, and then single bytes until the client disconnects.
pub(super) fn drip(mut stream: TcpStream, start: &str) -> io::Result<()> {
    stream.write_all(start.as_bytes())?;
    loop {
        stream.write_all(b"x")?;
        thread::sleep(Duration::from_millis(20));
    }
}

pub(super) fn certificate() -> CertificateDer<'static> {
    IDENTITY.cert.der().clone()
}

pub(super) fn accept_tls(stream: TcpStream) -> StreamOwned<ServerConnection, TcpStream> {
    let key = PrivatePkcs8KeyDer::from(IDENTITY.signing_key.serialize_der());
    let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
    let config = ServerConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .expect("the provider supports the default versions")
        .with_no_client_auth()
        .with_single_cert(vec![certificate()], key.into())
        .expect("the key matches the certificate");
    StreamOwned::new(
        ServerConnection::new(Arc::new(config)).expect("the configuration is valid"),
        stream,
    )
}
