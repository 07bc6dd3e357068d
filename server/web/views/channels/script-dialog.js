// The dialog that connects a script to a channel. It asks for a name, and shows what to paste.

/** @import { ViewContext } from "../../core/app.js" */
/** @import { Script } from "../../core/controllers/scripts.js" */
/** @import { ChannelMessageEvent } from "../../core/events.js" */
/** @import { MembersReply } from "../../core/protocol.js" */
/** @import { Options } from "../controls.js" */

import { adminUrl } from "../../core/names.js";
import { $$ } from "../../lib/dom.js";
import { formatList } from "../../lib/format.js";
import { sanitize } from "../../lib/sanitize.js";
import { singleLine } from "../../lib/text.js";
import { h, icon } from "../../lib/tree.js";
import {
  button,
  copyable,
  form,
  hint,
  inline,
  input,
  segments,
  status,
  submitButton,
} from "../controls.js";
import { canBePaged, describeMethods } from "../delivery/descriptions.js";
import { DeviceControl } from "../device-control.js";
import { Dialog } from "../dialog.js";
import { HINTS } from "../hints.js";
import { Query, Task } from "../requests.js";
import { canNotifyFromPage } from "../settings.js";
import { describeSenders } from "./senders.js";

const MAX_QUOTE_LENGTH = 80;

const isLocal = () => /^(localhost|127\.0\.0\.1|\[::1\])$/.test(location.hostname);

/** The dialog's content and state. It is discarded on closing, together with the token. */
class ScriptForm {
  #context;
  #channel;
  #dialog;
  #draft = { name: "", sender: "curl", notifiesAll: true };
  #task = new Task();
  /** @type {Query<MembersReply>} */
  #membership;
  #device;
  /** @type {Script | undefined} */
  #script;
  /** @type {ChannelMessageEvent | undefined} */
  #firstMessage;

  /**
   * @param {ViewContext} context
   * @param {string} channel
   * @param {Dialog} dialog
   */
  constructor(context, channel, dialog) {
    this.#context = context;
    this.#channel = channel;
    this.#dialog = dialog;
    this.#membership = new Query(dialog.render);
    this.#device = new DeviceControl(context, dialog.close);
  }

