// The services through which the hub sends mail and reaches phones.

/** @import { ViewContext } from "../../core/app.js" */
/** @import { ProviderArgs, ProviderInfo } from "../../core/protocol.js" */
/** @import { Child } from "../../lib/tree.js" */
/** @import { Options } from "../controls.js" */
/** @import { Section } from "./page.js" */

import { changesToSave } from "../../core/edits.js";
import { warningText } from "../../core/warnings.js";
import { capitalize, formatMoment } from "../../lib/format.js";
import { singleLine } from "../../lib/text.js";
import { h, icon } from "../../lib/tree.js";
import {
  button,
  form,
  hint,
  inline,
  input,
  line,
  listingNote,
  problem,
  section,
  select,
  soft,
  status,
  submitButton,
} from "../controls.js";
import { TargetFields } from "../delivery/pickers.js";
import { HINTS } from "../hints.js";
import { FieldError, freshness, Query, renderTestResults, Task } from "../requests.js";

/** @typedef {NonNullable<ProviderArgs["kind"]>} Kind */
/** @typedef {"server" | "security" | "user" | "key" | "secret" | "from" | "to"} Field */
/** @typedef {Record<Field, string>} Draft */
/** @typedef {{ label: string, pattern?: RegExp, advice?: string }} FieldSpec */
/**
 * @typedef {object} Service
 * @property {string} title
 * @property {string} note
 * @property {string} [api] The default address of an HTTP service.
 * @property {string} target The kind of target that a test goes to.
 * @property {Partial<Record<Field, FieldSpec>>} fields
 */

const MAX_ERROR_LENGTH = 500;

/** @type {Record<Kind, Service>} */
const SERVICES = {
  mail: {
    title: "Mail",
    note: HINTS.provider.mail,
    target: "mail",
    fields: {
      server: {
        label: "SMTP server",
        pattern: /^([\w.-]+|\[[\da-f:]+\])(:\d{1,5})?$/i,
        advice: HINTS.provider.mailServer,
      },
      security: { label: "Security" },
      user: { label: "User name" },
      secret: { label: "Password" },
      from: {
        label: "Send from",
        pattern: /.@./,
        advice: HINTS.provider.mailSender,
      },
      to: { label: "Your address, for the test" },
    },
  },
  twilio: {
    title: "SMS and calls",
    note: HINTS.provider.twilio,
    api: "https://api.twilio.com",
    target: "sms",
    fields: {
      user: {
        label: "Account SID",
        pattern: /^AC[a-z\d]+$/i,
        advice: HINTS.provider.twilioAccount,
      },
      key: {
        label: "API key SID (optional)",
        pattern: /^(SK[a-z\d]+)?$/i,
        advice: HINTS.provider.twilioKey,
      },
      secret: {
        label: "Auth token or key secret",
        pattern: /./,
        advice: HINTS.provider.twilioToken,
      },
      from: { label: "Twilio number" },
      to: { label: "Your number, for the test" },
    },
  },
  pushover: {
    title: "Pushover",
    note: HINTS.provider.pushover,
    api: "https://api.pushover.net",
    target: "pushover",
    fields: {
      secret: {
        label: "Application token",
        pattern: /^[a-z\d]+$/i,
        advice: HINTS.provider.pushoverToken,
      },
      to: { label: "Your user key, for the test" },
    },
  },
  telegram: {
    title: "Telegram",
    note: HINTS.provider.telegram,
    api: "https://api.telegram.org",
    target: "telegram",
    fields: {
      secret: {
        label: "Bot token",
        pattern: /^\d+:[\w-]+$/,
        advice: HINTS.provider.telegramToken,
      },
      to: { label: "Your chat ID, for the test" },
    },
  },
};

/** @type {Record<string, { label: string, port: number }>} By the `tls` option of an SMTP URL. */
const SECURITY = {
  required: { label: "STARTTLS", port: 587 },
  implicit: { label: "TLS", port: 465 },
  opportunistic: { label: "STARTTLS if offered", port: 25 },
  none: { label: "None", port: 25 },
};

/**
 * @param {ProviderInfo} [stored]
 * @returns {Draft}
 */
function toDraft(stored) {
  const { url = "", user = "", from = "" } = stored ?? {};
  const [, host = "", port, tls = "implicit"] =
    /^smtps?:\/\/(.+):(\d+)(?:\?tls=(\w+))?$/.exec(url) ?? [];
  const server = host && Number(port) !== SECURITY[tls]?.port ? `${host}:${port}` : host;
  return { server, security: host ? tls : "required", user, key: "", secret: "", from, to: "" };
}

