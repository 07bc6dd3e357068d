// The people of the hub: their roles, how they are reached, and when they are on call.

/** @import { Warned } from "../../core/warnings.js" */
/** @import { ReadonlyState } from "../../core/app.js" */
/** @import { AccountInfo } from "../../core/protocol.js" */
/** @import { Options } from "../controls.js" */
/** @import { Prompt } from "../requests.js" */
/** @import { Section } from "./page.js" */

import { changesToSave } from "../../core/edits.js";
import { adminUrl, channelTitle, contactsUrl } from "../../core/names.js";
import { displayName, findPerson, foldName, fullName, isOwnAccount } from "../../core/people.js";
import { isNewHub } from "../../core/setup.js";
import { warningText } from "../../core/warnings.js";
import { MIN_PASSWORD_BYTES } from "../../lib/constants.js";
import {
  capitalize,
  formatList,
  formatMoment,
  formatRelative,
  pluralize,
} from "../../lib/format.js";
import { searchForm } from "../../lib/text.js";
import { h } from "../../lib/tree.js";
import {
  button,
  buttonLink,
  form,
  hint,
  iconButton,
  inline,
  input,
  line,
  listingNote,
  section,
  segments,
  select,
  soft,
  status,
  submitButton,
  textButton,
} from "../controls.js";
import { canBePaged, describeMethods } from "../delivery/descriptions.js";
import { HINTS } from "../hints.js";
import { FieldError, Task } from "../requests.js";
import { findField, Table } from "./table.js";

/** @type {Options} */
const ROLES = [
  ["admin", "Admin"],
  ["member", "Member"],
  ["user", "User"],
];
/** @type {Options} */
const BAN_DURATIONS = [
  ["1d", "For a day"],
  ["7d", "For a week"],
  ["", "Until the ban is lifted"],
];
const NEW_PASSWORD = {
  type: "password",
  autocomplete: "new-password",
  required: true,
  minlength: MIN_PASSWORD_BYTES,
};

/** @param {string} role */
const withArticle = (role) => (role === "admin" ? "an admin" : `a ${role}`);

/**
 * Whether an account is that of a program or a device.
 * @param {Readonly<AccountInfo>} account
 */
export const isProgram = ({ password, sso }) => !password && !sso;

/**
 * Says when an account was last connected, as far as the use of its tokens shows that.
 * @param {ReadonlyState} state
 * @param {string} name
 */
export function lastSeen(state, name) {
  if (findPerson(state, name)?.online) return "Now";
  const tokens = state.admin.access.tokens.filter(({ account }) => account === name);
  const latest = Math.max(0, ...tokens.map(({ used_at }) => Date.parse(used_at ?? "") || 0));
  return latest ? capitalize(formatRelative(latest)) : "Unknown";
}

/**
 * Returns the contact methods by folded account name, or `null` unless all of them are known.
 * @param {ReadonlyState} state
 */
function contactsByPerson({ delivery }) {
  const { items, isLoaded, isTruncated, error } = delivery.othersContacts;
  return isLoaded && !isTruncated && !error ? Map.groupBy(items, ({ person }) => person) : null;
}

/**
 * @param {ReadonlyState} state
 * @param {string} name
 */
const isBanned = ({ admin }, name) =>
  admin.access.bans.some(({ target }) => target === foldName(name));

/**
 * Renders a person's current or next shift.
 * @param {ReadonlyState} state
 * @param {string} name
 */
function renderDuty({ delivery: { rotations } }, name) {
  if (!rotations.isLoaded || rotations.error) return soft("Unknown");
  /** @param {string} other */
  const isSame = (other) => foldName(other) === foldName(name);
  const [next] = rotations.items
    .flatMap(({ name: rotation, shifts }) =>
      shifts
        .filter(({ person, end }) => isSame(person) && Date.parse(end) > Date.now())
        .map(({ start }) => ({ rotation, start: Date.parse(start) })),
    )
    .sort((a, b) => a.start - b.start);
  if (next && next.start <= Date.now()) return h("b", {}, `${next.rotation}, now`);
  if (next) return `${next.rotation}, from ${formatMoment(next.start).replace(/ \S+$/, "")}`;
  const later = rotations.items.find(({ people }) => people.some(isSame));
  return later ? `${later.name}, later` : soft("No rotation");
}

