// The open invitations with their links, and the form that creates one.

/** @import { ViewContext } from "../../core/app.js" */
/** @import { InviteArgs, InviteInfo } from "../../core/protocol.js" */
/** @import { Options } from "../controls.js" */
/** @import { Section } from "./page.js" */

import { invitationUrl, isLoopbackUrl } from "../../core/names.js";
import { formatDateTime, formatList } from "../../lib/format.js";
import { singleLine } from "../../lib/text.js";
import { h } from "../../lib/tree.js";
import {
  button,
  copyable,
  form,
  hint,
  inline,
  input,
  line,
  section,
  select,
  status,
  submitButton,
} from "../controls.js";
import { channelItem, offerChannels, Picker } from "../delivery/pickers.js";
import { HINTS } from "../hints.js";
import { renderQrCode } from "../qr-code.js";
import { freshness, Query, Task } from "../requests.js";

/** @type {Options} */
const EXPIRIES = [
  ["1h", "1 hour"],
  ["1d", "1 day"],
  ["7d", "7 days"],
  ["30d", "30 days"],
];

export const TEAM_INVITATION = Object.freeze({ uses: "10", expires: "7d" });

/** The list of open invitations, which People and the checklist share. */
export class Invitations {
  #state;
  #actions;
  /** @type {Query<InviteInfo[]>} */
  #query;
  /** Counts the user's changes, after each of which the list is fetched again. */
  #changes = 0;
  /** @type {Map<string, { task: Task, qrRows?: string[] }>} The state of each row, by id. */
  #rows = new Map();

  /**
   * @param {ViewContext} context
   * @param {() => void} redraw
   */
  constructor({ state, actions }, redraw) {
    this.#state = state;
    this.#actions = actions.setup;
    this.#query = new Query(redraw);
  }

  /** Returns the invitations or the error, once the hub has answered. */
  load() {
    const inputs = [this.#changes, this.#state.people.size, freshness(this.#state)];
    return this.#query.follow(inputs, () => this.#actions.fetchInvitations());
  }

  /** @param {InviteArgs} args */
  async create(args) {
    await this.#actions.createInvitation(args);
    this.#changes++;
  }

  /** @param {InviteInfo} invitation */
  render(invitation) {
    const { id, channels, uses, max_uses, expires_at } = invitation;
    const url = invitationUrl(invitation);
    const row = this.#rows.get(id) ?? { task: new Task(), qrRows: undefined };
    this.#rows.set(id, row);

    const toggleQrCode = () =>
      row.task.run(async () => {
        row.qrRows = row.qrRows ? undefined : await this.#actions.fetchQrCode(url);
      });
    const revoke = () =>
      row.task.ask(
        {
          question: "Delete this link?",
          consequence: "Those who have already signed up keep their accounts.",
          answer: "Delete link",
        },
        async () => {
          await this.#actions.deleteInvitation(id);
          this.#changes++;
        },
      );
    const terms = h(
      "p",
      { class: "soft" },
      "Used ",
      h("b", {}, `${uses} of ${max_uses}`),
      " times, expires on ",
      h("b", {}, formatDateTime(expires_at)),
      ". People join as members",
      channels.length > 0 && ", in ",
      channels.length > 0 && h("b", {}, formatList(channels)),
      ".",
    );
    return h(
      "div",
      { class: "invitation", key: id },
      copyable(url),
      inline(
        terms,
        h(
          "div",
          { class: "inline push" },
          button(row.qrRows ? "Hide QR code" : "Show QR code", toggleQrCode),
          button("Delete", revoke, "bare"),
        ),
      ),
      isLoopbackUrl(url) && status("warn", HINTS.invitation.localAddress),
      row.qrRows && renderQrCode(row.qrRows),
      row.task.render(),
    );
  }
}

/** @type {Section} */
export function invitationSection(context, redraw) {
  const { state, actions } = context;
  const invitations = new Invitations(context, redraw);
  const task = new Task();
  const picker = new Picker(redraw);
  /** @type {{ label: string, uses: string, expires: string, channels: string[] } | null} */
  let draft = null;

  const open = () => {
    draft = { ...TEAM_INVITATION, label: "", channels: [] };
    actions.channels.refresh();
  };
  const close = () => {
    draft = null;
    task.clear();
  };

  /** @param {NonNullable<typeof draft>} values */
  function renderForm(values) {
    const submit = () =>
      task.run(async () => {
        await invitations.create({ ...values, channels: values.channels.join(",") || undefined });
        close();
      });
    const channels = picker.render({
      label: "Channels",
      chosen: values.channels.map((value) => channelItem(state, value)),
      offer: (text) => offerChannels(state, text, "with-below"),
      onChange: (chosen) => {
        values.channels = chosen;
      },
    });
    const limit = { type: "number", min: 1, max: 1000, required: true };
    return form(
      { submit },
      line(
        "For",
        input(values, "label", "For", { placeholder: "The support team", autofocus: true }),
      ),
      line(
        "Limit",
        inline(
          input(values, "uses", "Number of people", limit),
          "people, within",
          select(values, "expires", "Valid for", EXPIRIES),
        ),
      ),
      line("Channels", channels, hint(HINTS.invitation.channels)),
      line(
        null,
        inline(submitButton("Create link"), button("Cancel", close, "bare")),
        task.render(),
      ),
    );
  }

  return () => {
    const { value = [], error } = invitations.load();
    const rows = value.map((it) => line(singleLine(it.label) || "Link", invitations.render(it)));
    return section(
      {
        title: "Invite people",
        note: HINTS.invitation.purpose,
        controls: [!draft && button("New link", open)],
      },
      h(
        "div",
        { class: "form" },
        draft && renderForm(draft),
        error && line(null, status("bad", `Not available: ${error}`)),
        ...rows,
      ),
    );
  };
}
