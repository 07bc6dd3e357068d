//! Repairs the faults in a response's head that browsers tolerate, and for which hyper has no option.

const PROTOCOL: &[u8] = b"HTTP/1.";

/// What follows the head at the start of an input.
pub(super) enum Head {
    /// The head has not ended yet.
    Partial,
    /// A chunked body, which starts at this index.
    Chunked(usize),
    /// Anything else, which is left to hyper.
    Other,
}

/// Repairs the head at the start of `input`, whose last `new_len` bytes have just arrived.
pub(super) fn repair(input: &mut Vec<u8>, new_len: usize) -> Head {
    let start = &input[..input.len().min(PROTOCOL.len())];
    if !start.eq_ignore_ascii_case(&PROTOCOL[..start.len()]) {
        return Head::Other;
    }
    let ends_head = |end: &usize| {
        let head = &input[..*end];
        head.ends_with(b"\n\r\n") || head.ends_with(b"\n\n")
    };
    let Some(end) = (input.len() - new_len + 1..=input.len()).find(ends_head) else {
        return Head::Partial;
    };

    let has_chunking = input[PROTOCOL.len()] != b'0';
    let mut is_chunked = false;
    let mut lines = input[..end - 1].split(|byte| *byte == b'\n');
    // hyper would refuse a version in lowercase, and several spaces before the status.
    let mut head = b"HTTP/1.1 ".to_vec();
    let status = lines.next().and_then(|line| line.get(PROTOCOL.len() + 1..));
    head.extend(status.unwrap_or_default().trim_ascii());
    head.extend(b"\r\n");
    for line in lines {
        // Without its framing, a body ends with the connection.
        if let Some(coding) = value_of(line, b"transfer-encoding:") {
            if !has_chunking {
                continue;
            }
            is_chunked = coding.eq_ignore_ascii_case(b"chunked");
        }
        let length = value_of(line, b"content-length:");
        if length.is_some_and(|length| !length.first().is_some_and(u8::is_ascii_digit)) {
            continue;
        }
        let line = line.strip_suffix(b"\r").unwrap_or(line);
        // A carriage return alone counts as a space (RFC 9112, section 2.2).
        head.extend(
            line.iter()
                .map(|&byte| if byte == b'\r' { b' ' } else { byte }),
        );
        head.extend(b"\r\n");
    }
    let body_start = head.len();
    input.splice(..end, head);
    if is_chunked {
        Head::Chunked(body_start)
    } else {
        Head::Other
    }
}

/// Returns the value of a header line that starts with `name`, in any case.
fn value_of<'a>(line: &'a [u8], name: &[u8]) -> Option<&'a [u8]> {
    let (start, value) = line.split_at_checked(name.len())?;
    start.eq_ignore_ascii_case(name).then(|| value.trim_ascii())
}