/**
 * Says what a new role changes besides the coverage, which stays whole while one admin is left. The
 * text is never empty, so the change always waits for an answer: a list changes at any arrow key.
 * @param {ReadonlyState} state
 * @param {Readonly<AccountInfo>} account
 * @param {string} role
 */
function describeRoleChange(state, { name, role: previous }, role) {
  if (role === "admin") return "Admins can read every channel, and change everything.";
  const rights =
    role === "member"
      ? "Members read and write all but private channels."
      : "Users may do only what the access rules grant.";
  if (previous !== "admin") return rights;
  if (isOwnAccount(state, name)) return `${rights} Only another admin can undo this.`;
  const policies = state.delivery.policies.items
    .filter(({ steps }) => steps.some((it) => it.recipients.some((r) => r.recipient === "admins")))
    .map((policy) => policy.name);
  if (!policies.length) return rights;
  const others = state.admin.access.accounts
    .filter((other) => other.role === "admin" && other.name !== name)
    .map((other) => (isOwnAccount(state, other.name) ? "you" : displayName(state, other.name)));
  const subject = policies.length > 1 ? "policies page" : "policy pages";
  return `${rights} The ${formatList(policies)} ${subject} the admins. That would then be only ${formatList(others)}.`;
}

const renderRoles = () =>
  h(
    "dl",
    { class: "foot roles" },
    ...Object.entries({
      Admin: ["Manages people, policies, routes and servers."],
      Member: ["Reads and writes all but private channels."],
      User: [
        "May do only what the ",
        h("a", { href: adminUrl("tokens") }, "access rules"),
        " grant.",
      ],
    }).map(([role, text]) => h("div", {}, h("dt", {}, role), h("dd", {}, ...text))),
  );

