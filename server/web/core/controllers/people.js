// Loads the accounts into `state.people`. Views read them through core/people.js.

/** @import { PersonInfo } from "../protocol.js" */
/** @import { Changes } from "../changes.js" */
/** @import { Connection } from "../connection.js" */
/** @import { Store } from "../store.js" */

import { changesToSave } from "../edits.js";
import { foldName } from "../people.js";

export class PeopleController {
  #store;
  #connection;

  /**
   * @param {Store} store
   * @param {Connection} connection
   */
  constructor(store, connection) {
    this.#store = store;
    this.#connection = connection;
  }

  /** @param {Changes} changes */
  start(changes) {
    changes.watch({
      kinds: ["accounts", "clients"],
      intervalMs: 15_000,
      reload: () => this.refresh(),
    });
  }

  /**
   * Reloads `state.people`. The map is replaced only if it has changed, so views can compare it by
   * identity. On failure, the previous map stays.
   */
  async refresh() {
    const { state } = this.#store;
    const reply = await this.#connection.request("people").catch(() => null);
    if (!reply || JSON.stringify(reply.people) === JSON.stringify([...state.people.values()])) {
      return;
    }
    state.people = new Map(reply.people.map((person) => [foldName(person.name), person]));
    for (const { channel } of reply.people) {
      if (channel) this.#store.conversations.setDirectChannel(channel);
    }
    this.#store.notify();
  }

  /**
   * @param {Readonly<PersonInfo>} opened The user, as they were when the form was opened.
   * @param {string} name An empty name removes the display name.
   */
  async setDisplayName(opened, name) {
    const { request } = this.#connection;
    const [current] = (await request("people", { name: opened.name })).people;
    const changes = changesToSave("profile", {
      opened: { display_name: opened.display_name ?? "" },
      wanted: { display_name: name },
      current: current && { display_name: current.display_name ?? "" },
    });
    await request("profile", changes);
    await this.refresh();
  }
}
