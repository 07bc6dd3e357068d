//! Which rows of a scrollback are visible: the newest, or those up to a fixed row that stays in place when
//! messages arrive or the screen is resized. Pure.

use super::lay::{layout_entry, LayoutOptions, Row};
use super::scrollback::Scrollback;

/// What the last row of the view shows.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum ScrollPosition {
    /// The newest row there is.
    #[default]
    Newest,
    /// A row of an entry.
    Anchored {
        /// The entry.
        id: u64,
        /// How many of its rows are below the view.
        below: usize,
    },
}

/// A place as an index, which holds until the scrollback changes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Anchor {
    index: usize,
    below: usize,
}

impl ScrollPosition {
    /// Whether it follows what arrives.
    pub fn is_following(self) -> bool {
        self == ScrollPosition::Newest
    }

    /// How many entries are below the view.
    pub fn entries_below(self, scrollback: &Scrollback) -> usize {
        match self {
            ScrollPosition::Newest => 0,
            ScrollPosition::Anchored { id, .. } => {
                let last = scrollback.len().saturating_sub(1);
                last - scrollback.index_of(id).unwrap_or(0).min(last)
            }
        }
    }

    /// The rows of the view, from the top; fewer than `height` only when there are no more.
    pub fn visible_rows(self, scrollback: &Scrollback, options: &LayoutOptions<'_>, height: usize) -> Vec<Row> {
        let anchor = self.resolve(scrollback, options).and_then(|anchor| fill_viewport(anchor, scrollback, options, height));
        let Some(anchor) = anchor else { return Vec::new() };
        let mut visible: Vec<Row> = Vec::new();
        let mut hidden = anchor.below;
        for index in (0..=anchor.index).rev() {
            let mut entry_rows = rows_at(scrollback, index, options);
            entry_rows.truncate(entry_rows.len().saturating_sub(hidden));
            hidden = 0;
            visible.extend(entry_rows.into_iter().rev());
            if visible.len() >= height {
                break;
            }
        }
        visible.truncate(height);
        visible.reverse();
        visible
    }

    /// The place this many rows further up (down, if negative). The view stays full as long as there are
    /// rows.
    pub fn scrolled(self, up: isize, scrollback: &Scrollback, options: &LayoutOptions<'_>, height: usize) -> ScrollPosition {
        let Some(anchor) = self.resolve(scrollback, options) else { return ScrollPosition::Newest };
        let moved = match up {
            0.. => move_up(anchor, up.unsigned_abs(), scrollback, options),
            _ => move_down(anchor, up.unsigned_abs(), scrollback, options),
        };
        moved.and_then(|moved| fill_viewport(moved, scrollback, options, height)).map_or(ScrollPosition::Newest, |anchor| {
            let is_newest = anchor.index + 1 >= scrollback.len() && anchor.below == 0;
            match scrollback.get(anchor.index) {
                Some(entry) if !is_newest => ScrollPosition::Anchored { id: entry.id, below: anchor.below },
                _ => ScrollPosition::Newest,
            }
        })
    }

    /// The place that shows the oldest rows.
    pub fn oldest(scrollback: &Scrollback, options: &LayoutOptions<'_>, height: usize) -> ScrollPosition {
        match scrollback.get(0) {
            Some(entry) => ScrollPosition::Anchored { id: entry.id, below: 0 }.scrolled(0, scrollback, options, height),
            None => ScrollPosition::Newest,
        }
    }

    /// The place that shows an entry with some rows below it.
    pub fn showing(id: u64, scrollback: &Scrollback, options: &LayoutOptions<'_>, height: usize) -> ScrollPosition {
        let position = ScrollPosition::Anchored { id, below: 0 };
        position.scrolled(-isize::try_from(height / 3).unwrap_or(0), scrollback, options, height)
    }

    fn resolve(self, scrollback: &Scrollback, options: &LayoutOptions<'_>) -> Option<Anchor> {
        let last = scrollback.len().checked_sub(1)?;
        Some(match self {
            ScrollPosition::Newest => Anchor { index: last, below: 0 },
            ScrollPosition::Anchored { id, below } => {
                // The entry is gone: use the oldest that is left.
                let index = scrollback.index_of(id).unwrap_or(0);
                // At another width it may have fewer rows.
                let max_below = rows_at(scrollback, index, options).len().saturating_sub(1);
                Anchor { index, below: below.min(max_below) }
            }
        })
    }
}

fn rows_at(scrollback: &Scrollback, index: usize, options: &LayoutOptions<'_>) -> Vec<Row> {
    let previous = index.checked_sub(1).and_then(|previous| scrollback.get(previous));
    scrollback.get(index).map(|entry| layout_entry(entry, previous, options)).unwrap_or_default()
}

fn move_up(mut anchor: Anchor, mut up: usize, scrollback: &Scrollback, options: &LayoutOptions<'_>) -> Option<Anchor> {
    loop {
        let above = rows_at(scrollback, anchor.index, options).len().saturating_sub(anchor.below);
        if up < above {
            return Some(Anchor { below: anchor.below + up, ..anchor });
        }
        up -= above;
        match anchor.index.checked_sub(1) {
            Some(index) => anchor = Anchor { index, below: 0 },
            None => return Some(Anchor { index: 0, below: above.saturating_sub(1) + anchor.below }),
        }
    }
}

fn move_down(mut anchor: Anchor, mut down: usize, scrollback: &Scrollback, options: &LayoutOptions<'_>) -> Option<Anchor> {
    loop {
        if down <= anchor.below {
            return Some(Anchor { below: anchor.below - down, ..anchor });
        }
        down -= anchor.below;
        let index = anchor.index + 1;
        if index >= scrollback.len() {
            return Some(Anchor { below: 0, ..anchor });
        }
        anchor = Anchor { index, below: rows_at(scrollback, index, options).len() };
    }
}

/// The nearest spot from which the view is full.
fn fill_viewport(anchor: Anchor, scrollback: &Scrollback, options: &LayoutOptions<'_>, height: usize) -> Option<Anchor> {
    let mut available = rows_at(scrollback, anchor.index, options).len().saturating_sub(anchor.below);
    let mut index = anchor.index;
    while available < height && index > 0 {
        index -= 1;
        available += rows_at(scrollback, index, options).len();
    }
    match height.saturating_sub(available) {
        0 => Some(anchor),
        missing => move_down(anchor, missing, scrollback, options),
    }
}
