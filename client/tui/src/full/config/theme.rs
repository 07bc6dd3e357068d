//! Color themes: a style for each interface element and a color for each user name.
//!
//! The terminal's default foreground and background are left unchanged. Interface elements use only
//! the 16 ANSI colors, which users can customize. User names are colored from the 256-color
//! palette, restricted to the colors that are easy to read.

use hubbub_shared::message::notification::DEFAULT_PRIORITY;
use ratatui::style::{Color, Modifier, Style};

/// The value of the `theme` setting.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) enum ThemeChoice {
    /// Light if `COLORFGBG` indicates a light background, otherwise dark.
    Auto,
    /// For a dark background.
    Dark,
    /// For a light background.
    Light,
    /// No colors.
    None,
}

/// The name of each choice in the configuration file.
pub(crate) const CHOICES: &[(&str, ThemeChoice)] = &[
    ("auto", ThemeChoice::Auto),
    ("dark", ThemeChoice::Dark),
    ("light", ThemeChoice::Light),
    ("none", ThemeChoice::None),
];

/// The colors available for user names.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum NamePalette {
    /// No colors; names are bold.
    Plain,
    /// The eight basic colors, combined with bold or underline to provide more variants.
    Basic(&'static [(Color, Modifier)]),
    /// Indices into the 256-color palette.
    Indexed(&'static [u8]),
}

/// The style of each interface element.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Theme {
    /// Message text.
    pub text: Style,
    /// Secondary text, such as usage tips and counts.
    pub dim: Style,
    /// Timestamps.
    pub time: Style,
    /// The user's own name.
    pub own: Style,
    pub notice: Style,
    /// Markers for missing messages. Also used for messages of priority 4 (high).
    pub gap: Style,
    pub error: Style,
    /// Messages that mention the user.
    pub mention: Style,
    /// The active conversation in the list, and the selection in copy mode.
    pub selected: Style,
    /// A conversation with unread messages.
    pub unread: Style,
    /// A conversation with unread mentions.
    pub unread_mention: Style,
    /// A muted conversation.
    pub muted: Style,
    /// The title bar.
    pub title: Style,
    /// Pane borders.
    pub border: Style,
    /// The status line.
    pub status: Style,
    /// Connection warnings in the status line.
    pub status_warning: Style,
    pub json_key: Style,
    pub json_string: Style,
    pub json_number: Style,
    /// `true`, `false` and `null`.
    pub json_literal: Style,
    pub json_punctuation: Style,
    pub search_match: Style,
    pub popup: Style,
    /// The selected item of a popup.
    pub popup_selected: Style,
    name_palette: NamePalette,
}

impl Theme {
    /// Builds the theme for `choice`, reading `NO_COLOR`, `TERM`, `COLORTERM` and `COLORFGBG`
    /// through `env`.
    pub(crate) fn new(choice: ThemeChoice, env: impl Fn(&str) -> Option<String>) -> Theme {
        let var = |key| env(key).unwrap_or_default();
        let term = var("TERM").to_ascii_lowercase();
        if choice == ThemeChoice::None || !var("NO_COLOR").is_empty() || term == "dumb" {
            return Theme::monochrome();
        }

        let light = match choice {
            ThemeChoice::Light => true,
            ThemeChoice::Auto => is_light(&var("COLORFGBG")),
            ThemeChoice::Dark | ThemeChoice::None => false,
        };
        let name_palette = match (supports_256_colors(&term, &var("COLORTERM")), light) {
            (true, false) => NamePalette::Indexed(ON_DARK),
            (true, true) => NamePalette::Indexed(ON_LIGHT),
            (false, false) => NamePalette::Basic(BASIC_ON_DARK),
            (false, true) => NamePalette::Basic(BASIC_ON_LIGHT),
        };
        Theme::colored(light, name_palette)
    }

    /// Returns the style for messages of this notification priority, from 1 (lowest) to 5.
    pub(crate) fn priority(&self, priority: u8) -> Style {
        match priority {
            ..DEFAULT_PRIORITY => self.dim,
            DEFAULT_PRIORITY => self.text,
            4 => self.gap,
            _ => self.error,
        }
    }

    /// Returns the style for a user name. It is case-insensitive and stable across sessions and
    /// machines.
    pub(crate) fn name(&self, name: &str) -> Style {
        match self.name_palette {
            NamePalette::Plain => Style::new().add_modifier(Modifier::BOLD),
            NamePalette::Basic(colors) => {
                let (color, modifier) = colors[palette_index(name, colors.len())];
                Style::new().fg(color).add_modifier(modifier)
            }
            NamePalette::Indexed(colors) => {
                Style::new().fg(Color::Indexed(colors[palette_index(name, colors.len())]))
            }
        }
    }

