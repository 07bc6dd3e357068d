//! Probes of pages that a browser shows, and what hostile ones may cost.

use super::probe::{SENDER, answering, check, error_of, flooding, plan, probe, run};
use super::server::{drip, listen, read_request, response};
use super::{LONG_TIMEOUT, sender};
use crate::probe::BodyNeed::{Nothing, Until, Whole};
use crate::probe::{Budget, CheckPlan, LocalError, MAX_BODY_BYTES, Prognosis};
use flate2::Compression;
use flate2::read::{DeflateEncoder, GzEncoder, ZlibEncoder};
use futures::FutureExt;
use std::io::{Read, Write};

const WORD: &[u8] = b"open";
/// [`WORD`] in an uncompressed block of Brotli, and in one of Zstandard.
const BROTLI: &[u8] = b"\x8b\x01\x80open\x03";
const ZSTD: &[u8] = b"\x28\xb5\x2f\xfd\x20\x04\x21\0\0open";

/// Starts a server whose page has these header `lines`, and ends with the connection.
fn page(lines: &str, body: &[u8]) -> String {
    let head = format!("HTTP/1.1 200 OK\r\n{lines}\r\n\r\n");
    format!("http://{}", answering([head.as_bytes(), body].concat()))
}

fn read_all(mut reader: impl Read) -> Vec<u8> {
    let mut bytes = Vec::new();
    reader.read_to_end(&mut bytes).expect("it reads memory");
    bytes
}

fn gzip(bytes: &[u8]) -> Vec<u8> {
    read_all(GzEncoder::new(bytes, Compression::fast()))
}

#[test]
fn odd_header_lines_are_tolerated() {
    let large = format!("Policy: {}", "x".repeat(200_000));
    let many = "A: b\r\n".repeat(500) + "C: d";
    for lines in [
        "Policy: a;\r\n\tb",
        "Policy: a;\n b",
        "A: b\nC: d",
        "Set-Cookie: a=\x01b",
        "Served By: web1",
        "A : b",
        " A: b",
        "no colon",
        "Content-Length: 4\r\nContent-Length: 4",
        &large,
        &many,
    ] {
        let outcome = check(&page(lines, WORD));
        assert_eq!(
            (outcome.error, &*outcome.body),
            (None, "open"),
            "{lines:.40}"
        );
    }
}

#[test]
fn chunks_are_read_as_browsers_read_them() {
    for (version, body) in [
        ("http/1.1", "4\r\nopen\r\n0\r\n\r\n"),
        ("HTTP/1.1", "1\no\n3\npen\n0\n\n"),
        // This version has no chunks, but simple proxies pass the header on.
        ("HTTP/1.0", "open"),
    ] {
        let head = format!("{version} 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n");
        let host = answering(head + body);
        assert_eq!(check(&format!("http://{host}")).body, "open", "{body:?}");
    }
}

#[test]
fn compressed_bodies_are_decoded() {
    let level = Compression::fast();
    let whole = gzip(WORD);
    for (coding, body) in [
        ("gzip", &*whole),
        ("X-GZIP", &whole[..whole.len() - 8]),
        ("deflate", &read_all(ZlibEncoder::new(WORD, level))),
        ("deflate", &read_all(DeflateEncoder::new(WORD, level))),
        ("br", BROTLI),
        ("zstd", ZSTD),
        ("br, gzip", &gzip(BROTLI)),
        ("identity", WORD),
        ("UTF-8", WORD),
    ] {
        let outcome = check(&page(&format!("Content-Encoding: {coding}"), body));
        assert_eq!((outcome.error, &*outcome.body), (None, "open"), "{coding}");
    }
    for coding in ["gzip", "br", "zstd"] {
        let line = format!("Content-Encoding: {coding}");
        assert_eq!(error_of(&page(&line, b"")), "", "{coding}");
        let error = error_of(&page(&line, b"<p>This is not compressed</p>"));
        assert_eq!(error, "The response cannot be decompressed", "{coding}");
    }
}

#[test]
fn a_bomb_is_read_up_to_the_limit() {
    for (size, is_cut) in [(MAX_BODY_BYTES, false), (MAX_BODY_BYTES + 1, true)] {
        let bomb = gzip(&gzip(&vec![b'x'; size]));
        let address = page("Content-Encoding: gzip, gzip", &bomb);
        let outcome = run(&sender(), &probe(&address, &[]), Whole);
        assert_eq!((outcome.error, outcome.is_body_cut), (None, is_cut));
        assert_eq!(outcome.body.len(), MAX_BODY_BYTES);
    }
}

