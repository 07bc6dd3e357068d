//! Measures the cost of encoding and decoding a typed 295 kB message in the legacy `persistent`
//! protocol. The baseline is the same content as an untyped `serde_json::Value`.
//!
//! Prints a table of ratios, followed by divan's results. Run with
//! `cargo bench -p hubbub-benches --bench typed_message`.

use divan::counter::BytesCount;
use divan::{Bencher, black_box};
use hubbub_shared::clock;
use hubbub_shared::legacy::persistent::classes::DEFAULT_MODULE_PREFIX;
use hubbub_shared::legacy::persistent::{Dialect, LegacyMessage, push_request, push_response};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use std::time::Duration;

/// The message size in bytes that the legacy system was benchmarked with.
const SIZE: usize = 295_000;
/// The maximum acceptable ratio of the typed message's time to the baseline's time.
const MAX_RATIO: f64 = 1.1;
/// The number of samples per table row.
const ROUNDS: usize = 151;

#[derive(Serialize, Deserialize, Clone, Debug, PartialEq)]
struct Batch {
    source: String,
    created: String,
    records: Vec<Record>,
}

#[derive(Serialize, Deserialize, Clone, Debug, PartialEq)]
struct Record {
    id: u64,
    name: String,
    kind: Kind,
    aliases: Vec<String>,
    score: f64,
    verified: bool,
    parent: Option<u64>,
    address: Address,
}

#[derive(Serialize, Deserialize, Clone, Debug, PartialEq)]
#[serde(rename_all = "lowercase")]
enum Kind {
    Person,
    Organization,
}

#[derive(Serialize, Deserialize, Clone, Debug, PartialEq)]
struct Address {
    street: String,
    city: String,
    postcode: String,
    country: String,
}

/// Generates records totaling about [`SIZE`] bytes of JSON.
fn batch() -> Batch {
    let record = |n: u64| Record {
        id: 1_000_000 + n,
        name: format!("Müller & Söhne \"Nr. {n}\" GmbH"),
        kind: if n.is_multiple_of(3) {
            Kind::Person
        } else {
            Kind::Organization
        },
        aliases: vec![format!("Mueller und Soehne {n}"), format!("MÜLLER {n}")],
        score: n as f64 / 8.0,
        verified: n.is_multiple_of(2),
        parent: (n.is_multiple_of(5)).then_some(n / 5),
        address: Address {
            street: format!("Lange Straße {n}"),
            city: "Hamburg".into(),
            postcode: format!("{:05}", 20_000 + n % 1_000),
            country: "DE".into(),
        },
    };
    let mut batch = Batch {
        source: "register".into(),
        created: "2026-05-01".into(),
        records: Vec::new(),
    };
    let mut size = 0;
    while size < SIZE {
        let next = record(batch.records.len() as u64);
        size += serde_json::to_string(&next)
            .expect("records serialize")
            .len()
            + 1;
        batch.records.push(next);
    }
    batch
}

fn value() -> Value {
    serde_json::to_value(batch()).expect("the batch serializes")
}

fn encode_typed(dialect: Dialect, batch: &Batch, out: &mut Vec<u8>) {
    out.clear();
    push_request(dialect, DEFAULT_MODULE_PREFIX, "normalize", out, |out| {
        serde_json::to_writer(out, batch)
    })
    .expect("the batch serializes");
}

fn encode_untyped(value: &Value, out: &mut Vec<u8>) {
    out.clear();
    serde_json::to_writer(out, value).expect("the value serializes");
}

/// Decodes a response in the same way as the client library.
fn decode_typed(dialect: Dialect, frame: &[u8]) -> Batch {
    let text = std::str::from_utf8(&frame[4..]).expect("frames are UTF-8");
    let message = LegacyMessage::parse_canonical(text, dialect).expect("a canonical response");
    assert!(message.error().is_none());
    serde_json::from_str(&message.payload()).expect("the payload deserializes")
}

fn decode_untyped(json: &[u8]) -> Value {
    serde_json::from_slice(json).expect("JSON")
}

