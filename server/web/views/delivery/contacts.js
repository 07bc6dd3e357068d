// The page of a person's contact methods.

/** @import { ViewContext } from "../../core/app.js" */
/** @import { ContactInfo } from "../../core/protocol.js" */
/** @import { Child } from "../../lib/tree.js" */
/** @import { Options } from "../controls.js" */
/** @import { Page } from "./pane.js" */

import { changesToSave } from "../../core/edits.js";
import { adminUrl, contactsUrl, isLoopbackUrl } from "../../core/names.js";
import { displayName, foldName, isOwnAccount } from "../../core/people.js";
import { hoursArguments, parseHours } from "../../core/schedules.js";
import { isNewHub } from "../../core/setup.js";
import { capitalize, formatMoment, formatNumber } from "../../lib/format.js";
import { singleLine } from "../../lib/text.js";
import { h, icon } from "../../lib/tree.js";
import {
  button,
  copyable,
  durations,
  form,
  hint,
  hoursLine,
  iconButton,
  inline,
  input,
  line,
  listingNote,
  priorityLine,
  problem,
  secretNotice,
  section,
  segments,
  select,
  small,
  soft,
  status,
  submitButton,
  textButton,
} from "../controls.js";
import { DeviceControl } from "../device-control.js";
import { HINTS } from "../hints.js";
import { renderQrCode } from "../qr-code.js";
import { Query, Task } from "../requests.js";
import { canBePaged, describeConditions, describeDelay, describeMethods } from "./descriptions.js";
import { noticeView } from "./editor.js";
import { OUTSIDE_KINDS, TargetFields, targetName } from "./pickers.js";

/** @typedef {Readonly<ContactInfo>} Contact */

const OWN_KINDS = ["webpush", "ntfy", "mail", "sms", "call", "pushover", "telegram"];
const DELAY_MINUTES = [0, 1, 2, 5, 10, 15, 30];
const MAX_ERROR_LENGTH = 300;
/** @type {Record<string, { icon: string, description: string }>} */
const KINDS = {
  webpush: { icon: "mobile", description: "Push notification" },
  ntfy: { icon: "mobile", description: "Private topic" },
  mail: { icon: "mail", description: "E-mail" },
  sms: { icon: "sms", description: "SMS" },
  call: { icon: "call", description: "Call, which can wake a silenced phone" },
  pushover: { icon: "bell", description: "Pushover, which can wake a silenced phone" },
  telegram: { icon: "sms", description: "Telegram" },
};

/** @param {Contact} contact */
function addressOf({ kind, target }) {
  if (kind === "ntfy") return target === "ntfy" ? "ntfy app" : "ntfy app, also on an iPhone";
  return target.replace(/^[a-z]+:(?!\/\/)/, "");
}

/** @param {Contact} contact */
const hasConditions = ({ hours, priority = 1 }) => Boolean(hours) || priority > 1;

/** @param {{ after: string }} draft */
const delayLine = (draft) =>
  line(
    "When",
    select(draft, "after", "Delay", durations(DELAY_MINUTES, draft.after, describeDelay)),
    draft.after !== "0" && hint(HINTS.contactMethod.delay),
  );

/** @param {{ phone: string }} draft `phone` is the target to add. */
const phoneLine = (draft) =>
  line(
    "Phone",
    segments(draft, "phone", "Phone", [
      ["ntfy", "Android"],
      ["ntfy-ios", "iPhone"],
    ]),
    hint(HINTS.contactMethod.ntfy, draft.phone === "ntfy-ios" && ` ${HINTS.contactMethod.ntfyIos}`),
  );

/**
 * Shows the link that adds a private topic to the ntfy app.
 * @param {ViewContext["actions"]} actions
 * @param {string} url
 */
