// A service that counts the words of texts in jobs.

import Fastify from "fastify";
import {
  App,
  Client,
  defineTask,
  InDoubtError,
  JobError,
  Reject,
  type TaskJob,
  UnavailableError,
} from "quorate";
import { instrument } from "quorate/opentelemetry";

type Order = { text: string };
type Report = { words: number };
type Create = { Body: Order; Querystring: { wait?: boolean }; Headers: { "idempotency-key"?: string } };
type ById = { Params: { id: string } };

async function countWords(job: TaskJob<Order>): Promise<Report> {
  if (!job.data.text.trim()) throw new Reject("the text is empty");
  await job.setProgress({ step: "counting" });
  return { words: job.data.text.trim().split(/\s+/).length };
}

export const q = instrument(new Client());
// A caller may repeat its request, and read its result, until a day after the job has ended.
const task = defineTask<Order, Report>("reports", { keep: 86_400_000 });
export const reports = q.task(task);

export const app = new App();
app.handler(task, countWords);
app.schedule(task, "hourly", { every: 3_600_000, body: { text: "the hourly report" } });

export const web = Fastify({ bodyLimit: 8 * 2 ** 20 });
web.addHook("onReady", () => q.configureTopic("reports", { rate: [10, 1000] }));
web.addHook("onClose", () => q.close());
// Otherwise `close` waits for a caller that keeps its connection after the answer.
web.addHook("onSend", async (_, reply) => {
  if (!web.server.listening) reply.header("connection", "close");
});

const schema = {
  body: { type: "object", required: ["text"], properties: { text: { type: "string" } } },
  querystring: { type: "object", properties: { wait: { type: "boolean" } } },
  headers: {
    type: "object",
    properties: { "idempotency-key": { type: "string", minLength: 1, maxLength: 255 } },
  },
};

web.post<Create>("/reports", { schema }, async (request, reply) => {
  const name = request.headers["idempotency-key"];
  const job = await reports.submit({ text: request.body.text }, { name });
  try {
    return request.query.wait ? await job.result({ timeout: 30_000 }) : { id: job.id };
  } catch (error) {
    if (!(error instanceof UnavailableError)) throw error;
    return reply.code(504).send({ detail: `ask /reports/${job.id} later` });
  }
});

web.get<ById>("/reports/:id(^\\d{1,18}$)", async (request) => {
  const job = reports.job(request.params.id);
  const state = await job.state();
  if (state === "done") return { state, progress: await job.progress(), result: await job.result() };
  return { state, progress: await job.progress(), reason: summary((await job.info())?.reason) };
});

web.delete<ById>("/reports/:id(^\\d{1,18}$)", async (request) => ({
  cancelled: await reports.job(request.params.id).cancel(),
}));

web.setErrorHandler((error, _, reply) => {
  if (error instanceof JobError) return reply.code(422).send({ reason: summary(error.reason) });
  if (error instanceof UnavailableError || error instanceof InDoubtError) {
    console.error(error.message);
    return reply.code(503).send({ detail: "the cluster does not answer" });
  }
  return reply.send(error);
});

/** The other lines of a reason have the stack, which is for operators. */
function summary(reason: string | null | undefined): string | null {
  return reason?.split("\n")[0] ?? null;
}
