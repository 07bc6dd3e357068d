//! TLS on the client port. The first byte of a connection shows whether it is encrypted, so that plain and encrypted
//! clients share the port. Called by the listener for each connection, if TLS is configured; else connections are
//! plain [`Tcp`]. It knows nothing of what is said.

use super::stream::Tcp;
use crate::certificates::{self, Files, Loaded, Version};
use crate::rt;
use futures::future::BoxFuture;
use hubbub_hub::{format, Stream};
use hubbub_shared::encoding::Out;
use hubbub_shared::fingerprint::Fingerprint;
use hubbub_shared::refusal::{Code, Refusal};
use parking_lot::Mutex;
use rustls::{ServerConfig, ServerConnection};
use smallvec::SmallVec;
use std::cell::RefCell;
use std::io::{self, BufRead, ErrorKind, IoSlice, Write};
use std::net::{Shutdown, SocketAddr};
use std::sync::{Arc, OnceLock};
use std::task::{ready, Context, Poll};
use std::time::Duration;

/// The first byte of every TLS connection: a record of the handshake (RFC 8446, 5.1). No protocol of the client port
/// begins with it.
const HANDSHAKE: u8 = 0x16;
/// Bytes per read, as for plain connections.
const READ: usize = 64 << 10;
/// How many encrypted bytes may wait for a client that does not read. They are not counted in its queue. A guess.
const BUFFERED: usize = 64 << 10;
/// How often to look whether the files have changed.
const LOOK_EVERY: Duration = Duration::from_secs(1);

/// How a port speaks TLS.
pub struct Tls {
    files: Files,
    /// Whether clients of other machines must use it.
    pub is_required: bool,
    /// Whether the NATS port sends `INFO` only after the handshake.
    pub is_nats_first: bool,
    /// For new connections, with the certificate's fingerprint. Each connection keeps its own.
    current: Mutex<(Arc<ServerConfig>, Fingerprint)>,
    version: Version,
}

impl Tls {
    /// Reads the certificate.
    pub fn open(files: Files, is_required: bool, is_nats_first: bool) -> anyhow::Result<Tls> {
        let version = files.version();
        let Loaded { config, fingerprint, warning } = files.load()?;
        if let Some(warning) = warning {
            log::warn!("{warning}");
        }
        let current = Mutex::new((Arc::new(config), fingerprint));
        Ok(Tls { files, is_required, is_nats_first, current, version })
    }

    /// The fingerprint of the certificate.
    pub fn fingerprint(&self) -> Fingerprint {
        self.current.lock().1
    }

    /// Reads the files again whenever they have changed, forever. If they are wrong, the old certificate stays.
    pub async fn keep_current(self: Arc<Self>) {
        let (mut used, mut seen) = (self.version.clone(), self.version.clone());
        loop {
            rt::sleep(LOOK_EVERY).await;
            let files = self.files.clone();
            let version = rt::unblock(move || files.version()).await;
            // Whoever replaces a certificate and its key does it in two steps: wait until nothing changes any more.
            let is_settled = std::mem::replace(&mut seen, version.clone()) == version;
            if !is_settled || version == used {
                continue;
            }
            used = version;
            let files = self.files.clone();
            match rt::unblock(move || files.load()).await {
                Ok(Loaded { config, fingerprint, warning }) => {
                    *self.current.lock() = (Arc::new(config), fingerprint);
                    log::info!(fingerprint:% = fingerprint; "new connections get the changed TLS certificate");
                    if let Some(warning) = warning {
                        log::warn!("{warning}");
                    }
                }
                Err(error) => log::error!("the old TLS certificate stays in use: {error:#}"),
            }
        }
    }

    /// The stream of a new connection.
    pub(super) fn stream(self: &Arc<Self>, tcp: Tcp, addr: SocketAddr) -> Box<dyn Stream> {
        Box::new(Detecting { tcp, addr, tls: self.clone(), session: OnceLock::new() })
    }
}

/// A connection that may be encrypted.
struct Detecting {
    tcp: Tcp,
    addr: SocketAddr,
    tls: Arc<Tls>,
    /// Set by the first byte: `None` if it is plain.
    session: OnceLock<Option<Box<Mutex<Session>>>>,
}

impl Detecting {
    /// Its TLS session, if it has one.
    fn session(&self) -> Option<&Mutex<Session>> {
        self.session.get()?.as_deref()
    }