    fn monochrome() -> Theme {
        let plain = Style::new();
        let bold = plain.add_modifier(Modifier::BOLD);
        let dim = plain.add_modifier(Modifier::DIM);
        let reversed = plain.add_modifier(Modifier::REVERSED);
        Theme {
            text: plain,
            dim,
            time: dim,
            own: bold.add_modifier(Modifier::UNDERLINED),
            notice: dim,
            gap: bold,
            error: bold,
            mention: reversed,
            selected: reversed,
            unread: bold,
            unread_mention: bold.add_modifier(Modifier::UNDERLINED),
            muted: dim,
            title: reversed,
            border: dim,
            status: reversed,
            status_warning: reversed.add_modifier(Modifier::BOLD),
            json_key: bold,
            json_string: plain,
            json_number: plain,
            json_literal: plain,
            json_punctuation: dim,
            search_match: reversed.add_modifier(Modifier::UNDERLINED),
            popup: plain,
            popup_selected: reversed,
            name_palette: NamePalette::Plain,
        }
    }

    /// Builds a theme with colors. Secondary text uses the DIM modifier rather than "bright black",
    /// which some palettes make equal to the background.
    fn colored(light: bool, name_palette: NamePalette) -> Theme {
        let plain = Style::new();
        let bold = plain.add_modifier(Modifier::BOLD);
        // Bright colors, yellow and cyan are unreadable on white.
        let by_background = |on_light, on_dark| plain.fg(if light { on_light } else { on_dark });
        // Eight-color terminals have no bright colors, but render bold as bright.
        let is_basic = matches!(name_palette, NamePalette::Basic(_));
        let white = if is_basic { Color::Gray } else { Color::White };
        let bright_if_readable = |color, bright_variant| {
            plain.fg(if light || is_basic {
                color
            } else {
                bright_variant
            })
        };
        Theme {
            own: bold,
            notice: by_background(Color::Blue, Color::Cyan),
            gap: by_background(Color::Magenta, Color::Yellow),
            error: bright_if_readable(Color::Red, Color::LightRed).add_modifier(Modifier::BOLD),
            mention: plain
                .fg(white)
                .bg(Color::Magenta)
                .add_modifier(Modifier::BOLD),
            unread_mention: bright_if_readable(Color::Magenta, Color::LightMagenta)
                .add_modifier(Modifier::BOLD),
            title: plain.fg(white).bg(Color::Blue),
            status: plain.fg(white).bg(Color::Blue),
            status_warning: plain.fg(white).bg(Color::Red).add_modifier(Modifier::BOLD),
            json_key: by_background(Color::Blue, Color::Cyan),
            json_string: plain.fg(Color::Green),
            json_number: bright_if_readable(Color::Magenta, Color::LightMagenta),
            json_literal: by_background(Color::Red, Color::Yellow),
            search_match: plain.fg(Color::Black).bg(Color::Yellow),
            name_palette,
            ..Theme::monochrome()
        }
    }
}

/// Returns `true` if a `COLORFGBG` value, such as `0;15` or `0;default;15`, indicates a light
/// background.
fn is_light(variable: &str) -> bool {
    let background = variable
        .rsplit(';')
        .next()
        .and_then(|field| field.trim().parse::<u8>().ok());
    matches!(background, Some(7 | 9..=15))
}

/// Returns `true` if the terminal supports 256 colors.
fn supports_256_colors(term: &str, colorterm: &str) -> bool {
    // Terminals that support 256 colors without advertising it in `TERM`.
    const KNOWN: &[&str] = &[
        "alacritty",
        "contour",
        "foot",
        "ghostty",
        "iterm",
        "kitty",
        "wezterm",
    ];
    let is_known = || KNOWN.iter().any(|known| term.contains(known));
    !colorterm.is_empty() || term.contains("256color") || term.ends_with("-direct") || is_known()
}

/// Maps `name` to an index below `length`, using the 64-bit FNV-1a hash of its ASCII lowercase
/// form.
fn palette_index(name: &str, length: usize) -> usize {
    const BASIS: u64 = 0xcbf2_9ce4_8422_2325;
    const PRIME: u64 = 0x0000_0100_0000_01b3;
    let step =
        |hash: u64, byte: u8| (hash ^ u64::from(byte.to_ascii_lowercase())).wrapping_mul(PRIME);
    let hash = name.bytes().fold(BASIS, step);
    // XOR the high 32 bits into the low ones, because FNV's low bits do not depend on the high bits
    // of the input bytes.
    ((hash ^ (hash >> 32)) % length as u64) as usize
}

