// The dashboard's sections for accounts, tokens, access rules and bans.

/** @import { Actions, ViewContext } from "../../core/app.js" */
/** @import { AccountInfo, Rule, TokenInfo } from "../../core/protocol.js" */
/** @import { DeepReadonly } from "../../lib/types.js" */
/** @import { Field } from "./edit-form.js" */

import { el, linkButton, onSubmit } from "../../lib/dom.js";
import { errorMessage, pluralize } from "../../lib/format.js";
import { openEditForm } from "./edit-form.js";
import { ACTION_COLUMN, formatAge, formatExpiry, Section } from "./section.js";

const TWO_ACTIONS_COLUMN = { heading: "", className: "row-actions double" };
const NO_ACCOUNTS = "No accounts";
const ROLES_HINT =
  "Admins have all permissions. Members can read and write every channel, unless it is private " +
  "or a rule denies it.";
const ACCOUNTS_HIDDEN =
  "Only admins can view accounts. To get admin access, log in with the token from " +
  "operator.token in the server's data directory.";
const TOKEN_HINT =
  "Without your password, the token expires with this login at the latest, and a token for your " +
  "own account is revoked when you log out.";

/** @type {Record<string, string>} */
const ACCESS_LABELS = {
  "read-write": "read and write",
  read: "read",
  write: "write",
  none: "none",
};

/** @type {Field[]} */
const ACCOUNT_FIELDS = [
  { name: "name", label: "Name", isRequired: true },
  { name: "password", label: "Password", isPassword: true, placeholder: "Optional, 8+ characters" },
  { name: "role", label: "Role", options: { user: "user", member: "member", admin: "admin" } },
  { name: "can", label: "Permissions", placeholder: "read-write=team.>" },
];
/** @type {Field[]} */
const TOKEN_FIELDS = [
  { name: "of", label: "Account", isRequired: true },
  { name: "label", label: "Label", placeholder: "phone" },
  { name: "expires", label: "Expires in", placeholder: "90d" },
  { name: "can", label: "Scope", placeholder: "write=builds.>" },
];
/** @type {Field} */
const OWN_PASSWORD_FIELD = {
  name: "ownPassword",
  label: "Your password",
  isPassword: true,
  placeholder: "For a token that outlives this login",
};
/** @type {Field[]} */
const RULE_FIELDS = [
  { name: "who", label: "Account", isRequired: true, placeholder: "everyone" },
  { name: "subject", label: "Subject", isRequired: true, placeholder: "team.>" },
  { name: "access", label: "Access", options: ACCESS_LABELS },
];

/** @param {ViewContext} context */
export function accountsSection({ state, actions: { dashboard } }) {
  const formContainer = el("div");

  /**
   * @param {Readonly<AccountInfo>} account
   * @param {readonly DeepReadonly<TokenInfo>[]} tokens
   */
  const row = ({ name, role, password: hasPassword }, tokens) => {
    const tokenCount = tokens.filter(({ account }) => account === name).length;
    const credentials = [
      hasPassword && "password",
      tokenCount > 0 && pluralize(tokenCount, "token"),
    ];
    const edit = {
      label: "Edit",
      run: () =>
        openEditForm(formContainer, {
          fields: ACCOUNT_FIELDS,
          initial: { name, role },
          submit: (values) => dashboard.updateAccount(values),
        }),
    };
    const remove = {
      label: "Delete",
      confirmation: `Delete ${name}, including its tokens and rules?`,
      run: () => dashboard.deleteAccount(name),
    };
    return {
      key: name,
      cells: [
        el("span", { class: hasPassword ? "name" : "bot" }, name),
        credentials.filter(Boolean).join(", ") || "none",
        role,
      ],
      actions: state.isAdmin ? [edit, remove] : [],
    };
  };

  return new Section({
    id: "accounts",
    title: "Accounts",
    newButton: linkButton("New", () =>
      openEditForm(formContainer, {
        fields: ACCOUNT_FIELDS,
        submit: (values) => dashboard.addAccount(values),
      }),
    ),
    canCreate: () => state.isAdmin,
    controls: [formContainer],
    columns: [
      { heading: "Name" },
      { heading: "Credentials" },
      { heading: "Role" },
      TWO_ACTIONS_COLUMN,
    ],
    emptyText: ({ access }) => (access ? NO_ACCOUNTS : ACCOUNTS_HIDDEN),
    rows: ({ access }) =>
      access?.accounts?.map((account) => row(account, access.tokens ?? [])) ?? [],
  });
}

