// This script adds the mail report to the status page.
// The report is the only markup that the page parses. Its serialiser has escaped every value.

import { ask, show } from "./elements.js";
import { addPart } from "./parts.js";

const REPORT_SECONDS = 600; // A busy site's logs of a week take minutes to read.

let isSignedIn = false;

async function showReport(button) {
  for (const each of document.querySelectorAll("[data-period]")) each.ariaPressed = each === button;
  show("report-note", "Reading the mail logs…");
  show("report");
  try {
    const text = await ask(`report/${button.dataset.period}`, { seconds: REPORT_SECONDS });
    if (button.ariaPressed !== "true" || !isSignedIn) return;
    const article = new DOMParser().parseFromString(text, "text/html").querySelector("article");
    article.querySelector("h1").remove();
    for (const heading of article.querySelectorAll("h2")) heading.setAttribute("aria-level", 3);
    show("report", article);
    show("report-note", "A report is kept for 5 minutes.");
  } catch (error) {
    show("report-note", `There is no report: ${error.message}`);
  }
}

addPart({
  showOverview() {
    isSignedIn = true;
  },
  clear() {
    isSignedIn = false;
    show("report");
  },
});
for (const button of document.querySelectorAll("[data-period]")) button.onclick = () => showReport(button);
