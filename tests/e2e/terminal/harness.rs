//! Tests the features of the terminal emulator that the UI tests do not exercise.

use hubbub_tests::Terminal;

#[test]
fn emulator_responds_to_cursor_position_query() {
    // Move the cursor to row 3 and column 5, query its position, and print the response.
    let script = r"stty raw -echo; printf '\033[3;5H\033[6n'; head -c 6 | cat -v; sleep 20";
    let terminal = Terminal::builder()
        .program("sh")
        .args(["-c", script])
        .size(6, 30)
        .start();
    terminal.wait_for_text("^[[3;5R");
}
