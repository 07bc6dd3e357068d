//! Colours: a style for each role, and a colour for each name. The terminal keeps its own background and text
//! colour, which are only known to be dark or light. Roles use only the 16 colours that users choose for
//! their terminal; names use the readable ones of the 256. Pure: the environment is an argument. It draws
//! nothing.

use hubbub_shared::notification::DEFAULT_PRIORITY;
use ratatui::style::{Color, Modifier, Style};

/// The configured theme.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum ThemeChoice {
    /// Follows the environment's background colour, or else dark.
    Auto,
    /// For a dark background.
    Dark,
    /// For a light background.
    Light,
    /// No colours.
    None,
}

/// The choices as they are written.
pub const CHOICES: &[(&str, ThemeChoice)] =
    &[("auto", ThemeChoice::Auto), ("dark", ThemeChoice::Dark), ("light", ThemeChoice::Light), ("none", ThemeChoice::None)];

/// Which colours names have.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum NamePalette {
    /// None: names are bold.
    Plain,
    /// The eight of the oldest terminals, some of them bold.
    Basic(&'static [(Color, Modifier)]),
    /// Of the 256.
    Indexed(&'static [u8]),
}

/// A style for each role.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Theme {
    /// What people say.
    pub text: Style,
    /// Less important text: hints, counts, folded parts.
    pub dim: Style,
    /// The time of a message, and day separators.
    pub time: Style,
    /// The user's name.
    pub own: Style,
    /// Notices of the hub.
    pub notice: Style,
    /// Messages that are missing.
    pub gap: Style,
    /// Errors.
    pub error: Style,
    /// Messages that mention the user.
    pub mention: Style,
    /// The current conversation in the list, and selected messages in copy mode.
    pub selected: Style,
    /// A conversation with unread messages.
    pub unread: Style,
    /// A conversation with unread mentions.
    pub mentioned: Style,
    /// A conversation that is muted.
    pub muted: Style,
    /// The bar with the topic.
    pub title: Style,
    /// Lines between the parts of the screen.
    pub border: Style,
    /// The status line.
    pub status: Style,
    /// The same while there is no connection.
    pub status_warning: Style,
    /// JSON: a key.
    pub json_key: Style,
    /// JSON: a string.
    pub json_string: Style,
    /// JSON: a number.
    pub json_number: Style,
    /// JSON: true, false, null.
    pub json_literal: Style,
    /// JSON: brackets, commas, colons.
    pub json_punctuation: Style,
    /// Matches of a search.
    pub search_match: Style,
    /// A popup.
    pub popup: Style,
    /// The selected item of a popup.
    pub popup_selected: Style,
    name_palette: NamePalette,
}

