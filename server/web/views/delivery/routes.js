// The page of routes, including devices.

/** @import { ViewContext } from "../../core/app.js" */
/** @import { RouteInfo, RouteReply, RouteTestResult } from "../../core/protocol.js" */
/** @import { Field } from "../dashboard/edit-form.js" */
/** @import { Badge } from "./descriptions.js" */
/** @import { Page } from "./parts.js" */
/** @import { RecordData } from "./record-list.js" */

import { el, linkButton } from "../../lib/dom.js";
import { formatNumber } from "../../lib/format.js";
import { singleLine } from "../../lib/text.js";
import { openEditForm } from "../dashboard/edit-form.js";
import { DeviceControl } from "../device-control.js";
import { describeConditions } from "./descriptions.js";
import { renderCopyable, renderEmpty, renderFacts, renderSection, timedFact } from "./parts.js";
import { confirmedAction, RecordList } from "./record-list.js";

const MAX_TEXT_LENGTH = 500;

/** @type {Record<RouteInfo["state"], Badge>} */
const BADGES = {
  ok: { label: "OK", tone: "good" },
  failing: { label: "Failing", tone: "bad" },
  ended: { label: "Ended", tone: "neutral" },
};

const ADMIN_HINT =
  "The target is person:NAME, a webhook's URL, mailto:ADDRESS, slack:URL, discord:URL, " +
  "telegram:BOT_TOKEN/CHAT_ID, apprise:URL or ntfy-ios.";
const USER_HINT = "The target is person:NAME. Only admins can add other targets, such as webhooks.";

/**
 * @param {string} account
 * @returns {Field[]}
 */
const fieldsFor = (account) => [
  { name: "source", label: "Source", isRequired: true, placeholder: "ops or builds.>" },
  {
    name: "target",
    label: "Target",
    isRequired: true,
    isWide: true,
    placeholder: `person:${account}`,
  },
  {
    name: "priority",
    label: "Lowest priority",
    options: { "": "Any", low: "Low", default: "Normal", high: "High", max: "Highest" },
  },
  { name: "hours", label: "Hours, in your time zone", placeholder: "8-22 (default: all)" },
  { name: "after", label: "Only alerts, open for", placeholder: "15m" },
  { name: "repeat", label: "Repeat alerts every", placeholder: "5m" },
];

/**
 * Renders what the user needs to know about a new route, if anything.
 * @param {RouteReply} reply
 */
function renderCreated({ created, secret }) {
  if (created && !secret) return null;
  return el(
    "div",
    { class: "result" },
    el("p", {}, created ? "The route was added." : "The conditions of the route were replaced."),
    secret && el("p", {}, "Copy its signing secret now. It is shown only once."),
    secret && renderCopyable(secret),
  );
}

/** @param {RouteTestResult[]} results */
function renderTestResults(results) {
  if (!results.length) return "Nothing was sent, because this person has no device or address.";
  const lines = results.map(({ target, accepted, response }) => {
    const text = `${accepted ? "Accepted by" : "Not accepted by"} ${target}: ${response}`;
    return el("p", { class: !accepted && "error" }, singleLine(text, MAX_TEXT_LENGTH));
  });
  return el("div", {}, ...lines);
}

/**
 * @param {Readonly<RouteInfo>} route
 * @param {ViewContext} context
 * @returns {RecordData}
 */
function routeRecord(route, { state, actions: { delivery, device } }) {
  const { id, source, target, owner, waiting, last_success_at, last_error, last_error_at } = route;
  const isThisDevice = id === state.device.routeId;
  const errorText = `: ${singleLine(last_error ?? "", MAX_TEXT_LENGTH)}`;
  const retry = { label: "Retry now", run: () => delivery.retryRoute(id) };
  const remove = () => (isThisDevice ? device.disable() : delivery.deleteRoute(id));
  return {
    key: String(id),
    badge: BADGES[route.state],
    content: [
      el(
        "p",
        { class: "title" },
        el("bdi", {}, source),
        el("span", { class: "arrow", role: "img", "aria-label": "to" }, " → "),
        el("bdi", {}, singleLine(target, MAX_TEXT_LENGTH)),
        isThisDevice && el("span", { class: "tag" }, "this device"),
      ),
      el("p", { class: "text" }, describeConditions(route)),
      renderFacts(
        `Route ${id}`,
        waiting > 0 && el("b", {}, `${formatNumber(waiting)} waiting`),
        last_success_at && timedFact("Last success", last_success_at),
        // A route to a person sends nothing itself.
        !last_success_at && route.kind !== "person" && "No success yet",
        owner && owner !== state.user.account && `Owned by ${owner}`,
      ),
      last_error_at &&
        el(
          "p",
          { class: route.state === "ok" ? "facts" : "facts error" },
          timedFact("Last error", last_error_at, errorText),
        ),
    ],
    actions: [
      ...(waiting > 0 && route.state === "failing" ? [retry] : []),
      { label: "Test", run: async () => renderTestResults(await delivery.testRoute(id)) },
      confirmedAction("Delete", "Delete this route?", remove),
    ],
  };
}

/**
 * @param {ViewContext} context
 * @returns {Page}
 */
export function routesPage(context) {
  const { state, actions } = context;
  const device = new DeviceControl(context);
  const list = new RecordList();
  const formContainer = el("div");
  const add = () =>
    openEditForm(formContainer, {
      fields: fieldsFor(state.user.account ?? "ann"),
      hint: state.isAdmin ? ADMIN_HINT : USER_HINT,
      async submit(values) {
        const tz = values.hours && Intl.DateTimeFormat().resolvedOptions().timeZone;
        return renderCreated(await actions.delivery.addRoute({ ...values, tz }));
      },
    });

  function update() {
    list.update(
      state.delivery.routes,
      (route) => routeRecord(route, context),
      renderEmpty(
        "No routes yet",
        "A route sends the messages of a channel to a person, a webhook, a mailbox or a chat " +
          "service. Choose New, or run:",
        `hubbub route add ops person:${state.user.account ?? "ann"}`,
      ),
    );
    device.render();
  }

  const elements = [
    renderSection("Routes", linkButton("New", add), formContainer, list.element),
    renderSection("This device", null, device.element),
  ];
  return { elements, update };
}
