// The routes that forward channels to other services.

/** @import { ViewContext } from "../../core/app.js" */
/** @import { RouteInfo } from "../../core/protocol.js" */
/** @import { Badge } from "../delivery/descriptions.js" */
/** @import { Section } from "./page.js" */
/** @import { RecordAction, RecordData } from "../delivery/record-list.js" */

import { changesToSave } from "../../core/edits.js";
import { channelKey, channelTitle, urlOf } from "../../core/names.js";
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
  submitButton,
} from "../controls.js";
import { describeConditions } from "../delivery/descriptions.js";
import { renderFacts, timedFact } from "../delivery/parts.js";
import { channelLine, OUTSIDE_KINDS, Picker, TargetFields } from "../delivery/pickers.js";
import { RecordList } from "../delivery/record-list.js";
import { HINTS } from "../hints.js";
import { renderTestResults, Task } from "../requests.js";

const MAX_TEXT_LENGTH = 500;
const KINDS = [...OUTSIDE_KINDS, "ntfy-ios"];

/** @type {Record<RouteInfo["state"], Badge>} */
const BADGES = {
  unverified: { label: "Unverified", tone: "warning" },
  untested: { label: "Untested", tone: "neutral" },
  ok: { label: "OK", tone: "good" },
  failing: { label: "Failing", tone: "bad" },
  ended: { label: "Ended", tone: "bad" },
};
/** @type {Badge} For a route that works, but has a backlog. */
const BEHIND = { label: "Behind", tone: "warning" };

/**
 * @param {ViewContext} context
 * @param {Readonly<RouteInfo>} route
 * @param {() => void} edit
 * @returns {RecordData}
 */
function routeRecord({ state, actions: { delivery } }, route, edit) {
  const { id, source, target, added_by, waiting, last_success_at, last_error, last_error_at } =
    route;
  const errorText = `: ${singleLine(last_error ?? "", MAX_TEXT_LENGTH)}`;
  // The messages of a private channel stay in its history, and become no dead letters.
  const isPrivate = state.availableChannels?.some((row) => row.name === source && row.private);
  const droppedChannel = isPrivate ? source : `$dead.route-${id}`;
  const hasEnded = route.state === "ended";
  const retry = { label: hasEnded ? "Resume" : "Retry now", run: () => delivery.retryRoute(id) };
  /** @type {RecordAction} */
  const remove = { label: "Delete", style: "danger", run: () => delivery.deleteRoute(id) };
  const question =
    waiting > 0 ? "Delete this route? What waits for it is not sent." : "Delete this route?";
  return {
    key: String(id),
    badge: route.state === "ok" && waiting > 0 ? BEHIND : BADGES[route.state],
    content: [
      h(
        "p",
        { class: "title" },
        h("bdi", {}, channelTitle(source)),
        h("span", { class: "arrow", role: "img", "aria-label": "to" }, " → "),
        h("bdi", {}, singleLine(target, MAX_TEXT_LENGTH)),
      ),
      h(
        "p",
        { class: "text" },
        hasEnded ? "It forwards nothing, and keeps nothing for later." : describeConditions(route),
      ),
      renderFacts(
        waiting > 0 && h("b", {}, `${formatNumber(waiting)} waiting`),
        last_success_at ? timedFact("Last success", last_success_at) : "No success yet",
        added_by && `Added by ${displayName(state, added_by)}`,
      ),
      route.last_dropped_at &&
        renderFacts(
          h(route.state === "ok" ? "span" : "b", {}, `${formatNumber(route.dropped)} not sent`),
          timedFact("Latest", route.last_dropped_at),
          h("a", { href: urlOf(channelKey(droppedChannel)) }, "Show them"),
        ),
      last_error_at &&
        h(
          "p",
          { class: route.state === "ok" ? "facts" : "facts error" },
          timedFact("Last error", last_error_at, errorText),
        ),
    ],
    actions: [
      ...(waiting > 0 || hasEnded ? [retry] : []),
      { label: "Test", run: async () => renderTestResults(await delivery.testRoute(id)) },
      { label: "Edit", run: async () => edit() },
      { label: "Delete", prompt: { question, answers: [remove] } },
    ],
  };
}

/** @param {Readonly<RouteInfo>} [route] The route to edit. */
const createDraft = (route) => ({
  route,
  channel: route?.source ?? "",
  priority: String(route?.priority ?? 1),
  hours: parseHours(route ?? {}),
  // The hub never reveals the secret parts of a target, so it cannot be filled in.
  keepsTarget: Boolean(route),
  target: new TargetFields(KINDS.find((kind) => kind === route?.kind) ?? "slack"),
});

/** @param {ReturnType<typeof createDraft>} draft */
const settingsOf = ({ route, channel, priority, hours }) => ({
  source: channel,
  // This stands for the stored target, and is never sent.
  target: route && `${route.target} ${route.secret_id}`,
  priority,
  ...hoursArguments(hours),
});

/** @param {Readonly<RouteInfo> | undefined} route */
const storedSettings = (route) => route && settingsOf(createDraft(route));

/** @type {Section} */
export function routesSection(context, redraw) {
  const { state } = context;
  const { delivery } = context.actions;
  const list = new RecordList();
  const picker = new Picker(redraw);
  const task = new Task();
  /** @type {ReturnType<typeof createDraft> | null} */
  let opened = null;
  /** @param {Readonly<RouteInfo>} [route] */
  const open = (route) => {
    opened = createDraft(route);
    task.clear();
  };
  const close = () => {
    opened = null;
  };

  /** @param {ReturnType<typeof createDraft>} draft */
  function renderForm(draft) {
    const { route } = draft;
    const save = async () => {
      const wanted = settingsOf(draft);
      const target = draft.keepsTarget ? wanted.target : draft.target.read();
      if (!draft.channel) throw new Error("Choose a channel.");
      if (!target) return null;
      wanted.target = target;
      const current = await (route ? delivery.fetchRoute(route.id) : delivery.findRoute(wanted));
      const changes = changesToSave("route", {
        opened: storedSettings(route),
        wanted,
        current: storedSettings(current),
      });
      const { secret } = await delivery.saveRoute(changes, route?.id);
      close();
      return secret && secretNotice(secret);
    };
    const replaceTarget = () => {
      draft.keepsTarget = false;
    };
    const targetLines =
      route && draft.keepsTarget
        ? [
            line(
              "Target",
              inline(
                h("bdi", {}, singleLine(route.target, MAX_TEXT_LENGTH)),
                button("Replace", replaceTarget, undefined, { autofocus: true }),
              ),
            ),
          ]
        : draft.target.render(KINDS, { mayUseOwnBot: true });
    return form(
      { submit: () => task.run(save), className: "form opened" },
      channelLine(picker, state, draft),
      ...targetLines,
      priorityLine(draft),
      hoursLine(draft.hours, {
        outside: HINTS.route.hours,
      }),
      line(
        null,
        inline(submitButton(route ? "Save" : "Add route"), button("Cancel", close, "bare")),
      ),
    );
  }

  return () => {
    /** @param {Readonly<RouteInfo>} route */
    const describe = (route) => routeRecord(context, route, () => open(route));
    const routes = list.render(state.delivery.routes, describe, ["No routes yet."]);
    return section(
      {
        title: "Routes",
        note: HINTS.route.purpose,
        controls: [!opened && button("New route", () => open())],
      },
      opened && renderForm(opened),
      line(null, task.render(), routes),
    );
  };
}
