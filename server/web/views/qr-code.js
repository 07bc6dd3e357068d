// Draws the reply to the `qr` command.

import { h } from "../lib/tree.js";

/** The light margin that scanners need around a QR code, in modules (ISO/IEC 18004). */
const QUIET_ZONE = 4;

/** @param {readonly string[]} rows In which `1` is a dark module. */
export function renderQrCode(rows) {
  const size = rows.length + 2 * QUIET_ZONE;
  const runs = rows.flatMap((row, y) =>
    [...row.matchAll(/1+/g)].map(
      ({ index, 0: { length } }) =>
        `M${index + QUIET_ZONE} ${y + QUIET_ZONE}h${length}v1h-${length}z`,
    ),
  );
  return h(
    "svg",
    { class: "qr-code", viewBox: `0 0 ${size} ${size}`, role: "img", "aria-label": "QR code" },
    h("path", { d: runs.join("") }),
  );
}
