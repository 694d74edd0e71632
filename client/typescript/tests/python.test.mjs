// Callers and workers in Python and TypeScript share their jobs.

import assert from "node:assert/strict";
import { environment, run, start } from "./nodes.mjs";
import { nodeTest, PACKAGE } from "./support.mjs";

const VALUE = { text: "grüß 😀", list: [1, 2.5, true, null] };

function python(source, url, topic) {
  const prelude = "import json, sys, quorate\nq, topic = quorate.Client(), sys.argv[1]";
  const env = { ...environment, QUORATE_URL: url, PYTHONPATH: `${PACKAGE}/../python` };
  return ["python3", ["-B", "-c", prelude + source, topic], { env }];
}

const WORKER = `
import logging
logging.disable()
def handle(job):
    job.set_progress([job.data])
    if job.data == "error": raise TypeError("zu groß")
    return b"\\xff\\0" if job.data == "bytes" else job.data
q.worker(topic, json=True)(handle).run()`;

const CALLER = `
for value in [json.loads('${JSON.stringify(VALUE)}'), None, "bytes", "error"]:
    job = q.submit(topic, value, json=True)
    try:
        assert job.result(60) == (b"\\xff\\0" if value == "bytes" else value)
    except quorate.JobFailedError as error:
        print(json.dumps(error.reason))
    assert job.progress() == [value]
    assert job.state() == ("dead" if value == "error" else "done")`;

for (const [topic, database] of [
  ["plain", 0],
  ["with{tag}", 2],
]) {
  nodeTest(`a worker in Python serves a caller here: ${topic}`, async ({ t, q, url }) => {
    const name = `to-python-${topic}`;
    await q.configureTopic(name, { maxFailures: 1 });
    const worker = start(...python(WORKER, `${url}/${database}`, name));
    t.after(() => worker.kill("SIGKILL"));
    for (const value of [VALUE, null, "bytes", "error"]) {
      const job = await q.submit(name, value, { json: true });
      if (value === "error")
        await assert.rejects(job.result(), { reason: /^TypeError: zu groß\n.* in handle/s });
      else assert.deepEqual(await job.result(), value === "bytes" ? Buffer.from([255, 0]) : value);
      assert.deepEqual(await job.progress(), [value]);
    }
  });

  nodeTest(`a worker here serves a caller in Python: ${topic}`, async ({ q, url }) => {
    const name = `from-python-${topic}`;
    await q.configureTopic(name, { maxFailures: 1 });
    const handle = async (job) => {
      await job.setProgress([job.data]);
      if (job.data === "error") throw new TypeError("zu groß");
      return job.data === "bytes" ? Buffer.from([255, 0]) : job.data;
    };
    q.worker(name, handle, { json: true }).run();
    const { stdout } = await run(...python(CALLER, `${url}/${database}`, name));
    assert.match(JSON.parse(stdout), /^TypeError: zu groß\n +at handle/);
  });
}

const CALLER_WITH_LARGE_INTEGERS = `
for user in [1234567890123456789, 1234567890123456800, 2**53, 2**53 + 1, -(2**63), 10**21]:
    job = q.submit(topic, {"user": user, "share": 0.1}, json=True)
    assert job.result(60) == {"user": user, "share": 0.1}
    assert q.get(f"user:{user}") == b"%d" % user`;

nodeTest("a large integer from Python keeps its digits", async ({ q, url, name }) => {
  const handle = ({ transaction, data }) => {
    transaction.set(`user:${data.user}`, data.user);
    return data;
  };
  q.worker(name, handle, { json: true }).run();
  await run(...python(CALLER_WITH_LARGE_INTEGERS, url, name));
  assert.equal(await q.get("user:1234567890123456789"), "1234567890123456789");
});
