// The page that shows who is on call, what is wrong with that, the rotations and the policies.

/** @import { ReadonlyState } from "../../core/app.js" */
/** @import { CoverageProblem, PolicyInfo, RotationInfo } from "../../core/protocol.js" */
/** @import { DeepReadonly } from "../../lib/types.js" */
/** @import { Page } from "./pane.js" */

import { channelTitle, contactsUrl, policyUrl, rotationUrl } from "../../core/names.js";
import { displayName, isOwnAccount } from "../../core/people.js";
import { groupChannels, localZone } from "../../core/schedules.js";
import { isNewHub } from "../../core/setup.js";
import {
  capitalize,
  formatDate,
  formatList,
  formatMoment,
  formatTime,
  pluralize,
} from "../../lib/format.js";
import { h, icon } from "../../lib/tree.js";
import {
  button,
  buttonLink,
  line,
  listingNote,
  problem,
  section,
  small,
  soft,
  status,
} from "../controls.js";
import { HINTS } from "../hints.js";
import { Task } from "../requests.js";
import {
  describeConditions,
  describeDelay,
  describeHours,
  describeImpact,
  describeMethods,
  describeObstacle,
  describeRecipient,
  describeRepeat,
  groupProblems,
  rotationOf,
} from "./descriptions.js";
import { channelItem } from "./pickers.js";
import { mayOverride, ShiftForm, ShiftTimeline, troubleOf } from "./shifts.js";

/** The consequences that a problem lists. Any further ones are counted. */
const MAX_IMPACTS = 3;
const MAX_SILENCES = 5;

/**
 * Whether a policy is the default one as the hub provides it.
 * @param {DeepReadonly<PolicyInfo>} policy
 */
const isBuiltIn = ({ name, priority = 1, steps }) =>
  name === "default" &&
  priority === 1 &&
  steps.every(
    ({ after_s, recipients }) => !after_s && recipients.every((it) => it.recipient === "admins"),
  );

/**
 * Renders the silences that are in effect, which the hub's coverage does not consider.
 * @param {ReadonlyState} state
 */
function renderSilences(state) {
  const { items, error } = state.delivery.silences;
  if (error) return [problem("The silences are unknown", error)];
  const active = items.filter(({ since }) => Date.parse(since) <= Date.now());
  const link = buttonLink("View silences", "/?alerts");
  const rows = active
    .slice(0, MAX_SILENCES)
    .map(({ channel, by, until }) =>
      problem(
        `${channelTitle(channel)} is silenced by ${displayName(state, by)}`,
        `Its alerts page nobody until ${formatMoment(until)}.`,
        link,
      ),
    );
  const more = active.length - rows.length;
  return more ? [...rows, problem(pluralize(more, "more silence"), null, link)] : rows;
}

/**
 * Renders who is on call for a rotation.
 * @param {ReadonlyState} state
 * @param {DeepReadonly<RotationInfo>} rotation
 */
function renderNow(state, { name, shifts, hours, tz }) {
  const [first, second] = shifts.filter(({ end }) => Date.parse(end) > Date.now());
  const current = first && Date.parse(first.start) <= Date.now() ? first : undefined;
  const next = current ? second : first;
  const until = current?.end ?? next?.start;

  let sequel = "";
  if (next) {
    const who = isOwnAccount(state, next.person) ? "you" : displayName(state, next.person);
    const start = next.start === until ? "" : ` from ${formatMoment(next.start)}`;
    sequel = `, then ${who}${start}`;
  }
  const trouble = current && troubleOf(state, name, current, "now");
  const reach = trouble
    ? status("warn", capitalize(trouble))
    : current && `Reached by ${describeMethods(current.methods)}`;
  return h(
    "li",
    {},
    h("h3", {}, name),
    h("p", { class: "lead" }, current ? displayName(state, current.person) : "Nobody"),
    h("p", { class: "soft" }, until && `Until ${formatMoment(until)}`, sequel),
    hours && small(describeHours(hours, tz)),
    small(reach),
  );
}

/**
 * @param {ReadonlyState} state
 * @param {DeepReadonly<PolicyInfo["steps"][number]>} step
 * @param {number} index
 */
