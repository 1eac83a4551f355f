// This script adds the amount of held mail to the status page. Addresses and subjects are for the help desk alone.

import { byId, count, number, show } from "./elements.js";
import { addPart } from "./parts.js";

addPart({
  showOverview(overview) {
    const held = overview.held_messages;
    const isUsed = held > 0 || overview.members.some((member) => member.status?.quarantine);
    byId("quarantine-card").hidden = !isUsed;
    if (held === undefined) return; // The node was too busy to count.
    show("quarantine-count", held ? `${count(held, "mail")} in quarantine, released ones included` : "No mail is held.");
  },
  memberFacts({ status: { quarantine } }) {
    if (!quarantine) return [];
    const facts = [["Quarantine", `${Math.ceil((100 * quarantine.size) / quarantine.limit)} % full`]];
    if (quarantine.to_fetch) facts.push(["Held mails to fetch", number(quarantine.to_fetch)]);
    return facts;
  },
  clear: () => show("quarantine-count"),
});
