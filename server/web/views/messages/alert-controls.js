// The state of the alert that a message belongs to, and the buttons that change it.

/** @import { Actions } from "../../core/app.js" */
/** @import { AlertState } from "../../lib/sanitize.js" */

import { alertUrl } from "../../core/names.js";
import { el, toNodes } from "../../lib/dom.js";
import { errorMessage, pluralize } from "../../lib/format.js";
import { ALERT_BADGES } from "../delivery/descriptions.js";
import { renderBadge } from "../delivery/parts.js";

/**
 * @param {{ id: number, channel: string, count: number, state: AlertState }} alert
 * @param {Actions["delivery"]} delivery
 */
export function renderAlertControls(alert, delivery) {
  const { id, count, state } = alert;
  const status = el("output", { class: "error" });
  /**
   * @param {string} label
   * @param {() => Promise<void>} run
   */
  const button = (label, run) => {
    const onclick = () => {
      status.replaceChildren();
      run().catch((error) => status.replaceChildren(...toNodes([errorMessage(error)])));
    };
    return el("button", { class: "button", onclick }, label);
  };
  return el(
    "div",
    { class: "actions alert-controls" },
    renderBadge(ALERT_BADGES[state]),
    state === "open" && button("Acknowledge", () => delivery.acknowledge(alert)),
    state !== "resolved" && button("Resolve", () => delivery.resolve(alert)),
    el("a", { href: alertUrl(id) }, "Timeline"),
    count > 1 && el("small", {}, `Reported ${pluralize(count, "time")}`),
    status,
  );
}
