// The rule by which every form saves: it touches only what the user has changed. Performs no I/O.

/**
 * @param {unknown} a
 * @param {unknown} b
 */
const differ = (a, b) => JSON.stringify(a) !== JSON.stringify(b);

/**
 * Returns the settings that a form must send, in a three-way merge. The hub keeps the others, and so
 * also those that somebody else has changed while the form was open. A list counts as one setting.
 *
 * Throws an error for the user if saving would overwrite a newer change, bring back what has been
 * deleted, or change an existing thing from the form for a new one.
 * @template {object} Settings
 * @param {string} noun What the form edits, such as "policy".
 * @param {object} versions Each in the same notation.
 * @param {Settings | undefined} versions.opened What the form started with. Absent for a new thing.
 * @param {Settings} versions.wanted What the form has now.
 * @param {NoInfer<Settings> | undefined} versions.current What the hub has now, if anything.
 * @returns {Partial<Settings>} A setting that the user has removed is present, and `undefined`.
 */
export function changesToSave(noun, { opened, wanted, current }) {
  if (!opened) {
    if (current) throw new Error(`This ${noun} already exists. To change it, edit that one.`);
    return wanted;
  }
  if (!current) throw new Error(`This ${noun} has been deleted since you opened the form.`);

  /** @type {Partial<Settings>} */
  const changes = {};
  for (const key of /** @type {(keyof Settings)[]} */ (Object.keys({ ...opened, ...wanted }))) {
    if (!differ(opened[key], wanted[key])) continue;
    if (differ(current[key], opened[key]) && differ(current[key], wanted[key])) {
      throw new Error(
        `Somebody else has changed the same setting of this ${noun} since you opened the form. ` +
          "Reload the page to see that change, and then make yours again.",
      );
    }
    changes[key] = wanted[key];
  }
  return changes;
}
