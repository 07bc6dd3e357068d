// The first steps of a new account: a checklist for an admin, and only the device for all others.

/** @import { ViewContext } from "../core/app.js" */
/** @import { AlertInfo } from "../core/protocol.js" */
/** @import { Child } from "../lib/tree.js" */
/** @import { Page, PageView } from "./delivery/pane.js" */

import { adminUrl, contactsUrl } from "../core/names.js";
import { hasPaged } from "../core/notifications.js";
import { displayName } from "../core/people.js";
import { findEvidence, firstChannel, setupProgress } from "../core/setup.js";
import { formatList, formatMoment } from "../lib/format.js";
import { singleLine } from "../lib/text.js";
import { h, icon } from "../lib/tree.js";
import { Invitations, TEAM_INVITATION } from "./admin/invitation.js";
import { ProviderForm } from "./admin/providers.js";
import { button, buttonLink, hint, inline, line, status } from "./controls.js";
import { describePaging } from "./delivery/descriptions.js";
import { HINTS } from "./hints.js";
import { Task } from "./requests.js";

/**
 * @typedef {object} Step
 * @property {string} title
 * @property {string} text What the step is for or, once it is done, the evidence.
 * @property {"Done" | "Skipped" | undefined} outcome
 * @property {Child} [control]
 * @property {Child[]} [details]
 */

const MAX_QUOTE_LENGTH = 80;

/** @param {string} text */
const waiting = (text) => hint(h("span", { class: "state" }, icon("clock"), text));

/**
 * @param {string} title
 * @param {string} text
 */
const renderLead = (title, text) =>
  line(null, h("h2", { class: "lead" }, title), h("p", { class: "soft" }, text));

/** @param {Step[]} steps */
function renderSteps(steps) {
  const next = steps.find(({ outcome }) => !outcome);
  const items = steps.map((step, index) => {
    const { title, text, outcome, control, details = [] } = step;
    const isDone = outcome === "Done";
    return h(
      "li",
      { class: isDone ? "line done" : "line", "aria-current": step === next && "step" },
      h("span", { class: "key" }, step === next ? "Next" : outcome),
      h("span", { class: "sign rung" }, isDone ? icon("check", "Done") : String(index + 1)),
      h(
        "div",
        { class: "val" },
        h("div", {}, h("h3", {}, title), h("p", { class: "soft" }, text)),
        h("div", {}, control),
        ...details,
      ),
    );
  });
  return h("ol", { class: "rows thread checklist" }, ...items);
}

/**
 * @param {ViewContext} context
 * @returns {Step}
 */
function deviceStep({ state, actions }) {
  const { contactId, obstacle, isBusy, status: outcome } = state.device;
  const { device } = findEvidence(state);
  const test = async () => {
    if (isBusy) return;
    if (!contactId) await actions.device.enable();
    if (state.device.contactId) await actions.device.sendTest();
  };
  const label = contactId ? "Send a test" : "Notify this device";
  const name = singleLine(device?.label ?? "your device");
  const failure = !obstacle && outcome?.isError && outcome.text;
  const success = obstacle
    ? "Another of your contact methods accepted a notification"
    : `The push service accepted a notification for ${name}`;
  return {
    title: "Notify this device",
    text: device?.last_success_at
      ? `${success}, ${formatMoment(device.last_success_at)}.`
      : "Receive pages, direct messages and mentions, even while Hubbub is closed.",
    outcome: device && "Done",
    control: obstacle
      ? state.isAdmin && buttonLink("Use the ntfy app or another way", contactsUrl())
      : button(label, test, device ? "" : "primary"),
    details: [
      obstacle && !device && h("p", {}, HINTS.deviceObstacle[obstacle]),
      h(
        "div",
        { class: "task", role: "status" },
        isBusy ? "Working…" : failure && status("warn", failure),
      ),
    ],
  };
}