async function renderTopicLink(actions, url) {
  return h(
    "div",
    { class: "topic-link" },
    h("p", {}, HINTS.contactMethod.ntfyLink),
    isLoopbackUrl(url) && status("warn", HINTS.contactMethod.ntfyLocal),
    renderQrCode(await actions.setup.fetchQrCode(url)),
    copyable(url),
    // The focus scrolls the code into view.
    h("a", { class: "button", href: url, autofocus: true }, "Open on this device"),
  );
}

/** @param {Contact} contact */
function renderState({ kind, state, last_error_at = "", waiting }) {
  if (kind === "ntfy" && state !== "failing" && (waiting || state === "untested")) {
    const detail = waiting ? `${formatNumber(waiting)} waiting` : "no app has subscribed yet";
    return [status("warn", "Not connected"), small(detail)];
  }
  switch (state) {
    case "ok":
      return [status("good", "Working")];
    case "untested":
      return [
        h("span", { class: "state soft" }, icon("ring"), "Not tested"),
        small("nothing sent yet"),
      ];
    case "unverified":
      return [status("warn", "Not verified"), small("receives no pages")];
    case "ended":
      return [status("warn", "Ended"), small("receives no pages")];
    default: {
      const queued = waiting ? `, ${formatNumber(waiting)} waiting` : "";
      return [
        status("warn", "Failing"),
        small(last_error_at && formatMoment(last_error_at), queued),
      ];
    }
  }
}

/** @param {Contact} contact */
const createDraft = (contact) => ({
  contact,
  label: contact.label ?? "",
  after: String(contact.after_s),
  priority: String(contact.priority ?? 1),
  hours: parseHours(contact),
});

/** @param {ReturnType<typeof createDraft>} draft */
const settingsOf = ({ label, after, priority, hours }) => ({
  label,
  after: `${after}s`,
  priority,
  ...hoursArguments(hours),
});

/** One contact method, with its forms. */
class MethodRow {
  #state;
  #actions;
  #task = new Task();
  #verification = { code: "" };
  /** @type {ReturnType<typeof createDraft> | null} */
  #draft = null;
  #showsActions = false;

  /** @param {ViewContext} context */
  constructor({ state, actions }) {
    this.#state = state;
    this.#actions = actions;
  }

