//! In-process webhook destinations, and the numbered messages that are sent to them.

use anyhow::{Context, Result, ensure};
use hubbub_benches::connection::{Connection, publish_line};
use hubbub_tests::{Hub, wait};
use std::io::{BufRead, BufReader, Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::ops::Range;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock};
use std::time::{Duration, Instant};

/// The text of a numbered message. [`Template`] replaces the digits.
pub(crate) const TEXT: &str = "build #000000000 finished on the main branch, and all tests passed";
const NUMBER_PREFIX: &[u8] = b"build #";
const NUMBER_DIGITS: usize = 9;

/// The response of a working destination.
const RESPONSE: &[u8] = b"HTTP/1.1 200 OK\r\nContent-Length: 0\r\n\r\n";

const HANGING_COUNT: usize = 10;
/// The interval between the messages that each hanging destination is sent.
const HANGING_INTERVAL: Duration = Duration::from_millis(100);

/// Returns the position of the number in bytes that contain a numbered message.
fn find_number(bytes: &[u8]) -> Option<Range<usize>> {
    let start = memchr::memmem::find(bytes, NUMBER_PREFIX)? + NUMBER_PREFIX.len();
    Some(start..start + NUMBER_DIGITS).filter(|digits| digits.end <= bytes.len())
}

/// An encoded command or request that contains [`TEXT`].
pub(crate) struct Template {
    bytes: Vec<u8>,
    digits: Range<usize>,
}

impl Template {
    pub(crate) fn new(bytes: impl Into<Vec<u8>>) -> Template {
        let bytes = bytes.into();
        let digits = find_number(&bytes).expect("the template contains a numbered message");
        Template { bytes, digits }
    }

    /// Returns the encoding of the message with this number.
    pub(crate) fn with_number(&mut self, mut number: usize) -> &[u8] {
        for digit in self.bytes[self.digits.clone()].iter_mut().rev() {
            *digit = b'0' + (number % 10) as u8;
            number /= 10;
        }
        &self.bytes
    }
}

/// Records when each numbered message first arrived.
#[derive(Default)]
pub(crate) struct Arrivals {
    times: Mutex<Vec<Option<Instant>>>,
    distinct: AtomicUsize,
    duplicates: AtomicUsize,
}

impl Arrivals {
    /// Records the numbered message in `bytes`, if there is one.
    pub(crate) fn record(&self, bytes: &[u8]) {
        let now = Instant::now();
        let digits = find_number(bytes).and_then(|digits| str::from_utf8(&bytes[digits]).ok());
        let Some(number) = digits.and_then(|digits| digits.parse::<usize>().ok()) else {
            return;
        };

        let mut times = self.lock();
        if times.len() <= number {
            times.resize(number + 1, None);
        }
        if times[number].is_some() {
            self.duplicates.fetch_add(1, Ordering::Relaxed);
        } else {
            times[number] = Some(now);
            self.distinct.fetch_add(1, Ordering::Relaxed);
        }
    }

    /// Returns the number of distinct messages so far.
    pub(crate) fn count(&self) -> usize {
        self.distinct.load(Ordering::Relaxed)
    }

    pub(crate) fn duplicates(&self) -> usize {
        self.duplicates.load(Ordering::Relaxed)
    }

    /// Waits until `count` distinct messages have arrived. Fails if none arrives for a long time.
    pub(crate) fn wait_for_count(&self, count: usize) -> Result<()> {
        loop {
            let arrived = self.count();
            if arrived >= count {
                return Ok(());
            }
            wait::within(wait::DEFAULT_TIMEOUT, || {
                (self.count() > arrived).then_some(())
            })
            .with_context(|| format!("{} messages did not arrive", count - arrived))?;
        }
    }

    /// Waits for the messages with these numbers and all lower ones, and returns the arrival times
    /// of the former.
    pub(crate) fn wait_for(&self, numbers: Range<usize>) -> Result<Vec<Instant>> {
        self.wait_for_count(numbers.end)?;
        let times: Option<_> = self.lock()[numbers].iter().copied().collect();
        times.context("a message arrived with the wrong number")
    }

    fn lock(&self) -> MutexGuard<'_, Vec<Option<Instant>>> {
        self.times
            .lock()
            .expect("no thread panics while it holds the lock")
    }
}

/// An HTTP/1.1 server with keep-alive that accepts every request at once. It runs until the process
/// exits.
pub(crate) struct Receiver {
    addr: SocketAddr,
    first_request: Arc<OnceLock<Vec<u8>>>,
}