impl Theme {
    /// The looks for a choice and an environment: `NO_COLOR`, `TERM`, `COLORTERM`, `COLORFGBG`.
    pub fn new(choice: ThemeChoice, env: impl Fn(&str) -> Option<String>) -> Theme {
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

    /// The style of a message with this priority.
    pub fn priority(&self, priority: u8) -> Style {
        match priority {
            ..DEFAULT_PRIORITY => self.dim,
            DEFAULT_PRIORITY => self.text,
            4 => self.gap,
            _ => self.error,
        }
    }

    /// The style of a name. It is the same in every run and on every machine, and does not depend on case.
    pub fn name(&self, name: &str) -> Style {
        match self.name_palette {
            NamePalette::Plain => Style::new().add_modifier(Modifier::BOLD),
            NamePalette::Basic(colors) => {
                let (color, modifier) = colors[palette_index(name, colors.len())];
                Style::new().fg(color).add_modifier(modifier)
            }
            NamePalette::Indexed(colors) => Style::new().fg(Color::Indexed(colors[palette_index(name, colors.len())])),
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
            mentioned: bold.add_modifier(Modifier::UNDERLINED),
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

    /// Dim is a modifier and not the colour "bright black", which some palettes make the background.
    fn colored(light: bool, name_palette: NamePalette) -> Theme {
        let plain = Style::new();
        let bold = plain.add_modifier(Modifier::BOLD);
        let dim = plain.add_modifier(Modifier::DIM);
        let reversed = plain.add_modifier(Modifier::REVERSED);
        // The bright half cannot be read on white, and yellow and cyan neither.
        let on = |on_light, on_dark| plain.fg(if light { on_light } else { on_dark });
        // Where there are eight colours, bold makes them bright.
        let is_basic = matches!(name_palette, NamePalette::Basic(_));
        let white = if is_basic { Color::Gray } else { Color::White };
        let bright = |color, bright| plain.fg(if light || is_basic { color } else { bright });
        Theme {
            text: plain,
            dim,
            time: dim,
            own: bold,
            notice: on(Color::Blue, Color::Cyan),
            gap: on(Color::Magenta, Color::Yellow),
            error: bright(Color::Red, Color::LightRed).add_modifier(Modifier::BOLD),
            mention: plain.fg(white).bg(Color::Magenta).add_modifier(Modifier::BOLD),
            selected: reversed,
            unread: bold,
            mentioned: bright(Color::Magenta, Color::LightMagenta).add_modifier(Modifier::BOLD),
            muted: dim,
            title: plain.fg(white).bg(Color::Blue),
            border: dim,
            status: plain.fg(white).bg(Color::Blue),
            status_warning: plain.fg(white).bg(Color::Red).add_modifier(Modifier::BOLD),
            json_key: on(Color::Blue, Color::Cyan),
            json_string: plain.fg(Color::Green),
            json_number: bright(Color::Magenta, Color::LightMagenta),
            json_literal: on(Color::Red, Color::Yellow),
            json_punctuation: dim,
            search_match: plain.fg(Color::Black).bg(Color::Yellow),
            popup: plain,
            popup_selected: reversed,
            name_palette,
        }
    }
}

/// Whether `COLORFGBG` (`15;0`, `0;default;15`) tells of a light background.
fn is_light(variable: &str) -> bool {
    let background = variable.rsplit(';').next().and_then(|field| field.trim().parse::<u8>().ok());
    matches!(background, Some(7 | 9..=15))
}

/// Whether a terminal has the 256 colours.
fn supports_256_colors(term: &str, colorterm: &str) -> bool {
    // Terminals that do not say so in their name.
    const KNOWN: &[&str] = &["alacritty", "contour", "foot", "ghostty", "iterm", "kitty", "wezterm"];
    let is_known = || KNOWN.iter().any(|known| term.contains(known));
    !colorterm.is_empty() || term.contains("256color") || term.ends_with("-direct") || is_known()
}

/// A number below `length` for a name: 64-bit FNV-1a of the name in small letters, since names are
/// unique without regard to case.
fn palette_index(name: &str, length: usize) -> usize {
    const BASIS: u64 = 0xcbf2_9ce4_8422_2325;
    const PRIME: u64 = 0x0000_0100_0000_01b3;
    let step = |hash: u64, byte: u8| (hash ^ u64::from(byte.to_ascii_lowercase())).wrapping_mul(PRIME);
    let hash = name.bytes().fold(BASIS, step);
    // The low bits alone know little of the last letters' high bits.
    ((hash ^ (hash >> 32)) % length as u64) as usize
}

/// Names on dark: light colours of the 256, far apart, none near the greys of other text.
const ON_DARK: &[u8] = &[
    203, 208, 220, 148, 113, 78, 43, 45, 75, 111, 141, 177, 213, 205, 216, 180, 186, 117, //
];
/// Names on light: the dark ones.
const ON_LIGHT: &[u8] = &[
    124, 160, 130, 94, 64, 28, 22, 29, 30, 24, 25, 20, 57, 92, 127, 125, 161, 54, //
];
/// Names where there are eight colours: blue is too dark unless it is bold, which makes it bright.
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
/// The same on white, where the others cannot be read.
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
            variables.iter().find(|(name, _)| *name == key).map(|(_, value)| (*value).to_owned())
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
            mentioned,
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
            mentioned,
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

    /// The contrast of two luminances, from 1 to 21 (WCAG 2).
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

    /// A colour of the 6×6×6 cube, which has the same values in all terminals.
    fn rgb(index: u8) -> [u8; 3] {
        const LEVELS: [u8; 6] = [0, 95, 135, 175, 215, 255];
        assert!((16..232).contains(&index), "{index} is not of the cube");
        let offset = usize::from(index - 16);
        [LEVELS[offset / 36], LEVELS[offset / 6 % 6], LEVELS[offset % 6]]
    }

    #[test]
    fn name_colors_have_sufficient_contrast() {
        for (palette, background) in [(ON_DARK, 0.0), (ON_LIGHT, 1.0)] {
            assert!(palette.len() >= 12);
            assert_eq!(palette.iter().collect::<HashSet<_>>().len(), palette.len());
            for index in palette {
                let contrast = contrast(luminance(rgb(*index)), background);
                // WCAG asks for 3 at least; more, since few backgrounds are quite black or white.
                assert!(contrast >= 4.0, "{index}: {contrast:.2}");
            }
        }
    }

    #[test]
    fn name_color_is_stable() {
        let dark = theme_with(ThemeChoice::Dark, &[("TERM", "xterm-256color")]);
        assert_eq!(dark.name("bob"), dark.name("BOB"));
        // Golden: another hash would give everybody another colour.
        let golden = ["bob", "alice", "guest-1", "guest-2"].map(|name| palette_index(name, 1 << 16));
        assert_eq!(golden, [20045, 5052, 61776, 64889]);
    }

    #[test]
    fn names_are_distributed_evenly_over_palette() {
        let mut counts: HashMap<usize, usize> = HashMap::new();
        for n in 0..1800 {
            *counts.entry(palette_index(&format!("guest-{n}"), ON_DARK.len())).or_default() += 1;
        }
        assert_eq!(counts.len(), ON_DARK.len());
        assert!(counts.values().all(|count| (50..=200).contains(count)), "{counts:?}");
    }

    #[test]
    fn monochrome_theme_uses_no_colors() {
        for theme in [
            theme_with(ThemeChoice::None, &[("TERM", "xterm-256color")]),
            theme_with(ThemeChoice::Dark, &[("NO_COLOR", "1"), ("COLORTERM", "truecolor")]),
            theme_with(ThemeChoice::Auto, &[("TERM", "dumb")]),
        ] {
            assert!(styles(&theme).iter().all(|style| style.fg.is_none() && style.bg.is_none()));
            let distinct = [theme.text, theme.mention, theme.unread, theme.mentioned, theme.dim, theme.search_match];
            assert_eq!(distinct.iter().collect::<HashSet<_>>().len(), distinct.len());
        }
        let empty = theme_with(ThemeChoice::Dark, &[("NO_COLOR", ""), ("TERM", "xterm")]);
        assert!(empty.error.fg.is_some(), "an empty NO_COLOR does not count");
    }

    #[test]
    fn auto_theme_follows_colorfgbg() {
        let auto = |value| theme_with(ThemeChoice::Auto, &[("TERM", "xterm-256color"), ("COLORFGBG", value)]);
        let dark = theme_with(ThemeChoice::Dark, &[("TERM", "xterm-256color")]);
        let light = theme_with(ThemeChoice::Light, &[("TERM", "xterm-256color")]);
        assert_ne!(dark, light);
        for value in ["0;15", "0;default;15", "0;7", "0;9", "0; 15"] {
            assert_eq!(auto(value), light, "{value}");
        }
        for value in ["", "15;0", "15;default", "7;8", "0;16", "15;", "x"] {
            assert_eq!(auto(value), dark, "{value}");
        }
        assert_eq!(theme_with(ThemeChoice::Dark, &[("TERM", "xterm-256color"), ("COLORFGBG", "0;15")]), dark);
    }

    #[test]
    fn basic_terminals_use_eight_colors() {
        let is_indexed = |style: &Style| matches!(style.fg, Some(Color::Indexed(_)));
        const EIGHT: [Color; 8] = {
            use Color::{Black, Blue, Cyan, Gray, Green, Magenta, Red, Yellow};
            [Black, Red, Green, Yellow, Blue, Magenta, Cyan, Gray]
        };
        let is_basic = |style: &Style| style.fg.iter().chain(&style.bg).all(|color| EIGHT.contains(color));
        for variables in [&[("TERM", "linux")][..], &[("TERM", "xterm")], &[]] {
            assert!(styles(&theme_with(ThemeChoice::Auto, variables)).iter().all(is_basic), "{variables:?}");
        }
        for variables in
            [[("TERM", "tmux-256color")], [("TERM", "xterm-kitty")], [("COLORTERM", "truecolor")]]
        {
            assert!(is_indexed(&theme_with(ThemeChoice::Auto, &variables).name("bob")), "{variables:?}");
        }
        // Only the 16 in the roles, and no role sets the background of plain text.
        let theme = theme_with(ThemeChoice::Light, &[("TERM", "xterm-256color")]);
        assert_eq!((theme.text, theme.popup), (Style::new(), Style::new()));
    }
}
