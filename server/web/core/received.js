// A record of the messages that have arrived, by their sequence numbers.

/** @typedef {{ channel: string, origin?: string, seq?: number }} Numbered */

export class Received {
  /**
   * The ranges of consecutive sequence numbers in ascending order, by channel and origin.
   * @type {Map<string, { first: number, last: number }[]>}
   */
  #ranges = new Map();
  /** The total number of ranges. */
  size = 0;

  /** @param {Numbered} message */
  has({ channel, origin, seq = 0 }) {
    const ranges = this.#ranges.get(`${channel} ${origin}`) ?? [];
    return seq <= (ranges.findLast(({ first }) => first <= seq)?.last ?? -1);
  }

  /** @param {Numbered} message */
  add({ channel, origin, seq = 0 }) {
    const key = `${channel} ${origin}`;
    const ranges = this.#ranges.get(key) ?? [];
    this.#ranges.set(key, ranges);

    const index = ranges.findLastIndex(({ first }) => first <= seq);
    const below = ranges[index];
    const above = ranges[index + 1];
    if (below && seq <= below.last) return;
    const extendsBelow = below?.last === seq - 1;
    const extendsAbove = above?.first === seq + 1;
    const merged = {
      first: extendsBelow ? below.first : seq,
      last: extendsAbove ? above.last : seq,
    };
    const replacedCount = Number(extendsBelow) + Number(extendsAbove);
    ranges.splice(extendsBelow ? index : index + 1, replacedCount, merged);
    this.size += 1 - replacedCount;
  }
}
