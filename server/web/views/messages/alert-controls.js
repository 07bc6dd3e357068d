// The state of the alert that a message belongs to, and the buttons that change it.

/** @import { AlertCard } from "../../core/alerts.js" */
/** @import { Actions, ReadonlyState } from "../../core/app.js" */

import { alertUrl } from "../../core/names.js";
import { displayName } from "../../core/people.js";
import { el, toNodes } from "../../lib/dom.js";
import { errorMessage, pluralize } from "../../lib/format.js";
import { Priority } from "../../lib/sanitize.js";
import { singleLine } from "../../lib/text.js";
import { ALERT_BADGES, PRIORITY_OPTIONS } from "../delivery/descriptions.js";
import { renderBadge } from "../delivery/parts.js";

const MAX_COMMENT_LENGTH = 300;

/**
 * Says who has handled an alert or, while it is open, what is unusual about its priority.
 * @param {ReadonlyState} state
 * @param {AlertCard} card
 */
function describeState(state, { state: alertState, handledBy, comment, priority }) {
  if (alertState === "open") {
    return priority !== Priority.HIGH && new Map(PRIORITY_OPTIONS).get(String(priority));
  }
  const added = comment ? `: ${singleLine(comment, MAX_COMMENT_LENGTH)}` : "";
  return handledBy && `by ${displayName(state, handledBy)}${added}`;
}

/**
 * @param {ReadonlyState} state
 * @param {AlertCard} card
 * @param {Actions["delivery"]} delivery
 */
export function renderAlertControls(state, card, delivery) {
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
  const detail = describeState(state, card);
  const isUnresolved = card.state === "open" || card.state === "acked";
  return el(
    "div",
    { class: "actions alert-controls" },
    card.state &&
      el(
        "span",
        {},
        renderBadge(ALERT_BADGES[card.state]),
        detail && el("small", {}, ` ${detail}`),
      ),
    card.state === "open" && button("Acknowledge", () => delivery.respond("ack", [card])),
    isUnresolved && button("Resolve", () => delivery.respond("resolve", [card])),
    el("a", { href: alertUrl(card.id) }, "Timeline"),
    card.count > 1 && el("small", {}, `Reported ${pluralize(card.count, "time")}`),
    status,
  );
}
