// The state of the alert that a message belongs to, and the buttons that change it.

/** @import { AlertCard } from "../../core/alerts.js" */
/** @import { Actions, ReadonlyState } from "../../core/app.js" */

import { alertUrl } from "../../core/names.js";
import { displayName } from "../../core/people.js";
import { pluralize } from "../../lib/format.js";
import { Priority } from "../../lib/sanitize.js";
import { singleLine } from "../../lib/text.js";
import { h, mount } from "../../lib/tree.js";
import { button } from "../controls.js";
import { answerActions } from "../delivery/alerts.js";
import { alertBadge, PRIORITY_OPTIONS } from "../delivery/descriptions.js";
import { renderBadge } from "../delivery/parts.js";
import { Task } from "../requests.js";

const MAX_COMMENT_LENGTH = 300;

/**
 * Returns who has handled an alert or, while it is open, its priority unless that is the default.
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
  const task = new Task();
  /** @param {"ack" | "resolve"} action */
  const respond = (action) => task.run(() => delivery.respond(action, [card]));
  const detail = describeState(state, card);
  const isUnresolved = card.state === "open" || card.state === "acked";
  const answers = answerActions(card, delivery);
  return mount(() =>
    h(
      "div",
      { class: "actions alert-controls" },
      card.state &&
        h(
          "span",
          {},
          renderBadge(alertBadge(card.state, card.question)),
          detail && h("small", {}, ` ${detail}`),
        ),
      ...(answers ?? []).map(({ label, run }) => button(label, () => task.run(run))),
      !answers && card.state === "open" && button("Acknowledge", () => respond("ack")),
      !answers && isUnresolved && button("Resolve", () => respond("resolve")),
      h("a", { href: alertUrl(card.id) }, "Timeline"),
      card.count > 1 && h("small", {}, `Reported ${pluralize(card.count, "time")}`),
      h("output", { class: "error" }, task.error),
    ),
  );
}
