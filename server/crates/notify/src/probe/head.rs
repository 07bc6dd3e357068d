//! Repairs the faults in a response's head that browsers tolerate, and for which hyper has no option.

const PROTOCOL: &[u8] = b"HTTP/1.";

/// Repairs the head at the start of `input`, whose last `new_len` bytes have just arrived. Returns
/// `false` if it needs more of the head.
pub(super) fn repair(input: &mut Vec<u8>, new_len: usize) -> bool {
    let start = &input[..input.len().min(PROTOCOL.len())];
    if !start.eq_ignore_ascii_case(&PROTOCOL[..start.len()]) {
        return true;
    }
    let ends_head = |end: &usize| {
        let head = &input[..*end];
        head.ends_with(b"\n\r\n") || head.ends_with(b"\n\n")
    };
    let Some(end) = (input.len() - new_len + 1..=input.len()).find(ends_head) else {
        return false;
    };

    let mut lines = input[..end - 1].split(|byte| *byte == b'\n');
    // hyper would refuse a version in lowercase, HTTP/1.0 with the `Transfer-Encoding` that simple
    // proxies pass on, and several spaces before the status.
    let mut head = b"HTTP/1.1 ".to_vec();
    let status = lines.next().and_then(|line| line.get(PROTOCOL.len() + 1..));
    head.extend(status.unwrap_or_default().trim_ascii());
    head.extend(b"\r\n");
    for line in lines.filter(|line| !is_invalid_length(line)) {
        let line = line.strip_suffix(b"\r").unwrap_or(line);
        // A carriage return alone counts as a space (RFC 9112, section 2.2).
        head.extend(
            line.iter()
                .map(|&byte| if byte == b'\r' { b' ' } else { byte }),
        );
        head.extend(b"\r\n");
    }
    input.splice(..end, head);
    true
}

/// Returns `true` for a `Content-Length` that is no number. The body then ends with the connection.
fn is_invalid_length(line: &[u8]) -> bool {
    const NAME: &[u8] = b"content-length:";
    line.split_at_checked(NAME.len())
        .is_some_and(|(name, value)| {
            let is_number = value.trim_ascii().first().is_some_and(u8::is_ascii_digit);
            name.eq_ignore_ascii_case(NAME) && !is_number
        })
}
