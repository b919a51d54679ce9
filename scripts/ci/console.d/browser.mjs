// Launches Chromium, and opens pages that record any effect that untrusted text could have.
import { execFileSync } from "node:child_process";
import { createRequire } from "node:module";
import { chromium } from "playwright-core";

// Without these flags, Chromium checks for updates and contacts its vendor's hosts.
const FLAGS = ["--disable-background-networking", "--disable-component-update", "--disable-gpu", "--disable-quic", "--disable-sync", "--no-first-run"];
const AXE = createRequire(import.meta.url).resolve("axe-core/axe.min.js");

/** The HTML elements that the console uses. */
const OWN = new Set(
  "a bdi body button canvas caption code dd dialog div dl dt form h1 h2 h3 head header html input label li link main meta nav noscript ol option p pre progress script section select small span strong table tbody td textarea th thead title tr ul".split(" "),
);

export async function launch() {
  const executablePath = execFileSync("which", ["chromium"], { encoding: "utf8" }).trim();
  return chromium.launch({ executablePath, args: FLAGS });
}

/** Opens a tab in a new context. Its `findings` collect dialogs, errors and policy violations. */
export async function tab(browser, { colorScheme = "light", width = 1280, withAxe = false, ...options } = {}) {
  const context = await browser.newContext({ colorScheme, viewport: { width, height: width < 500 ? 844 : 900 }, ...options });
  if (withAxe) await context.addInitScript({ path: AXE });
  const page = await context.newPage();
  page.setDefaultTimeout(20_000);
  const findings = [];
  page.on("dialog", (dialog) => {
    findings.push(`a dialog: ${dialog.message()}`);
    dialog.dismiss();
  });
  page.on("pageerror", (error) => findings.push(`an error: ${error.message}`));
  await page.exposeFunction("noteViolation", (what) => findings.push(`a violation of the policy: ${what}`));
  await page.addInitScript(() => {
    addEventListener("securitypolicyviolation", (event) => globalThis.noteViolation(`${event.violatedDirective} ${event.sample}`));
  });
  return Object.assign(page, { findings });
}

/** Opens a page of the console, and waits until its content has loaded. */
export async function show(page, address, content = "main > *:not(p.dim)") {
  await page.goto("about:blank");
  await page.goto(address);
  await page.waitForSelector(content);
}

/** Clicks a link, and returns the milliseconds until `content` is painted, by the page's clock. `parts`
 * splits that time at the first request whose URL contains `asked`: before it was sent, while the server
 * handled it, and until the response was painted.
 */
export function timed(page, link, content, asked) {
  return page.evaluate(([link, content, asked]) => new Promise((done) => {
    performance.clearResourceTimings();
    const begun = performance.now();
    const watch = new MutationObserver(() => {
      if (!document.querySelector(content)) return;
      watch.disconnect();
      // A task that is posted here runs after the frame has been painted.
      requestAnimationFrame(() => {
        const { port1, port2 } = new MessageChannel();
        port1.onmessage = () => {
          const now = performance.now();
          const request = performance.getEntriesByType("resource").find(({ name }) => name.includes(asked));
          const parts = request ? [request.requestStart - begun, request.responseEnd - request.requestStart, now - request.responseEnd] : [];
          done({ all: Math.round(now - begun), parts: parts.map(Math.round) });
        };
        port2.postMessage(null);
      });
    });
    watch.observe(document.body, { childList: true, subtree: true });
    document.querySelector(link).click();
  }), [link, content, asked]);
}

/** Returns the elements and attributes on the page that the console never creates. */
export function foreign(page) {
  return page.evaluate((own) => {
    const found = [];
    for (const element of document.querySelectorAll("*")) {
      if (!own.includes(element.localName)) found.push(`an element: ${element.outerHTML.slice(0, 80)}`);
      for (const { name, value } of element.attributes) {
        if (name.startsWith("on") || /^\s*javascript:/i.test(value)) found.push(`an attribute: ${name}=${value.slice(0, 80)}`);
      }
    }
    if (document.scripts.length !== 2) found.push(`${document.scripts.length} scripts`);
    return found;
  }, [...OWN]);
}

/** Returns axe's accessibility violations, and any overflow beyond the window's width. */
export async function barriers(page) {
  const { violations } = await page.evaluate(() => globalThis.axe.run());
  const found = violations.map(({ id, nodes }) => `${id}: ${nodes[0].html.slice(0, 120)}`);
  const over = await page.evaluate(() => document.documentElement.scrollWidth - innerWidth);
  return over > 0 ? [...found, `${over} px wider than the window`] : found;
}
