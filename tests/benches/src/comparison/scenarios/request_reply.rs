//! Request/reply throughput: one caller keeps a fixed number of requests in flight, and one
//! provider echoes them.
//!
//! The generator acts as both, and verifies every response.

use super::{Bench, Measurement, PAYLOAD_LEN, Sample, TIMEOUT, filler, publisher_name};
use crate::count::{STAMP_LEN, read_stamp, write_stamp};
use crate::peers::RequestReply;
use anyhow::{Context, Result, ensure};
use std::time::{Duration, Instant};

const PROVIDER: usize = 0;
const CALLER: usize = 1;

impl Bench<'_> {
    pub(super) fn request_reply(
        mut self,
        request_reply: &dyn RequestReply,
        in_flight: u64,
    ) -> Result<Sample> {
        self.connect(self.subscriber_addr(), 1, 1, publisher_name, |_, out| {
            request_reply.serve(out)
        })?;
        self.connect(
            self.publisher_addr(),
            1,
            1,
            |_| publisher_name(1),
            |_, out| request_reply.prepare(out),
        )?;
        self.wait_linked(/* bidirectional */ true)?;

        // The numbers of requests sent and responses received. The first call warms up.
        let mut counts = (0, 0);
        self.send_requests(
            request_reply,
            in_flight,
            &mut counts,
            Duration::from_secs_f64(self.seconds / 5.0),
        )?;
        let before = counts.1;
        let measurement = Measurement::start(self.deployment)?;
        self.send_requests(
            request_reply,
            in_flight,
            &mut counts,
            Duration::from_secs_f64(self.seconds),
        )?;
        let (wall, sample) = measurement.finish(self.deployment, counts.1 - before)?;
        Ok(Sample {
            value: (counts.1 - before) as f64 / wall,
            ..sample
        })
    }

    /// Sends requests for `duration`, then waits for the remaining responses. Updates the `sent`
    /// and `received` counts.
    fn send_requests(
        &mut self,
        request_reply: &dyn RequestReply,
        in_flight: u64,
        (sent, received): &mut (u64, u64),
        duration: Duration,
    ) -> Result<()> {
        let protocol = self.protocol;
        let filler = filler(PAYLOAD_LEN);
        let mut payload = [&[0; STAMP_LEN][..], &filler].concat();
        let mut requests = Vec::new();
        let mut responses = Vec::new();
        let mut unexpected = String::new();

        let start = Instant::now();
        loop {
            let elapsed = start.elapsed();
            if elapsed < duration {
                requests.clear();
                while *sent - *received < in_flight {
                    let stamp = payload
                        .first_chunk_mut()
                        .expect("payload is shorter than its stamp");
                    write_stamp(stamp, 0, *sent);
                    request_reply.request(*sent, &payload, &mut requests);
                    *sent += 1;
                }
                self.net.conns[CALLER].send_all(&requests)?;
            } else if sent == received {
                return Ok(());
            }
            ensure!(
                elapsed < duration + TIMEOUT,
                "timed out with {received} of {sent} responses; last unexpected input: \
                 {unexpected:?}"
            );

            self.net.wait(Some(Duration::from_millis(50)))?;
            responses.clear();
            self.net.read_ready(&mut self.buffer, |index, conn, data| {
                super::for_each_packet(protocol, conn, data, |_, packet| {
                    if index == PROVIDER {
                        request_reply.respond(packet, &mut responses);
                    } else if let Some(payload) = request_reply.response_payload(packet) {
                        let stamp = payload.first_chunk().and_then(read_stamp);
                        let (_, seq) = stamp.context("response has no stamp")?;
                        ensure!(
                            seq < *sent && payload[STAMP_LEN..] == *filler,
                            "response does not match a request: {payload:?}"
                        );
                        *received += 1;
                    } else {
                        unexpected = String::from_utf8_lossy(packet).trim_end().to_owned();
                    }
                    Ok(())
                })
            })?;
            self.net.conns[PROVIDER].send_all(&responses)?;
        }
    }
}
