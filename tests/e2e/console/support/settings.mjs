// Fills in the forms of settings and identities, and runs command-line clients.

import { execFile } from "node:child_process";
import { once } from "node:events";
import { createServer } from "node:net";
import { promisify } from "node:util";
import { fleet, press, see, submit, until } from "./console.mjs";

export const allow = (Action, Resource = "*") => ({ Effect: "Allow", Action, Resource });
export const policy = (...Statement) => JSON.stringify({ Version: "2012-10-17", Statement });
export const typed = (name) => ({ [`Type "${name}" to confirm`]: name });

/** Sets controls by their labels. A boolean is for a checkbox, and `[LABEL]` selects an option. */
export async function enter(scope, values) {
  for (const [label, value] of Object.entries(values)) {
    const control = scope.getByLabel(label, { exact: true });
    if (typeof value === "boolean") await control.setChecked(value);
    else if (Array.isArray(value)) await control.selectOption({ label: value[0] });
    else await control.fill(value);
  }
}

export async function openForm(page, button, values = {}) {
  await press(page, button);
  await enter(page.getByRole("dialog"), values);
  return page.getByRole("dialog");
}

export async function change(page, button, values, submitButton) {
  await openForm(page, button, values);
  await submit(page, submitButton);
}

/** Submits the open dialog and expects an error. */
export async function rejected(page, button, message) {
  await press(page.getByRole("dialog"), button);
  await see(page.getByRole("dialog").getByRole("alert"), message);
}

/** Changes of permissions take up to a second to reach every node. */
export function untilDenied(request) {
  const isDenial = (error) => error.$metadata?.httpStatusCode === 403;
  return until("a denial", () => request().then(() => false, isDenial));
}

/** Runs a client without the user's configuration. Requests to other hosts go to a proxy that drops them. */
export async function runClient(program, args, variables) {
  const proxy = createServer((socket) => socket.destroy()).listen(0, "127.0.0.1");
  await once(proxy, "listening");
  const url = `http://127.0.0.1:${proxy.address().port}`;
  const endpoints = (await fleet.json("node", "list")).flatMap(({ addresses }) => addresses.endpoint ?? []);
  const env = {
    PATH: process.env.PATH,
    HOME: fleet.dir,
    AWS_EC2_METADATA_DISABLED: "true",
    http_proxy: url,
    https_proxy: url,
    no_proxy: ["127.0.0.1", ...endpoints.map((address) => address.split(":")[0])].join(),
    ...variables,
  };
  try {
    return (await promisify(execFile)(program, args, { env, cwd: fleet.dir, timeout: 300_000 })).stdout;
  } finally {
    proxy.close();
  }
}