function renderStep(state, { after_s, waits_until, recipients }, index) {
  const names = new Set(recipients.map((entry) => describeRecipient(state, entry)));
  const outcomes = recipients.map((entry) => {
    const name = entry.person && displayName(state, entry.person);
    const cause = entry.last_error ? ` (${entry.last_error})` : "";
    if (entry.obstacle && isNewHub(state)) return null;
    if (waits_until && entry.obstacle === "quiet-hours") {
      return soft(`Waits for the quiet hours of ${name} to end, ${formatMoment(waits_until)}`);
    }
    if (entry.obstacle) return status("warn", `${describeObstacle(state, entry)}${cause}: skipped`);
    return name && !entry.recipient.startsWith("person:") && soft(`Now ${name}`);
  });
  return h(
    "li",
    {},
    h("span", { class: "rung" }, String(index + 1)),
    soft(describeDelay(after_s)),
    h("b", {}, formatList([...names])),
    h("span", { class: "outcomes" }, ...outcomes),
  );
}

/**
 * @param {ReadonlyState} state
 * @param {DeepReadonly<PolicyInfo>} policy
 */
function renderPolicy(state, policy) {
  const { name, channels, steps } = policy;
  const covered = groupChannels(channels).map((value) => {
    const item = channelItem(state, value);
    return h("span", { class: "state" }, icon(item.icon, "", "kind"), item.text);
  });
  const edit = { class: "button", href: policyUrl(name), "aria-label": `Edit policy ${name}` };
  const again = h("span", { class: "rung again" }, icon("repeat"));
  return h(
    "li",
    { class: "line" },
    h("h3", { class: "key" }, name),
    h(
      "div",
      { class: "val policy" },
      h(
        "p",
        {},
        ...covered,
        !covered.length && "All other alerts",
        small(describeConditions(policy)),
        policy.unused && small(status("warn", HINTS.policy.unused)),
      ),
      h(
        "ol",
        { class: "ladder thread" },
        ...steps.map((step, index) => renderStep(state, step, index)),
        h("li", {}, again, h("p", {}, describeRepeat(policy))),
      ),
      state.isAdmin && h("a", edit, "Edit"),
    ),
  );
}

