// Starts the console, and shows the page for the current address.

import { loadConfig } from "./lib/config.js";
import { fill, h } from "./lib/dom.js";
import { href, navigate } from "./lib/navigation.js";
import { session, shareSessions } from "./lib/session.js";
import { findPage } from "./routes.js";
import { applyTheme, sidebar } from "./shell.js";
import { page } from "./ui/layout.js";
import { empty, errorBox, showError } from "./ui/states.js";

const app = h("div", { class: "app" });
let visit = new AbortController();

function currentAddress() {
  const [path, ...query] = location.hash.slice(2).split("?");
  return { path: location.pathname === "/callback" ? "sign-in" : path, query: new URLSearchParams(query.join("?")) };
}

/** @param {string} path */
function areaOf(path) {
  if (path === "sign-in") return undefined;
  return path.startsWith("operator/") ? "operator" : "tenant";
}

/**
 * Opens the sign-in page if the current page lacks its session. Returns whether it did.
 * @param {true} [expired]
 */
function askToSignIn(expired) {
  const area = areaOf(currentAddress().path);
  if (!area || session(area)) return false;
  navigate(href(["sign-in"], { area, next: location.hash, expired }), { replace: true });
  return true;
}

async function render() {
  visit.abort();
  const { signal } = (visit = new AbortController());
  for (const dialog of document.querySelectorAll("dialog")) dialog.close();
  const { path, query } = currentAddress();
  if (!path) {
    const home = session("operator") && !session("tenant") ? ["operator", "fleet"] : ["buckets"];
    return navigate(href(home), { replace: true });
  }
  if (askToSignIn()) return;
  let content;
  try {
    const found = findPage(path);
    const module = await found?.load();
    if (signal.aborted) return;
    content = (await module?.default({ params: found?.params, query, signal })) ?? notFound();
  } catch (error) {
    content = failed(error);
  }
  if (signal.aborted) return;
  const area = areaOf(path);
  const main = h("main", { tabindex: -1 }, content);
  fill(app, area && sidebar(area, path), main);
  document.title = `${main.querySelector("h1")?.textContent ?? "Console"} · Bulkhead`;
  scrollTo(0, 0);
  const first = main.querySelector("[autofocus]");
  (first instanceof HTMLElement ? first : main).focus({ preventScroll: true });
}

function notFound() {
  const home = h("a", { class: "button", href: "#/" }, "Go to the start page");
  return page({ title: "Page not found" }, empty({ title: "The console has no page at this address", action: home }));
}

/** @param {unknown} error */
function failed(error) {
  const reload = () => location.reload();
  return page({ title: "This page could not be opened" }, errorBox(error, reload));
}

async function start() {
  await loadConfig();
  addEventListener("hashchange", render);
  addEventListener("sessionexpired", () => askToSignIn(true));
  addEventListener("unhandledrejection", (event) => showError(event.reason));
  const requested = location.hash;
  shareSessions(() => navigate(requested, { replace: true }));
  await render();
}

applyTheme();
document.body.prepend(app);
start().catch((error) => fill(app, h("main", {}, failed(error))));