#[test]
fn decompression_ends_at_the_deadline() -> Result<(), LocalError> {
    let empty_blocks = b"\x02\x08\x20\x80\x00".repeat(200_000);
    let inner = [&gzip(b"")[..10], &empty_blocks].concat();
    let address = page("Content-Encoding: gzip, gzip", &gzip(&inner));
    let timeout = std::time::Duration::from_millis(50);
    let outcome = sender().check_within(&probe(&address, &[]), &plan(Whole), timeout)?;
    assert!(
        outcome
            .error
            .is_some_and(|error| error.ends_with("within 0.05 seconds"))
    );
    Ok(())
}

#[test]
fn a_body_is_read_only_as_far_as_needed() {
    let start = "HTTP/1.1 200 OK\r\nContent-Type: text/html\r\n\r\n<p>open</p>";
    let endless = listen(move |stream| drip(stream, start));
    let endless = probe(&format!("http://{endless}"), &[]);
    assert_eq!(run(&SENDER, &endless, Nothing).error, None);
    let outcome = run(&SENDER, &endless, Until(vec!["xx".into(), "open".into()]));
    assert_eq!((outcome.error, outcome.is_body_cut), (None, false));
    assert!(outcome.body.starts_with("<p>open</p>xx"));

    // The server sends nothing after the first chunk.
    let quiet = listen(|mut stream| {
        read_request(&mut stream)?;
        stream.write_all(b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n4\r\nopen\r\n")?;
        stream.read(&mut [0]).map(drop)
    });
    let quiet = probe(&format!("http://{quiet}"), &[]);
    let outcome = run(&SENDER, &quiet, Until(vec!["open".into()]));
    assert_eq!((outcome.error, &*outcome.body), (None, "open"));
}

#[test]
fn cookies_follow_redirects_by_their_rules() {
    let host = listen(|mut stream| {
        let request = read_request(&mut stream)?;
        let head = match request.path.as_str() {
            "/" => {
                "302 Found\r\nLocation: /next\r\nSet-Cookie: session=new; Domain=shop.example\r\n\
                 Set-Cookie: gone=1\r\nSet-Cookie: narrow=1; Path=/admin\r\n\
                 Set-Cookie: foreign=1; Domain=other.example"
            }
            "/next" => "302 Found\r\nLocation: /end\r\nSet-Cookie: gone=; Max-Age=0",
            _ => "200 OK",
        };
        let cookie = request.headers.get("cookie").map_or("", String::as_str);
        stream.write_all(response(head, cookie).as_bytes())
    });
    let headers = ["Host: www.shop.example", "Cookie: session=old; key=k"];
    let first = probe(&format!("http://{host}"), &headers);
    assert_eq!(run(&SENDER, &first, Whole).body, "key=k; session=new");
    let later = probe(&format!("http://{host}/end"), &headers[..1]);
    assert_eq!(run(&SENDER, &later, Whole).body, "");
}

#[test]
fn an_expected_redirect_is_not_followed() -> Result<(), LocalError> {
    let second = answering(response("301 Moved\r\nLocation: app://open", "moved"));
    let first = answering(response(&format!("302 Found\r\nLocation: //{second}"), ""));
    let plan = CheckPlan {
        body: Whole,
        final_statuses: vec![301],
    };
    let outcome = SENDER.check(&probe(&format!("http://{first}"), &[]), &plan)?;
    assert_eq!((outcome.status, &*outcome.body), (Some(301), "moved"));
    Ok(())
}

#[test]
fn a_lack_of_memory_is_not_the_fault_of_the_target() {
    let sender = sender();
    let mut taken = sender.probe_budget.memory.share();
    assert!(taken.grow_to(64 << 20));
    let flood = flooding("HTTP/1.1 200 OK\r\n\r\n", "data");
    let flood = probe(&format!("http://{flood}"), &[]);
    let result = sender.check_within(&flood, &plan(Whole), LONG_TIMEOUT);
    assert!(matches!(result, Err(LocalError::NoMemory)));

    let small = probe(&page("A: b", &[b'x'; 200_000]), &[]);
    assert_eq!(run(&sender, &small, Whole).body.len(), 200_000);
    drop(taken);
    assert!(run(&sender, &flood, Whole).is_body_cut);
}

#[test]
fn hanging_targets_leave_permits_to_the_others() {
    let mut sender = sender();
    sender.probe_budget = Budget::new(32);
    let take_all = |prognosis| {
        let permits = std::iter::from_fn(|| sender.admit_check(prognosis).now_or_never());
        Vec::from_iter(permits)
    };
    let hanging = take_all(Prognosis::Hanging);
    let prompt = take_all(Prognosis::Prompt);
    assert_eq!((hanging.len(), prompt.len()), (21, 7));
    drop(hanging);
    assert_eq!(take_all(Prognosis::Prompt).len(), 21);
}
