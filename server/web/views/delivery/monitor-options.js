// The lines of a monitor's form that say what it needs, and how the status page shows it.

/** @import { Monitor } from "../../core/monitors.js" */
/** @import { MonitorDraft } from "./monitor-draft.js" */
/** @import { Picker } from "./pickers.js" */

import { kindOf } from "../../core/names.js";
import { hint, input, line } from "../controls.js";
import { HINTS } from "../hints.js";

/** @param {string} channel */
const itemOf = (channel) => ({ value: channel, icon: "pulse", text: channel });

/**
 * @param {MonitorDraft} draft
 * @param {Picker} picker
 * @param {readonly Monitor[]} monitors
 */
export function needsLine(draft, picker, monitors) {
  const others = monitors
    .map(({ channel }) => channel)
    .filter((channel) => channel !== draft.channel && kindOf(channel) !== "pattern");
  if (!others.length && !draft.needs.length) return null;
  const choice = picker.render({
    label: "Needs",
    chosen: draft.needs.map(itemOf),
    offer: () => others.map(itemOf),
    onChange: (channels) => {
      draft.needs = channels;
    },
  });
  return line("Needs", choice, hint(HINTS.monitor.needs));
}

/** @param {MonitorDraft} draft */
export function statusPageLines(draft) {
  const name = input(draft, "publicName", "Public name", { size: 28 });
  const note = input(draft, "note", "Public note", { size: 56 });
  return [
    line("Public name", name, hint(HINTS.monitor.publicName)),
    draft.publicName.trim() && line("Public note", note, hint(HINTS.monitor.note)),
  ];
}
