//! Snapshot testing of terminal screens.

use super::{Terminal, normalize};
use std::path::PathBuf;
use std::time::Duration;

/// How long the screen must be unchanged before a snapshot is written.
const SETTLE_TIME: Duration = Duration::from_millis(300);
/// The environment variable that rewrites the snapshots.
const UPDATE_VAR: &str = "UPDATE_SCREENS";

/// Asserts that the [normalized](normalize()) screen eventually matches the snapshot `NAME.txt`.
///
/// With `UPDATE_SCREENS=1`, overwrites the snapshot instead.
#[track_caller]
pub fn assert_screen(terminal: &Terminal, name: &str) {
    let path: PathBuf = [
        env!("CARGO_MANIFEST_DIR"),
        "e2e",
        "terminal",
        "screens",
        &format!("{name}.txt"),
    ]
    .iter()
    .collect();
    if std::env::var_os(UPDATE_VAR).is_some_and(|value| value != "0") {
        terminal.wait_until_idle(SETTLE_TIME);
        std::fs::create_dir_all(path.parent().expect("snapshot path has no parent"))
            .and_then(|()| std::fs::write(&path, normalize(&terminal.screen())))
            .unwrap_or_else(|e| panic!("{}: {e}", path.display()));
        return;
    }

    let expected = std::fs::read_to_string(&path)
        .unwrap_or_else(|e| panic!("{}: {e}; {UPDATE_VAR}=1 creates it", path.display()));
    let is_match =
        |screen: &vt100::Screen| (normalize(&screen_text(screen)) == expected).then_some(());
    if terminal
        .wait_for_within(crate::wait::DEFAULT_TIMEOUT, is_match)
        .is_none()
    {
        let actual = normalize(&terminal.screen());
        panic!("{}", diff(name, &expected, &actual));
    }
}

fn screen_text(screen: &vt100::Screen) -> String {
    super::screen::lines(screen).join("\n") + "\n"
}

/// Renders both screens, marking the lines that differ.
fn diff(name: &str, expected: &str, actual: &str) -> String {
    let expected: Vec<&str> = expected.lines().collect();
    let actual: Vec<&str> = actual.lines().collect();
    let marked = |lines: &[&str], other_lines: &[&str]| -> String {
        let mark = |row: usize| {
            if lines.get(row) == other_lines.get(row) {
                ' '
            } else {
                '>'
            }
        };
        lines
            .iter()
            .enumerate()
            .map(|(row, line)| format!("{}|{line}\n", mark(row)))
            .collect()
    };
    format!(
        "screen does not match {name}.txt; to accept it, run with {UPDATE_VAR}=1\n--- \
         expected\n{}--- actual\n{}---",
        marked(&expected, &actual),
        marked(&actual, &expected)
    )
}

#[cfg(test)]
mod tests {
    use super::diff;

    #[test]
    fn differing_lines_are_marked_in_both_screens() {
        let text = diff("x", "same\nold\n", "same\nnew\nmore\n");
        assert!(
            text.contains("--- expected\n |same\n>|old\n--- actual\n |same\n>|new\n>|more\n"),
            "{text}"
        );
    }
}
