//! The protocol of the minimal relay, which approximates the kernel's throughput limit.
//!
//! Messages have the same length as in the hub's text encoding. They are delivered exactly as
//! published, so the relay neither parses nor encodes them. The commands are single letters: `S`
//! subscribes, `V` registers the service, and `Q` registers the caller.

use super::{Feature, Launch, Peer, Protocol, RequestReply, Role};
use crate::count::Framing;
use std::io;
use std::ops::Range;
use std::process::Command;

pub(super) const PEER: Peer = Peer {
    key: "kernel",
    title: "kernel limit",
    role: Role::Kernel,
    program: "",
    install: "part of this benchmark",
    version: &["--version"],
    configure,
    features: &[Feature::PubSub],
    min_version: [0, 0],
    protocol: &Kernel,
};

/// A ping that the relay echoes once it has processed all earlier input.
pub(crate) const BARRIER: &[u8; 8] = b"\0BARRIER";

/// The length of the header before the payload, such as `[c000000] p000: `.
const HEADER_LEN: usize = 16;

fn configure(command: &mut Command, launch: &Launch<'_>) -> io::Result<()> {
    command.args(["--relay-port", &launch.port.to_string()]);
    Ok(())
}

struct Kernel;

impl Protocol for Kernel {
    fn hello(&self, _name: &str, _out: &mut Vec<u8>) {}

    fn subscribe(&self, channels: &[String], out: &mut Vec<u8>) {
        for channel in channels {
            out.push(b'S');
            out.extend_from_slice(channel.as_bytes());
        }
    }

    fn subscribe_wildcards(&self, _numbers: Range<usize>, _out: &mut Vec<u8>) {}

    fn barrier(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(BARRIER);
    }

    fn is_barrier(&self, packet: &[u8]) -> bool {
        packet == BARRIER
    }

    fn packet_len(&self, unread: &[u8]) -> Option<usize> {
        match unread.first()? {
            0 => (unread.len() >= BARRIER.len()).then_some(BARRIER.len()),
            _ => super::line_len(unread),
        }
    }

    fn publish(&self, channel: &str, payload: &[u8], out: &mut Vec<u8>) {
        out.extend_from_slice(format!("[{channel}] p000: ").as_bytes());
        out.extend_from_slice(payload);
        out.push(b'\n');
    }

    fn framing(&self, _channel: &str, payload_len: usize) -> Framing {
        Framing::Fixed(HEADER_LEN + payload_len + 1)
    }

    fn payload<'a>(&self, packet: &'a [u8]) -> Option<&'a [u8]> {
        packet.get(HEADER_LEN..packet.len().checked_sub(1)?)
    }

    fn request_reply(&self) -> Option<&dyn RequestReply> {
        Some(self)
    }
}

impl RequestReply for Kernel {
    fn serve(&self, out: &mut Vec<u8>) {
        out.push(b'V');
    }

    fn prepare(&self, out: &mut Vec<u8>) {
        out.push(b'Q');
    }

    fn request(&self, _seq: u64, payload: &[u8], out: &mut Vec<u8>) {
        self.publish("c000000", payload, out);
    }

    fn respond(&self, packet: &[u8], out: &mut Vec<u8>) -> bool {
        let is_request = self.payload(packet).is_some();
        if is_request {
            out.extend_from_slice(packet);
        }
        is_request
    }

    fn response_payload<'a>(&self, packet: &'a [u8]) -> Option<&'a [u8]> {
        self.payload(packet)
    }
}