/** @type {Section} */
export function peopleSection({ state, actions: { admin, oncall } }) {
  const table = new Table("people", ["User name", "Role", "Reached by", "On call", "Last seen"]);
  const filter = { text: "" };
  const adding = new Task();
  /** @type {{ displayName: string, name: string, password: string, role: string } | null} */
  let draft = null;
  /** @type {{ name: string, role: string, task: Task } | null} */
  let roleChange = null;

  /**
   * Previews a change, and asks in the account's row if anything follows from it.
   * @param {string} name
   * @param {Prompt} prompt Its consequence is what the hub's preview does not say.
   * @param {(options: { dry_run?: boolean }) => Promise<Warned>} send
   */
  function confirm(name, prompt, send, outcome = "", task = table.open(name)) {
    const work = async () => {
      await send({});
      return outcome && status("good", outcome);
    };
    return task.run(async () => {
      const preview = await send({ dry_run: true });
      const consequence = `${prompt.consequence}\n${warningText(preview)}`.trim();
      return consequence ? task.ask({ ...prompt, consequence }, work) : work();
    });
  }

  /** @param {Readonly<AccountInfo>} account */
  function renderRole(account) {
    const { name } = account;
    const shown = displayName(state, name);
    const pending = roleChange?.name === name && roleChange.task.isPending && roleChange.role;
    /** @param {Event} event */
    const oninput = ({ target }) => {
      const role = /** @type {HTMLSelectElement} */ (target).value;
      const task = table.open(name);
      roleChange = { name, role, task };
      if (role === account.role) return null;
      const prompt = {
        question: `Make ${shown} ${withArticle(role)}?`,
        consequence: describeRoleChange(state, account, role),
        answer: `Make ${role}`,
        refusal: `Keep as ${account.role}`,
      };
      /** @param {{ dry_run?: boolean }} options */
      const send = async (options) => {
        const current = (await admin.fetchAccess()).accounts.find((other) => other.name === name);
        const changes = changesToSave("account", {
          opened: { role: account.role },
          wanted: { role },
          current,
        });
        return admin.changeAccount({ name, ...changes, ...options });
      };
      return confirm(name, prompt, send, "", task);
    };
    const props = { class: pending ? "field" : "field quiet", oninput };
    return select({ role: pending || account.role }, "role", `Role of ${shown}`, ROLES, props);
  }

  /**
   * @param {string} name
   * @param {ReturnType<typeof contactsByPerson>} contacts
   */
  function renderReach(name, contacts) {
    if (isBanned(state, name)) {
      const lift = () => table.open(name).run(() => admin.unban(name));
      return inline(status("bad", "Banned"), textButton("Lift the ban", lift));
    }
    if (!contacts) return soft("Unknown");

    const own = contacts.get(foldName(name)) ?? [];
    const working = own.filter(canBePaged);
    const href = contactsUrl(isOwnAccount(state, name) ? "" : name);
    /** @param {string} text */
    const link = (text) => h("a", { class: "link-button", href }, text);
    if (!working.length) {
      const fix = link(own.length ? "Check the methods" : "Add a method");
      if (isNewHub(state)) return inline(soft("No method yet"), fix);
      return inline(status("warn", "Cannot be paged"), fix);
    }

    const methods = capitalize(describeMethods(working.map(({ kind }) => kind)));
    const { channel } =
      state.delivery.problems.items.find(
        ({ obstacle, person }) => obstacle === "cannot-read" && person === name,
      ) ?? {};
    if (channel) {
      const isPrivate = state.availableChannels?.some((it) => it.private && it.name === channel);
      const add = () => table.open(name).run(() => oncall.addMember(name, channel));
      const fix = isPrivate && textButton(`Add to ${channel}`, add);
      return inline(status("warn", `${methods}, but not for ${channelTitle(channel)}`), fix);
    }
    const broken = own.length - working.length;
    const isProven = working.some((contact) => contact.state === "ok");
    return inline(
      isProven ? status("good", methods) : soft(`${methods}, untested`),
      broken > 0 && link(`${pluralize(broken, "method")} not working`),
    );
  }

  /** @param {Readonly<AccountInfo>} account */
  function openPasswordForm({ name, sso }) {
    const unlinking = sso ? " The account is unlinked from single sign-on." : "";
    const fields = { password: "" };
    const prompt = {
      question: `Reset the password of ${displayName(state, name)}?`,
      consequence: `Their logins, their tokens that can read, and the notifications on their devices end.${unlinking}`,
      answer: "Reset password",
    };
    /** @param {{ dry_run?: boolean }} options */
    const send = (options) => admin.changeAccount({ name, ...fields, ...options });
    table.open(name, () =>
      form(
        { submit: () => confirm(name, prompt, send, "The password was reset.") },
        inline(
          "New password",
          input(fields, "password", "New password", { ...NEW_PASSWORD, autofocus: true }),
          submitButton("Continue"),
          button("Cancel", table.close, "bare"),
        ),
      ),
    );
  }

  /** @param {string} name */
  function openBanForm(name) {
    const fields = { duration: "", reason: "" };
    const question = `Ban ${displayName(state, name)}?`;
    const prompt = { question, consequence: "", answer: "Ban anyway", refusal: "Cancel" };
    /** @param {{ dry_run?: boolean }} options */
    const send = (options) =>
      admin.ban({
        target: name,
        for: fields.duration || undefined,
        reason: fields.reason,
        ...options,
      });
    table.open(name, () =>
      form(
        { submit: () => confirm(name, prompt, send) },
        inline(
          select(fields, "duration", "Duration", BAN_DURATIONS, { autofocus: true }),
          input(fields, "reason", "Reason", { placeholder: "Reason, shown to them" }),
          submitButton("Ban", "danger"),
          button("Cancel", table.close, "bare"),
        ),
      ),
    );
  }

  /** @param {string} name */
  function askToRemoveSecondFactor(name) {
    const prompt = {
      question: `Remove the two-factor authentication of ${displayName(state, name)}?`,
      consequence: "Their password alone is then enough to log in. They are told.",
      answer: "Remove",
    };
    table.open(name).ask(prompt, async () => {
      await admin.removeSecondFactor(name);
      return status("good", "Two-factor authentication was removed.");
    });
  }

  /** @param {Readonly<AccountInfo>} account */
  function renderMenu(account) {
    const { name } = account;
    const isOwn = isOwnAccount(state, name);
    const prompt = {
      question: `Delete ${displayName(state, name)}?`,
      consequence: "The account goes, with its tokens, rules and contact methods. Messages stay.",
      answer: "Delete",
      refusal: "Keep the account",
    };
    const remove = () => confirm(name, prompt, (it) => admin.deleteAccount({ name, ...it }));
    return inline(
      buttonLink("Contact methods", contactsUrl(isOwn ? "" : name)),
      !isOwn && button("Reset password", () => openPasswordForm(account)),
      !isOwn &&
        account.second_factor &&
        button("Remove two-factor", () => askToRemoveSecondFactor(name)),
      !isOwn && !isBanned(state, name) && button("Ban", () => openBanForm(name)),
      button("Delete", remove),
    );
  }

  /** @param {NonNullable<typeof draft>} fields */
  function renderForm(fields) {
    const close = () => {
      draft = null;
      adding.clear();
    };
    const add = async () => {
      const { displayName: shown, name, password, role } = fields;
      if (!/^[\w.-]+$/.test(name)) {
        throw new FieldError("name", HINTS.person.nameRule);
      }
      await admin.addAccount({ name, password, role });
      draft = null;
      if (shown.trim()) await admin.setDisplayName(name, shown.trim());
    };
    return form(
      { submit: () => adding.run(add), className: "form opened" },
      line(
        "User name",
        input(fields, "name", "User name", { required: true, autofocus: true }),
        adding.render("name"),
      ),
      line("Full name", input(fields, "displayName", "Full name", { autocapitalize: "words" })),
      line(
        "Password",
        input(fields, "password", "Password", NEW_PASSWORD),
        hint(HINTS.person.password),
      ),
      line("Role", segments(fields, "role", "Role", ROLES)),
      line(null, inline(submitButton("Add person"), button("Cancel", close, "bare"))),
    );
  }

  return () => {
    const { access } = state.admin;
    const contacts = contactsByPerson(state);
    const people = access.accounts
      .filter((account) => !isProgram(account))
      .map((account) => ({ ...account, shown: displayName(state, account.name) }))
      .sort((a, b) => a.shown.localeCompare(b.shown));
    const unreachable = people.filter(
      ({ name }) =>
        isBanned(state, name) || (contacts && !contacts.get(foldName(name))?.some(canBePaged)),
    );
    const wanted = searchForm(filter.text.trim());
    const matching = people.filter(({ name }) =>
      searchForm(fullName(state, name)).includes(wanted),
    );

    /** @param {(typeof people)[number]} account */
    const describe = (account) => {
      const { name, shown } = account;
      const isOpen = table.hasPanel(name);
      const toggle = () => (isOpen ? table.close() : table.open(name, () => renderMenu(account)));
      return {
        key: name,
        name: h("bdi", {}, shown),
        cells: [
          inline(
            soft(isOwnAccount(state, name) ? `${name} (you)` : name),
            account.second_factor && h("span", { class: "badge good" }, "Two-factor"),
          ),
          renderRole(account),
          renderReach(name, contacts),
          renderDuty(state, name),
          soft(lastSeen(state, name)),
        ],
        actions: [
          iconButton("more", `More for ${shown}`, toggle, { "aria-expanded": String(isOpen) }),
        ],
      };
    };
    const open = () => {
      const role = access.accounts.length ? "member" : "admin";
      draft = { displayName: "", name: "", password: "", role };
    };
    const note = h(
      "span",
      {},
      unreachable.length > 0 && !isNewHub(state) && `${unreachable.length} cannot be paged. `,
      "Programs are under ",
      h("a", { href: adminUrl("tokens") }, "Tokens"),
      ".",
    );
    const trouble = listingNote(access);
    return section(
      {
        title: access.isLoaded ? pluralize(people.length, "person", "people") : "People",
        note,
        controls: [findField(filter, "Find a person"), !draft && button("Add a person", open)],
      },
      draft && renderForm(draft),
      line(null, adding.render(), trouble),
      access.isLoaded && table.render(matching, describe, wanted ? "Nobody found." : "Nobody yet."),
      renderRoles(),
    );
  };
}
