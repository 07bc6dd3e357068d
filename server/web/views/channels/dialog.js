// The dialog that creates a channel, or asks before the user leaves a private one.

/** @import { ViewContext } from "../../core/app.js" */
/** @import { Child } from "../../lib/dom.js" */

import { describeRetention, TEAM_RETENTION } from "../../core/channels.js";
import { channelKey, kindOf, nameOf } from "../../core/names.js";
import { el, linkButton, onSubmit, query } from "../../lib/dom.js";
import { errorMessage } from "../../lib/format.js";
import { hasOnlyNameCharacters } from "../../lib/text.js";
import { HINTS } from "../hints.js";
import { channelIcon } from "../labels.js";
import { PeoplePicker } from "./people-picker.js";

/**
 * @param {HTMLInputElement} radio
 * @param {boolean} isPrivate
 * @param {string} description
 */
const renderVisibility = (radio, isPrivate, description) =>
  el(
    "label",
    { class: "choice" },
    radio,
    el("span", { class: "label" }, channelIcon(isPrivate), isPrivate ? "Private" : "Public"),
    el("small", {}, description),
  );

export class ChannelDialog {
  #state;
  #actions;
  #dialog = query("#channel-dialog", HTMLDialogElement);
  /** @type {PeoplePicker | undefined} */
  #picker;

  /** @param {ViewContext} context */
  constructor({ state, actions }) {
    this.#state = state;
    this.#actions = actions;
    this.#dialog.onclose = () => {
      if (!this.#dialog.open) this.#dialog.replaceChildren();
    };
  }

  render() {
    if (this.#dialog.open) this.#picker?.render();
  }

  /** Opens the form for a new channel, with these initial values. */
  openNew({ name = "", isPrivate = false } = {}) {
    const hasAccount = Boolean(this.#state.user.account);
    const nameInput = el("input", {
      class: "field",
      id: "channel-name",
      value: name,
      required: true,
      autofocus: true,
      autocomplete: "off",
      autocapitalize: "none",
      spellcheck: "false",
    });
    const radio = { type: "radio", name: "visibility" };
    const publicRadio = el("input", { ...radio, checked: !isPrivate });
    const privateRadio = el("input", { ...radio, checked: isPrivate, disabled: !hasAccount });
    const picker = new PeoplePicker(this.#state);
    const submitButton = el("button", { class: "button primary" });
    const update = () => {
      picker.element.hidden = !privateRadio.checked;
      submitButton.textContent = `Create ${privateRadio.checked ? "private" : "public"} channel`;
    };
    update();

    const fields = [
      el("label", { for: nameInput.id }, "Name"),
      nameInput,
      el("span", { id: "channel-visibility", class: "group-label" }, "Visibility"),
      el(
        "div",
        { role: "radiogroup", "aria-labelledby": "channel-visibility", onchange: update },
        renderVisibility(publicRadio, false, HINTS.newChannel.public),
        renderVisibility(
          privateRadio,
          true,
          hasAccount ? HINTS.newChannel.private : HINTS.newChannel.privateNeedsAccount,
        ),
      ),
      el("p", { class: "note" }, HINTS.newChannel.history(describeRetention(TEAM_RETENTION))),
    ];
    this.#show("New channel", fields, picker, submitButton, async () => {
      const channel = nameInput.value.trim().replace(/^#/, "").normalize();
      const isValid = hasOnlyNameCharacters(channel) && !channel.split(".").includes("");
      if (!isValid || kindOf(channelKey(channel)) !== "channel")
        throw new Error(HINTS.newChannel.nameRule);
      if (privateRadio.checked)
        await this.#actions.channels.createPrivate(channel, picker.selected);
      else await this.#actions.channels.createPublic(channel);
    });
  }

  /** Asks for confirmation, because a person who has left a private channel cannot rejoin it. */
  openLeave() {
    const text = "You can no longer read this private channel, unless a member adds you again.";
    this.#show(
      `Leave ${nameOf(this.#state.current.key)}?`,
      [el("p", { class: "note" }, text)],
      undefined,
      el("button", { class: "button danger" }, "Leave"),
      () => this.#actions.channels.leavePrivate(),
    );
  }

  /**
   * @param {string} title
   * @param {Child[]} fields
   * @param {PeoplePicker | undefined} picker
   * @param {HTMLElement} submitButton
   * @param {() => Promise<void>} submit The dialog closes, unless this throws.
   */
  #show(title, fields, picker, submitButton, submit) {
    const error = el("p", { class: "error", role: "alert" });
    const cancelButton = linkButton("Cancel", () => this.#dialog.close());
    const buttons = el("div", { class: "row buttons" }, submitButton, cancelButton);
    const form = el("form", { class: "form-grid" }, ...fields, picker?.element, error, buttons);
    onSubmit(form, async () => {
      if (form.ariaBusy) return;
      form.ariaBusy = "true";
      try {
        await submit();
        this.#dialog.close();
      } catch (cause) {
        error.textContent = errorMessage(cause);
      }
      form.ariaBusy = null;
    });

    this.#picker = picker;
    this.#dialog.replaceChildren(el("h2", { id: "channel-dialog-title" }, title), form);
    this.#dialog.showModal();
    this.render();
    this.#actions.people.refresh();
  }
}