    /// Looks at the first byte.
    fn detect(&self) -> io::Result<()> {
        let first = self.tcp.peek()?;
        if first == Some(HANDSHAKE) {
            let config = self.tls.current.lock().0.clone();
            let mut tls = ServerConnection::new(config).map_err(io::Error::other)?;
            tls.set_buffer_limit(Some(BUFFERED));
            let session = Session { tls, turn: None, end: None, sent: 0 };
            let _ = self.session.set(Some(Box::new(Mutex::new(session))));
            // The handshake begins with the next read, which waits for its turn.
            return Err(ErrorKind::WouldBlock.into());
        }
        let _ = self.session.set(None);
        if first.is_some() && self.tls.is_required && !self.addr.ip().to_canonical().is_loopback() {
            let at = self.tcp.local_addr().map_or_else(|_| "HOST:PORT".to_owned(), |addr| addr.to_string());
            let why =
                format!("this server wants TLS from other machines; connect with hubbub --server tls://{at}");
            let mut line = Vec::new();
            (format::UNDECIDED.push)(&Out::Closing(&Refusal::new(Code::NotAllowed, why), 0, &[]), &mut line);
            let _ = self.tcp.try_write(&[IoSlice::new(&line)]);
            return Err(ErrorKind::PermissionDenied.into());
        }
        Ok(())
    }
}

impl Stream for Detecting {
    fn try_read(&self, buffer: &mut Vec<u8>) -> io::Result<usize> {
        if self.session.get().is_none() {
            self.detect()?;
        }
        match self.session() {
            None => self.tcp.try_read(buffer),
            Some(session) => session.lock().read(&self.tcp, buffer),
        }
    }

    fn try_write(&self, slices: &[IoSlice<'_>]) -> io::Result<usize> {
        match self.session() {
            None => self.tcp.try_write(slices),
            Some(session) => session.lock().write(&self.tcp, slices),
        }
    }

    fn try_flush(&self) -> io::Result<()> {
        self.session().map_or(Ok(()), |session| session.lock().flush(&self.tcp))
    }

    fn sent(&self) -> u64 {
        self.session().map_or(0, |session| session.lock().sent)
    }

    fn poll_readable(&self, context: &mut Context<'_>) -> Poll<()> {
        match self.session() {
            None => self.tcp.poll_readable(context),
            Some(session) => session.lock().poll_readable(&self.tcp, context),
        }
    }

    fn poll_writable(&self, context: &mut Context<'_>) -> Poll<()> {
        self.tcp.poll_writable(context)
    }

    fn shutdown(&self, how: Shutdown) {
        if let Some(session) = self.session().filter(|_| how != Shutdown::Read) {
            let mut session = session.lock();
            session.tls.send_close_notify();
            // If the socket takes nothing more, the end of the connection says the same.
            let _ = session.flush(&self.tcp);
        }
        self.tcp.shutdown(how);
    }

    fn acknowledge(&self) {
        self.tcp.acknowledge();
    }

    fn is_reset(&self) -> bool {
        self.tcp.is_reset()
    }

    fn is_encrypted(&self) -> bool {
        self.session().is_some_and(|session| !session.lock().tls.is_handshaking())
    }

    fn peer_identity(&self) -> Option<(String, u64)> {
        let session = self.session()?.lock();
        let certificate = session.tls.peer_certificates()?.first()?;
        certificates::name(certificate).zip(certificates::not_before(certificate))
    }
}

/// One client's TLS session.
struct Session {
    tls: ServerConnection,
    /// A handshake costs up to a millisecond, and thousands may begin at once. So each step waits here until it may do
    /// long work.
    turn: Option<BoxFuture<'static, ()>>,
    /// How the client's side ended: properly, or with an error.
    end: Option<Result<(), ErrorKind>>,
    /// How many encrypted bytes were sent.
    sent: u64,
}

thread_local! {
    /// The buffer for encrypted bytes that the thread's connections share.
    static SEALED: RefCell<Vec<u8>> = const { RefCell::new(Vec::new()) };
}

impl Session {
    /// Reads once, and appends what can be decrypted. The session keeps at most the beginning of a record.
    fn read(&mut self, tcp: &Tcp, buffer: &mut Vec<u8>) -> io::Result<usize> {
        let was_handshaking = self.tls.is_handshaking();
        if was_handshaking {
            // What it could not send before.
            self.flush(tcp)?;
        }
        let before = buffer.len();
        if self.end.is_none() {
            let mut sealed = SEALED.take();
            sealed.clear();
            sealed.reserve(READ);
            let read = tcp.try_read(&mut sealed);
            let opened = match read {
                // The client must say that it ends. Else somebody may have cut its last command off.
                Ok(0) => Err(ErrorKind::UnexpectedEof),
                Ok(_) => self.open(&sealed, buffer),
                Err(_) => Ok(()),
            };
            SEALED.set(sealed);
            read?;
            if let Err(kind) = opened {
                self.end = Some(Err(kind));
            }
            // Answers of the protocol itself. What does not fit now goes with the next write.
            let _ = self.flush(tcp);
            if was_handshaking && buffer.len() == before {
                // Many clients send their first command only after this, which the system would delay by 40 ms.
                tcp.acknowledge();
            }
        }
        match (buffer.len() - before, self.end) {
            (0, None) => Err(ErrorKind::WouldBlock.into()),
            (0, Some(end)) => end.map(|()| 0).map_err(Into::into),
            // The end is told by the next read.
            (read, _) => Ok(read),
        }
    }

