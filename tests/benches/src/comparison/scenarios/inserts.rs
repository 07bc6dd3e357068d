//! Batched `INSERT` statements straight into PostgreSQL, as the limit for durable publishing.
//!
//! One connection commits one batch at a time. A batch has as many messages as the publishers of
//! the durable scenario have in flight. The table has only the index needed to read a channel.

use super::durable::{CHANNELS, DURATION_FACTOR, MAX_MESSAGES};
use super::{Sample, stamped};
use crate::peers::DURABLE_PREFIX;
use crate::report::quantile;
use crate::server::{self, LOAD_CORE, SERVER_CORE};
use anyhow::Result;
use hubbub_tests::environment::postgres::Postgres;
use std::net::Ipv4Addr;
use std::time::{Duration, Instant};
use tokio_postgres::{Config, NoTls};

const CREATE: &str =
    "CREATE TABLE message (channel text, seq bigint, payload bytea, PRIMARY KEY (channel, seq))";
const INSERT: &str =
    "INSERT INTO message SELECT * FROM unnest($1::text[], $2::bigint[], $3::bytea[])";

/// Returns the messages per second, and the 99th percentile of the commit latency.
pub(super) fn run(batch_len: usize, seconds: f64) -> Result<Vec<Sample>> {
    let database = server::start_postgres()?;
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_io()
        .build()?;

    // The client takes the place of the hub, so it runs on the hub's core.
    server::pin(SERVER_CORE)?;
    let samples = runtime.block_on(measure(&database[0], batch_len, seconds));
    server::pin(LOAD_CORE)?;
    samples
}

async fn measure(primary: &Postgres, batch_len: usize, seconds: f64) -> Result<Vec<Sample>> {
    let stream = tokio::net::TcpStream::connect((Ipv4Addr::LOCALHOST, primary.port())).await?;
    stream.set_nodelay(true)?;
    let config: Config = primary.url("postgres").parse()?;
    let (client, connection) = config.connect_raw(stream, NoTls).await?;
    tokio::spawn(connection);
    client.batch_execute(CREATE).await?;
    let insert = client.prepare(INSERT).await?;

    let mut sent = 0;
    let mut insert_for = async |seconds| -> Result<Vec<f64>> {
        let mut latencies_us = Vec::new();
        let end = Instant::now() + Duration::from_secs_f64(seconds);
        while Instant::now() < end && sent < MAX_MESSAGES {
            let batch = sent..sent + batch_len;
            let channel = |n| format!("{DURABLE_PREFIX}{:03}", n % CHANNELS);
            let channels: Vec<_> = batch.clone().map(channel).collect();
            let seqs: Vec<_> = batch.clone().map(|n| n as i64).collect();
            let payloads: Vec<_> = batch.map(|n| stamped(0, n as u64)).collect();

            let start = Instant::now();
            client
                .execute(&insert, &[&channels, &seqs, &payloads])
                .await?;
            latencies_us.push(start.elapsed().as_secs_f64() * 1e6);
            sent += batch_len;
        }
        Ok(latencies_us)
    };

    insert_for(seconds / 5.0).await?;
    let start = Instant::now();
    let mut latencies_us = insert_for(seconds * DURATION_FACTOR).await?;
    primary.sql("postgres", "CHECKPOINT");
    let rate = (latencies_us.len() * batch_len) as f64 / start.elapsed().as_secs_f64();
    Ok(vec![
        Sample::of(rate),
        Sample::of(quantile(&mut latencies_us, 0.99)),
    ])
}
