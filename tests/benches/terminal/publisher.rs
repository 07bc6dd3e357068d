//! Publishers for the benchmarks: single timed messages, or a flood at a fixed rate.

use crate::CHANNEL;
use anyhow::{Context, Result, bail, ensure};
use hubbub_tests::{Encoding, Hub, Socket};
use std::io::{Read, Write};
use std::net::TcpStream;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

/// The interval between a flood's writes. Much shorter than a display frame, so that the load is
/// smooth.
const TICK: Duration = Duration::from_millis(2);
/// The payload size in bytes.
const PAYLOAD_LEN: usize = 100;

/// Waits until the terminal has subscribed to the channel.
pub(crate) fn wait_subscribed(hub: &Hub) {
    let mut client = hub.client(Encoding::Json);
    hubbub_tests::wait::until("the terminal to subscribe", || {
        let is_subscribed =
            client.call(&format!("publish {CHANNEL} hello")).json()["subscribers"] != 0;
        is_subscribed.then_some(())
    });
}

/// A raw client that is subscribed to its own messages, to timestamp their arrival.
pub(crate) struct Echo(Socket);

impl Echo {
    pub(crate) fn new(hub: &Hub) -> Echo {
        let mut socket = hub.socket();
        socket.send(format!(
            "{{\"op\":\"subscribe\",\"channel\":\"{CHANNEL}\",\"id\":1}}\n"
        ));
        socket.line();
        Echo(socket)
    }

    /// Publishes `text` and returns the time at which it was received back.
    pub(crate) fn publish(&mut self, text: &str) -> Result<Instant> {
        self.0.send(format!(
            "{{\"op\":\"publish\",\"channel\":\"{CHANNEL}\",\"data\":\"{text}\"}}\n"
        ));
        let line = self.0.line().context("connection closed by the hub")?;
        let arrived = Instant::now();
        ensure!(line.contains(text), "expected {text}, got {line}");
        Ok(arrived)
    }
}

/// A background thread that publishes at a fixed rate.
pub(crate) struct Flood {
    stop: Arc<AtomicBool>,
    thread: Option<JoinHandle<Result<FloodStats>>>,
}

/// Statistics of a finished flood.
pub(crate) struct FloodStats {
    pub messages: u64,
    pub duration: Duration,
    /// When the last byte was handed to the kernel.
    pub ended_at: Instant,
}

impl FloodStats {
    /// Returns the messages per second.
    pub(crate) fn rate(&self) -> f64 {
        self.messages as f64 / self.duration.as_secs_f64()
    }

    /// Returns the text that identifies the last message on the screen.
    pub(crate) fn last_marker(&self) -> String {
        marker(self.messages - 1)
    }
}

impl Flood {
    pub(crate) fn start(hub: &Hub, rate: u32) -> Result<Flood> {
        let stream = TcpStream::connect(hub.addr()).context("flood publisher failed to connect")?;
        let stop = Arc::new(AtomicBool::new(false));
        let stopped = stop.clone();
        let handle = std::thread::spawn(move || send(stream, rate, &stopped));
        Ok(Flood {
            stop,
            thread: Some(handle),
        })
    }

    pub(crate) fn stop(mut self) -> Result<FloodStats> {
        self.stop.store(true, Ordering::Relaxed);
        match self.thread.take().map(JoinHandle::join) {
            Some(Ok(result)) => result,
            _ => bail!("flood thread panicked"),
        }
    }
}

impl Drop for Flood {
    fn drop(&mut self) {
        self.stop.store(true, Ordering::Relaxed);
    }
}

fn marker(number: u64) -> String {
    format!("#{number:09}#")
}

fn send(mut stream: TcpStream, rate: u32, stopped: &AtomicBool) -> Result<FloodStats> {
    let mut reader = stream.try_clone()?;
    let start = Instant::now();
    let mut messages = 0;
    let mut batch = Vec::new();
    while !stopped.load(Ordering::Relaxed) {
        let due = (start.elapsed().as_secs_f64() * f64::from(rate)) as u64;
        // After a stall, catch up in limited steps to bound the batch size.
        let due = due.min(messages + u64::from(rate / 10).max(1));
        batch.clear();
        for number in messages..due {
            let text = format!("{:.<PAYLOAD_LEN$}", marker(number));
            // A publish without an `id` gets no reply on success.
            writeln!(
                batch,
                r#"{{"op":"publish","channel":"{CHANNEL}","data":"{text}"}}"#
            )?;
        }
        stream
            .write_all(&batch)
            .context("failed to write to the hub")?;
        messages = messages.max(due);
        std::thread::sleep(TICK);
    }

    let ended_at = Instant::now();
    if messages == 0 {
        bail!("flood stopped before its first message");
    }

    // Successful publishes get no reply, so any response is an error.
    reader.set_nonblocking(true)?;
    let mut response = [0; 512];
    if let Ok(count @ 1..) = reader.read(&mut response) {
        bail!(
            "hub rejected the flood: {}",
            String::from_utf8_lossy(&response[..count])
        );
    }

    // Read until EOF, so that the hub has processed every message before the socket is closed.
    reader.set_nonblocking(false)?;
    stream.shutdown(std::net::Shutdown::Write)?;
    std::io::copy(&mut reader, &mut std::io::sink())?;
    Ok(FloodStats {
        messages,
        duration: ended_at - start,
        ended_at,
    })
}