/// Name colors for dark backgrounds: light, well separated, and distinct from gray text.
const ON_DARK: &[u8] = &[
    203, 208, 220, 148, 113, 78, 43, 45, 75, 111, 141, 177, 213, 205, 216, 180, 186, 117, //
];
/// Name colors for light backgrounds.
const ON_LIGHT: &[u8] = &[
    124, 160, 130, 94, 64, 28, 22, 29, 30, 24, 25, 20, 57, 92, 127, 125, 161, 54, //
];
/// Name colors for eight-color terminals with a dark background. Blue is readable only in bold.
const BASIC_ON_DARK: &[(Color, Modifier)] = &[
    (Color::Red, Modifier::BOLD),
    (Color::Green, Modifier::empty()),
    (Color::Green, Modifier::BOLD),
    (Color::Yellow, Modifier::empty()),
    (Color::Yellow, Modifier::BOLD),
    (Color::Blue, Modifier::BOLD),
    (Color::Magenta, Modifier::empty()),
    (Color::Magenta, Modifier::BOLD),
    (Color::Cyan, Modifier::empty()),
    (Color::Cyan, Modifier::BOLD),
];
/// Name colors for eight-color terminals with a light background, on which only red, blue and
/// magenta are readable.
const BASIC_ON_LIGHT: &[(Color, Modifier)] = &[
    (Color::Red, Modifier::empty()),
    (Color::Blue, Modifier::empty()),
    (Color::Magenta, Modifier::empty()),
    (Color::Red, Modifier::UNDERLINED),
    (Color::Blue, Modifier::UNDERLINED),
    (Color::Magenta, Modifier::UNDERLINED),
];

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::{HashMap, HashSet};

    fn theme_with(choice: ThemeChoice, variables: &[(&str, &str)]) -> Theme {
        Theme::new(choice, |key| {
            variables
                .iter()
                .find(|(name, _)| *name == key)
                .map(|(_, value)| (*value).to_owned())
        })
    }

    fn styles(theme: &Theme) -> Vec<Style> {
        let Theme {
            text,
            dim,
            time,
            own,
            notice,
            gap,
            error,
            mention,
            selected,
            unread,
            unread_mention,
            muted,
            title,
            border,
            status,
            status_warning,
            json_key,
            json_string,
            json_number,
            json_literal,
            json_punctuation,
            search_match,
            popup,
            popup_selected,
            name_palette: _,
        } = theme.clone();
        let mut all = vec![
            text,
            dim,
            time,
            own,
            notice,
            gap,
            error,
            mention,
            selected,
            unread,
            unread_mention,
            muted,
            title,
            border,
            status,
            status_warning,
            json_key,
            json_string,
            json_number,
            json_literal,
            json_punctuation,
            search_match,
            popup,
            popup_selected,
        ];
        all.extend((0..100).map(|n| theme.name(&format!("client-{n}"))));
        all
    }

    /// Returns the contrast ratio of two luminances, from 1 to 21 (WCAG 2).
    fn contrast(one: f64, other: f64) -> f64 {
        (one.max(other) + 0.05) / (one.min(other) + 0.05)
    }

    fn luminance(rgb: [u8; 3]) -> f64 {
        let channel = |value: u8| match f64::from(value) / 255.0 {
            part if part <= 0.04045 => part / 12.92,
            part => ((part + 0.055) / 1.055).powf(2.4),
        };
        0.2126 * channel(rgb[0]) + 0.7152 * channel(rgb[1]) + 0.0722 * channel(rgb[2])
    }

    /// Returns the RGB value of a color in the 6×6×6 cube, which is the same in all terminals.
    fn rgb(index: u8) -> [u8; 3] {
        const LEVELS: [u8; 6] = [0, 95, 135, 175, 215, 255];
        assert!(
            (16..232).contains(&index),
            "{index} is outside the color cube"
        );
        let offset = usize::from(index - 16);
        [
            LEVELS[offset / 36],
            LEVELS[offset / 6 % 6],
            LEVELS[offset % 6],
        ]
    }

    #[test]
    fn name_colors_have_sufficient_contrast() {
        for (palette, background) in [(ON_DARK, 0.0), (ON_LIGHT, 1.0)] {
            assert!(palette.len() >= 12);
            assert_eq!(palette.iter().collect::<HashSet<_>>().len(), palette.len());
            for index in palette {
                let contrast = contrast(luminance(rgb(*index)), background);
                // WCAG requires at least 3. Add a margin, because few backgrounds are pure black or
                // white.
                assert!(contrast >= 4.0, "{index}: {contrast:.2}");
            }
        }
    }

    #[test]
    fn name_color_is_stable() {
        let dark = theme_with(ThemeChoice::Dark, &[("TERM", "xterm-256color")]);
        assert_eq!(dark.name("bob"), dark.name("BOB"));
        // Changing the hash would change every user's color.
        let golden =
            ["bob", "alice", "guest-1", "guest-2"].map(|name| palette_index(name, 1 << 16));
        assert_eq!(golden, [20045, 5052, 61776, 64889]);
    }

    #[test]
    fn names_are_distributed_evenly_over_palette() {
        let mut counts: HashMap<usize, usize> = HashMap::new();
        for n in 0..1800 {
            *counts
                .entry(palette_index(&format!("guest-{n}"), ON_DARK.len()))
                .or_default() += 1;
        }
        assert_eq!(counts.len(), ON_DARK.len());
        assert!(
            counts.values().all(|count| (50..=200).contains(count)),
            "{counts:?}"
        );
    }

    #[test]
    fn monochrome_theme_uses_no_colors() {
        for theme in [
            theme_with(ThemeChoice::None, &[("TERM", "xterm-256color")]),
            theme_with(
                ThemeChoice::Dark,
                &[("NO_COLOR", "1"), ("COLORTERM", "truecolor")],
            ),
            theme_with(ThemeChoice::Auto, &[("TERM", "dumb")]),
        ] {
            assert!(
                styles(&theme)
                    .iter()
                    .all(|style| style.fg.is_none() && style.bg.is_none())
            );
            let distinct = [
                theme.text,
                theme.mention,
                theme.unread,
                theme.unread_mention,
                theme.dim,
                theme.search_match,
            ];
            assert_eq!(
                distinct.iter().collect::<HashSet<_>>().len(),
                distinct.len()
            );
        }
        let empty = theme_with(ThemeChoice::Dark, &[("NO_COLOR", ""), ("TERM", "xterm")]);
        assert!(empty.error.fg.is_some(), "an empty NO_COLOR is ignored");
    }

    #[test]
    fn auto_theme_follows_colorfgbg() {
        let auto = |value| {
            theme_with(
                ThemeChoice::Auto,
                &[("TERM", "xterm-256color"), ("COLORFGBG", value)],
            )
        };
        let dark = theme_with(ThemeChoice::Dark, &[("TERM", "xterm-256color")]);
        let light = theme_with(ThemeChoice::Light, &[("TERM", "xterm-256color")]);
        assert_ne!(dark, light);
        for value in ["0;15", "0;default;15", "0;7", "0;9", "0; 15"] {
            assert_eq!(auto(value), light, "{value}");
        }
        for value in ["", "15;0", "15;default", "7;8", "0;16", "15;", "x"] {
            assert_eq!(auto(value), dark, "{value}");
        }
        assert_eq!(
            theme_with(
                ThemeChoice::Dark,
                &[("TERM", "xterm-256color"), ("COLORFGBG", "0;15")]
            ),
            dark
        );
    }

    #[test]
    fn basic_terminals_use_eight_colors() {
        let is_indexed = |style: &Style| matches!(style.fg, Some(Color::Indexed(_)));
        const EIGHT: [Color; 8] = {
            use Color::{Black, Blue, Cyan, Gray, Green, Magenta, Red, Yellow};
            [Black, Red, Green, Yellow, Blue, Magenta, Cyan, Gray]
        };
        let is_basic = |style: &Style| {
            style
                .fg
                .iter()
                .chain(&style.bg)
                .all(|color| EIGHT.contains(color))
        };
        for variables in [&[("TERM", "linux")][..], &[("TERM", "xterm")], &[]] {
            assert!(
                styles(&theme_with(ThemeChoice::Auto, variables))
                    .iter()
                    .all(is_basic),
                "{variables:?}"
            );
        }
        for variables in [
            [("TERM", "tmux-256color")],
            [("TERM", "xterm-kitty")],
            [("COLORTERM", "truecolor")],
        ] {
            assert!(
                is_indexed(&theme_with(ThemeChoice::Auto, &variables).name("bob")),
                "{variables:?}"
            );
        }
        // Plain text and popups keep the terminal's default colors.
        let theme = theme_with(ThemeChoice::Light, &[("TERM", "xterm-256color")]);
        assert_eq!((theme.text, theme.popup), (Style::new(), Style::new()));
    }
}
