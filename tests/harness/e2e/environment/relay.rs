//! A TCP relay that stands for the network between a server and its database.

use std::io::{self, Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::thread;

/// Forwards connections to a port on loopback. Clones control the same relay.
#[derive(Clone)]
pub struct Relay(Arc<Shared>);

struct Shared {
    port: u16,
    target: u16,
    state: Mutex<(Option<Cut>, Vec<TcpStream>)>,
    is_discarding: AtomicBool,
}

/// How a [`Relay`] fails.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Cut {
    /// Connections are closed.
    Reset,
    /// Connections stay open, but carry nothing.
    Silence,
}

impl Relay {
    /// Starts forwarding to `target`.
    pub fn start(target: u16) -> Relay {
        let listener = TcpListener::bind("127.0.0.1:0").expect("failed to bind the relay");
        let relay = Relay(Arc::new(Shared {
            port: listener.local_addr().expect("the relay is bound").port(),
            target,
            state: Mutex::default(),
            is_discarding: AtomicBool::new(false),
        }));
        let accepting = relay.clone();
        thread::spawn(move || {
            for client in listener.incoming().flatten() {
                // The client sees a failure as a closed connection.
                let _ = accepting.connect(client);
            }
        });
        relay
    }

    /// Returns the URL that leads through this relay instead of to its target.
    pub fn replace_port(&self, url: &str) -> String {
        url.replace(&format!(":{}", self.0.target), &format!(":{}", self.0.port))
    }

    /// Makes the relay fail, or with `None`, work again for new connections.
    pub fn set(&self, cut: Option<Cut>) {
        let mut state = self.0.state.lock().expect("the relay has panicked");
        state.0 = cut;
        if cut != Some(Cut::Silence) {
            for socket in state.1.drain(..) {
                let _ = socket.shutdown(Shutdown::Both);
            }
        }
        let is_discarding = &self.0.is_discarding;
        is_discarding.store(cut == Some(Cut::Silence), Ordering::SeqCst);
    }

    fn connect(&self, client: TcpStream) -> io::Result<()> {
        let mut state = self.0.state.lock().expect("the relay has panicked");
        if state.0 == Some(Cut::Reset) {
            return Ok(());
        }
        let server = TcpStream::connect(("127.0.0.1", self.0.target))?;
        for (from, to) in [(&client, &server), (&server, &client)] {
            to.set_nodelay(true)?;
            let relay = self.clone();
            let from = from.try_clone()?;
            let to = to.try_clone()?;
            thread::spawn(move || relay.copy(from, to));
        }
        state.1.extend([client, server]);
        Ok(())
    }

    fn copy(&self, mut from: TcpStream, mut to: TcpStream) -> io::Result<()> {
        let mut buffer = [0; 16 << 10];
        loop {
            let length = from.read(&mut buffer).unwrap_or(0);
            match (length, self.0.is_discarding.load(Ordering::SeqCst)) {
                (0, true) => return Ok(()),
                (0, false) => return to.shutdown(Shutdown::Both),
                (_, true) => {}
                (_, false) => to.write_all(&buffer[..length])?,
            }
        }
    }
}