impl Receiver {
    pub(crate) fn start(arrivals: &Arc<Arrivals>) -> Result<Receiver> {
        let listener = TcpListener::bind("127.0.0.1:0")?;
        let receiver = Receiver {
            addr: listener.local_addr()?,
            first_request: Arc::default(),
        };
        let arrivals = arrivals.clone();
        let first_request = receiver.first_request.clone();
        std::thread::spawn(move || {
            for stream in listener.incoming().flatten() {
                let arrivals = arrivals.clone();
                let first_request = first_request.clone();
                std::thread::spawn(move || serve(&stream, &arrivals, &first_request));
            }
        });
        Ok(receiver)
    }

    pub(crate) fn url(&self) -> String {
        format!("http://{}/hook", self.addr)
    }

    /// Repeats the first request that the hub sent, one at a time on one connection, until
    /// `deadline`. Returns the number of requests.
    pub(crate) fn post_directly(&self, deadline: Instant) -> Result<usize> {
        let request = self
            .first_request
            .get()
            .context("the hub has sent no request")?;
        let mut stream = TcpStream::connect(self.addr)?;
        stream.set_nodelay(true)?;
        stream.set_read_timeout(Some(wait::DEFAULT_TIMEOUT))?;
        let mut count = 0;
        while Instant::now() < deadline {
            stream.write_all(request)?;
            stream.read_exact(&mut [0; RESPONSE.len()])?;
            count += 1;
        }
        Ok(count)
    }
}

/// Answers the requests on one connection, until it closes.
fn serve(
    mut stream: &TcpStream,
    arrivals: &Arrivals,
    first_request: &OnceLock<Vec<u8>>,
) -> Result<()> {
    const CONTENT_LENGTH: &[u8] = b"content-length:";
    stream.set_nodelay(true)?;
    let mut reader = BufReader::new(stream);
    let mut request = Vec::new();
    loop {
        request.clear();
        let mut body_length = 0;
        loop {
            let start = request.len();
            if reader.read_until(b'\n', &mut request)? == 0 {
                return Ok(());
            }
            let line = &request[start..];
            if line == b"\r\n" {
                break;
            }
            if let Some((name, value)) = line.split_at_checked(CONTENT_LENGTH.len())
                && name.eq_ignore_ascii_case(CONTENT_LENGTH)
            {
                body_length = str::from_utf8(value)?.trim().parse()?;
            }
        }

        let body_start = request.len();
        request.resize(body_start + body_length, 0);
        reader.read_exact(&mut request[body_start..])?;
        first_request.get_or_init(|| request.clone());
        arrivals.record(&request[body_start..]);
        stream.write_all(RESPONSE)?;
    }
}

/// Ten destinations that accept connections and never respond.
pub(crate) struct Hanging {
    /// The URL of each destination, and the number of connections that it has accepted.
    destinations: Vec<(String, Arc<AtomicUsize>)>,
}

impl Hanging {
    /// Adds a route to each destination, and sends messages on these routes until the hub exits.
    pub(crate) fn start(hub: &Hub) -> Result<Hanging> {
        let mut destinations = Vec::new();
        for _ in 0..HANGING_COUNT {
            let listener = TcpListener::bind("127.0.0.1:0")?;
            let accepted = Arc::new(AtomicUsize::new(0));
            destinations.push((
                format!("http://{}/hook", listener.local_addr()?),
                accepted.clone(),
            ));
            std::thread::spawn(move || {
                for mut stream in listener.incoming().flatten() {
                    accepted.fetch_add(1, Ordering::Relaxed);
                    std::thread::spawn(move || std::io::copy(&mut stream, &mut std::io::sink()));
                }
            });
        }

        let hanging = Hanging { destinations };
        let mut publisher = Connection::open(hub)?;
        hanging.add_routes(&mut publisher, "hanging")?;
        let line = publish_line("hanging", TEXT);
        std::thread::spawn(move || {
            while publisher.send(line.as_bytes()).is_ok() {
                std::thread::sleep(HANGING_INTERVAL);
            }
        });
        Ok(hanging)
    }

    /// Adds a route from `source` to each destination.
    pub(crate) fn add_routes(&self, operator: &mut Connection, source: &str) -> Result<()> {
        self.destinations
            .iter()
            .try_for_each(|(url, _)| operator.add_route(source, url))
    }

    /// Returns the number of connections that the hub has made to the destinations. Fails if one
    /// has had none, because the measurement would then be too favorable.
    pub(crate) fn connections(&self) -> Result<usize> {
        let counts = self
            .destinations
            .iter()
            .map(|(_, count)| count.load(Ordering::Relaxed));
        ensure!(
            counts.clone().all(|count| count > 0),
            "the hub never connected to a hanging destination"
        );
        Ok(counts.sum())
    }
}