/** @type {Page} */
export function oncallPage(context, redraw) {
  const { state, actions } = context;
  const shiftForm = new ShiftForm(context, redraw);
  const timeline = new ShiftTimeline(context, redraw, shiftForm);
  const fix = new Task();

  /**
   * Returns the buttons that fix a problem, as far as the user may use them.
   * @param {Readonly<CoverageProblem>} found
   */
  function renderFixes({ person, obstacle, channel, recipient, policy, from }) {
    if (state.needsSetup && recipient === "admins")
      return [buttonLink("Create the first admin", "/?setup")];
    const { isAdmin, availableChannels, delivery, user } = state;
    const name = person && displayName(state, person);
    const isOwn = person ? isOwnAccount(state, person) : isAdmin && recipient === "admins";
    const rotation = delivery.rotations.items.find((it) => it.name === rotationOf(recipient));
    const shift = rotation?.shifts.find(
      (it) => it.person === person && Date.parse(it.end) > (from ? Date.parse(from) : Date.now()),
    );
    const take =
      rotation &&
      shift &&
      mayOverride(state, rotation) &&
      button(isOwn ? "Hand over the shift" : "Take the shift", () =>
        shiftForm.open(rotation, shift),
      );

    const isPrivate = availableChannels?.some((row) => row.private && row.name === channel);
    if (obstacle === "cannot-read" && person && isPrivate) {
      const add = () => fix.run(() => actions.oncall.addMember(person, channel));
      return [button(`Add ${name} to ${channel}`, add), take];
    }
    if (["no-contact-method", "failing", "quiet-hours", "below-priority"].includes(obstacle)) {
      const verb = obstacle === "no-contact-method" ? "Add a method" : "Check the methods";
      if (isOwn && user.account) return [buttonLink(verb, contactsUrl()), take];
      if (isAdmin && person) return [buttonLink(`${verb} for ${name}`, contactsUrl(person)), take];
    }
    const edit = rotation
      ? buttonLink("Edit the rotation", rotationUrl(rotation.name))
      : buttonLink("Edit the policy", policyUrl(policy));
    return [isAdmin && edit, take];
  }

  /** Renders the rotations and policies that do nothing. */
  function renderUnused() {
    const { isAdmin, delivery } = state;
    const rotations = delivery.onCall.items.filter((it) => it.unused);
    const policies = delivery.policies.items.filter((it) => it.unused);
    return [
      ...rotations.map(({ name }) =>
        problem(
          `The rotation ${name} pages nobody`,
          `${HINTS.rotation.unused} ${isAdmin ? HINTS.rotation.offer : ""}`,
          isAdmin &&
            button("Use it in the default policy", () =>
              fix.run(() => actions.oncall.useInDefaultPolicy(name)),
            ),
        ),
      ),
      ...policies.map(({ name }) =>
        problem(
          `The policy ${name} pages nobody`,
          HINTS.policy.unused,
          isAdmin && buttonLink("Edit the policy", policyUrl(name)),
        ),
      ),
    ];
  }

  function renderCoverage() {
    const { items, error, isLoaded, isTruncated } = state.delivery.problems;
    const isKnown = isLoaded && !error && state.connection.isOnline;
    const groups = isKnown && !isNewHub(state) ? groupProblems(items) : [];
    const rows = groups.map(({ worst, all }) => {
      const more = all.length - MAX_IMPACTS;
      const impacts = all.slice(0, MAX_IMPACTS).map(describeImpact);
      if (more > 0) impacts.push(`It also affects ${pluralize(more, "other step")}.`);
      return problem(describeObstacle(state, worst), impacts.join(" "), ...renderFixes(worst));
    });
    if (isKnown) rows.unshift(...renderUnused());

    let summary = status("good", "Somebody can be paged at all times in the next two weeks.");
    if (!isLoaded && !error) summary = soft("Loading…");
    else if (!isKnown)
      summary = status("warn", `Coverage is unknown: ${error ?? "you are offline"}`);
    else if (isTruncated) summary = status("warn", "The hub has more than it can list here.");
    else if (items.length && isNewHub(state)) {
      const link = h("a", { href: "/?setup" }, "Set-up");
      const step = state.needsSetup ? "create the first admin" : "turn on notifications";
      summary = soft(`To be paged for alerts, ${step} under `, link, ".");
    }
    return h(
      "section",
      { class: "line coverage", "aria-label": "Coverage" },
      h(
        "h2",
        { class: "key" },
        "Coverage",
        rows.length > 0 && small(pluralize(rows.length, "problem")),
      ),
      h(
        "div",
        { class: "val" },
        h("div", {}, ...rows, ...renderSilences(state)),
        (!rows.length || isTruncated) && h("p", {}, summary),
        fix.render(),
      ),
    );
  }

  return () => {
    const { onCall, rotations, policies } = state.delivery;
    const used = onCall.items.filter((it) => !it.unused);
    const mayTake = rotations.items.some((it) => it.shifts.length && mayOverride(state, it));
    const now = h(
      "section",
      { class: "line", "aria-label": "Now" },
      h("h2", { class: "key" }, "Now"),
      h("ul", { class: "val now" }, ...used.map((it) => renderNow(state, it))),
    );
    const policyNote = listingNote(policies);
    const hasOnlyBuiltIn = policies.isLoaded && policies.items.every(isBuiltIn);
    const policySection = section(
      {
        title: "Escalation policies",
        note: hasOnlyBuiltIn
          ? "Every alert pages the admins."
          : "An alert follows the most specific one that matches.",
        controls: [state.isAdmin && buttonLink("New policy", policyUrl())],
      },
      h("ul", { class: "rows" }, ...policies.items.map((it) => renderPolicy(state, it))),
      policyNote && line(null, policyNote),
    );
    return {
      topic: `${formatDate(Date.now())}, ${formatTime(Date.now())} in ${localZone()}`,
      controls: [
        mayTake && !shiftForm.isOpen && button("Take a shift", () => shiftForm.open(), "primary"),
      ],
      content: [
        h(
          "div",
          { class: "sheet" },
          shiftForm.render(),
          used.length > 0 && now,
          renderCoverage(),
          timeline.render(),
          policySection,
        ),
      ],
    };
  };
}