/**
 * Says whom a test page reaches, or why it reaches nobody.
 * @param {ViewContext["state"]} state
 * @param {AlertInfo} alert
 */
function renderTestPage(state, alert) {
  const alerts = h("a", { href: "/?alerts" }, "Alerts");
  if (alert.paging === "nobody") {
    const inTabs = [...state.people.values()]
      .filter(({ name }) => hasPaged(alert, name))
      .map(({ name }) => displayName(state, name));
    return status(
      "warn",
      inTabs.length
        ? `The test reaches ${formatList(inTabs)} only while Hubbub is open. `
        : "The test paged nobody. ",
      "Whoever is on call needs a method under ",
      h("a", { href: contactsUrl() }, "How I am reached"),
      ". See who that is under ",
      h("a", { href: "/?oncall" }, "On call"),
      ".",
    );
  }
  const names = (alert.deliveries ?? [])
    .filter(({ policy, state }) => policy && state !== "failed" && state !== "canceled")
    .map(({ person, kind }) => (person ? displayName(state, person) : kind));
  if (names.length === 0) {
    const reason = describePaging(state, alert) ?? "The alert is not paging";
    return status("warn", `Nobody has been paged yet. ${reason}. See `, alerts, ".");
  }
  const paged = formatList([...new Set(names)]);
  return status("good", `Paged ${paged}. See who acknowledges it under `, alerts, ".");
}

/** The steps that only an admin can take. */
class Checklist {
  #context;
  #mailForm;
  #invitations;
  #invitationTask = new Task();
  #messageTask = new Task();

  /**
   * @param {ViewContext} context
   * @param {() => void} redraw
   */
  constructor(context, redraw) {
    this.#context = context;
    this.#mailForm = new ProviderForm(context, "mail", () => context.actions.setup.refresh());
    this.#invitations = new Invitations(context, redraw);
  }

  /** @returns {PageView} */
  render() {
    const { state, actions } = this.#context;
    const { done, total } = setupProgress(state);
    const hide = () => {
      actions.session.setPreferences({ hidesSetup: true });
      actions.navigation.openAt(0);
    };
    const steps = [
      this.#skippable("device", deviceStep(this.#context)),
      this.#skippable("mail", this.#mailStep()),
      this.#skippable("colleague", this.#invitationStep()),
      this.#skippable("monitor", this.#monitorStep()),
      this.#skippable("message", this.#messageStep()),
    ];
    const lead = renderLead(
      `Your hub is running, ${displayName(state, state.user.name)}`,
      "An alert pages the admins, unless a policy under On call names somebody else.",
    );
    return {
      topic: `${done} of ${total} done`,
      controls: [button("Hide this list", hide, "bare")],
      content: [h("div", { class: "sheet setup" }, lead, renderSteps(steps))],
    };
  }