/** @param {ViewContext} context */
export function tokensSection({ state, actions: { dashboard } }) {
  const formContainer = el("div");
  const create = () =>
    openEditForm(formContainer, {
      // The operator has no account and therefore no password.
      fields: state.user.account ? [...TOKEN_FIELDS, OWN_PASSWORD_FIELD] : TOKEN_FIELDS,
      hint: state.user.account ? TOKEN_HINT : undefined,
      async submit({ ownPassword, ...args }) {
        const { token, expires_at } = await dashboard.createToken(args, ownPassword);
        return el(
          "span",
          {},
          el("code", {}, token),
          " Copy this token now. It is shown only once. ",
          expires_at ? `It expires ${formatExpiry(expires_at)}.` : "It does not expire.",
        );
      },
    });

  /** @param {DeepReadonly<TokenInfo>} token */
  const row = ({ id, label, restrictions, account, by, used_at, expires_at }) => {
    const revoke = {
      label: "Revoke",
      confirmation: `Revoke ${label || id}?`,
      run: () => dashboard.revokeToken(id),
    };
    return {
      key: id,
      cells: [
        label || id,
        restrictions?.join(", ") ?? "all account permissions",
        account,
        by ?? "",
        formatAge(used_at),
        formatExpiry(expires_at),
      ],
      actions: state.isAdmin ? [revoke] : [],
    };
  };

  const headings = ["Label", "Scope", "Account", "By", "Last used", "Expires"];
  return new Section({
    id: "tokens",
    title: "Tokens",
    newButton: linkButton("New", create),
    controls: [formContainer],
    columns: [...headings.map((heading) => ({ heading })), ACTION_COLUMN],
    emptyText: () => null,
    rows: ({ access }) => access?.tokens?.map(row) ?? [],
  });
}

/**
 * Renders the form that tests the ACL: "Can alice publish to alerts.disk?"
 * @param {Actions["dashboard"]} dashboard
 */
function renderAccessCheck(dashboard) {
  const inputProps = { class: "field", required: true };
  const account = el("input", {
    ...inputProps,
    "aria-label": "Account",
    placeholder: "everyone",
    size: 10,
  });
  const channel = el("input", {
    ...inputProps,
    "aria-label": "Channel",
    placeholder: "ops",
    size: 16,
  });
  const permission = el(
    "select",
    { class: "field", "aria-label": "Permission" },
    el("option", { value: "write" }, "publish to"),
    el("option", { value: "read" }, "read"),
  );
  const result = el("output");
  const form = el(
    "form",
    { class: "row", oninput: () => result.replaceChildren() },
    "Can ",
    account,
    permission,
    el("span", {}, channel, " ?"),
    el("button", { class: "button" }, "Check"),
    result,
  );

  onSubmit(form, async () => {
    result.textContent = await dashboard
      .checkAccess({ who: account.value, permission: permission.value, subject: channel.value })
      .then(({ isAllowed, reason }) => `${isAllowed ? "Yes" : "No"}: ${reason}`)
      .catch((error) => `Cannot check: ${errorMessage(error)}`);
  });
  return form;
}

/** @param {ViewContext} context */
export function rulesSection({ state, actions: { dashboard } }) {
  const formContainer = el("div");
  /** @param {Rule} [initial] */
  const openForm = (initial) =>
    openEditForm(formContainer, {
      fields: RULE_FIELDS,
      initial,
      submit: (values) => dashboard.setRule(values),
    });

  /** @param {Readonly<Rule>} rule */
  const row = ({ who, subject, access, by }) => {
    const edit = { label: "Edit", run: () => openForm({ who, subject, access }) };
    const remove = {
      label: "Delete",
      confirmation: "Delete this rule?",
      run: () => dashboard.deleteRule({ who, subject, access }),
    };
    return {
      key: `${who} ${subject}`,
      cells: [
        el("span", { class: who === "everyone" ? "dimmed" : "name" }, who),
        subject,
        ACCESS_LABELS[access],
        by ?? "",
      ],
      actions: state.isAdmin ? [edit, remove] : [],
    };
  };

  return new Section({
    id: "rules",
    title: "Access rules",
    newButton: linkButton("New", () => openForm()),
    canCreate: () => state.isAdmin,
    controls: [
      el("p", { class: "dimmed" }, ROLES_HINT),
      formContainer,
      renderAccessCheck(dashboard),
    ],
    columns: [
      { heading: "Account" },
      { heading: "Subject" },
      { heading: "Access" },
      { heading: "By" },
      TWO_ACTIONS_COLUMN,
    ],
    emptyText: () => (state.isAdmin ? "No rules" : null),
    rows: ({ access }) => access?.rules?.map(row) ?? [],
  });
}

/** @param {ViewContext} context */
export function bansSection({ state, actions: { dashboard } }) {
  return new Section({
    id: "bans",
    title: "Bans",
    columns: [
      { heading: "Name or address" },
      { heading: "Reason" },
      { heading: "By" },
      { heading: "Expires" },
      ACTION_COLUMN,
    ],
    emptyText: () => null,
    rows: ({ access }) =>
      (access?.bans ?? []).map(({ target, reason, by, until }) => ({
        key: target,
        cells: [target, reason, by ?? "", formatExpiry(until)],
        actions: state.isAdmin ? [{ label: "Unban", run: () => dashboard.unban(target) }] : [],
      })),
  });
}
