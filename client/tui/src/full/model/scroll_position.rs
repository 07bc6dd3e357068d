//! The scroll position, anchored to an entry so that it is stable when messages arrive or the
//! screen is resized.

use super::scrollback::Scrollback;
use crate::full::view::layout::{LayoutOptions, ScreenRow, layout_entry};

/// Identifies the bottom row of the viewport.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) enum ScrollPosition {
    /// The viewport follows the newest entry.
    #[default]
    Newest,
    /// The viewport ends inside a specific entry.
    Anchored {
        /// The entry's ID.
        id: u64,
        /// How many rows of that entry are hidden below the viewport.
        rows_below: usize,
    },
}

/// A [`ScrollPosition`] resolved to a scrollback index. Valid only until the scrollback changes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Anchor {
    index: usize,
    rows_below: usize,
}

impl ScrollPosition {
    /// Returns `true` if the viewport follows new messages.
    pub(crate) fn is_following(self) -> bool {
        self == ScrollPosition::Newest
    }

    /// Returns the number of entries below the viewport.
    pub(crate) fn entries_below(self, scrollback: &Scrollback) -> usize {
        match self {
            ScrollPosition::Newest => 0,
            ScrollPosition::Anchored { id, .. } => {
                let last = scrollback.len().saturating_sub(1);
                last - scrollback.index_of(id).unwrap_or(0).min(last)
            }
        }
    }