  /** @param {Contact} contact */
  render(contact) {
    const { id, kind, label, added_by, after_s, last_success_at } = contact;
    const name = singleLine(label ?? addressOf(contact));
    const facts = [
      KINDS[kind]?.description ?? targetName(kind),
      label && kind !== "webpush" && singleLine(addressOf(contact)),
      id === this.#state.device.contactId && "this device",
      added_by && `added by ${displayName(this.#state, added_by)}`,
    ];
    const success = kind === "ntfy" ? "Reached the app" : "Accepted by the service";
    const edit = () => {
      this.#draft = createDraft(contact);
    };
    const toggle = () => {
      this.#showsActions = !this.#showsActions;
    };
    const editButton = { class: "button bare", "aria-label": `Edit ${name}`, onclick: edit };
    const expanded = { "aria-expanded": String(this.#showsActions) };
    return h(
      "li",
      { class: "line", key: id },
      h("span", { class: "key" }, describeDelay(after_s)),
      icon(KINDS[kind]?.icon ?? "route", "", "sign"),
      h(
        "div",
        { class: "val method" },
        h(
          "p",
          { class: "what" },
          h("span", { class: "name" }, name),
          small(facts.filter(Boolean).join(", ")),
          hasConditions(contact) && small(describeConditions(contact)),
        ),
        h("p", {}, ...renderState(contact)),
        last_success_at
          ? h("p", {}, capitalize(formatMoment(last_success_at)), small(success))
          : h("p", {}, soft("Never")),
        inline(
          h("button", editButton, "Edit"),
          iconButton("more", `Test or delete ${name}`, toggle, expanded),
        ),
        this.#showsActions && this.#renderActions(contact, name),
        this.#renderProblem(contact),
        this.#renderForm(contact),
        this.#task.render(),
      ),
    );
  }

  /**
   * @param {Contact} contact
   * @param {string} name
   */
  #renderActions({ id, state }, name) {
    const { oncall, device } = this.#actions;
    const target = String(id);
    const remove = () =>
      this.#task.runUnlessWarned(
        { question: `Delete ${name}?`, answer: "Delete anyway" },
        () => oncall.contact({ action: "delete", target, dry_run: true }),
        async () => {
          if (id === this.#state.device.contactId) await device.disable();
          else await oncall.contact({ action: "delete", target });
        },
      );
    const test = () => this.#task.test(() => oncall.contact({ action: "test", target }));
    const buttons = [
      state !== "unverified" && button("Send a test", test),
      button("Delete", remove),
    ];
    return h("div", { class: "inline wide" }, ...buttons);
  }

  /** @param {Contact} contact */
  #renderProblem({ id, kind, state, last_error = "", waiting }) {
    const { oncall } = this.#actions;
    const target = String(id);
    const task = this.#task;
    /** @param {Omit<Parameters<typeof oncall.contact>[0], "target">} args */
    const run = (args, result = "") =>
      task.run(async () => {
        await oncall.contact({ ...args, target });
        return result && status("good", result);
      });

    if (state === "unverified") {
      const props = {
        class: "field code",
        placeholder: "6 digits",
        inputmode: "numeric",
        required: true,
      };
      const code = input(this.#verification, "code", "Verification code", {
        ...props,
        autocomplete: "one-time-code",
      });
      const submit = () => run({ action: "verify", code: this.#verification.code });
      const again = textButton("Send it again", () =>
        run({ action: "verify" }, "A new code is on its way."),
      );
      return problem(
        "Enter the code that was sent there",
        h("span", {}, kind === "mail" && "Or open the link in that mail. ", again),
        form({ submit, className: "inline" }, code, submitButton("Verify", "")),
      );
    }
    const reason = capitalize(singleLine(last_error, MAX_ERROR_LENGTH));
    if (state === "ended" && kind === "webpush") {
      return problem(
        "This browser has stopped accepting notifications",
        "Open Hubbub there to renew it.",
      );
    }
    if (state === "ended") {
      const enable = button("Use it again", () => run({ action: "add" }));
      return problem("The service says that this address is gone", reason, enable);
    }
    const fix = waiting
      ? button("Retry now", () => run({ action: "retry" }))
      : button("Test again", () => task.test(() => oncall.contact({ action: "test", target })));
    return state === "failing" && problem("The latest delivery failed", reason, fix);
  }

  /** @param {Contact} contact */
  #renderForm({ id }) {
    const draft = this.#draft;
    if (!draft) return null;
    const close = () => {
      this.#draft = null;
    };
    const submit = () =>
      this.#task.run(async () => {
        const { oncall } = this.#actions;
        const current = await oncall.fetchContact(draft.contact);
        const changes = changesToSave("contact method", {
          opened: settingsOf(createDraft(draft.contact)),
          wanted: settingsOf(draft),
          current: current && settingsOf(createDraft(current)),
        });
        await oncall.contact({ action: "add", target: String(id), ...changes });
        close();
      });
    return form(
      { submit, className: "form nested wide" },
      line("Label", input(draft, "label", "Label", { size: 28, autofocus: true })),
      delayLine(draft),
      priorityLine(draft),
      hoursLine(draft.hours, {
        outside: HINTS.contactMethod.hours,
      }),
      line(null, inline(submitButton("Save"), button("Cancel", close, "bare"))),
    );
  }
}

