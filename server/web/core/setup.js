// Derives the progress of the set-up checklist from what the hub has observed. Performs no I/O.

/** @import { ReadonlyState } from "./app.js" */
/** @import { StoredMessage } from "./events.js" */
/** @import { ProviderInfo } from "./protocol.js" */

import { colleagues } from "./people.js";

/**
 * What the checklist needs and no other page loads.
 * @typedef {object} SetupData
 * @property {ProviderInfo} [mail]
 * @property {StoredMessage} [message] The latest one in {@link firstChannel}, other than an alert.
 */

/**
 * Returns the channel of the first message: `general`, unless the user follows only others.
 * @param {ReadonlyState} state
 */
export function firstChannel({ conversations }) {
  if (conversations.has("general")) return "general";
  return [...conversations.keys()].find((key) => !/[@$*>]/.test(key)) ?? "general";
}

/**
 * Returns the evidence that each step has succeeded, or `undefined` for a step without any.
 * @param {ReadonlyState} state
 */
export function findEvidence({ delivery, device, people, setup, user }) {
  const working = delivery.contacts.items.filter(({ state }) => state === "ok");
  return {
    // Where this browser cannot notify, the step offers the methods that need no browser.
    device: working.find(({ id, kind }) =>
      device.obstacle ? kind !== "webpush" : id === device.contactId,
    ),
    mail: setup?.mail?.state === "ok" ? setup.mail : undefined,
    colleague: colleagues({ people, user })[0],
    monitor: delivery.monitors.items.find((it) => it.last_success_at || it.device_count),
    message: setup?.message,
  };
}

/**
 * Returns the names of the steps that have neither succeeded nor been skipped.
 * @param {ReadonlyState} state
 */
const remainingSteps = (state) =>
  Object.entries(findEvidence(state))
    .filter(([name, evidence]) => !evidence && !state.preferences.skippedSteps.includes(name))
    .map(([name]) => name);

/**
 * Counts the steps that have succeeded. A skipped step counts only if it has.
 * @param {ReadonlyState} state
 */
export function setupProgress(state) {
  const done = Object.values(findEvidence(state)).filter(Boolean).length;
  return { done, total: done + remainingSteps(state).length };
}

/**
 * Whether nobody has set up anything yet. That nobody can be paged is then no cause for a warning.
 * @param {ReadonlyState} state
 */
export function isNewHub(state) {
  const { contacts, monitors, policies, rotations, unresolved } = state.delivery;
  return (
    (state.needsSetup || state.isAdmin) &&
    setupProgress(state).done === 0 &&
    [contacts, monitors, rotations, unresolved].every(({ items }) => !items.length) &&
    policies.items.every(({ name }) => name === "default")
  );
}

/**
 * Whether the sidebar offers the first admin's form, or an admin's unfinished checklist.
 * @param {ReadonlyState} state
 */
export function offersSetup(state) {
  if (state.needsSetup) return true;
  // A checklist that was finished on one device does not return on every other.
  const hasDevice = state.delivery.contacts.items.some(
    ({ kind, state }) => kind === "webpush" && state === "ok",
  );
  const remaining = remainingSteps(state).filter((name) => name !== "device" || !hasDevice);
  return state.setup !== null && !state.preferences.hidesSetup && remaining.length > 0;
}
