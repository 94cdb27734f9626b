// Prints results in the format of the other test programs, which .ci/test reads.

export default async function* report(events) {
  for await (const { type, data } of events) {
    if (type === "test:stdout" || type === "test:stderr") yield data.message;
    if (type !== "test:pass" && type !== "test:fail") continue;
    if (data.skip && process.env.ONLY) continue;
    const result = type === "test:fail" ? "FAILED" : data.skip ? "SKIPPED" : "ok";
    const name = `console::${data.name.replaceAll(" ", "_")}`;
    yield `test ${name} ... ${result} (${(data.details.duration_ms / 1000).toFixed(1)} s)\n`;
    const error = data.details.error?.cause ?? data.details.error;
    if (error) yield `${error.stack ?? error}\nwhy: ${name}: ${String(error).replace(/\s+/g, " ").slice(0, 500)}\n`;
  }
}
