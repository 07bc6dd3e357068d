// Runs the commands for contact methods, providers, rotations and escalation policies. With
// `dry_run`, a command only returns what would happen.

/** @import { Connection } from "../connection.js" */
/** @import { Request } from "../events.js" */
/** @import { ContactArgs, PolicyArgs, ProviderArgs, RotationArgs } from "../protocol.js" */
/** @import { DeliveryController } from "./delivery.js" */

import { hasCode } from "../connection.js";
import { foldName } from "../people.js";

const HEAD_START_S = 15 * 60;

export class OncallController {
  #connection;
  #delivery;

  /**
   * @param {Connection} connection
   * @param {DeliveryController} delivery
   */
  constructor(connection, delivery) {
    this.#connection = connection;
    this.#delivery = delivery;
  }

  /** @param {ContactArgs} args */
  contact(args) {
    return this.#execute("contact", args);
  }

  /** @param {{ readonly id: number, readonly person: string }} contact */
  async fetchContact({ id, person }) {
    const { contacts } = await this.#connection.request("contacts", { person });
    return contacts.find((contact) => contact.id === id);
  }

  /** @param {ProviderArgs} args */
  provider(args) {
    return this.#execute("provider", args);
  }

  fetchProviders() {
    return this.#connection.request("providers");
  }

  /** @param {RotationArgs} args */
  rotation(args) {
    return this.#execute("rotation", args);
  }

  /** @param {string} name */
  async fetchRotation(name) {
    try {
      return (await this.#connection.request("rotations", { name, for: "1h" })).rotations[0];
    } catch (error) {
      if (hasCode(error, "bad-argument")) return undefined;
      throw error;
    }
  }

  /** @param {string} name */
  async fetchPolicy(name) {
    const { policies } = await this.#connection.request("policies");
    return policies.find((policy) => foldName(policy.name) === foldName(name));
  }

  /** @param {PolicyArgs} args */
  policy(args) {
    return this.#execute("policy", args);
  }

  /**
   * Puts a rotation before the steps of the default policy, which then start 15 minutes later.
   * @param {string} name
   */
  async useInDefaultPolicy(name) {
    const { policies } = await this.#connection.request("oncall");
    const later = (policies.find((it) => it.name === "default")?.steps ?? []).map(
      ({ after_s, recipients }) =>
        `${after_s + HEAD_START_S}s=${[...new Set(recipients.map((it) => it.recipient))]}`,
    );
    if (!later.length) throw new Error("The default policy is unknown.");
    await this.policy({ action: "set", name: "default", steps: [`rotation:${name}`, ...later] });
  }

  /**
   * Returns the rotations with their shifts in a period.
   * @param {Date} from
   * @param {number} days
   */
  fetchShifts(from, days) {
    return this.#connection.request("rotations", { from: from.toISOString(), for: `${days}d` });
  }

  /**
   * Returns whom an alert would page now.
   * @param {string} channel
   * @param {string} priority
   */
  fetchCoverage(channel, priority) {
    return this.#connection.request("oncall", { channel, priority });
  }

  /**
   * Makes a person a member of a private channel.
   * @param {string} person
   * @param {string} channel
   */
  async addMember(person, channel) {
    await this.#execute("private", { action: "add", channel: `#${channel}`, members: [person] });
  }

  /** Returns the secret URL of the user's calendar feed. */
  async createCalendar() {
    return (await this.#connection.request("calendar", { action: "create" })).url;
  }

  async revokeCalendar() {
    await this.#connection.request("calendar", { action: "delete" });
  }

  /** @type {Request} */
  #execute = async (op, args) => {
    const result = await this.#connection.request(op, args);
    if (!(args && "dry_run" in args && args.dry_run))
      await this.#delivery.refresh({ isComplete: true });
    return result;
  };
}