    /// Returns up to `height` visible rows, from top to bottom.
    pub(crate) fn visible_rows(
        self,
        scrollback: &Scrollback,
        options: &LayoutOptions<'_>,
        height: usize,
    ) -> Vec<ScreenRow> {
        let anchor = self
            .resolve(scrollback, options)
            .and_then(|anchor| fill_viewport(anchor, scrollback, options, height));
        let Some(anchor) = anchor else {
            return Vec::new();
        };
        let mut visible: Vec<ScreenRow> = Vec::new();
        let mut hidden = anchor.rows_below;
        for index in (0..=anchor.index).rev() {
            let mut entry_rows = layout_entry_at(scrollback, index, options);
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

    /// Returns the position after scrolling up by `rows_up` rows, or down if it is negative. The
    /// result is clamped so that the viewport stays filled.
    pub(crate) fn scrolled(
        self,
        rows_up: isize,
        scrollback: &Scrollback,
        options: &LayoutOptions<'_>,
        height: usize,
    ) -> ScrollPosition {
        let Some(anchor) = self.resolve(scrollback, options) else {
            return ScrollPosition::Newest;
        };
        let moved = match rows_up {
            0.. => move_up(anchor, rows_up.unsigned_abs(), scrollback, options),
            _ => move_down(anchor, rows_up.unsigned_abs(), scrollback, options),
        };
        moved
            .and_then(|moved| fill_viewport(moved, scrollback, options, height))
            .map_or(ScrollPosition::Newest, |anchor| {
                let is_newest = anchor.index + 1 >= scrollback.len() && anchor.rows_below == 0;
                match scrollback.get(anchor.index) {
                    Some(entry) if !is_newest => ScrollPosition::Anchored {
                        id: entry.id,
                        rows_below: anchor.rows_below,
                    },
                    _ => ScrollPosition::Newest,
                }
            })
    }

    /// Returns the position that shows the oldest rows.
    pub(crate) fn oldest(
        scrollback: &Scrollback,
        options: &LayoutOptions<'_>,
        height: usize,
    ) -> ScrollPosition {
        match scrollback.get(0) {
            Some(entry) => ScrollPosition::Anchored {
                id: entry.id,
                rows_below: 0,
            }
            .scrolled(0, scrollback, options, height),
            None => ScrollPosition::Newest,
        }
    }

    /// Returns a position in which entry `id` is visible, about a third of the way up from the
    /// bottom of the viewport.
    pub(crate) fn showing(
        id: u64,
        scrollback: &Scrollback,
        options: &LayoutOptions<'_>,
        height: usize,
    ) -> ScrollPosition {
        let position = ScrollPosition::Anchored { id, rows_below: 0 };
        position.scrolled(
            -isize::try_from(height / 3).unwrap_or(0),
            scrollback,
            options,
            height,
        )
    }

    /// Returns a position in which entry `id` starts a few rows below the top of the viewport.
    pub(crate) fn starting_at(
        id: u64,
        scrollback: &Scrollback,
        options: &LayoutOptions<'_>,
        height: usize,
    ) -> ScrollPosition {
        // The unread separator and the scroll indicator each take one of these rows.
        const CONTEXT_ROWS: usize = 4;
        let first_row = ScrollPosition::Anchored {
            id,
            rows_below: usize::MAX,
        };
        let rows_down = isize::try_from(height.saturating_sub(CONTEXT_ROWS + 1)).unwrap_or(0);
        first_row.scrolled(-rows_down, scrollback, options, height)
    }

    fn resolve(self, scrollback: &Scrollback, options: &LayoutOptions<'_>) -> Option<Anchor> {
        let last = scrollback.len().checked_sub(1)?;
        Some(match self {
            ScrollPosition::Newest => Anchor {
                index: last,
                rows_below: 0,
            },
            ScrollPosition::Anchored {
                id,
                rows_below: below,
            } => {
                // Fall back to the oldest entry if the anchor was evicted.
                let index = scrollback.index_of(id).unwrap_or(0);
                // The entry may have fewer rows after a resize.
                let max_below = layout_entry_at(scrollback, index, options)
                    .len()
                    .saturating_sub(1);
                Anchor {
                    index,
                    rows_below: below.min(max_below),
                }
            }
        })
    }
}

/// Lays out the entry at `index` and returns its rows.
fn layout_entry_at(
    scrollback: &Scrollback,
    index: usize,
    options: &LayoutOptions<'_>,
) -> Vec<ScreenRow> {
    let previous = index
        .checked_sub(1)
        .and_then(|previous| scrollback.get(previous));
    scrollback
        .get(index)
        .map(|entry| layout_entry(entry, previous, options))
        .unwrap_or_default()
}

fn move_up(
    mut anchor: Anchor,
    mut remaining_rows: usize,
    scrollback: &Scrollback,
    options: &LayoutOptions<'_>,
) -> Option<Anchor> {
    loop {
        let rows_above = layout_entry_at(scrollback, anchor.index, options)
            .len()
            .saturating_sub(anchor.rows_below);
        if remaining_rows < rows_above {
            return Some(Anchor {
                rows_below: anchor.rows_below + remaining_rows,
                ..anchor
            });
        }
        remaining_rows -= rows_above;
        match anchor.index.checked_sub(1) {
            Some(index) => {
                anchor = Anchor {
                    index,
                    rows_below: 0,
                }
            }
            None => {
                return Some(Anchor {
                    index: 0,
                    rows_below: rows_above.saturating_sub(1) + anchor.rows_below,
                });
            }
        }
    }
}

fn move_down(
    mut anchor: Anchor,
    mut remaining_rows: usize,
    scrollback: &Scrollback,
    options: &LayoutOptions<'_>,
) -> Option<Anchor> {
    loop {
        if remaining_rows <= anchor.rows_below {
            return Some(Anchor {
                rows_below: anchor.rows_below - remaining_rows,
                ..anchor
            });
        }
        remaining_rows -= anchor.rows_below;
        let index = anchor.index + 1;
        if index >= scrollback.len() {
            return Some(Anchor {
                rows_below: 0,
                ..anchor
            });
        }
        anchor = Anchor {
            index,
            rows_below: layout_entry_at(scrollback, index, options).len(),
        };
    }
}

/// Moves `anchor` down as far as necessary to fill a viewport of `height` rows.
fn fill_viewport(
    anchor: Anchor,
    scrollback: &Scrollback,
    options: &LayoutOptions<'_>,
    height: usize,
) -> Option<Anchor> {
    let mut available = layout_entry_at(scrollback, anchor.index, options)
        .len()
        .saturating_sub(anchor.rows_below);
    let mut index = anchor.index;
    while available < height && index > 0 {
        index -= 1;
        available += layout_entry_at(scrollback, index, options).len();
    }
    match height.saturating_sub(available) {
        0 => Some(anchor),
        missing => move_down(anchor, missing, scrollback, options),
    }
}
