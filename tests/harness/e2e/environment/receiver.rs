//! An HTTP server that records the requests of webhook routes, and responds as a test directs.

use crate::wait;
use serde_json::Value;
use std::collections::{HashMap, VecDeque};
use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::thread;

/// How a [`Receiver`] responds to the requests for a path.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Response {
    /// An empty response with this status.
    Status(u16),
    /// Status 503 with a `Retry-After` header of this many seconds.
    RetryAfter(u32),
    /// No response until the path is given a different one.
    Hold,
    /// No response: the simulation refuses the connection, and a real receiver closes it.
    Refuse,
}

impl Response {
    /// The default response.
    pub const OK: Response = Response::Status(200);
}

/// A recorded request.
#[derive(Debug, Clone)]
pub struct Request {
    /// The headers, by lowercase name.
    pub headers: HashMap<String, String>,
    pub body: Vec<u8>,
    /// The response that applied when the request arrived.
    pub response: Response,
}

impl Request {
    /// Returns the `webhook-id` header, by which receivers recognize duplicates.
    #[track_caller]
    pub fn id(&self) -> &str {
        &self.headers["webhook-id"]
    }

    /// Parses the body as JSON.
    #[track_caller]
    pub fn json(&self) -> Value {
        serde_json::from_slice(&self.body).unwrap_or_else(|e| panic!("{e}: {self:?}"))
    }
}

/// A webhook receiver on the loopback interface. It stops on drop.
pub struct Receiver {
    addr: SocketAddr,
    shared: Arc<Shared>,
}

#[derive(Default)]
struct Shared {
    state: Mutex<State>,
    changed: Condvar,
}

#[derive(Default)]
struct State {
    responses: HashMap<String, Response>,
    /// The requests that the test has not taken yet, by path.
    requests: HashMap<String, VecDeque<Request>>,
    is_stopped: bool,
}

impl Receiver {
    /// Starts a receiver that accepts all requests.
    pub fn start() -> Receiver {
        let listener = TcpListener::bind("127.0.0.1:0").expect("failed to bind a port");
        let addr = listener.local_addr().expect("listener has no address");
        let shared = Arc::new(Shared::default());

        let server = shared.clone();
        thread::spawn(move || {
            for stream in listener.incoming().flatten() {
                if server.lock().is_stopped {
                    break;
                }
                let server = server.clone();
                // An error means that the sender has timed out or was killed.
                thread::spawn(move || server.serve(&stream));
            }
        });
        Receiver { addr, shared }
    }

    /// Returns the URL of `path`, which has no leading slash.
    pub fn url(&self, path: &str) -> String {
        format!("http://{}/{path}", self.addr)
    }

    /// Sets the response to the future and the held requests for `path`.
    pub fn respond(&self, path: &str, response: Response) {
        let mut state = self.shared.lock();
        state.responses.insert(path.to_owned(), response);
        self.shared.changed.notify_all();
    }

    /// Removes and returns the oldest request for `path`, waiting for one if necessary.
    pub fn next(&self, path: &str) -> Request {
        wait::until(&format!("a request for /{path}"), || {
            self.shared.lock().requests.get_mut(path)?.pop_front()
        })
    }

    /// Removes and returns the requests for `path` that have arrived so far.
    pub fn take(&self, path: &str) -> Vec<Request> {
        let requests = self.shared.lock().requests.remove(path);
        requests.unwrap_or_default().into()
    }
}

impl Drop for Receiver {
    fn drop(&mut self) {
        self.shared.lock().is_stopped = true;
        self.shared.changed.notify_all();
        // Wake the thread that is blocked in `accept`.
        let _ = TcpStream::connect(self.addr);
    }
}

impl State {
    fn response(&self, path: &str) -> Response {
        self.responses.get(path).copied().unwrap_or(Response::OK)
    }
}

impl Shared {
    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Records and answers one request.
    fn serve(&self, mut stream: &TcpStream) -> io::Result<()> {
        let mut reader = BufReader::new(stream);
        let mut lines = reader.by_ref().lines().map_while(Result::ok);
        let request_line = lines.next().unwrap_or_default();
        let target = request_line.split(' ').nth(1).unwrap_or_default();
        let path = target.trim_start_matches('/');
        let headers: HashMap<_, _> = lines
            .map_while(|line| {
                let (name, value) = line.split_once(':')?;
                Some((name.to_ascii_lowercase(), value.trim().to_owned()))
            })
            .collect();

        let length = if request_line.starts_with("GET ") {
            Some(0)
        } else {
            headers.get("content-length").and_then(|n| n.parse().ok())
        };
        let mut body = vec![0; length.ok_or(io::ErrorKind::InvalidData)?];
        reader.read_exact(&mut body)?;

        let mut state = self.lock();
        let request = Request {
            headers,
            body,
            response: state.response(path),
        };
        let requests = state.requests.entry(path.to_owned()).or_default();
        requests.push_back(request);

        let is_held =
            |state: &mut State| !state.is_stopped && state.response(path) == Response::Hold;
        let released = self.changed.wait_while(state, is_held);
        let response = released
            .unwrap_or_else(PoisonError::into_inner)
            .response(path);
        let status = match response {
            Response::Status(status) => format!("{status} Status"),
            Response::RetryAfter(seconds) => format!("503 Busy\r\nRetry-After: {seconds}"),
            Response::Hold | Response::Refuse => return Ok(()),
        };
        let head = format!("HTTP/1.1 {status}\r\nContent-Length: 0\r\nConnection: close\r\n\r\n");
        stream.write_all(head.as_bytes())
    }
}
