// The accounts of programs and devices, and the tokens of all accounts.

/** @import { Actions } from "../../core/app.js" */
/** @import { AccountInfo, TokenInfo } from "../../core/protocol.js" */
/** @import { Child } from "../../lib/tree.js" */
/** @import { DeepReadonly } from "../../lib/types.js" */
/** @import { Options } from "../controls.js" */
/** @import { Section } from "./page.js" */

import { displayName, foldName, otherSessions } from "../../core/people.js";
import { warningText } from "../../core/warnings.js";
import { capitalize, formatRelative } from "../../lib/format.js";
import { searchForm } from "../../lib/text.js";
import { h } from "../../lib/tree.js";
import {
  button,
  copyable,
  form,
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
import { HINTS } from "../hints.js";
import { Task } from "../requests.js";
import { isProgram, lastSeen } from "./people.js";
import { accountOptions, describePermission, PermissionFields, renderLimit } from "./rules.js";
import { findField, Table } from "./table.js";

const GRANTS = ["write", "read", "read-write"];
/** @type {Options} */
const LIFETIMES = [
  ["", "Never"],
  ["30d", "In 30 days"],
  ["90d", "In 90 days"],
  ["365d", "In a year"],
];
/** @type {Options} */
const SCOPES = [
  ["all", "Same as the account"],
  ["less", "Less"],
];

/** @param {readonly Child[]} lines */
const renderLines = (lines) => h("ul", {}, ...lines.map((text) => h("li", {}, text)));

/** @param {string | null} [timestamp] */
function describeExpiry(timestamp) {
  if (!timestamp) return "Never";
  return Date.parse(timestamp) > Date.now() ? capitalize(formatRelative(timestamp)) : "Expired";
}

/**
 * Ends the user's other sessions, and returns the outcome to display.
 * @param {Actions["admin"]} admin
 */
export async function endOtherSessions(admin) {
  await admin.endOtherSessions();
  return status("good", "Your other sessions have ended.");
}

/** @type {Section} */
export function tokensSection({ state, actions: { admin } }, redraw) {
  const programs = new Table("programs", ["May", "Last seen"]);
  const tokens = new Table("tokens", ["Label", "Kind", "May", "Created", "Last used", "Expires"]);
  const filter = { text: "" };
  const programTask = new Task();
  const tokenTask = new Task();
  /** @type {{ name: string, fields: PermissionFields } | null} */
  let program = null;
  /** @type {ReturnType<typeof createTokenDraft> | null} */
  let token = null;

  /** @param {string} of */
  const createTokenDraft = (of) => ({
    of,
    label: "",
    expires: "",
    scope: "all",
    fields: new PermissionFields(redraw),
  });

  /** @param {string} [account] Opens the form for a token of this account, or closes both forms. */
  function showTokenForm(account) {
    program = null;
    token = account === undefined ? null : createTokenDraft(account);
    programTask.clear();
    tokenTask.clear();
  }
  const cancel = button("Cancel", () => showTokenForm(), "bare");

  /** @param {NonNullable<typeof program>} draft */
  function renderProgramForm(draft) {
    const { fields } = draft;
    const add = async () => {
      const name = draft.name.trim();
      await admin.addAccount({ name, can: `${fields.access}=${fields.readSubject()}` });
      showTokenForm(name);
    };
    const props = { required: true, autofocus: true, placeholder: "backup" };
    return form(
      { submit: () => programTask.run(add), className: "form opened" },
      line("Name", input(draft, "name", "Name", props)),
      ...fields.renderSubject(state, programTask, "program"),
      fields.renderAccess(GRANTS),
      line(null, inline(submitButton("Add and create a token"), cancel), programTask.render()),
    );
  }

  /** @param {NonNullable<typeof token>} draft */
  function renderTokenForm(draft) {
    const { fields } = draft;
    const isRestricted = draft.scope === "less";
    const create = async () => {
      const { of, label, expires } = draft;
      const can = isRestricted ? `${fields.access}=${fields.readSubject()}` : undefined;
      const args = { of, label, expires: expires || undefined, can };
      const created = await admin.createToken(args);
      token = null;
      const end = created.expires_at;
      return h(
        "div",
        {},
        h(
          "p",
          {},
          `Copy the token of ${of} now. It is shown only once. `,
          end ? status("warn", `It expires ${formatRelative(end)}.`) : "It does not expire.",
        ),
        copyable(created.token ?? ""),
      );
    };
    return form(
      { submit: () => tokenTask.run(create), className: "form opened" },
      state.isAdmin && line("Account", select(draft, "of", "Account", accountOptions(state))),
      line(
        "Label",
        input(draft, "label", "Label", { autofocus: true, placeholder: "Where it is used" }),
      ),
      line("Expires", select(draft, "expires", "Expires", LIFETIMES)),
      line("Permissions", segments(draft, "scope", "Permissions", SCOPES)),
      ...(isRestricted
        ? [...fields.renderSubject(state, tokenTask, "token"), fields.renderAccess(GRANTS)]
        : []),
      line(null, inline(submitButton("Create token"), cancel)),
    );
  }

  /** @param {Readonly<AccountInfo>} account */
  function describeProgram({ name, role }) {
    const rules = state.admin.access.rules.filter(({ who }) => foldName(who) === foldName(name));
    const permissions = rules.map(
      (rule) => renderLimit(rule) || describePermission(rule.access, rule.subject),
    );
    if (role !== "user") permissions.unshift(`What ${role}s may`);
    const remove = () => {
      const task = programs.open(name);
      return task.run(async () => {
        const preview = await admin.deleteAccount({ name, dry_run: true });
        const consequence = `Its tokens stop working at once. ${warningText(preview)}`;
        const prompt = { question: `Delete ${name}?`, consequence, answer: "Delete" };
        return task.ask(prompt, async () => void (await admin.deleteAccount({ name })));
      });
    };
    return {
      key: name,
      name: h("code", {}, name),
      cells: [
        permissions.length ? renderLines(permissions) : soft("What everyone may"),
        soft(lastSeen(state, name)),
      ],
      actions: [textButton("New token", () => showTokenForm(name)), textButton("Delete", remove)],
    };
  }

  /** @param {DeepReadonly<TokenInfo>} info */
  function describeToken(info) {
    const { id, label, restrictions, account, by, kind, current } = info;
    const { created_at, used_at, used_from, expires_at } = info;
    const permissions = restrictions?.map((rule) => {
      const [access = "", ...subject] = rule.split("=");
      return describePermission(access, subject.join("="));
    });
    const disconnection = current
      ? "You are logged out here."
      : "Whatever uses it is disconnected.";
    const prompt = {
      question: `Delete ${label || `this ${kind}`}?`,
      consequence:
        kind === "session" ? `${disconnection} Its browser is no longer paged.` : disconnection,
      answer: "Delete",
    };
    // The row disappears, so the outcome is shown above the table.
    const revoke = () => tokenTask.run(() => admin.revokeToken(id));
    return {
      key: id,
      name: h("bdi", {}, displayName(state, account)),
      cells: [
        h(
          "span",
          { title: id },
          label || soft("No label"),
          by && by !== account && soft(`, from ${displayName(state, by)}`),
        ),
        current ? h("b", {}, `This ${kind}`) : capitalize(kind),
        h(
          "div",
          {},
          permissions ? renderLines(permissions) : soft("Same as the account"),
          renderLimit(info),
        ),
        soft(created_at && capitalize(formatRelative(created_at))),
        soft(
          used_at ? capitalize(formatRelative(used_at)) : "Never",
          used_from && h("span", { class: "address" }, ` from ${used_from}`),
        ),
        soft(describeExpiry(expires_at)),
      ],
      actions: [tokens.askingButton(id, prompt, revoke)],
    };
  }

  function askToEndOtherSessions() {
    const prompt = {
      question: "End all your other sessions?",
      consequence:
        "Your other browsers and command lines are logged out, and those browsers are no longer notified. Tokens keep working.",
      answer: "End sessions",
      refusal: "Keep them",
    };
    tokenTask.ask(prompt, () => endOtherSessions(admin));
  }

  function renderPrograms() {
    const open = () => {
      showTokenForm();
      program = { name: "", fields: new PermissionFields(redraw) };
    };
    const accounts = state.admin.access.accounts.filter(isProgram);
    return section(
      {
        title: "Programs",
        note: HINTS.access.programs,
        controls: [!program && button("Add a program", open)],
      },
      program && renderProgramForm(program),
      programs.render(accounts, describeProgram, "No programs yet."),
    );
  }

  return () => {
    const { access } = state.admin;
    if (!state.isAdmin && !state.user.account) return line(null, "Log in to see your tokens.");
    const trouble = listingNote(access);
    if (!access.isLoaded) return line(null, trouble);

    const wanted = searchForm(filter.text.trim());
    const matching = access.tokens
      .filter(({ account, label }) => searchForm(`${account} ${label}`).includes(wanted))
      .sort((a, b) => a.account.localeCompare(b.account));
    const own =
      access.accounts.find(({ name }) => name === state.user.account) ?? access.accounts[0];
    const create = own && !token && button("New token", () => showTokenForm(own.name));
    const endSessions =
      otherSessions(state, access.tokens).length > 0 &&
      button("End all other sessions", askToEndOtherSessions);
    return h(
      "div",
      { class: "sections" },
      trouble && line(null, trouble),
      state.isAdmin && renderPrograms(),
      section(
        {
          title: "Tokens",
          note: HINTS.access.tokens,
          controls: [findField(filter, "Find a token"), endSessions, create],
        },
        token && renderTokenForm(token),
        line(null, tokenTask.render()),
        tokens.render(matching, describeToken, wanted ? "No token found." : "No tokens yet."),
      ),
    );
  };
}