  /**
   * Adds the button that skips an unfinished step, or takes it up again.
   * @param {keyof ReturnType<typeof findEvidence>} name
   * @param {Step} step
   * @returns {Step}
   */
  #skippable(name, step) {
    if (step.outcome) return step;
    const { state, actions } = this.#context;
    const isSkipped = state.preferences.skippedSteps.includes(name);
    const others = state.preferences.skippedSteps.filter((other) => other !== name);
    const toggle = button(
      isSkipped ? "Set up" : "Skip",
      () =>
        actions.session.setPreferences({ skippedSteps: isSkipped ? others : [...others, name] }),
      "bare",
    );
    if (!isSkipped) return { ...step, control: inline(step.control, toggle) };
    return { ...step, outcome: "Skipped", control: inline(null, toggle), details: [] };
  }

  /** @returns {Step} */
  #mailStep() {
    const { state } = this.#context;
    const title = "Set up mail";
    if (findEvidence(state).mail) {
      const control = buttonLink("Mail and phone", adminUrl("providers"));
      const hasAddress = state.delivery.contacts.items.some(({ kind }) => kind === "mail");
      const link = h("a", { href: contactsUrl() }, "How I am reached");
      const details = [!hasAddress && hint(HINTS.checklist.ownAddress, " ", link, ".")];
      return { title, text: "The SMTP server accepted a mail.", outcome: "Done", control, details };
    }
    const details = [state.setup && this.#mailForm.render(state.setup.mail)];
    return { title, text: HINTS.provider.mail, outcome: undefined, details };
  }

  /** @returns {Step} */
  #invitationStep() {
    const { state } = this.#context;
    const { colleague } = findEvidence(state);
    const { value, error } = this.#invitations.load();
    const latest = value?.at(-1);
    const create = () => this.#invitationTask.run(() => this.#invitations.create(TEAM_INVITATION));
    return {
      title: "Invite the team",
      text: colleague
        ? `${displayName(state, colleague.name)} has joined.`
        : "One link for up to 10 people, valid for 7 days. They join as members.",
      outcome: colleague && "Done",
      control: latest ? buttonLink("People", adminUrl("people")) : button("Create link", create),
      details: [
        latest && this.#invitations.render(latest),
        latest && !colleague && waiting("Waiting for somebody to sign up."),
        error && status("bad", `Not available: ${error}`),
        this.#invitationTask.render(),
      ],
    };
  }

  /** @returns {Step} */
  #monitorStep() {
    const { state } = this.#context;
    const { monitor } = findEvidence(state);
    const [first] = state.delivery.monitors.items;
    return {
      title: "Add a first monitor",
      text: monitor?.last_success_at
        ? `${monitor.channel} reported ${formatMoment(monitor.last_success_at)}.`
        : "Be paged when a cron job fails, a freezer is warm or a site is down.",
      outcome: monitor && "Done",
      control: buttonLink(first ? "Monitors" : "New monitor", "/?monitors"),
      details: [
        first &&
          !monitor &&
          waiting(
            `Waiting for the first ${first.kind === "ping" ? "ping" : "reading"} of ${first.channel}.`,
          ),
      ],
    };
  }

  /** @returns {Step} */
  #messageStep() {
    const { state, actions } = this.#context;
    const { message } = findEvidence(state);
    const channel = firstChannel(state);
    const page = () =>
      this.#messageTask.run(async () => renderTestPage(state, await actions.setup.sendTestPage()));
    return {
      title: "Send a first message",
      text: message
        ? `${channel} received “${singleLine(message.data, MAX_QUOTE_LENGTH)}”.`
        : `Let a script post to ${channel}. You can also test whom an alert there pages.`,
      outcome: message && "Done",
      control: inline(
        button("Connect a script", () => actions.scripts.prompt(channel)),
        button("Send a test page", page),
      ),
      details: [this.#messageTask.render()],
    };
  }
}

/**
 * @param {ViewContext} context
 * @returns {PageView}
 */
function renderWelcome(context) {
  const { state, actions } = context;
  const step = deviceStep(context);
  const lead = renderLead(
    `Welcome, ${displayName(state, state.user.name)}`,
    "Turn on notifications, so that an alert can reach you.",
  );
  const proceed = () => actions.navigation.openAt(0);
  const leave = step.outcome
    ? button("Continue", proceed, "primary")
    : inline(
        buttonLink("Use e-mail or another way", contactsUrl()),
        button("Not now", proceed, "bare"),
      );
  const content = h("div", { class: "sheet setup" }, lead, renderSteps([step]), line(null, leave));
  return { content: [content] };
}

/** @type {Page} */
export function setupPage(context, redraw) {
  const { state } = context;
  const checklist = new Checklist(context, redraw);
  return () => {
    if (state.user.account) return state.isAdmin ? checklist.render() : renderWelcome(context);
    const text = state.serverAddresses ? "Log in with an account to set it up." : "Loading…";
    return { content: [h("div", { class: "sheet" }, line(null, text))] };
  };
}