    fn open(&mut self, mut sealed: &[u8], buffer: &mut Vec<u8>) -> Result<(), ErrorKind> {
        while !sealed.is_empty() && self.end.is_none() {
            self.tls.read_tls(&mut sealed).map_err(|error| error.kind())?;
            let state = self.tls.process_new_packets().map_err(|error| {
                log::debug!("a TLS connection failed: {error}");
                match error {
                    rustls::Error::InvalidCertificate(_) => ErrorKind::ConnectionRefused,
                    _ => ErrorKind::InvalidData,
                }
            })?;
            let mut reader = self.tls.reader();
            while let Ok(chunk @ [_, ..]) = reader.fill_buf() {
                buffer.extend_from_slice(chunk);
                let length = chunk.len();
                reader.consume(length);
            }
            if state.peer_has_closed() {
                self.end = Some(Ok(()));
            }
        }
        Ok(())
    }

    fn write(&mut self, tcp: &Tcp, slices: &[IoSlice<'_>]) -> io::Result<usize> {
        if self.tls.is_handshaking() {
            // Only a farewell comes so early, and the client could not read it.
            return Err(ErrorKind::BrokenPipe.into());
        }
        self.flush(tcp)?;
        let mut left: SmallVec<[IoSlice<'_>; 4]> = slices.iter().copied().collect();
        let (mut left, mut taken) = (&mut left[..], 0);
        while !left.is_empty() {
            match self.tls.writer().write_vectored(left)? {
                // The buffer is full.
                0 => match self.flush(tcp) {
                    Ok(()) => {}
                    Err(error) if error.kind() == ErrorKind::WouldBlock => break,
                    Err(error) => return Err(error),
                },
                length => {
                    taken += length;
                    IoSlice::advance_slices(&mut left, length);
                }
            }
        }
        Ok(taken)
    }

    /// Sends what is encrypted.
    fn flush(&mut self, tcp: &Tcp) -> io::Result<()> {
        while self.tls.wants_write() {
            self.sent += self.tls.write_tls(&mut Sink(tcp))? as u64;
        }
        Ok(())
    }

    fn poll_readable(&mut self, tcp: &Tcp, context: &mut Context<'_>) -> Poll<()> {
        if self.end.is_some() {
            return Poll::Ready(());
        }
        if !self.tls.is_handshaking() {
            return tcp.poll_readable(context);
        }
        if self.turn.is_none() {
            match self.tls.wants_write() {
                true => ready!(tcp.poll_writable(context)),
                false => ready!(tcp.poll_readable(context)),
            }
        }
        let turn = self.turn.get_or_insert_with(|| Box::pin(rt::turn_of_long_work()));
        ready!(turn.as_mut().poll(context));
        self.turn = None;
        Poll::Ready(())
    }
}

/// A socket as the TLS library writes to it.
struct Sink<'a>(&'a Tcp);

impl Write for Sink<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.try_write(&[IoSlice::new(bytes)])
    }

    fn write_vectored(&mut self, slices: &[IoSlice<'_>]) -> io::Result<usize> {
        self.0.try_write(slices)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
