//! Parses the lines sent by the test clients of the legacy fleet protocol.
//!
//! A line is a command, optionally followed by `:`-separated arguments. The coordinator checks that
//! the commands arrive in a valid order.

/// A valid line.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) enum FleetLine {
    /// `get_cid`: requests a client id.
    GetCid,
    /// `ready`: requests permission to run.
    Ready,
    /// `file_stats:CHUNK:FILE`, both in MB.
    FileStats { chunk_mb: f64, file_mb: f64 },
    /// `start`: the client has started writing its test files.
    Start,
    /// `hb`: a heartbeat.
    Heartbeat,
    /// `send_stats:CPU:MEM`, both in percent.
    Stats { cpu: f64, memory: f64 },
    /// `file_roll`: the client has completed a file.
    FileRoll,
    /// `done`: the client has finished.
    Done,
}

/// The minimum size in MB, since reports show three decimal places.
const MIN_MB: f64 = 0.001;
/// The maximum size in MB. Arbitrary, but anything larger is a mistake and too wide for the report.
const MAX_MB: f64 = 1e12;
/// The maximum percentage, equivalent to 100,000 fully loaded cores.
const MAX_PERCENT: f64 = 1e7;

impl FleetLine {
    /// Parses a line without its trailing newline. The error describes the expected form.
    pub(crate) fn parse(line: &[u8]) -> Result<FleetLine, &'static str> {
        let line = line.strip_suffix(b"\r").unwrap_or(line);
        let line = std::str::from_utf8(line).map_err(|_| "invalid UTF-8")?;
        let (command, arguments) = match line.split_once(':') {
            Some((command, arguments)) => (command, Some(arguments)),
            None => (line, None),
        };
        let without_arguments =
            |line| arguments.map_or(Ok(line), |_| Err("this command takes no arguments"));
        let two_arguments = || arguments.and_then(|arguments| arguments.split_once(':'));
        match command {
            "get_cid" => without_arguments(Self::GetCid),
            "ready" => without_arguments(Self::Ready),
            "start" => without_arguments(Self::Start),
            "hb" => without_arguments(Self::Heartbeat),
            "file_roll" => without_arguments(Self::FileRoll),
            "done" => without_arguments(Self::Done),
            "file_stats" => {
                let size = |text| parse_number(text).filter(|mb| (MIN_MB..=MAX_MB).contains(mb));
                two_arguments()
                    .and_then(|(chunk, file)| {
                        Some(Self::FileStats {
                            chunk_mb: size(chunk)?,
                            file_mb: size(file)?,
                        })
                    })
                    .ok_or("expected file_stats:CHUNK:FILE with sizes of at least 0.001 MB")
            }
            "send_stats" => {
                let percentage =
                    |text| parse_number(text).filter(|percent| *percent <= MAX_PERCENT);
                two_arguments()
                    .and_then(|(cpu, memory)| {
                        Some(Self::Stats {
                            cpu: percentage(cpu)?,
                            memory: percentage(memory)?,
                        })
                    })
                    .ok_or("expected send_stats:CPU:MEM with two percentages")
            }
            _ => Err(
                "expected one of get_cid, ready, file_stats, start, hb, send_stats, file_roll, \
                 done",
            ),
        }
    }
}

/// Parses a finite, non-negative decimal number such as `10`, `0.25` or `1e-05`.
fn parse_number(text: &str) -> Option<f64> {
    let is_decimal = text
        .bytes()
        .all(|b| b.is_ascii_digit() || b".eE+-".contains(&b));
    text.parse()
        .ok()
        .filter(|number: &f64| is_decimal && number.is_finite() && *number >= 0.0)
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn all_commands_are_parsed() {
        let table: [(&[u8], FleetLine); 11] = [
            (b"get_cid", FleetLine::GetCid),
            (b"ready", FleetLine::Ready),
            (b"ready\r", FleetLine::Ready),
            (
                b"file_stats:10:50",
                FleetLine::FileStats {
                    chunk_mb: 10.0,
                    file_mb: 50.0,
                },
            ),
            (
                b"file_stats:10.5:100.25",
                FleetLine::FileStats {
                    chunk_mb: 10.5,
                    file_mb: 100.25,
                },
            ),
            (b"start", FleetLine::Start),
            (b"hb", FleetLine::Heartbeat),
            (
                b"send_stats:12.5:0.1",
                FleetLine::Stats {
                    cpu: 12.5,
                    memory: 0.1,
                },
            ),
            (
                b"send_stats:0:1e-05",
                FleetLine::Stats {
                    cpu: 0.0,
                    memory: 1e-5,
                },
            ),
            (b"file_roll", FleetLine::FileRoll),
            (b"done", FleetLine::Done),
        ];
        for (line, expected) in table {
            assert_eq!(
                FleetLine::parse(line),
                Ok(expected),
                "{}",
                String::from_utf8_lossy(line)
            );
        }
    }

    #[test]
    fn errors_describe_expected_form() {
        let unknown: [&[u8]; 7] = [
            b"",
            b"GET_CID",
            b" hb",
            b"hb ",
            b"get_cid\0",
            b"set_cid:1",
            b"\r\r",
        ];
        for line in unknown {
            assert!(
                FleetLine::parse(line)
                    .is_err_and(|reason| reason.contains("expected one of get_cid")),
                "{line:?}"
            );
        }
        assert_eq!(FleetLine::parse(b"\xff\xfe"), Err("invalid UTF-8"));
        assert_eq!(
            FleetLine::parse(b"hb:1"),
            Err("this command takes no arguments")
        );
        assert_eq!(
            FleetLine::parse(b"done:"),
            Err("this command takes no arguments")
        );
        let sizes: [&[u8]; 9] = [
            b"file_stats",
            b"file_stats:10",
            b"file_stats:10:",
            b"file_stats:10:50:60",
            b"file_stats:0:50",
            b"file_stats:-1:50",
            b"file_stats:ten:50",
            b"file_stats:inf:50",
            b"file_stats:10:1e300",
        ];
        for line in sizes {
            assert!(
                FleetLine::parse(line)
                    .is_err_and(|reason| reason.contains("file_stats:CHUNK:FILE")),
                "{line:?}"
            );
        }
        for line in [
            &b"send_stats:1"[..],
            b"send_stats:nan:1",
            b"send_stats:1:-1",
            b"send_stats: 1:1",
        ] {
            assert!(
                FleetLine::parse(line).is_err_and(|reason| reason.contains("send_stats:CPU:MEM")),
                "{line:?}"
            );
        }
    }

    proptest! {
        #[test]
        fn parsing_never_panics(line in proptest::collection::vec(any::<u8>(), 0..40)) {
            let _ = FleetLine::parse(&line);
        }

        #[test]
        fn parsed_numbers_are_finite(cpu in "[0-9eE.+-]{1,12}", memory in "[0-9]{1,5}") {
            let line = format!("send_stats:{cpu}:{memory}");
            if let Ok(FleetLine::Stats { cpu, memory }) = FleetLine::parse(line.as_bytes()) {
                prop_assert!(cpu.is_finite() && cpu >= 0.0 && memory.is_finite());
            }
        }
    }
}
