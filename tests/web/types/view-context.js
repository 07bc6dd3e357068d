// A compile-time test: views cannot modify the state. `tsc` fails if any marked line type-checks.

/** @import { ViewContext } from "../../../server/web/core/app.js" */

/** @param {ViewContext} context */
export function viewsCannotModifyState({ state, actions }) {
  // @ts-expect-error
  state.error = null;
  // @ts-expect-error
  state.current.draft = "";
  // @ts-expect-error
  state.current.items.pop();
  // @ts-expect-error
  state.conversations.clear();
  // @ts-expect-error
  state.bots.clear();
  for (const { items } of state.conversations.values()) {
    // @ts-expect-error
    if (items[0]?.type === "message") items[0].headers.title = "";
  }
  // @ts-expect-error: only the methods listed in `Actions` are visible.
  actions.session.setName("");
}
