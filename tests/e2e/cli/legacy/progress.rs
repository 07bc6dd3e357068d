//! Redrawing of progress bars in narrow terminals and after a resize.

use crate::cli::EXIT_SIGINT;
use hubbub_tests::process::binaries;
use hubbub_tests::terminal::Builder;
use hubbub_tests::{Terminal, hub, wait};
use std::path::Path;

/// Runs `hubbub` with `args` in a terminal that is `columns` wide.
fn start_narrow(columns: u16, args: &[&str]) -> Terminal {
    Builder::default()
        .args(args.iter().copied())
        .size(20, columns)
        .start()
}

/// Returns the number of progress bars on the screen.
fn count_bars(screen: &vt100::Screen) -> usize {
    screen
        .rows(0, screen.size().1.get())
        .filter(|row| row.contains("[#") || row.contains("[."))
        .count()
}

/// Waits for `times` redraws and asserts that none shows more than `max_bars` progress bars.
fn expect_redraws(terminal: &Terminal, times: u32, max_bars: usize) {
    let mut last_written = terminal.bytes_written();
    for _ in 0..times {
        let redraw = terminal.wait_for_view(wait::DEFAULT_TIMEOUT, |view| {
            let bars = count_bars(view.screen());
            (bars > max_bars || view.bytes_written() > last_written && bars > 0)
                .then_some((view.bytes_written(), bars))
        });
        let (written, bars) =
            redraw.unwrap_or_else(|| panic!("no redraw:\n{}", terminal.bordered_screen()));
        assert!(bars <= max_bars, "{}", terminal.screen());
        last_written = written;
    }
}

fn path_str(path: &Path) -> &str {
    path.to_str().unwrap()
}

#[test]
fn single_progress_bar_leaves_no_stale_rows() {
    let hub = hub::builder()
        .args(["--legacy", "fleet=127.0.0.1:0"])
        .start();
    let dir = tempfile::tempdir().unwrap();
    let addr = hub.legacy_addr("fleet").to_string();
    // Each full file prints a line. Large files leave pauses in the output even on a fast disk.
    let sizes = ["--runtime", "8", "--chunk-size", "10", "--file-size", "100"];
    let args = [
        &[
            "legacy",
            "fleet",
            "client",
            "--at",
            &addr,
            "--dir",
            path_str(dir.path()),
        ],
        &sizes[..],
    ]
    .concat();
    let terminal = start_narrow(40, &args);
    terminal.wait_for("the progress bar", |screen| {
        screen.contents().contains("%  ").then_some(())
    });
    expect_redraws(&terminal, 5, 1);
    terminal.resize(20, 25);
    terminal.wait_until_idle(std::time::Duration::from_millis(50));
    expect_redraws(&terminal, 5, 1);
    assert_eq!(terminal.exit_code(), 0, "{}", terminal.screen());
    assert_eq!(terminal.with_screen(count_bars), 0, "{}", terminal.screen());
}

#[test]
fn multiple_progress_bars_leave_no_stale_rows() {
    let dir = tempfile::tempdir().unwrap();
    let hubbubd = binaries::hubbubd();
    let path_args = [
        "--dir",
        path_str(dir.path()),
        "--hubbubd",
        path_str(&hubbubd),
    ];
    // The runtime is long enough that no client finishes before the key press, even on a slow
    // machine.
    let terminal = start_narrow(
        25,
        &[
            &["legacy", "fleet", "demo", "--runtime", "60"],
            &path_args[..],
        ]
        .concat(),
    );
    terminal.wait_for("three progress bars", |screen| {
        (count_bars(screen) == 3).then_some(())
    });
    expect_redraws(&terminal, 10, 3);
    // Ctrl-C makes the kernel discard unread output, so it must not arrive in the middle of a
    // redraw.
    terminal.wait_for("the cursor to be above the bars", |screen| {
        let below = screen.rows(0, 25).skip(screen.cursor_position().0.into());
        (below
            .filter(|row| row.contains("[#") || row.contains("[."))
            .count()
            == 3)
            .then_some(())
    });
    terminal.press("ctrl-c");
    assert_eq!(terminal.exit_code(), EXIT_SIGINT, "{}", terminal.screen());
    assert_eq!(terminal.with_screen(count_bars), 0, "{}", terminal.screen());
}
