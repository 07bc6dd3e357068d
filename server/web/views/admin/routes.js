// The routes that forward channels to other services.

/** @import { ViewContext } from "../../core/app.js" */
/** @import { RouteInfo } from "../../core/protocol.js" */
/** @import { Badge } from "../delivery/descriptions.js" */
/** @import { Section } from "./page.js" */
/** @import { RecordAction, RecordData } from "../delivery/record-list.js" */

import { channelTitle } from "../../core/names.js";
import { displayName } from "../../core/people.js";
import { hoursArguments, parseHours } from "../../core/schedules.js";
import { formatNumber } from "../../lib/format.js";
import { singleLine } from "../../lib/text.js";
import { h } from "../../lib/tree.js";
import {
  button,
  form,
  hoursLine,
  inline,
  line,
  priorityLine,
  secretNotice,
  section,
  status,
  submitButton,
} from "../controls.js";
import { describeConditions } from "../delivery/descriptions.js";
import { renderFacts, timedFact } from "../delivery/parts.js";
import { channelLine, OUTSIDE_KINDS, Picker, TargetFields } from "../delivery/pickers.js";
import { RecordList } from "../delivery/record-list.js";
import { HINTS } from "../hints.js";
import { renderTestResults, Task } from "../requests.js";

const MAX_TEXT_LENGTH = 500;

/** @type {Record<RouteInfo["state"], Badge>} */
const BADGES = {
  unverified: { label: "Unverified", tone: "warning" },
  untested: { label: "Untested", tone: "neutral" },
  ok: { label: "OK", tone: "good" },
  failing: { label: "Failing", tone: "bad" },
  ended: { label: "Ended", tone: "neutral" },
};

/**
 * @param {ViewContext} context
 * @param {Readonly<RouteInfo>} route
 * @returns {RecordData}
 */
function routeRecord({ state, actions: { delivery } }, route) {
  const { id, source, target, added_by, waiting, last_success_at, last_error, last_error_at } =
    route;
  const errorText = `: ${singleLine(last_error ?? "", MAX_TEXT_LENGTH)}`;
  const retry = { label: "Retry now", run: () => delivery.retryRoute(id) };
  /** @type {RecordAction} */
  const remove = { label: "Delete", style: "danger", run: () => delivery.deleteRoute(id) };
  const question =
    waiting > 0 ? "Delete this route? What waits for it is not sent." : "Delete this route?";
  return {
    key: String(id),
    badge: BADGES[route.state],
    content: [
      h(
        "p",
        { class: "title" },
        h("bdi", {}, channelTitle(source)),
        h("span", { class: "arrow", role: "img", "aria-label": "to" }, " → "),
        h("bdi", {}, singleLine(target, MAX_TEXT_LENGTH)),
      ),
      h("p", { class: "text" }, describeConditions(route)),
      renderFacts(
        waiting > 0 && h("b", {}, `${formatNumber(waiting)} waiting`),
        last_success_at ? timedFact("Last success", last_success_at) : "No success yet",
        added_by && `Added by ${displayName(state, added_by)}`,
      ),
      last_error_at &&
        h(
          "p",
          { class: route.state === "ok" ? "facts" : "facts error" },
          timedFact("Last error", last_error_at, errorText),
        ),
    ],
    actions: [
      ...(waiting > 0 && route.state === "failing" ? [retry] : []),
      { label: "Test", run: async () => renderTestResults(await delivery.testRoute(id)) },
      { label: "Delete", prompt: { question, answers: [remove] } },
    ],
  };
}

const createDraft = () => ({
  channel: "",
  priority: "1",
  hours: parseHours({}),
  target: new TargetFields("slack"),
});

/** @type {Section} */
export function routesSection(context, redraw) {
  const { state } = context;
  const { delivery } = context.actions;
  const list = new RecordList();
  const picker = new Picker(redraw);
  const task = new Task();
  /** @type {ReturnType<typeof createDraft> | null} */
  let opened = null;
  const open = () => {
    opened = createDraft();
    task.clear();
  };
  const close = () => {
    opened = null;
  };

  /** @param {ReturnType<typeof createDraft>} draft */
  function renderForm(draft) {
    const add = async () => {
      const { channel: source, priority, hours } = draft;
      const target = draft.target.read();
      if (!source) throw new Error("Choose a channel.");
      if (!target) return null;
      const { created, secret } = await delivery.addRoute({
        source,
        target,
        priority,
        ...hoursArguments(hours),
      });
      close();
      if (secret) return secretNotice(secret);
      return !created && status("good", "The conditions of the existing route were replaced.");
    };
    return form(
      { submit: () => task.run(add), className: "form opened" },
      channelLine(picker, state, draft),
      ...draft.target.render([...OUTSIDE_KINDS, "ntfy-ios"], { mayUseOwnBot: true }),
      priorityLine(draft),
      hoursLine(draft.hours, {
        outside: HINTS.route.hours,
      }),
      line(null, inline(submitButton("Add route"), button("Cancel", close, "bare"))),
    );
  }

  return () => {
    const routes = list.render(state.delivery.routes, (route) => routeRecord(context, route), [
      "No routes yet.",
    ]);
    return section(
      {
        title: "Routes",
        note: HINTS.route.purpose,
        controls: [!opened && button("New route", open)],
      },
      opened && renderForm(opened),
      line(null, task.render(), routes),
    );
  };
}