/** @type {Page} */
export function contactsPage(context, redraw) {
  const { state, actions } = context;
  const device = new DeviceControl(context);
  const fields = new TargetFields(state.query.person ? "mail" : "webpush");
  const draft = { after: "0", phone: "ntfy" };
  const addition = new Task();
  const test = new Task();
  /** @type {Query<unknown>} */
  const verification = new Query(redraw);
  /** @type {Map<number, MethodRow>} */
  let rows = new Map();

  /** Submits the code in the URL. This page is rendered with an account only after the login. */
  function renderVerification() {
    const [, target, code] = /^(\d+)-(\d+)$/.exec(state.query.contacts ?? "") ?? [];
    if (!target) return null;
    const { value, error } = verification.follow(
      [state.user.account, state.connection.isOnline],
      () => actions.oncall.contact({ action: "verify", target, code }),
    );
    const outcome = error
      ? status("bad", `The link has not verified anything. ${error}`)
      : Boolean(value) && status("good", "The address is verified.");
    return h("p", { class: "task", role: "status" }, outcome);
  }

  /**
   * @param {string} person
   * @param {readonly Contact[]} contacts
   */
  function renderSummary(person, contacts) {
    const isOwn = isOwnAccount(state, person);
    const subject = isOwn ? "You" : displayName(state, person);
    const usable = contacts.filter(canBePaged);
    const proven = usable.filter((it) => it.state === "ok" && !(it.kind === "ntfy" && it.waiting));
    const methods = describeMethods((proven.length ? proven : usable).map(({ kind }) => kind));
    const [shift] = state.delivery.rotations.items
      .filter(({ unused }) => !unused)
      .flatMap(({ shifts }) => shifts.filter((it) => foldName(it.person) === foldName(person)))
      .sort((a, b) => Date.parse(a.start) - Date.parse(b.start));
    const hasBegun = shift && Date.parse(shift.start) <= Date.now();

    let lead = `${subject} cannot be paged`;
    let detail = contacts.length ? "No contact method works." : "Add a contact method below.";
    let sign = icon("high", "", "sign lead-sign warn");
    if (proven.length) {
      const latest = Math.max(...usable.map((it) => Date.parse(it.last_success_at ?? "") || 0));
      lead = `${subject} can be paged by ${methods}`;
      detail = `The last success was ${formatMoment(latest)}.`;
      sign = icon("check", "", "sign lead-sign good");
      if (proven.every(hasConditions)) {
        lead += ", with conditions";
        detail = `Each working method is limited to some priorities or hours. ${detail}`;
        sign = icon("high", "", "sign lead-sign warn");
      }
    } else if (usable.length) {
      lead = `${subject} would be paged by ${methods}`;
      detail = "Send a test page to see whether it arrives.";
      sign = icon("ring", "", "sign lead-sign soft");
    } else if (isOwn && isNewHub(state)) {
      lead = "Choose how an alert reaches you";
      sign = icon("ring", "", "sign lead-sign soft");
    }
    /** @type {Child[]} */
    const duty = shift
      ? [
          hasBegun ? " On call until " : " The next shift starts ",
          h("a", { href: "/?oncall" }, formatMoment(hasBegun ? shift.end : shift.start)),
          ".",
        ]
      : [];
    return h(
      "section",
      { class: "line" },
      sign,
      h(
        "div",
        { class: "val" },
        h("h2", { class: "lead" }, lead),
        h("p", { class: "soft" }, detail, ...duty),
        renderVerification(),
        test.render(),
      ),
    );
  }

  /** @param {string} person */
  function renderAddition(person) {
    const { isAdmin, delivery } = state;
    const { kind } = fields;
    const isOwn = isOwnAccount(state, person);
    const offered = OWN_KINDS.filter((it) => isOwn || it !== "webpush");
    const kinds = [...new Set([...offered, ...(isAdmin ? OUTSIDE_KINDS : [])])];
    const needsSetUp = OWN_KINDS.includes(kind) && !(isAdmin && kind === "telegram");
    const isUnavailable =
      needsSetUp &&
      kind !== "webpush" &&
      delivery.contacts.isLoaded &&
      !delivery.contactKinds.includes(kind);
    const unavailable =
      isUnavailable &&
      h(
        "span",
        {},
        `${HINTS.contactMethod.unavailable(kind === "call" ? "calls" : describeMethods([kind]))} `,
        isAdmin
          ? h("a", { href: adminUrl("providers") }, "Set up mail and phone")
          : HINTS.contactMethod.askAdmin,
      );

    const submit = () =>
      addition.run(async () => {
        const target = kind === "ntfy" ? draft.phone : fields.read();
        if (!target) return null;
        const reply = await actions.oncall.contact({ action: "add", person, target });
        // A method that was already in the list keeps its delay.
        if (reply.created && draft.after !== "0") {
          const after = `${draft.after}s`;
          await actions.oncall.contact({ action: "add", target: reply.contact.id, after });
        }
        fields.address = "";
        if (reply.topic_url) return renderTopicLink(actions, reply.topic_url);
        if (kind === "ntfy") return status("warn", HINTS.contactMethod.ntfyExists);
        if (reply.secret) return secretNotice(reply.secret);
        if (reply.code_sent) return status("good", "A code is on its way. Enter it above.");
        return status("good", reply.created ? "Added." : "That method was already in the list.");
      });
    const needsCode = isOwn && OWN_KINDS.includes(kind) && kind !== "ntfy";
    const label = needsCode ? "Add and send a code" : "Add";
    const hasAddress = kind !== "webpush" && !unavailable;
    return section(
      { title: "Add a method", note: HINTS.contactMethod.privacy },
      form(
        { submit },
        ...fields.render(kinds, { mayUseOwnBot: isAdmin, unavailable }),
        kind === "webpush" && line("This device", device.render()),
        kind === "ntfy" && phoneLine(draft),
        hasAddress && delayLine(draft),
        hasAddress && line(null, submitButton(label, ""), addition.render()),
      ),
    );
  }

  /** @param {string} person */
  function renderPersonChoice(person) {
    /** @type {Options} */
    const people = [...state.people.values()].map(({ name }) => [
      foldName(name),
      displayName(state, name),
    ]);
    const choice = { person: foldName(person) };
    /** @param {Event} event */
    const oninput = ({ target }) => {
      const { value } = /** @type {HTMLSelectElement} */ (target);
      actions.navigation.navigate(contactsUrl(isOwnAccount(state, value) ? "" : value));
    };
    return h(
      "div",
      { class: "form whose" },
      line("Person", select(choice, "person", "Person", people, { oninput })),
    );
  }

  return () => {
    const { user, isAdmin, delivery, serverAddresses } = state;
    const person = (isAdmin && state.query.person) || user.account;
    if (!serverAddresses) return noticeView(soft("Loading…"));
    if (!person) {
      const logIn = button("Log in", () => actions.session.promptLogin(), "primary");
      return noticeView("Contact methods belong to an account.", logIn);
    }
    const isOwn = isOwnAccount(state, person);
    const listing = isOwn ? delivery.contacts : delivery.othersContacts;
    if (!listing.isLoaded) return noticeView(listingNote(listing));

    const contacts = listing.items.filter((it) => it.person === foldName(person));
    rows = new Map(contacts.map(({ id }) => [id, rows.get(id) ?? new MethodRow(context)]));
    const columns = ["Method", "Status", "Last success"].map((title) => h("span", {}, title));
    const methods = section(
      {
        title: "Contact methods",
        note: HINTS.contactMethod.order,
      },
      h(
        "div",
        { class: "line", "aria-hidden": "true" },
        h("div", { class: "val method columns" }, ...columns),
      ),
      h(
        "ol",
        { class: "rows thread methods" },
        ...contacts.map((it) => rows.get(it.id)?.render(it)),
      ),
    );
    const sendTest = () => test.test(() => actions.oncall.contact({ action: "test", person }));
    const mayTest = contacts.some((it) => it.state !== "unverified");
    return {
      title: isOwn ? undefined : displayName(state, person),
      controls: [mayTest && button("Send a test page", sendTest, "primary")],
      content: [
        h(
          "div",
          { class: "sheet" },
          listing.error && line(null, listingNote(listing)),
          isAdmin && renderPersonChoice(person),
          renderSummary(person, contacts),
          contacts.length > 0 && methods,
          renderAddition(person),
        ),
      ],
    };
  };
}
