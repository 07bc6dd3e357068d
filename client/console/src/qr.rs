//! Draws QR codes on a terminal.

/// The width of the light border in modules, as required by ISO/IEC 18004.
const QUIET_ZONE: usize = 4;
/// Black on white from the 256-color cube, which themes do not change. Many scanners cannot read
/// the inverted code that a dark theme would produce.
const COLORS: &str = "\x1b[38;5;16;48;5;231m";

/// Draws the rows of a `qr` reply with a quiet zone. Each character cell holds two modules, one
/// above the other, which makes them about square.
pub fn render(rows: &[String]) -> String {
    let is_dark = |x: usize, y: usize| {
        let row = y.checked_sub(QUIET_ZONE).and_then(|y| rows.get(y));
        let module = row.and_then(|row| row.as_bytes().get(x.checked_sub(QUIET_ZONE)?));
        module == Some(&b'1')
    };

    let size = rows.len() + 2 * QUIET_ZONE;
    let mut out = String::new();
    for y in (0..size).step_by(2) {
        out.push_str(COLORS);
        for x in 0..size {
            out.push(match (is_dark(x, y), is_dark(x, y + 1)) {
                (true, true) => '█',
                (true, false) => '▀',
                (false, true) => '▄',
                (false, false) => ' ',
            });
        }
        out.push_str("\x1b[0m\n");
    }
    out
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn modules_are_paired_inside_quiet_zone() {
        let line = |modules: &str| format!("{COLORS}    {modules}    \x1b[0m\n");
        assert_eq!(
            render(&["110", "101", "010"].map(String::from)),
            ["   ", "   ", "█▀▄", " ▀ ", "   ", "   "]
                .map(line)
                .concat()
        );
    }
}