  render() {
    const title = h("h2", { id: "script-dialog-title" }, `Connect a script to ${this.#channel}`);
    if (this.#script) return [title, this.#renderInstructions(this.#script)];
    return [title, this.#renderRefusal() ?? this.#renderForm()];
  }

  /** Renders the reason why the user cannot connect a script, or returns `null` if they can. */
  #renderRefusal() {
    const { state, actions } = this.#context;
    const channel = this.#channel;
    const close = button("Close", this.#dialog.close);
    if (!state.hasToken && !state.needsSetup) {
      const logIn = () => {
        this.#dialog.close();
        actions.session.promptLogin();
      };
      const text = h("p", {}, HINTS.script.needsLogin);
      return h("div", {}, text, inline(close, button("Log in", logIn, "primary")));
    }

    const { value } = this.#membership.follow(channel, () =>
      actions.scripts.fetchMembership(channel),
    );
    if (!value || value.may_write) return null;
    return h("div", {}, h("p", {}, HINTS.script.readOnly(channel)), inline(close));
  }

  #renderForm() {
    const { isAdmin, user } = this.#context.state;
    const draft = this.#draft;
    const onchange = () => {
      draft.notifiesAll = !draft.notifiesAll;
    };
    const props = {
      id: "script-name",
      required: true,
      autofocus: true,
      maxlength: 32,
      placeholder: "backup",
      spellcheck: "false",
    };
    return form(
      { submit: () => this.#task.run(() => this.#connect()), className: "" },
      h("p", { class: "soft" }, HINTS.script.purpose),
      h(
        "div",
        {},
        h("label", { for: props.id }, "Name"),
        input(draft, "name", "Name", props),
        hint(user.account && !isAdmin ? HINTS.script.personalName : HINTS.script.name),
        this.#task.render(),
      ),
      h(
        "label",
        { class: "choice" },
        h("input", { type: "checkbox", checked: draft.notifiesAll, onchange }),
        `Notify me of all messages in ${this.#channel}`,
      ),
      inline(button("Cancel", this.#dialog.close, "bare"), submitButton("Connect")),
    );
  }

  async #connect() {
    const { name, notifiesAll } = this.#draft;
    const options = { channel: this.#channel, label: name.trim(), notifiesAll };
    this.#script = await this.#context.actions.scripts.connect(options);
    this.#script.firstMessage.then((message) => {
      this.#firstMessage = message;
      this.#dialog.render();
    });
    requestAnimationFrame(() => $$("#script-dialog .copy button")[0]?.focus());
  }

  /** @param {Script} script */
  #renderInstructions({ name, token }) {
    const draft = this.#draft;
    const senders = describeSenders({
      origin: location.origin,
      channel: this.#channel,
      name,
      token,
    });
    /** @type {Options} */
    const tabs = [...senders.keys()].map((sender) => [sender, sender]);
    const { text, values = [], note } = senders.get(draft.sender) ?? {};
    const fields = values.map(([label, value]) =>
      h("div", {}, label && h("p", { class: "labelled" }, label), copyable(value)),
    );
    return h(
      "div",
      {},
      segments(draft, "sender", "Sender", tabs),
      h("div", { class: "instructions" }, h("p", {}, text), ...fields, note && hint(note)),
      h("div", { class: "arrival", role: "status" }, this.#renderArrival()),
      draft.notifiesAll && this.#renderNotifications(),
      inline(
        this.#renderTerms(token),
        button("Done", this.#dialog.close, this.#firstMessage ? "primary" : ""),
      ),
    );
  }

  #renderArrival() {
    if (!this.#firstMessage) {
      return h("span", { class: "state soft" }, icon("clock"), "Waiting for the first message…");
    }
    const { data, headers } = sanitize(this.#firstMessage);
    const quote = singleLine(headers.title || data, MAX_QUOTE_LENGTH);
    return status("good", `It works. The first message has arrived: “${quote}”`);
  }

  /** Says where the notifications go, or offers to turn them on. */
  #renderNotifications() {
    const { user, delivery, device } = this.#context.state;
    if (!user.account) return this.#renderTabNotifications();

    const contacts = delivery.contacts.items.filter(canBePaged);
    const hasOtherDevice = contacts.some(
      (it) => ["webpush", "ntfy"].includes(it.kind) && it.id !== device.contactId,
    );
    const mayAddPhone = !hasOtherDevice && !isLocal() && !matchMedia("(pointer: coarse)").matches;
    const phone = mayAddPhone && hint(HINTS.script.phone(location.host));
    if (contacts.length) {
      const names = contacts.map(({ kind, label }) => singleLine(label || describeMethods([kind])));
      const text = `Notifications go to ${formatList([...new Set(names)])}.`;
      return h("div", {}, h("p", {}, text), phone);
    }

    const title = h("h3", {}, "No device gets your notifications yet");
    return h("div", {}, title, this.#device.render(), phone);
  }

  /** Without an account, only an open tab can notify. */
  #renderTabNotifications() {
    const { state, actions } = this.#context;
    if (!canNotifyFromPage()) return null;
    if (Notification.permission === "denied") return h("p", {}, HINTS.deviceObstacle.denied);
    if (state.preferences.notify) return h("p", {}, "This tab notifies you while it is open.");

    const enable = async () => {
      const notify = (await Notification.requestPermission()) === "granted";
      actions.session.setPreferences({ notify });
    };
    return h("div", {}, button("Notify me in this browser", enable));
  }

  /** @param {string | undefined} token */
  #renderTerms(token) {
    const tokens = h("a", { href: adminUrl("tokens"), onclick: this.#dialog.close }, "Tokens");
    const terms = token
      ? [`${HINTS.script.token(this.#channel)} `, tokens, "."]
      : [HINTS.script.noToken];
    return hint(...terms, isLocal() && ` ${HINTS.script.localAddress(location.host)}`);
  }
}

/** @param {ViewContext} context */
export function createScriptDialog(context) {
  const dialog = new Dialog("#script-dialog");
  context.on("showScriptDialog", (channel) => {
    const content = new ScriptForm(context, channel, dialog);
    dialog.show(() => content.render());
  });
  context.on("accountChanged", dialog.close);
  return dialog;
}
