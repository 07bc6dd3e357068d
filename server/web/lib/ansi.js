// Interprets the escape sequences in the output of terminal programs (ECMA-48).
//
// Colors are reduced to six hues and gray, for which the stylesheet has shades that are legible in
// both themes. A sender therefore cannot choose a combination that hides text.

/** @typedef {{ text: string, className: string }} Run `className` is empty for unstyled text. */
/**
 * @typedef {object} Style
 * @property {string} [color]
 * @property {string} [background]
 * @property {boolean} [bold]
 * @property {boolean} [dim]
 * @property {boolean} [italic]
 * @property {boolean} [underline]
 * @property {boolean} [inverse]
 */

export const ESCAPE = "\x1b";

/** The final byte is optional, because truncation can cut a sequence short. */
const SEQUENCE = new RegExp(
  [
    String.raw`\[(?<parameters>[0-?]*)[ -/]*(?<final>[@-~]?)`,
    // A control string, such as a window title or the target of a hyperlink.
    String.raw`[\]PX^_][^\x07\x1b\n]*(?:\x07|\x1b\\)`,
    "[ -/]*[0-~]",
  ]
    .map((source) => ESCAPE + source)
    .join("|"),
  "g",
);

/** By color number, whose bits are red, green and blue. White is the color of ordinary text. */
const HUES = ["gray", "red", "green", "yellow", "blue", "magenta", "cyan", ""];
/** Colors whose components differ by less than this, out of 255, count as gray. */
const MIN_CHROMA = 40;

/** @type {Record<number, Style>} */
const ATTRIBUTES = {
  1: { bold: true },
  2: { dim: true },
  3: { italic: true },
  4: { underline: true },
  7: { inverse: true },
  22: { bold: false, dim: false },
  23: { italic: false },
  24: { underline: false },
  27: { inverse: false },
  39: { color: "" },
  49: { background: "" },
};

/** @param {number[]} rgb */
function nearestHue(rgb) {
  const [min, max] = [Math.min(...rgb), Math.max(...rgb)];
  if (max - min < MIN_CHROMA) return max > 200 ? "" : "gray";
  return HUES[rgb.reduce((bits, value, bit) => bits | (Number(2 * value > min + max) << bit), 0)];
}

/**
 * Removes the arguments of a 256-color or RGB code from `codes`, and returns the hue.
 * @param {number[]} codes
 */
function takeExtendedColor(codes) {
  if (codes.shift() === 2) return nearestHue(codes.splice(0, 3));
  const index = codes.shift() ?? 0;
  if (index < 16) return HUES[index % 8];
  if (index >= 232) return "gray";
  return nearestHue([36, 6, 1].map((step) => (Math.floor((index - 16) / step) % 6) * 51));
}

/**
 * Returns the style after a Select Graphic Rendition sequence. Unknown codes are ignored.
 * @param {Style} previous
 * @param {string} parameters
 */
function applySgr(previous, parameters) {
  let style = { ...previous };
  // The colon form of an RGB color has an empty color space: `38:2::255:0:0`.
  const codes = parameters.replaceAll("::", ":").split(/[;:]/, 32).map(Number);
  for (let code = codes.shift(); code !== undefined; code = codes.shift()) {
    const group = Math.floor(code / 10);
    if (code === 0) style = {};
    else if (ATTRIBUTES[code]) Object.assign(style, ATTRIBUTES[code]);
    else if (code === 38) style.color = takeExtendedColor(codes);
    else if (code === 48) style.background = takeExtendedColor(codes);
    else if (code === 58) takeExtendedColor(codes);
    else if (group === 3 || group === 9) style.color = HUES[code % 10];
    else if (group === 4 || group === 10) style.background = HUES[code % 10];
  }
  return style;
}

/**
 * Text on a background is displayed in the background's hue, on a tint of it.
 * @param {Style} style
 */
function classOf({ color, background, bold, dim, italic, underline, inverse }) {
  const hue = (background !== "gray" && background) || color || (dim && "gray");
  const names = [
    hue,
    (background || inverse) && "filled",
    bold && "bold",
    italic && "italic",
    underline && "underline",
  ].filter(Boolean);
  return names.map((name) => `ansi-${name}`).join(" ");
}

/**
 * Removes all escape sequences.
 * @param {string} text
 */
export const stripAnsi = (text) => (text.includes(ESCAPE) ? text.replace(SEQUENCE, "") : text);

/**
 * Splits text into runs of one style, and removes all escape sequences.
 * @param {string} text
 */
export function parseAnsi(text) {
  /** @type {Run[]} */
  const runs = [];
  /** @type {Style} */
  let style = {};
  let start = 0;
  /** @param {number} end */
  const addRun = (end) => {
    if (end === start) return;
    const className = classOf(style);
    const last = runs.at(-1);
    if (last?.className === className) last.text += text.slice(start, end);
    else runs.push({ text: text.slice(start, end), className });
  };

  for (const match of text.matchAll(SEQUENCE)) {
    addRun(match.index);
    start = match.index + match[0].length;
    const { parameters = "", final } = match.groups ?? {};
    if (final === "m") style = applySgr(style, parameters);
  }
  addRun(text.length);
  return runs;
}
