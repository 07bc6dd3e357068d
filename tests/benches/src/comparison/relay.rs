//! A minimal relay whose throughput approximates the limit set by the kernel.
//!
//! It only forwards bytes: it has no client names, limits or history, and parses the channel number
//! only if there are several channels. The benchmark runs its own executable as the relay for the
//! `kernel` results.

use crate::net::{Net, ReadOutcome};
use crate::peers::KERNEL_BARRIER as BARRIER;
use anyhow::{Context, Result};
use std::io::ErrorKind;
use std::net::{Ipv4Addr, TcpListener};

/// Matches the hub's read size.
const READ_BYTES: usize = 64 << 10;

/// The length of a subscribe command, such as `Sc000000`.
const SUBSCRIBE_LEN: usize = 8;

/// A connection's role, determined by the first byte that it sends.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Role {
    /// The connection has sent nothing, or only subscribe commands (`S` and a channel).
    Unknown,
    /// The connection has sent a message.
    Publisher,
    /// Selected by `Q`. Messages are forwarded to the service.
    Caller,
    /// Selected by `V`. Messages are forwarded to the caller.
    Service,
}

#[derive(Default)]
struct Relay {
    roles: Vec<Role>,
    /// The incomplete input of each connection.
    partial_input: Vec<Vec<u8>>,
    /// The subscribers of each channel, indexed by channel number.
    channels: Vec<Vec<usize>>,
    caller: Option<usize>,
    service: Option<usize>,
    /// Connections with queued output.
    dirty: Vec<usize>,
}

/// Runs the relay until the process is killed.
pub(crate) fn run(port: u16) -> Result<()> {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, port))?;
    rustix::net::listen(&listener, 4096)?;
    listener.set_nonblocking(true)?;
    let mut net = Net::new(None)?;
    net.listen(&listener)?;

    let mut relay = Relay::default();
    let mut buffer = vec![0; READ_BYTES];
    loop {
        net.wait(None)?;
        while net.acceptable {
            match listener.accept() {
                Ok((stream, _)) => {
                    stream.set_nonblocking(true)?;
                    net.adopt(stream)?;
                    relay.roles.push(Role::Unknown);
                    relay.partial_input.push(Vec::new());
                }
                Err(error) if error.kind() == ErrorKind::WouldBlock => net.acceptable = false,
                Err(error) => return Err(error).context("cannot accept"),
            }
        }

        for position in 0..net.readable.len() {
            let index = net.readable[position];
            loop {
                let (n, more) = match net.conns[index].read(&mut buffer)? {
                    ReadOutcome::More(n) => (n, true),
                    ReadOutcome::Drained(n) => (n, false),
                    ReadOutcome::Closed => (0, false),
                };
                if n > 0 {
                    relay.receive(&mut net, index, &buffer[..n])?;
                }
                if !more {
                    break;
                }
            }
        }

        // Flush once per subscriber after all reads.
        for index in relay.dirty.drain(..) {
            net.conns[index].flush()?;
        }
    }
}

impl Relay {
    fn receive(&mut self, net: &mut Net, index: usize, bytes: &[u8]) -> Result<()> {
        let mut joined = Vec::new();
        let mut bytes = bytes;
        if !self.partial_input[index].is_empty() {
            joined = std::mem::take(&mut self.partial_input[index]);
            joined.extend_from_slice(bytes);
            bytes = &joined;
        }
        let consumed = self.process(net, index, bytes)?;
        let rest = bytes[consumed..].to_vec();
        drop(joined);
        self.partial_input[index] = rest;
        Ok(())
    }

    /// Processes commands and messages, and returns the number of bytes consumed.
    fn process(&mut self, net: &mut Net, index: usize, bytes: &[u8]) -> Result<usize> {
        let mut offset = 0;
        loop {
            let unread = &bytes[offset..];
            offset += match unread.first() {
                Some(0) if unread.len() >= BARRIER.len() => {
                    net.conns[index].send_all(BARRIER)?;
                    BARRIER.len()
                }
                None | Some(0) => return Ok(offset),
                Some(_) if self.roles[index] != Role::Unknown => {
                    // Once a connection has sent a message, the only command that it may send is a
                    // barrier (a ping that starts with a zero byte), and only at the end of the
                    // input.
                    let search_start = unread.len().saturating_sub(BARRIER.len());
                    let end = memchr::memrchr(0, &unread[search_start..])
                        .map_or(unread.len(), |z| search_start + z);
                    let consumed = self.forward(net, index, &unread[..end])?;
                    if consumed < end {
                        return Ok(offset + consumed);
                    }
                    consumed
                }
                Some(b'S') if unread.len() < SUBSCRIBE_LEN => return Ok(offset),
                Some(b'S') => {
                    let channel = parse_channel(&unread[2..SUBSCRIBE_LEN])?;
                    if self.channels.len() <= channel {
                        self.channels.resize_with(channel + 1, Vec::new);
                    }
                    self.channels[channel].push(index);
                    SUBSCRIBE_LEN
                }
                Some(b'Q') => {
                    self.caller = Some(index);
                    self.roles[index] = Role::Caller;
                    1
                }
                Some(b'V') => {
                    self.service = Some(index);
                    self.roles[index] = Role::Service;
                    1
                }
                Some(_) => {
                    self.roles[index] = Role::Publisher;
                    0
                }
            };
        }
    }

    /// Forwards messages and returns the number of bytes consumed.
    ///
    /// Partial messages are forwarded too, unless routing depends on the channel.
    fn forward(&mut self, net: &mut Net, from: usize, bytes: &[u8]) -> Result<usize> {
        let channels = self.channels.as_slice();
        match (self.roles[from], channels) {
            (Role::Caller, _) => net.conns[self.service.context("no service")?].send_all(bytes)?,
            (Role::Service, _) => net.conns[self.caller.context("no caller")?].send_all(bytes)?,
            (_, []) => {}
            (_, [subscribers]) => {
                for &subscriber in subscribers {
                    net.conns[subscriber].send_all(bytes)?;
                }
            }
            _ => {
                let complete_len = memchr::memrchr(b'\n', bytes).map_or(0, |end| end + 1);
                for message in bytes[..complete_len].split_inclusive(|b| *b == b'\n') {
                    let number = parse_channel(
                        message
                            .get(2..8)
                            .context("message is shorter than its header")?,
                    )?;
                    for &subscriber in &channels[number] {
                        if net.conns[subscriber].is_flushed() {
                            self.dirty.push(subscriber);
                        }
                        net.conns[subscriber].enqueue(message);
                    }
                }
                return Ok(complete_len);
            }
        }
        Ok(bytes.len())
    }
}

fn parse_channel(digits: &[u8]) -> Result<usize> {
    Ok(std::str::from_utf8(digits)?.parse()?)
}