/// Encodes a response in the same way as the hub.
fn response_frame(dialect: Dialect) -> Vec<u8> {
    let json = serde_json::to_string(&batch()).expect("the batch serializes");
    let type_name = match dialect {
        Dialect::Plain => "normalize-res".to_owned(),
        Dialect::Pickle => hubbub_shared::legacy::persistent::classes::response_class(
            DEFAULT_MODULE_PREFIX,
            "Normalize",
        ),
    };
    let mut frame = Vec::new();
    push_response(
        dialect,
        &type_name,
        hubbub_shared::encoding::Payload::Json(&json),
        &mut frame,
    );
    assert!(
        decode_typed(dialect, &frame) == batch(),
        "the batch round-trips"
    );
    frame
}

fn untyped_json() -> Vec<u8> {
    serde_json::to_vec(&value()).expect("the value serializes")
}

const DIALECTS: [Dialect; 2] = [Dialect::Plain, Dialect::Pickle];

#[divan::bench(args = DIALECTS)]
fn encode_typed_message(bencher: Bencher<'_, '_>, dialect: Dialect) {
    let batch = batch();
    let mut out = Vec::new();
    bencher
        .counter(BytesCount::new(SIZE))
        .bench_local(|| encode_typed(dialect, black_box(&batch), &mut out));
}

#[divan::bench]
fn encode_untyped_value(bencher: Bencher<'_, '_>) {
    let value = value();
    let mut out = Vec::new();
    bencher
        .counter(BytesCount::new(SIZE))
        .bench_local(|| encode_untyped(black_box(&value), &mut out));
}

#[divan::bench(args = DIALECTS)]
fn decode_typed_message(bencher: Bencher<'_, '_>, dialect: Dialect) {
    let frame = response_frame(dialect);
    bencher
        .counter(BytesCount::new(SIZE))
        .bench_local(|| decode_typed(dialect, black_box(&frame)));
}

#[divan::bench]
fn decode_untyped_value(bencher: Bencher<'_, '_>) {
    let json = untyped_json();
    bencher
        .counter(BytesCount::new(SIZE))
        .bench_local(|| decode_untyped(black_box(&json)));
}

/// Returns the median run times of two closures, interleaved so that noise affects both equally.
/// The times include dropping the results.
fn medians<A, B>(
    mut first: impl FnMut() -> A,
    mut second: impl FnMut() -> B,
) -> (Duration, Duration) {
    let mut first_times = Vec::new();
    let mut second_times = Vec::new();
    for _ in 0..ROUNDS {
        let start = clock::now();
        drop(black_box(first()));
        let between = clock::now();
        drop(black_box(second()));
        first_times.push(between - start);
        second_times.push(clock::since(between));
    }
    first_times.sort_unstable();
    second_times.sort_unstable();
    (first_times[ROUNDS / 2], second_times[ROUNDS / 2])
}

fn print_ratios() {
    let batch = batch();
    let value = value();
    let json = untyped_json();
    println!(
        "a message of {} records, {} bytes of JSON; median of {ROUNDS}",
        batch.records.len(),
        json.len()
    );
    println!(
        "{:8} {:6} {:>10} {:>10} {:>7}",
        "dialect", "", "typed", "untyped", "ratio"
    );
    let mut worst: f64 = 0.0;
    let mut row = |dialect: Dialect, operation: &str, (typed, untyped): (Duration, Duration)| {
        let ratio = typed.as_secs_f64() / untyped.as_secs_f64();
        worst = worst.max(ratio);
        let dialect = format!("{dialect:?}").to_lowercase();
        let us = |time: Duration| format!("{:.0} µs", time.as_secs_f64() * 1e6);
        println!(
            "{dialect:8} {operation:6} {:>10} {:>10} {ratio:>7.2}",
            us(typed),
            us(untyped)
        );
    };
    for dialect in DIALECTS {
        let frame = response_frame(dialect);
        let mut typed_out = Vec::new();
        let mut untyped_out = Vec::new();
        let encode_times = medians(
            || encode_typed(dialect, &batch, &mut typed_out),
            || encode_untyped(&value, &mut untyped_out),
        );
        row(dialect, "encode", encode_times);
        row(
            dialect,
            "decode",
            medians(|| decode_typed(dialect, &frame), || decode_untyped(&json)),
        );
    }
    let verdict = if worst <= MAX_RATIO { "met" } else { "missed" };
    println!("target ratio of at most {MAX_RATIO} {verdict}: the worst ratio is {worst:.2}\n");
}

fn main() {
    // Skip the table when run as a test.
    if !std::env::args().any(|arg| arg == "--test") {
        print_ratios();
    }
    divan::main();
}