/**
 * Returns the arguments of `provider set`. The `url` only stands for the stored one, whose secret the
 * hub never reveals.
 * @param {ProviderInfo} [stored]
 */
const storedSettings = (stored) =>
  stored && { url: `${stored.url} ${stored.user}`, from: stored.from };

/** The form that saves and tests one provider. */
export class ProviderForm {
  #actions;
  #kind;
  #onChange;
  #task = new Task();
  /** @type {Draft | undefined} */
  #draft;
  /** @type {ProviderInfo | undefined} The provider when the form was opened, or last saved. */
  #opened;

  /**
   * @param {ViewContext} context
   * @param {Kind} kind
   * @param {() => unknown} onChange Runs after each attempt to save and test.
   */
  constructor({ actions }, kind, onChange) {
    this.#actions = actions;
    this.#kind = kind;
    this.#onChange = onChange;
  }

  /**
   * @param {ProviderInfo} [initial] Only the first call uses it, to fill the form in.
   * @param {...Child} controls Further buttons.
   */
  render(initial, ...controls) {
    if (!this.#draft) this.#opened = initial;
    const stored = this.#opened;
    this.#draft ??= toDraft(stored);
    const draft = this.#draft;
    const submit = () => this.#task.run(() => this.#submit(draft, stored).finally(this.#onChange));
    /** @param {Field[]} names */
    const fields = (...names) => names.flatMap((name) => this.#renderField(name, draft, stored));
    return form(
      { submit, className: "form provider" },
      inline(...fields("server", "security", "user", "key", "secret")),
      inline(...fields("from", "to"), submitButton("Save and send a test"), ...controls),
      this.#task.render(),
    );
  }

  /**
   * @param {Field} name
   * @param {Draft} draft
   * @param {ProviderInfo} [stored]
   */
  #renderField(name, draft, stored) {
    const label = SERVICES[this.#kind].fields[name]?.label;
    if (!label) return [];
    const error = this.#task.render(name);
    const props = { "aria-invalid": String(Boolean(error)), "aria-describedby": error?.[1].id };
    const hasSecret = this.#kind !== "mail" || Boolean(stored?.user);
    const secret = name === "secret" && {
      type: "password",
      autocomplete: "new-password",
      placeholder: hasSecret && this.#keepsSecret(draft, stored) && "Unchanged",
    };
    /** @type {Options} */
    const options = Object.entries(SECURITY).map(([value, it]) => [
      value,
      `${it.label}, port ${it.port}`,
    ]);
    const control =
      name === "security"
        ? select(draft, name, label, options, props)
        : input(draft, name, label, { ...props, ...secret });
    return [h("label", { class: "labelled" }, label, control), error];
  }

  /**
   * The hub keeps a secret only together with the server and the account that it is for.
   * @param {Draft} draft
   * @param {ProviderInfo} [stored]
   */
  #keepsSecret({ server, security, user, key, secret }, stored) {
    if (!stored || key || secret) return false;
    const old = toDraft(stored);
    return server.trim() === old.server && security === old.security && user.trim() === old.user;
  }

  /**
   * Returns the URL with the credentials, or `undefined` to keep the stored one.
   * @param {Draft} draft
   * @param {ProviderInfo} [stored]
   */
  #readUrl(draft, stored) {
    if (this.#keepsSecret(draft, stored)) return undefined;
    const { api } = SERVICES[this.#kind];
    const user = draft.user.trim();
    const secret = api ? draft.secret.trim() : draft.secret;
    if (user && !secret) {
      const reason = stored?.user ? " again, because the server or the account has changed" : "";
      throw new FieldError("secret", `Enter the ${api ? "token" : "password"}${reason}.`);
    }
    const key = draft.key.trim();
    const login = [key || user, secret].filter(Boolean).map(encodeURIComponent).join(":");
    if (api) return (stored?.url ?? api).replace("://", `://${login}@`) + (key && `/${user}`);

    if (secret && !user) throw new FieldError("user", "A password needs a user name.");
    const address = `${login && `${login}@`}${draft.server.trim()}`;
    return draft.security === "implicit"
      ? `smtps://${address}`
      : `smtp://${address}?tls=${draft.security}`;
  }

  async #fetchStored() {
    const { providers } = await this.#actions.oncall.fetchProviders();
    return providers.find(({ kind }) => kind === this.#kind);
  }

  /**
   * @param {Draft} draft
   * @param {ProviderInfo} [stored]
   */
  async #submit(draft, stored) {
    const { oncall } = this.#actions;
    const kind = this.#kind;
    const { fields, target } = SERVICES[kind];
    for (const [name, { pattern, advice = "" }] of Object.entries(fields)) {
      const isKept = name === "secret" && this.#keepsSecret(draft, stored);
      const value = draft[/** @type {Field} */ (name)].trim();
      if (pattern && !isKept && !pattern.test(value)) throw new FieldError(name, advice);
    }
    const url = this.#readUrl(draft, stored);
    const recipient = Object.assign(new TargetFields(target), { address: draft.to });
    const to = recipient.read();
    if (!to) throw new FieldError("to", recipient.advice);

    const from = fields.from && draft.from.trim();
    const opened = storedSettings(stored);
    const changes = changesToSave("provider", {
      opened,
      wanted: { url: url ?? opened?.url ?? "", from },
      current: storedSettings(await this.#fetchStored()),
    });
    if (Object.keys(changes).length) {
      await oncall.provider({ action: "set", kind, ...changes }).catch((error) => {
        throw error.setting in fields ? new FieldError(error.setting, error.message) : error;
      });
      this.#opened = await this.#fetchStored();
      Object.assign(draft, toDraft(this.#opened), { to: draft.to });
    }

    const { results } = await oncall.provider({ action: "test", kind, url: to });
    const failure = results.find(({ accepted }) => !accepted);
    if (!failure) return renderTestResults(results);
    throw new FieldError(
      failure.setting ?? "",
      `Saved, but the test failed: ${singleLine(failure.response, MAX_ERROR_LENGTH)}`,
    );
  }
}

/** @param {ProviderInfo} [stored] */
function renderState(stored) {
  if (!stored) return [h("p", {}, soft("Not set up"))];
  const { url, user, from, state, checked_at = "", last_error = "", targets } = stored;
  const facts = [
    url.replace(/^\w+:\/\/|\?.*/g, ""),
    user && `as ${user}`,
    from && `from ${from}`,
    targets > 0 && `used by ${targets} ${targets === 1 ? "target" : "targets"}`,
  ];
  const summary =
    state === "untested"
      ? h("span", { class: "state soft" }, icon("ring"), "Not tested")
      : state === "ok" &&
        status("good", `Working. The last success was ${formatMoment(checked_at)}.`);
  const reason = capitalize(singleLine(last_error, MAX_ERROR_LENGTH));
  return [
    summary
      ? h("p", {}, summary)
      : problem(`The latest attempt failed, ${formatMoment(checked_at)}`, reason),
    hint(singleLine(facts.filter(Boolean).join(", "))),
  ];
}

/** @type {Section} */
export function providersSection(context, redraw) {
  const { state, actions } = context;
  /** @type {Query<{ providers: ProviderInfo[] }>} */
  const list = new Query(redraw);
  const kinds = /** @type {Kind[]} */ (Object.keys(SERVICES));
  const rows = kinds.map((kind) => ({ kind, deletion: new Task() }));
  /** @type {{ kind: Kind, form: ProviderForm } | null} */
  let opened = null;
  let changes = 0;
  const reload = () => changes++;
  const close = () => {
    opened = null;
  };

  /**
   * @param {Kind} kind
   * @param {Task} deletion
   * @param {ProviderInfo} [stored]
   */
  function renderProvider(kind, deletion, stored) {
    const { title, note } = SERVICES[kind];
    const editor = opened?.kind === kind && opened.form;
    const open = () => {
      opened = { kind, form: new ProviderForm(context, kind, reload) };
      deletion.clear();
    };
    const remove = async () => {
      await actions.oncall.provider({ action: "delete", kind });
      if (opened?.kind === kind) close();
      reload();
    };
    const askToRemove = () =>
      deletion.run(async () => {
        const preview = await actions.oncall.provider({
          action: "delete",
          kind,
          dry_run: true,
        });
        const consequence = warningText(preview) || "Nobody relies on them.";
        return deletion.ask(
          {
            question: "Delete these settings?",
            consequence,
            answer: "Delete them",
            refusal: "Keep them",
          },
          remove,
        );
      });
    const controls = [
      stored && button("Delete", askToRemove, "bare"),
      !editor && button(stored ? "Edit or test" : "Set up", open),
    ];
    return section(
      { title, note, controls },
      h(
        "div",
        { class: "form" },
        line(null, ...renderState(stored), deletion.render()),
        editor && line(null, editor.render(stored, button("Close", close, "bare"))),
      ),
    );
  }

  return () => {
    const { value, error } = list.follow([changes, freshness(state)], () =>
      actions.oncall.fetchProviders(),
    );
    if (!value) return line(null, listingNote({ isLoaded: false, error }));
    /** @param {Kind} kind */
    const find = (kind) => value.providers.find((it) => it.kind === kind);
    return h(
      "div",
      { class: "providers" },
      ...rows.map(({ kind, deletion }) => renderProvider(kind, deletion, find(kind))),
    );
  };
}
